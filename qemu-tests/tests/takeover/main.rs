//! Tests takeovers of clusters that real kubeadm has created with Flannel. The old and the new machines
//! are containers with real kubelets and pods.

mod afterwards;
mod data;
mod endpoint;
mod faults;
mod host_etcd;
mod kubespray;
mod old_cluster;
mod refusals;
mod scenario;
mod steps;
mod talos;
mod workload;
mod writer;

use qemu_tests::netns::{ENDPOINT, VIRTUAL_IP};
use serde_json::json;

use self::data::ExistingData;
use self::scenario::{Kills, Scenario};
use self::steps::{APPLY, RETIRE, import_command};
use self::workload::Workload;
use self::writer::Writer;

const CONTROL_PLANE: &str = "controlplane";
const WORKER: &str = "worker";
const OLD_CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];

/// The prefixes of Secrets in etcd.
const UNENCRYPTED: &str = "k8s\0";
const OUR_ENCRYPTION: &str = "k8s:enc:secretbox:v1:key1:";

#[test]
fn plain_kubeadm_cluster_survives_a_power_cut_in_each_step() -> anyhow::Result<()> {
    let names = ["old-cp", "old-worker", "cp1", "w1"];
    Scenario::run("takeover-plain", &names, VIRTUAL_IP, |test| {
        test.kubeadm = json!({});
        test.create_old_cluster(&["old-cp"])?;
        test.join_with_kubeadm("old-worker", WORKER)?;
        let data = ExistingData::create(test, UNENCRYPTED)?;
        Workload::start(test)?;

        let import = format!(
            "{} --endpoint {VIRTUAL_IP}:6443 --virtual-ip {VIRTUAL_IP}",
            import_command("../old", ".")
        );
        test.cut_power_around(&import, "old-cp")?;
        test.import(&import)?;
        test.cut_power_around("diff", "old-cp")?;
        test.move_endpoint("old-worker")?;
        let data = data.read_objects_again(test)?;

        let writer = Writer::start(test)?;
        test.install("cp1", CONTROL_PLANE)?;
        test.cut_power_during(&format!("{APPLY} --allow-two-voters"), "cp1: etcd", "cp1")?;
        test.join("cp1", "--allow-two-voters", Kills::None)?;
        data.check_during_takeover(test)?;
        refusals::nowhere_to_run(test, "old-worker")?;
        test.install("w1", WORKER)?;
        test.apply("", Kills::None)?;
        test.wait_for_workload()?;
        refusals::unready_daemon_set(test, "old-worker", "w1")?;
        test.cut_power_during(&format!("{RETIRE} old-worker"), "store-", "w1")?;
        test.retire("old-worker", "", Kills::None)?;
        test.hand_over_virtual_ip("old-cp", "cp1")?;
        test.cut_power_during(&format!("{RETIRE} old-cp"), "stop the API server", "cp1")?;
        test.retire("old-cp", "", Kills::None)?;

        test.remove_takeover_section()?;
        test.cut_power_during(APPLY, "generation", "cp1")?;
        test.finish(Kills::None)?;
        data.check_after_takeover(test)?;
        writer.stop_and_check(test)?;
        Workload::check(test)?;
        test.check_nodes(&["cp1", "w1"])
    })
}

#[test]
fn kubespray_layout_with_host_etcd_is_taken_over_under_writes() -> anyhow::Result<()> {
    let names = ["cp1", "cp2", "cp3", "spare", "old-worker", "w1"];
    Scenario::run("takeover-kubespray", &names, ENDPOINT, |test| {
        kubespray::create_cluster(test, &OLD_CONTROL_PLANES, "old-worker")?;
        let data = ExistingData::create(test, UNENCRYPTED)?;
        Workload::start(test)?;
        test.import(&kubespray::import())?;
        test.move_endpoint("old-worker")?;
        let data = data.read_objects_again(test)?;

        let writer = Writer::start(test)?;
        test.install("spare", CONTROL_PLANE)?;
        test.join("spare", "", Kills::None)?;
        kubespray::check_imported_quota(test, "spare")?;
        test.install("w1", WORKER)?;
        test.apply("", Kills::None)?;
        test.wait_for_workload()?;
        test.retire("old-worker", "", Kills::None)?;
        replace_control_planes(test, &data, Kills::None)?;
        test.remove_takeover_section()?;
        test.finish(Kills::None)?;
        data.check_after_takeover(test)?;
        writer.stop_and_check(test)?;
        Workload::check(test)?;
        test.check_nodes(&["cp1", "cp2", "spare", "w1"])
    })
}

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
        test.remove_takeover_section()?;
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
        test.create_host_etcd(&["etcd1"])?;
        test.external_etcd = Some("etcd1");
        test.encrypt_old_cluster("aescbc", "site-key")?;
        test.create_old_cluster(&OLD_CONTROL_PLANES)?;
        let data = ExistingData::create(test, "k8s:enc:aescbc:v1:site-key:")?;
        let files = ["ca", "node", "node-key"].map(|name| {
            let path = format!("{}/{name}.pem", host_etcd::DIRECTORY);
            format!(" --file {path}=../host-files{path}")
        });
        test.import(&(import_command("../old", ".") + &files.concat()))?;
        test.check_imported_file();

        let writer = Writer::start(test)?;
        test.install("spare", CONTROL_PLANE)?;
        refusals::config_without_section(test, "spare")?;
        test.install("spare", CONTROL_PLANE)?;
        test.join("spare", "", Kills::None)?;
        test.cut_power_and_restart("spare", &writer)?;
        data.check_during_takeover(test)?;
        replace_control_planes(test, &data, Kills::None)?;
        test.remove_takeover_section()?;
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
        test.remove_takeover_section()?;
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
