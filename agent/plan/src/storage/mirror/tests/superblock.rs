//! Tests the parser on superblocks that Linux wrote during the `long_mirror` end-to-end test.

use super::*;

fn recorded_bytes(name: &str) -> Vec<u8> {
    let mut lines = include_str!("recorded-superblocks.txt").lines();
    let text = lines.find_map(|line| line.strip_prefix(name)).unwrap();
    data_encoding::BASE64
        .decode(text.trim().as_bytes())
        .unwrap()
}

fn recorded(name: &str) -> MdSuperblock {
    MdSuperblock::parse(&recorded_bytes(name)).unwrap()
}

#[test]
fn recorded_superblocks_tell_synced_outdated_and_diverged_disks_apart() {
    let (first, second) = (recorded("in-sync/first"), recorded("in-sync/second"));
    assert_eq!(first.array_uuid, "6adbbc33561942b8a029837b3e4bc843");
    assert!(first.is_in_sync_with(&second) && !first.last_ran_degraded());

    let (outdated, current) = (
        recorded("outdated/second"),
        recorded("both-ran-alone/first"),
    );
    assert!(outdated.has_full_data_copy() && !outdated.last_ran_degraded());
    assert!(current.last_ran_degraded() && current.events > outdated.events);
    assert!(!current.is_in_sync_with(&outdated));

    let diverged = recorded("both-ran-alone/second");
    assert!(diverged.last_ran_degraded() && !diverged.is_in_sync_with(&current));
}

#[test]
fn damaged_or_truncated_superblock_is_not_a_member() {
    let bytes = recorded_bytes("in-sync/first");
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x40;
        assert_eq!(MdSuperblock::parse(&damaged), None, "byte {at}");
        assert_eq!(MdSuperblock::parse(&bytes[..at]), None, "length {at}");
    }
}
