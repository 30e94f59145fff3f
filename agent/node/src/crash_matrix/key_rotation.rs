//! Tests a crash after every step of storing a key rotation's state, and the loss of its files.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

use machine_config::generate::generate_successor_secrets;
use machine_config::{ClusterSecrets, RotationScope};
use machine_plan::pki::key_rotation::{RotationApproval, RotationPass};

use super::disk;
use crate::durable::{self, steps};
use crate::ledger::{ConfigSubmission, Ledger, LedgerError};
use crate::testing::Scratch;
use crate::testing::cluster::documents;

const SCOPE: RotationScope = RotationScope::Kubernetes;

fn open(folder: &Path) -> Result<Ledger, LedgerError> {
    Ledger::open(folder, crate::boot::ledger_clock_fn())
}

/// Stores a control plane's config, and returns the keys to rotate to.
fn configure(folder: &Path) -> ClusterSecrets {
    let (secrets, [control_plane, _]) = documents("10.0.2.15:6443");
    let text = control_plane.to_yaml_stream().expose().to_owned();
    let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
    let submission = ConfigSubmission::new(text, bundle, "admin".to_owned());
    open(folder).unwrap().store_config(submission).unwrap();
    generate_successor_secrets(&secrets, &[SCOPE], SystemTime::now()).unwrap()
}

fn enter(ledger: &Ledger, new: &ClusterSecrets, pass: RotationPass) {
    let (keys, now) = (new.signing_keys(SCOPE), crate::time::now_ms() / 1000);
    let approval = RotationApproval {
        up_to: pass,
        without: BTreeSet::new(),
    };
    let entered = ledger.update_key_rotation(|state, secrets| {
        state.stage(SCOPE, &keys, approval, secrets, now)?;
        state.advance(SCOPE, &keys, pass, secrets, now)
    });
    entered.unwrap();
}

fn secrets_in_use(ledger: &Ledger) -> ClusterSecrets {
    ledger
        .active_config()
        .unwrap()
        .bundle
        .secrets
        .clone()
        .unwrap()
}

#[test]
fn key_rotation_state_and_its_copy_survive_a_crash_at_any_step() {
    let scratch = Scratch::new();
    let (roots, folder) = ([scratch.path()], scratch.path().join("ledger"));
    let new = configure(&folder);
    for pass in RotationPass::ALL {
        let (ledger, before) = (open(&folder).unwrap(), disk::read(&roots));
        let old = (ledger.key_rotation(), secrets_in_use(&ledger));
        steps::record(usize::MAX);
        enter(&ledger, &new, pass);
        let (taken, entered) = (
            steps::recorded(),
            (ledger.key_rotation(), secrets_in_use(&ledger)),
        );
        let after = disk::read(&roots);
        assert_ne!(old.0, entered.0);
        for count in 0..=taken.len() {
            let mut trees = disk::after_power_cut(&before, &taken[..count]);
            trees.insert(disk::after_kill(&before, &taken[..count]));
            for tree in trees {
                disk::restore(&roots, &tree);
                let ledger = open(&folder).unwrap();
                let found = (ledger.key_rotation(), secrets_in_use(&ledger));
                assert!(
                    found == entered || (found == old && count < taken.len()),
                    "{pass}, step {count}"
                );
                assert_eq!(ledger.unreadable_files(), Vec::<String>::new());
                ledger.repair_key_rotation_files().unwrap();
                assert_eq!(
                    folder.join("authorities.generation").exists(),
                    found.0.has_started()
                );
                let _ = durable::remove_without_sync(&folder.join("authorities"));
                assert_eq!(
                    open(&folder).unwrap().key_rotation(),
                    found.0,
                    "the copy: {pass}, step {count}"
                );
            }
        }
        disk::restore(&roots, &after);
    }
}

#[test]
fn ledger_does_not_open_if_both_copies_of_the_rotation_state_are_lost() {
    let scratch = Scratch::new();
    let new = configure(scratch.path());
    enter(&open(scratch.path()).unwrap(), &new, RotationPass::Trust);
    let files = ["authorities", "authorities.copy"].map(|name| scratch.path().join(name));
    durable::write_atomically(&files[0], b"{", 0o600).unwrap();
    assert!(open(scratch.path()).unwrap().key_rotation().has_started());
    durable::write_atomically(&files[1], br#"{"version":2,"scopes":{}}"#, 0o600).unwrap();
    let error = || open(scratch.path()).err().unwrap().to_string();
    assert!(error().contains("format version 2"), "{}", error());
    for file in &files {
        durable::remove_without_sync(file).unwrap();
    }
    assert!(
        error().contains("both of its files are missing"),
        "{}",
        error()
    );
}
