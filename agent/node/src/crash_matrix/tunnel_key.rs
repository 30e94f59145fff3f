//! Tests a crash after every step of storing and removing the node's WireGuard key.

use super::disk;
use crate::durable::{self, steps};
use crate::network::tunnel::key::{TunnelPrivateKey, remove_key_file};
use crate::testing::Scratch;

#[test]
fn tunnel_key_is_complete_or_missing_after_a_crash_at_any_step() {
    let scratch = Scratch::new();
    let (roots, path) = (
        [scratch.path()],
        scratch.path().join("machined/wireguard.key"),
    );
    durable::make_directories(path.parent().unwrap()).unwrap();
    let stored = || {
        TunnelPrivateKey::load(&path)
            .unwrap()
            .map(|key| key.public_key().unwrap())
    };
    let generate = || drop(TunnelPrivateKey::load_or_generate(&path).unwrap());
    let remove = || remove_key_file(&path).unwrap();
    for (change, leaves_key) in [(&generate as &dyn Fn(), true), (&remove, false)] {
        let (old, before) = (stored(), disk::read(&roots));
        steps::record(usize::MAX);
        change();
        let (taken, new) = (steps::recorded(), stored());
        for count in 0..=taken.len() {
            let mut trees = disk::after_power_cut(&before, &taken[..count]);
            trees.insert(disk::after_kill(&before, &taken[..count]));
            for tree in trees {
                disk::restore(&roots, &tree);
                let found = stored();
                assert!(
                    found == new || found == old && count < taken.len(),
                    "after step {count}"
                );
                assert_eq!(path.exists(), found.is_some(), "after step {count}");
                change();
                assert_eq!(stored().is_some(), leaves_key, "after step {count}");
            }
        }
    }
}
