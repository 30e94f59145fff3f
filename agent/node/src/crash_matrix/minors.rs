//! Tests a crash after every step of changing the machine's pinned minor versions.

use machine_plan::upgrade::minor_versions::PinnedVersions;

use super::disk;
use crate::durable::{self, steps};
use crate::ledger::Ledger;
use crate::testing::Scratch;

#[test]
fn pinned_minor_versions_and_their_backup_survive_a_crash_at_any_step() {
    let scratch = Scratch::new();
    let roots = [scratch.path()];
    let folder = scratch.path().join("ledger");
    let open = || Ledger::open(&folder, crate::boot::ledger_clock_fn()).unwrap();
    let [old, new] = [r#"{"apiServer":36}"#, r#"{"apiServer":37}"#]
        .map(|text| serde_json::from_str::<PinnedVersions>(text).unwrap());
    assert!(open().update_pinned_versions(|_| old.clone()).unwrap());

    let (ledger, before) = (open(), disk::read(&roots));
    steps::record(usize::MAX);
    assert!(ledger.update_pinned_versions(|_| new.clone()).unwrap());
    let taken = steps::recorded();
    for count in 0..=taken.len() {
        let mut trees = disk::after_power_cut(&before, &taken[..count]);
        trees.insert(disk::after_kill(&before, &taken[..count]));
        for tree in trees {
            disk::restore(&roots, &tree);
            let found = open().pinned_versions();
            assert!(
                found == new || found == old && count < taken.len(),
                "after step {count}: {found:?}"
            );
            assert!(!open().update_pinned_versions(|pins| pins).unwrap());
            durable::remove_without_sync(&folder.join("minors")).unwrap();
            assert_eq!(
                open().pinned_versions(),
                found,
                "the backup file, after step {count}"
            );
        }
    }
}
