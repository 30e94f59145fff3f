//! Tests a crash after every step of changing the machine's pinned minor versions.

use machine_plan::minors::Pins;

use super::disk;
use crate::durable::{self, steps};
use crate::ledger::Ledger;
use crate::testing::Scratch;

#[test]
fn whenever_the_power_goes_minors_are_whole_and_the_next_run_has_them_twice() {
    let scratch = Scratch::new();
    let roots = [scratch.path()];
    let folder = scratch.path().join("ledger");
    let open = || Ledger::open(&folder, crate::boot::clock()).unwrap();
    let [old, new] = [r#"{"apiServer":36}"#, r#"{"apiServer":37}"#]
        .map(|text| serde_json::from_str::<Pins>(text).unwrap());
    assert!(open().change_pins(|_| old.clone()).unwrap());

    let (ledger, before) = (open(), disk::read(&roots));
    steps::record(usize::MAX);
    assert!(ledger.change_pins(|_| new.clone()).unwrap());
    let taken = steps::recorded();
    for count in 0..=taken.len() {
        let mut trees = disk::cut(&before, &taken[..count]);
        trees.insert(disk::killed(&before, &taken[..count]));
        for tree in trees {
            disk::put(&roots, &tree);
            let found = open().pins();
            assert!(
                found == new || found == old && count < taken.len(),
                "after step {count}: {found:?}"
            );
            assert!(!open().change_pins(|pins| pins).unwrap());
            durable::remove(&folder.join("minors")).unwrap();
            assert_eq!(open().pins(), found, "the backup file, after step {count}");
        }
    }
}
