//! Document streams on the workstation: read, joined with their secrets, checked.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_config::{Bundle, ClusterSecrets, Problem, Problems, generate};
use machine_pki::Secret;

use crate::failure::Failure;
use crate::files;

/// One file's document stream: what is sent, and what it says.
#[derive(Debug)]
pub struct Document {
    /// Where it is from.
    pub path: PathBuf,
    /// What is sent.
    pub stream: Secret,
    /// What it says.
    pub bundle: Bundle,
}

impl Document {
    /// The machine it is for.
    pub fn hostname(&self) -> String {
        self.bundle.config.hostname().to_string()
    }
}

/// What a file is.
#[derive(Debug)]
pub enum Found {
    /// A machine's config, perhaps with its secrets.
    Machine(Box<Document>),
    /// A cluster's secrets and nothing else.
    Secrets(PathBuf),
    /// The `network-config` of a NoCloud seed.
    SeedNetwork(PathBuf),
}

/// Why a file is neither.
#[derive(Debug)]
pub struct Refusal {
    /// Where it is from.
    pub path: PathBuf,
    /// All of it, for a person.
    pub failure: Failure,
    /// Each problem with the file that it is in, where the file could be read.
    pub problems: Vec<(PathBuf, Problem)>,
}

/// Reads machines' files, each with the secrets added where given. Problems of all files are told at once. The cluster's
/// secrets among them are left out: whoever names a folder's files names them too.
pub fn read(paths: &[PathBuf], secrets: Option<&Path>) -> Result<Vec<Document>, Failure> {
    let (mut documents, mut apart, mut refused) = (Vec::new(), Vec::new(), Vec::new());
    for found in each(paths, secrets)? {
        match found {
            Ok(Found::Machine(document)) => documents.push(*document),
            Ok(Found::Secrets(path)) => apart.push(path),
            Ok(Found::SeedNetwork(path)) => {
                let message = format!(
                    "{}: this is a seed's network-config, not a machine config",
                    path.display()
                );
                return Err(Failure::refused(message)
                    .next("put the file on the NoCloud seed, beside user-data"));
            }
            Err(refusal) => refused.push(refusal),
        }
    }
    if let (true, true, Some(path)) = (documents.is_empty(), refused.is_empty(), apart.first()) {
        let message = format!(
            "{}: it holds a cluster's secrets, and no machine's config",
            path.display()
        );
        return Err(Failure::refused(message).next("name the files of machines, such as cp1.yaml"));
    }
    if !refused.is_empty() {
        return Err(together(refused));
    }
    for path in apart {
        crate::tell!("note: {} is no machine's: left out", path.display());
    }
    Ok(documents)
}

/// The YAML files of each folder among these, in its place.
pub fn of_folders(paths: Vec<PathBuf>) -> Result<Vec<PathBuf>, Failure> {
    let mut all = Vec::new();
    for path in paths {
        if !path.is_dir() {
            all.push(path);
            continue;
        }
        let unread = |error: std::io::Error| {
            Failure::usage(format!("read {}: {}", path.display(), files::plain(&error)))
        };
        let entries = std::fs::read_dir(&path).map_err(unread)?;
        let mut found: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        let kinds = ["yaml", "yml"].map(Some);
        found.retain(|file| {
            file.is_file() && kinds.contains(&file.extension().and_then(|kind| kind.to_str()))
        });
        if found.is_empty() {
            return Err(
                Failure::usage(format!("{} has no YAML file", path.display()))
                    .next("name a machine's config, or the folder that gen config wrote"),
            );
        }
        found.sort();
        all.extend(found);
    }
    Ok(all)
}

/// The refusals of several files as one.
pub fn together(refused: Vec<Refusal>) -> Failure {
    let told: Vec<_> = refused
        .iter()
        .map(|one| one.failure.message.clone())
        .collect();
    let message = told.join("\n");
    // A file that could not be read is no document that is wrong.
    let unread = refused.into_iter().find(|one| one.problems.is_empty());
    match unread {
        Some(one) => Failure {
            message,
            ..one.failure
        },
        None => Failure::refused(message),
    }
}

/// Reads files, each with the secrets added where given.
pub fn each(
    paths: &[PathBuf],
    secrets: Option<&Path>,
) -> Result<Vec<Result<Found, Refusal>>, Failure> {
    let secrets = secrets.map(|path| files::read(path).map(|bytes| (path, bytes)));
    let secrets = secrets.transpose()?;
    let secrets = secrets
        .as_ref()
        .map(|(path, bytes)| (*path, bytes.as_slice()));
    Ok(paths.iter().map(|path| one(path, secrets)).collect())
}

