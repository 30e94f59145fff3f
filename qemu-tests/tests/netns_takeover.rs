//! Tests takeovers of clusters that real kubeadm 1.36 has created with etcd 3.6. The kubelets and
//! the load balancer are mocked, and only static pods run. `long_takeover.rs` tests real pods.

#[path = "netns_takeover/afterwards.rs"]
mod afterwards;
#[path = "netns_takeover/data.rs"]
mod data;
#[path = "netns_takeover/old_cluster.rs"]
mod old_cluster;
#[path = "netns_takeover/refusals.rs"]
mod refusals;
#[path = "netns_takeover/scenario.rs"]
mod scenario;
#[path = "netns_takeover/steps.rs"]
mod steps;
#[path = "netns_takeover/talos.rs"]
mod talos;
#[path = "netns_takeover/writer.rs"]
mod writer;

use qemu_tests::netns::{ENDPOINT, VIRTUAL_IP};

use self::data::ExistingData;
use self::scenario::{Kills, Scenario};
use self::writer::Writer;

const CONTROL_PLANE: &str = "controlplane";
const WORKER: &str = "worker";
const OLD_CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];

/// The prefixes of Secrets in etcd.
const UNENCRYPTED: &str = "k8s\0";
const OUR_ENCRYPTION: &str = "k8s:enc:secretbox:v1:key1:";

#[test]
fn stacked_cluster_is_taken_over_under_writes_and_kills() -> anyhow::Result<()> {
    let names = ["cp1", "cp2", "cp3", "spare", "w1"];
    Scenario::run("takeover-stacked", &names, ENDPOINT, |test| {
        test.create_old_cluster(&OLD_CONTROL_PLANES)?;
        test.join_with_kubeadm("w1", WORKER)?;
        let data = ExistingData::create(test, UNENCRYPTED)?;
        test.import_kubeadm()?;
        test.install("spare", CONTROL_PLANE)?;
        refusals::unresponsive_etcd_member(test, "cp3")?;

        let writer = Writer::start(test)?;
        test.join("spare", "", Kills::AtEachStep("spare"))?;
        data.check_during_takeover(test)?;
        refusals::local_volume(test, "w1")?;
        test.retire("w1", "--abandon-local-volumes", Kills::AtEachStep("spare"))?;
        test.install("w1", WORKER)?;
        test.apply("", Kills::None)?;
        replace_control_planes(test, &data, Kills::AtEachStep("spare"))?;
        test.finish(Kills::AtEachStep("spare"))?;
        writer.stop_and_check(test)?;
        data.check_after_takeover(test)?;
        test.check_nodes(&["cp1", "cp2", "spare", "w1"])
    })
}

#[test]
fn cluster_with_external_etcd_and_aescbc_is_taken_over_under_writes() -> anyhow::Result<()> {
    let names = ["cp1", "cp2", "cp3", "spare", "etcd1"];
    Scenario::run("takeover-external", &names, ENDPOINT, |test| {
        test.create_external_etcd("etcd1")?;
        test.encrypt_old_cluster("aescbc", "site-key")?;
        test.create_old_cluster(&OLD_CONTROL_PLANES)?;
        let data = ExistingData::create(test, "k8s:enc:aescbc:v1:site-key:")?;
        test.import_kubeadm()?;

        let writer = Writer::start(test)?;
        test.install("spare", CONTROL_PLANE)?;
        refusals::config_without_section(test, "spare")?;
        test.install("spare", CONTROL_PLANE)?;
        test.join("spare", "", Kills::None)?;
        test.cut_power_and_restart("spare", &writer)?;
        data.check_during_takeover(test)?;
        replace_control_planes(test, &data, Kills::None)?;
        test.finish(Kills::None)?;
        writer.stop_and_check(test)?;
        data.check_after_takeover(test)?;
        test.check_nodes(&["cp1", "cp2", "spare"])
    })
}

/// Retires all three old control planes, and reuses the names and addresses of the first two.
fn replace_control_planes(
    test: &mut Scenario,
    data: &ExistingData,
    kills: Kills,
) -> anyhow::Result<()> {
    for (name, kills) in [("cp1", kills), ("cp2", Kills::None)] {
        test.retire(name, "", kills)?;
        test.install(name, CONTROL_PLANE)?;
        test.join(name, "", Kills::None)?;
    }
    test.retire("cp3", "", Kills::None)?;
    data.check_during_takeover(test)
}

/// kubeadm creates the old cluster here too, so this does not test Talos itself.
#[test]
fn cluster_with_talos_settings_survives_refusals_undo_takeover_and_upgrade() -> anyhow::Result<()> {
    Scenario::run("takeover-talos", &["cp1", "spare"], VIRTUAL_IP, |test| {
        talos::create_cluster(test)?;
        let data = ExistingData::create(test, "k8s:enc:secretbox:v1:key2:")?;
        refusals::bad_imports(test)?;
        talos::import(test)?;
        test.install("spare", CONTROL_PLANE)?;
        refusals::before_first_join(test)?;

        test.join("spare", "--allow-two-voters", Kills::None)?;
        data.check_during_takeover(test)?;
        refusals::during_takeover(test)?;
        test.undo("spare")?;
        test.join_with_kubeadm("spare", CONTROL_PLANE)?;
        data.check_during_takeover(test)?;
        test.remove_with_kubeadm("spare")?;

        test.install("spare", CONTROL_PLANE)?;
        test.join("spare", "--allow-two-voters", Kills::None)?;
        test.hand_over_virtual_ip("cp1", "spare")?;
        test.retire("cp1", "", Kills::None)?;
        data.check_during_takeover(test)?;
        test.finish(Kills::None)?;
        data.check_after_takeover(test)?;

        test.attempt(
            "rotate the encryption key",
            afterwards::rotate_encryption_key,
        );
        test.attempt("rotate the CAs", afterwards::rotate_cas);
        test.attempt("upgrade Kubernetes and etcd", afterwards::upgrade);
        test.check_nodes(&["spare"])
    })
}
