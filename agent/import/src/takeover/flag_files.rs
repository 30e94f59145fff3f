//! Reads the files that a component's flags name, and the files that those files refer to.

use std::collections::BTreeMap;
use std::path::Path;

use machine_config::checks::{is_os_provided_or_generated_path, refers_to_missing_file};
use machine_config::syntax::{
    DocumentPath, YamlNode, YamlValue, YamlWriter, parse_expanding_aliases,
};
use machine_config::{COMPONENT_FILES_DIR, ValueError};

use super::manifest::StaticPod;
use super::{KubeadmCopy, trust_store};
use crate::args::InputArg;
use crate::files::is_output_path_arg;
use crate::state::ImportState;

/// The fields of kubeconfigs and of admission and authorization configs that name another file.
const FILE_FIELDS: [&str; 5] = [
    "kubeConfigFile",
    "certificate-authority",
    "client-certificate",
    "client-key",
    "tokenFile",
];
/// The flags and fields whose file always contains credentials.
const CREDENTIAL_FILES: [&str; 4] = ["token-auth-file", "cloud-config", "client-key", "tokenFile"];
/// Text that indicates credentials in any other file, after quotes are removed.
const CREDENTIAL_MARKERS: [&str; 5] = [
    "PRIVATE KEY",
    "client-key-data",
    "client-secret",
    "token:",
    "password:",
];
/// Limits chains of references, which may be circular.
const MAX_FILES: usize = 64;

/// Adds the files of `flags` to the provided files of the import. A missing file is left for the
/// argument import to report. A file that exists but cannot be embedded fails the import.
pub(super) fn provide_files(
    flags: &mut [InputArg],
    pod: &StaticPod,
    copy: &KubeadmCopy<'_>,
    to: &DocumentPath,
    state: &mut ImportState,
) {
    let mut names = BTreeMap::new();
    for flag in flags {
        let host_path = pod.host_path(&flag.value);
        let is_input = !is_output_path_arg(&flag.name)
            && refers_to_missing_file(&flag.name, &flag.value, exists_on_new_machines);
        if !is_input {
            continue;
        }
        if (copy.read)(&host_path).is_err() {
            // The argument import assumes that the OS image has every file below /usr.
            if is_os_provided_or_generated_path(Path::new(&flag.value)) {
                let error = ValueError::new(format!(
                    "{host_path} belongs to the old machine's OS, and new machines may not have this file"
                ));
                let hint = format!("pass --file {host_path}=FILE");
                state.record_error(&flag.item.origin, error.with_hint(hint));
            }
            continue;
        }
        let mut embedder = FileEmbedder {
            pod,
            copy,
            flag: &*flag,
            to,
            names: &mut names,
            state: &mut *state,
        };
        match embedder.load(&flag.name, &flag.value) {
            Ok((name, text)) => {
                flag.value = format!("{COMPONENT_FILES_DIR}/{name}");
                state.files.insert(flag.value.clone(), text);
            }
            Err(error) => state.record_error(&flag.item.origin, error),
        }
    }
}

/// Excludes `/usr`, where operators add files such as private CAs on the old machines.
fn exists_on_new_machines(path: &Path) -> bool {
    !path.starts_with("/usr") && is_os_provided_or_generated_path(path)
}

struct FileEmbedder<'a> {
    pod: &'a StaticPod,
    copy: &'a KubeadmCopy<'a>,
    flag: &'a InputArg,
    to: &'a DocumentPath,
    /// The number of uses of each file name in this component.
    names: &'a mut BTreeMap<String, usize>,
    state: &'a mut ImportState,
}

impl FileEmbedder<'_> {
    /// Returns a unique name and the text for the file at `path`, which the flag or field `user` names.
    fn load(&mut self, user: &str, path: &str) -> Result<(String, String), ValueError> {
        if self.names.values().sum::<usize>() >= MAX_FILES {
            return Err(ValueError::new(format!(
                "the component refers to more than {MAX_FILES} files"
            ))
            .with_hint("check the files for a circular reference"));
        }
        let host_path = self.pod.host_path(path);
        let text = (self.copy.read)(&host_path).map_err(|why| {
            ValueError::new(format!("the flag's file refers to {host_path}: {why}"))
                .with_hint(format!("pass --file {host_path}=FILE"))
        })?;
        let unquoted = machine_pki::Secret::new(text.expose().replace(['"', '\''], ""));
        let has_credentials = CREDENTIAL_FILES.contains(&user)
            || CREDENTIAL_MARKERS
                .iter()
                .any(|marker| unquoted.expose().contains(marker));
        if has_credentials && !self.state.files.contains_key(&host_path) {
            return Err(ValueError::new(format!(
                "{host_path} appears to contain credentials, and the cluster file is not secret"
            ))
            .with_hint(format!(
                "pass --file {host_path}=FILE to include the file anyway, or remove the flag from \
                 your copy of the manifest"
            )));
        }
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        let uses = self.names.entry(name.to_owned()).or_default();
        *uses += 1;
        let name = if *uses == 1 {
            name.to_owned()
        } else {
            format!("{uses}-{name}")
        };
        let mut roots = parse_expanding_aliases(text.expose(), &mut Vec::new());
        for root in &roots {
            trust_store::note_servers_in_file(root, &host_path, &self.flag.item.origin, self.state);
        }
        if let [root] = roots.as_mut_slice()
            && self.embed_references(root, "", folder)?
        {
            let mut out = YamlWriter::empty();
            out.write_document(root);
            return Ok((name, out.finish()));
        }
        Ok((name, text.expose().to_owned()))
    }

    /// Embeds the files that `node` refers to, and updates their paths. `parent` is the field that
    /// contains `node`. Returns whether a path has changed.
    fn embed_references(
        &mut self,
        node: &mut YamlNode,
        parent: &str,
        folder: &str,
    ) -> Result<bool, ValueError> {
        let mut changed = false;
        if let YamlValue::List(entries) = &mut node.body {
            for entry in entries {
                changed |= self.embed_references(entry, parent, folder)?;
            }
        }
        let YamlValue::Map(fields) = &mut node.body else {
            return Ok(changed);
        };
        for (key, value) in fields {
            let field = key.text.as_deref().unwrap_or_default();
            let names_file = FILE_FIELDS.contains(&field) || (parent, field) == ("plugins", "path");
            let path = super::text_at(value, &[]).map(|path| Path::new(folder).join(path));
            let Some(mut path) = path.filter(|_| names_file) else {
                changed |= self.embed_references(value, field, folder)?;
                continue;
            };
            if !exists_on_new_machines(&path) {
                let (name, text) = self.load(field, &path.to_string_lossy())?;
                self.state.draft.set(
                    self.to.key("files").key(&name),
                    text,
                    self.flag.item.origin.clone(),
                );
                path = Path::new(COMPONENT_FILES_DIR).join(name);
            }
            value.body = YamlValue::Scalar {
                text: path.display().to_string(),
                plain: false,
            };
            changed = true;
        }
        Ok(changed)
    }
}