fn one(path: &Path, secrets: Option<(&Path, &[u8])>) -> Result<Found, Refusal> {
    let refusal = |failure, problems| Refusal {
        path: path.to_owned(),
        failure,
        problems,
    };
    let own = files::read(path).map_err(|failure| refusal(failure, Vec::new()))?;
    let listed = |problems: Problems| places(&[(path, 0)], &problems);
    if machine_config::is_seed_network(&own) {
        return match machine_config::read_seed_network(&own).map_err(listed) {
            Ok(_) => Ok(Found::SeedNetwork(path.to_owned())),
            Err(problems) => Err(refusal(told(path, &problems), problems)),
        };
    }
    if machine_config::holds_secrets_alone(&own) {
        return match machine_config::read_secrets(&own).map_err(listed) {
            Ok(_) => Ok(Found::Secrets(path.to_owned())),
            Err(problems) => Err(refusal(told(path, &problems), problems)),
        };
    }
    let own = match machine_config::without_redacted_secrets(&own) {
        Some(rest) => {
            if secrets.is_none() {
                crate::tell!(
                    "note: {}: its secrets are redacted and left out: a machine keeps those that it has",
                    path.display()
                );
            }
            rest.into_bytes()
        }
        None => own,
    };
    let lines = own.split(|byte| *byte == b'\n').count() - usize::from(own.ends_with(b"\n"));
    // What is wrong with the config hides in what its machine may not hold of a whole cluster's secrets.
    let wrong = |secrets: &[u8]| {
        machine_config::read(&own).is_err() && machine_config::read_secrets(secrets).is_ok()
    };
    let bytes = match secrets.and_then(|(_, secrets)| with_part(&own, secrets)) {
        Some(stream) => stream,
        None if secrets.is_some_and(|(_, secrets)| wrong(secrets)) => own,
        None => with_secrets(own, secrets.map(|(_, bytes)| bytes)),
    };
    let problems = match machine_config::read(&bytes) {
        Ok(Bundle { secrets: None, .. }) if secrets.is_some() => {
            let named = secrets.map_or(path, |(named, _)| named);
            vec![(
                named.to_owned(),
                Problem {
                    line: 0,
                    column: 0,
                    path: String::new(),
                    message: "there are no secrets in it".to_owned(),
                    hint: None,
                    conflicts_with_pod_subnet: false,
                },
            )]
        }
        Ok(bundle) => match String::from_utf8(bytes) {
            Ok(text) => {
                return Ok(Found::Machine(Box::new(Document {
                    path: path.to_owned(),
                    stream: Secret::new(text),
                    bundle,
                })));
            }
            Err(_) => {
                let failure = Failure::refused(format!("{}: not UTF-8", path.display()));
                return Err(refusal(failure, Vec::new()));
            }
        },
        Err(problems) => match secrets {
            Some((secrets, bytes)) => {
                let ruled = usize::from(!bytes.starts_with(b"---"));
                places(&[(path, 0), (secrets, lines + ruled)], &problems)
            }
            None => places(&[(path, 0)], &problems),
        },
    };
    Err(refusal(told(path, &problems), problems))
}

/// Reads a cluster's secrets.
pub fn read_secrets(path: &Path) -> Result<ClusterSecrets, Failure> {
    crate::context::warn_of_readers(path);
    let own = "name the cluster's own, which gen config writes beside the configs: --secrets FOLDER/secrets.yaml";
    let bytes = files::read(path).map_err(|failure| failure.next(own))?;
    machine_config::read_secrets(&bytes).map_err(|problems| match machine_config::read(&bytes) {
        // It has those that this machine needs, at most.
        Ok(bundle) => Failure::refused(format!(
            "{} is the config of {}, and no cluster's secrets",
            path.display(),
            bundle.config.hostname()
        ))
        .next(own),
        Err(_) => told(path, &places(&[(path, 0)], &problems)),
    })
}

/// The config with what its machine may hold of the whole cluster's secrets; none where these are one machine's.
fn with_part(own: &[u8], secrets: &[u8]) -> Option<Vec<u8>> {
    let bundle = machine_config::read(own).ok()?;
    if bundle.secrets.is_some() || bundle.config.role().is_control_plane() {
        return None;
    }
    let all = machine_config::read_secrets(secrets).ok()?;
    let config = String::from_utf8(own.to_vec()).ok()?;
    let made = generate::with_secrets(config, &all, SystemTime::now()).ok()?;
    Some(made.stream().expose().as_bytes().to_vec())
}

fn with_secrets(mut stream: Vec<u8>, secrets: Option<&[u8]>) -> Vec<u8> {
    if let Some(secrets) = secrets {
        if !stream.ends_with(b"\n") {
            stream.push(b'\n');
        }
        if !secrets.starts_with(b"---") {
            stream.extend_from_slice(b"---\n");
        }
        stream.extend_from_slice(secrets);
    }
    stream
}

/// Each problem with its own file, of those that a stream is put together from: each with how many lines came before it.
fn places(files: &[(&Path, usize)], problems: &Problems) -> Vec<(PathBuf, Problem)> {
    let first = files.first().map_or(Path::new(""), |(path, _)| path);
    let each = problems.iter().map(|problem| {
        let of = files
            .iter()
            .rev()
            .find(|(_, before)| problem.line > *before);
        let (path, before) = of.copied().unwrap_or((first, 0));
        let mut problem = problem.clone();
        problem.line -= before;
        (path.to_owned(), problem)
    });
    each.collect()
}

/// `file:line:column path: message (hint)`, one a line.
fn told(path: &Path, problems: &[(PathBuf, Problem)]) -> Failure {
    let mut text = match problems.len() {
        1 => format!("{}: 1 problem", path.display()),
        count => format!("{}: {count} problems", path.display()),
    };
    for (path, problem) in problems {
        let space = if problem.line == 0 { " " } else { "" };
        text.push_str(&format!("\n  {}:{space}{problem}", path.display()));
    }
    Failure::refused(text)
}
