//! Tests that this release can read all data that machines stored with earlier releases. See
//! `tests/stored/README.md`.

mod real;

use std::path::Path;
use std::sync::Arc;

use machine_plan::etcd::membership::MemberId;

use crate::ledger::{BootstrapState, Ledger};
use crate::network::tunnel::key::TunnelPrivateKey;
use crate::testing::{Scratch, kubernetes_version};

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored/10840ad");

/// Copies the stored ledger into `folder` and opens it.
fn ledger(folder: &Path) -> Arc<Ledger> {
    let copy = folder.join("ledger");
    std::fs::create_dir_all(&copy).unwrap();
    for file in std::fs::read_dir(format!("{STORED}/ledger")).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    open_ledger(&copy)
}

/// Unpacks the state that the release with this commit has stored into `folder`, and opens its ledger.
fn ledger_of(release: &str, folder: &Path) -> Arc<Ledger> {
    real::unpack(&format!("../{release}/state-lib-machined.tar.zst"), folder);
    open_ledger(&folder.join("lib/machined/ledger"))
}

/// Opens a ledger as a machine does when it boots this release with its old state.
fn open_ledger(folder: &Path) -> Arc<Ledger> {
    let ledger = Ledger::open(folder, crate::boot::ledger_clock_fn()).unwrap();
    Arc::new(
        ledger.with_running_image_versions(
            kubernetes_version()
                .parse::<machine_config::KubernetesVersion>()
                .ok()
                .map(Into::into),
        ),
    )
}

#[test]
fn version_1_ledger_keeps_generations_bootstrap_state_and_etcd_membership() {
    let scratch = Scratch::new();
    let ledger = ledger(scratch.path());
    assert_eq!(ledger.unreadable_files(), Vec::<String>::new());
    let generations = ledger.list_generations().into_iter();
    let states: Vec<_> = generations.map(|(g, s)| (g.number, s.as_str())).collect();
    assert_eq!(states, [(1, "confirmed"), (2, "confirmed")]);
    let current = ledger.active_config().unwrap();
    assert_eq!(current.generation.number, 2);
    assert_eq!(current.bundle.config.hostname().as_str(), "cp1");
    assert!(current.bundle.secrets.is_some());
    let config = &current.bundle.config;
    assert_eq!(
        config.configured_kubernetes_version().to_string(),
        "v1.20.2"
    );
    assert_eq!(
        config.effective_kubernetes_version().to_string(),
        kubernetes_version()
    );

    let bootstrap = ledger.bootstrap_operation().unwrap().unwrap();
    assert_eq!(
        bootstrap.state,
        BootstrapState::Done,
        "the machine must not bootstrap a second cluster"
    );
    let membership = ledger.etcd_membership().unwrap().unwrap();
    assert_eq!(membership.id, MemberId(0x4af4_8dd2_cb96_a4fd));
    assert!(membership.voter);
    let known: Vec<_> = ledger.control_plane_addresses();
    assert_eq!(known, [std::net::IpAddr::from([10, 0, 2, 15])]);
}

#[test]
fn ledgers_written_by_earlier_releases_load_without_losing_record_fields() {
    for (release, generations) in [
        ("9005063", 2),
        ("8e6b4cd4", 2),
        ("b68e271b", 2),
        ("6031845d", 3),
    ] {
        let scratch = Scratch::new();
        let ledger = ledger_of(release, scratch.path());
        let folder = scratch.path().join("lib/machined/ledger");
        let stored = |name: &str| -> serde_json::Value {
            serde_json::from_slice(&std::fs::read(folder.join(name)).unwrap()).unwrap()
        };
        assert_eq!(ledger.unreadable_files(), Vec::<String>::new(), "{release}");
        let expected: Vec<_> = (1..=generations).map(|n| (n, "confirmed")).collect();
        let generations = ledger.list_generations().into_iter();
        let states: Vec<_> = generations.map(|(g, s)| (g.number, s.as_str())).collect();
        assert_eq!(states, expected, "{release}");
        assert!(ledger.active_config().unwrap().bundle.secrets.is_some());
        let bootstrap = ledger.bootstrap_operation().unwrap().unwrap();
        assert_eq!(bootstrap.state, BootstrapState::Done, "{release}");

        // A field that was renamed by mistake would be read as missing, and written under its new name.
        let mut records = vec![
            (
                "etcd.membership",
                serde_json::json!(ledger.etcd_membership().unwrap()),
            ),
            ("extras", serde_json::json!(ledger.extra_settings_history())),
        ];
        if release != "9005063" {
            records.push(("minors", serde_json::json!(ledger.pinned_versions())));
        }
        for (name, read) in records {
            let stored = stored(name);
            let fields = stored.as_object().unwrap().iter();
            for (key, value) in fields.filter(|(key, _)| *key != "version") {
                assert_eq!(read.get(key), Some(value), "{release}: {name}: {key}");
            }
        }
    }
}

#[test]
fn stored_rotation_stays_finished_and_replaces_the_retired_keys_of_a_config() {
    let scratch = Scratch::new();
    let ledger = ledger_of("b68e271b", scratch.path());
    assert_eq!(ledger.key_rotation().unfinished().count(), 0);
    let read = |name: &str| std::fs::read(format!("{STORED}/../b68e271b/{name}")).unwrap();
    let in_force = machine_config::parse_secrets_file(&read("secrets.yaml")).unwrap();
    let mut first = machine_config::parse_and_validate(&read("cp1.yaml")).unwrap();
    assert_eq!(
        in_force
            .keys_retired_in(first.secrets.as_ref().unwrap())
            .len(),
        5
    );
    ledger.apply_key_rotation(&mut first);
    for bundle in [&first, &ledger.active_config().unwrap().bundle] {
        for kind in machine_config::SigningKeyKind::ALL {
            let [used, expected] = [bundle.secrets.as_ref().unwrap(), &in_force]
                .map(|secrets| secrets.signing_key(kind).unwrap().fingerprint());
            assert_eq!(used, expected, "{kind}");
        }
    }
}

#[test]
fn stored_tunnel_key_and_chart_are_kept() {
    let scratch = Scratch::new();
    let active = ledger_of("6031845d", scratch.path())
        .active_config()
        .unwrap();
    let manifests = active.bundle.config.extra_manifests().concat();
    assert!(manifests.contains("NjVWyNOuJZvWEjWD"));
    let key =
        TunnelPrivateKey::load_or_generate(&scratch.path().join("lib/machined/wireguard.key"));
    assert_eq!(
        key.unwrap().public_key().unwrap().to_string(),
        "PyISUt7KDREZ/YxQA5Z2zM30kv8ZgRvaZBH04z4+oFw="
    );
}
