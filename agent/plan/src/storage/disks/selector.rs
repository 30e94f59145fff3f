//! Matches disks against a disk selector, and explains why no disk was selected.

use machine_config::DiskSelector;

use super::Disk;

/// The reason why no disk was selected, with a hint for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSelectionError {
    /// The problem, followed by a list of the machine's disks.
    pub reason: String,
    /// A hint on how to fix the problem.
    pub hint: String,
}

/// Whether any disk matches the selector.
pub fn any_disk_matches(disks: &[Disk], selector: &DiskSelector) -> bool {
    disks.iter().any(|disk| matches_selector(selector, disk))
}

pub(super) const SELECT_DISK_HINT: &str =
    "make the disk selector match exactly one disk, for example by its serial number";

/// Returns the only disk that matches the selector. Fails if no disk or several disks match.
pub(crate) fn find_single_disk<'a>(
    disks: &'a [Disk],
    selector: &DiskSelector,
) -> Result<&'a Disk, DiskSelectionError> {
    let matching: Vec<&Disk> = disks
        .iter()
        .filter(|disk| matches_selector(selector, disk))
        .collect();
    match matching.as_slice() {
        [disk] => Ok(*disk),
        [] => Err(refusal_with_disk_list(
            disks,
            &format!("no disk matches {selector}"),
            "compare the disk selector with the listed disks",
        )),
        several => Err(refusal_with_disk_list(
            disks,
            &format!(
                "more than one disk ({}) matches {selector}",
                join_paths(several)
            ),
            SELECT_DISK_HINT,
        )),
    }
}

pub(super) fn join_paths(disks: &[&Disk]) -> String {
    let paths: Vec<&str> = disks.iter().map(|disk| disk.path.as_str()).collect();
    paths.join(" and ")
}

pub(crate) fn refusal_with_disk_list(disks: &[Disk], why: &str, next: &str) -> DiskSelectionError {
    let list: Vec<String> = disks.iter().map(|disk| format!("\n  {disk}")).collect();
    let list = if list.is_empty() {
        " No disk was detected on this machine; a driver may be missing.".to_owned()
    } else {
        format!(" Disks on this machine:{}", list.concat())
    };
    DiskSelectionError {
        reason: format!("{why}.{list}"),
        hint: next.to_owned(),
    }
}

pub(crate) fn matches_selector(selector: &DiskSelector, disk: &Disk) -> bool {
    // Some serial numbers are padded with spaces, and letter case is not significant.
    let same = |selector: &Option<String>, actual: &str| {
        selector.as_ref().is_none_or(|selector| {
            !actual.is_empty() && selector.trim().eq_ignore_ascii_case(actual.trim())
        })
    };
    same(&selector.serial, &disk.serial)
        && same(&selector.wwn, &disk.wwn)
        && selector
            .path
            .as_ref()
            .is_none_or(|path| *path == disk.path || disk.other_paths.contains(path))
        && selector.matches_model(&disk.model)
        && selector
            .size
            .as_ref()
            .is_none_or(|size| size.matches_size(disk.bytes))
}
