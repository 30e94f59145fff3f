//! Orders the revisions of a cluster file by the time of their Git commit.
//!
//! A config records its revision in a comment. Every agent stores comments, and a new commit alone
//! does not make a config differ.

use std::path::Path;
use std::process::Command;

use jiff::Timestamp;

const COMMENT_PREFIX: &str = "# Revision of the cluster file: ";

/// Returns the time of the checked-out commit, if Git tracks the file. Standard input belongs to
/// the current directory, like the files that it includes.
pub(super) fn commit_time(file: &Path) -> Option<Timestamp> {
    let absolute = std::path::absolute(file).ok()?;
    let (directory, name) = (absolute.parent()?, absolute.file_name()?.to_str()?);
    let tracked = if file == Path::new("-") { "." } else { name };
    git(directory, &["ls-files", "--error-unmatch", "--", tracked])?;
    let seconds = git(
        directory,
        &["log", "-1", "--no-show-signature", "--format=%ct"],
    )?;
    Timestamp::from_second(seconds.trim().parse().ok()?).ok()
}

fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .current_dir(directory)
        .args(arguments)
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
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
            assert_eq!(commit_time(&file), None);
            git(directory.path(), &command.split(' ').collect::<Vec<_>>()).unwrap();
        }
        assert!(commit_time(&file).is_some());
        assert_eq!(commit_time(&file.with_file_name("untracked.yaml")), None);
    }
}
