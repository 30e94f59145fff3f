//! Orders the revisions of a cluster file by the time of their Git commit.
//!
//! A config records its revision in a comment. Every agent stores comments, and a new commit alone
//! does not make a config differ.

use std::path::Path;
use std::process::Command;

use jiff::Timestamp;

const COMMENT_PREFIX: &str = "# Revision of the cluster file: ";

/// Returns the `given` time, or else the file's commit time. A time in the future counts as `now`,
/// so that it does not block later commits.
pub(super) fn resolve(
    given: Option<Timestamp>,
    file: &Path,
    now: Timestamp,
    warnings: &mut Vec<String>,
) -> Option<Timestamp> {
    let time = given.or_else(|| commit_time(file, warnings))?;
    Some(time.min(now))
}

/// Returns the time of the checked-out commit, if Git tracks the file. Standard input belongs to
/// the current directory, like the files that it includes.
fn commit_time(file: &Path, warnings: &mut Vec<String>) -> Option<Timestamp> {
    let absolute = std::path::absolute(file).ok()?;
    let (directory, name) = (absolute.parent()?, absolute.file_name()?.to_str()?);
    // A `--base-dir` counts as tracked if any file in it is.
    let tracked = if file == Path::new("-") || file.is_dir() {
        "."
    } else {
        name
    };
    let directory = if file.is_dir() { file } else { directory };
    let seconds = match git(directory, &["ls-files", "--", tracked]) {
        Ok(listed) if listed.is_empty() => return None,
        Ok(_) => git(
            directory,
            &["log", "-1", "--no-show-signature", "--format=%ct"],
        ),
        Err(why) => Err(why),
    };
    if let Err(why) = &seconds
        && directory.ancestors().any(|dir| dir.join(".git").exists())
    {
        warnings.push(format!(
            "cannot detect an outdated cluster file without --revision-time, because git failed: \
             {why}"
        ));
    }
    Timestamp::from_second(seconds.ok()?.trim().parse().ok()?).ok()
}

/// Returns Git's standard output, or its error message.
fn git(directory: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("git")
        .current_dir(directory)
        .args(arguments)
        .output()
        .map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}

/// Returns the first line for a config of this revision, or nothing if the revision is unknown.
pub(super) fn comment(revision: Option<Timestamp>) -> String {
    revision.map_or_else(String::new, |time| format!("{COMMENT_PREFIX}{time}\n"))
}

pub(super) fn recorded_in(config: &str) -> Option<Timestamp> {
    config
        .lines()
        .find_map(|line| line.strip_prefix(COMMENT_PREFIX)?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_is_read_back_from_the_comment() {
        for revision in [None, Some(Timestamp::UNIX_EPOCH)] {
            assert_eq!(
                recorded_in(&(comment(revision) + "kind: MachineConfig\n")),
                revision
            );
        }
    }

    #[test]
    fn only_a_committed_file_has_a_revision() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.yaml");
        std::fs::File::create(&file).unwrap();
        for command in [
            "init",
            "add cluster.yaml",
            "-c user.name=test -c user.email=test@example.org commit -m test",
        ] {
            assert_eq!(commit_time(&file, &mut Vec::new()), None);
            git(directory.path(), &command.split(' ').collect::<Vec<_>>()).unwrap();
        }
        assert!(commit_time(&file, &mut Vec::new()).is_some());
        assert_eq!(
            commit_time(&file.with_file_name("untracked.yaml"), &mut Vec::new()),
            None
        );
    }

    #[test]
    fn future_time_is_clamped_and_a_git_failure_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::File::create(directory.path().join(".git")).unwrap();
        let file = directory.path().join("cluster.yaml");
        let (now, mut warnings) = (Timestamp::UNIX_EPOCH, Vec::new());
        assert_eq!(
            resolve(Some(Timestamp::MAX), &file, now, &mut warnings),
            Some(now)
        );
        assert_eq!(resolve(None, &file, now, &mut warnings), None);
        assert!(warnings.concat().contains(".git"), "{warnings:?}");
    }
}
