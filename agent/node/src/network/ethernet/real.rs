//! Runs the host's ethtool on a veth pair in a private network namespace.

use machine_plan::network::ethernet::{NicSetting, ObservedNicSettings};

use super::{apply, ethtool};
use crate::testing::space::NetNamespace;

struct VethPair {
    namespace: NetNamespace,
    state: tempfile::TempDir,
}

impl VethPair {
    fn new() -> Self {
        let namespace = NetNamespace::new();
        namespace.ip("link add nic0 type veth peer name nic1");
        let state = tempfile::tempdir().unwrap();
        Self { namespace, state }
    }

    /// Applies the config entries. Returns the error message, if any, and the settings of `nic0`.
    fn apply(&self, entries: &str) -> (Option<String>, ObservedNicSettings) {
        let text = include_str!("../../../../config/tests/documents/accepted/least.yaml");
        let section = format!("machine:\n  network: {{ethernet: [{entries}]}}\n");
        let text = text.replacen("machine:\n", &section, 1);
        let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
        let entries = bundle.config.network().ethernet.clone();
        let originals = self.state.path().join("originals.json");
        self.namespace.run(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(async {
                let error = apply(&entries, &originals).await.err();
                let settings = ethtool::read_settings("nic0").await.unwrap();
                (error.map(|error| error.to_string()), settings)
            })
        })
    }
}

fn is_on(settings: &ObservedNicSettings, offload: &str) -> bool {
    settings[&NicSetting::Offload(offload.to_owned())].active == "on"
}

#[test]
fn offloads_are_applied_and_restored_when_removed() {
    let pair = VethPair::new();
    let defaults = pair.apply("");
    let (error, settings) = pair.apply("{name: nic0, offloads: {tx: false, rx-gro: true}}");
    assert_eq!(error, None);
    assert!(is_on(&settings, "generic-receive-offload"));
    // TSO depends on checksumming, so TSO is inactive when its original value is recorded next.
    assert!(!is_on(&settings, "tx-tcp-segmentation"));
    let (error, settings) = pair.apply("{name: nic0, offloads: {tx: false, tso: false}}");
    assert_eq!(error, None);
    assert!(!is_on(&settings, "generic-receive-offload"));
    assert_eq!(pair.apply("{name: nic0, offloads: {tx: false}}").0, None);
    assert_eq!(pair.apply(""), defaults);
}

#[test]
fn later_entry_and_individual_offload_take_precedence() {
    let (error, settings) = VethPair::new().apply(
        "{name: nic0, offloads: {tx-checksum-ip-generic: false}}, \
         {name: nic0, offloads: {tx: true, tx-checksum-sctp: false}}",
    );
    assert_eq!(error, None);
    assert!(is_on(&settings, "tx-checksum-ip-generic"));
    assert!(!is_on(&settings, "tx-checksum-sctp"));
}

#[test]
fn refusals_are_reported_and_the_other_settings_are_applied() {
    let pair = VethPair::new();
    let defaults = pair.apply("");
    let (error, settings) = pair.apply(
        "{driver: igb, rings: {tx: 512}}, \
         {name: nic0, offloads: {lro: true, tx: false, tx-tcp-segmentation: true}, rings: {rx: 512}}",
    );
    assert_eq!(
        error.unwrap().split("; ").collect::<Vec<_>>(),
        [
            "cannot set offload large-receive-offload of nic0 to on: the driver has the fixed value off",
            "cannot set offload tx-tcp-segmentation of nic0 to on: the kernel keeps the offload off, possibly because of another offload",
            "cannot set rx ring size of nic0 to 512: the driver does not report this setting",
        ]
    );
    assert!(!is_on(&settings, "tx-checksumming"));
    assert_eq!(pair.apply(""), defaults);
}
