//! Runs this release's etcd and API server on data stored by an earlier release.

use machine_plan::formats::os_version::OsVersion;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use machine_plan::etcd::operation::{EtcdOperationKind, RecoverySource};
use sha2::{Digest, Sha256};

use super::{STORED, ledger, ledger_of};
use crate::etcd::data::EtcdDataDir;
use crate::ledger::Ledger;
use crate::testing::control_plane::{ControlPlane, etcd_program, etcd_tool, reroot, stdout_of};
use crate::testing::etcdutl::restore;
use crate::testing::{Process, Scratch, within};

/// The addresses of the three members in `three-members.tar.zst`.
const MEMBERS: [&str; 3] = ["127.35.16.1", "127.35.16.2", "127.35.16.3"];

/// Long enough for a leader election on a busy machine.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn unpack(archive: &str, folder: &Path) {
    std::fs::create_dir_all(folder).unwrap();
    let archive = format!("{STORED}/{archive}");
    let mut tar = Command::new("tar");
    let tar = tar.args(["--zstd", "-xf", &archive, "-C"]).arg(folder);
    assert!(tar.status().unwrap().success(), "{archive}");
}

async fn assert_stored_objects_are_readable(scratch: Scratch, ledger: &Ledger) {
    let document = ledger.active_config().unwrap().bundle.clone();
    let cluster = ControlPlane::start_in(scratch, [document.clone(), document], None);
    let cluster = Box::pin(cluster).await;
    // Apply this release's objects over those of the earlier release, as the agent does once the
    // API server is ready.
    let objects = &cluster.desired.objects.wanted;
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    let get = |kind: &str, key: &str| {
        let output = format!("jsonpath={{.data.{key}}}");
        stdout_of(cluster.kubectl(&["get", "-n", "keep", kind, "kept", "-o", &output], ""))
    };
    assert_eq!(get("configmap", "answer"), "42");
    let word = data_encoding::BASE64.encode(b"stored");
    assert_eq!(
        get("secret", "word"),
        word,
        "the encrypted Secret must be readable"
    );
    // New objects are stored alongside the old objects.
    let create_args = ["create", "-n", "keep", "configmap", "new"];
    stdout_of(cluster.kubectl(&create_args, ""));
    let listed = stdout_of(cluster.kubectl(&["get", "configmaps,secrets", "-A", "-o", "name"], ""));
    assert!(listed.contains("configmap/new") && listed.contains("configmap/kept"));
}

#[tokio::test]
async fn control_plane_starts_on_etcd_data_of_an_earlier_release() {
    let scratch = Scratch::new();
    let folder = reroot(scratch.path(), "/var/lib/etcd");
    unpack("etcd.tar.zst", Path::new(&folder));
    let ledger = ledger(scratch.path());
    Box::pin(assert_stored_objects_are_readable(scratch, &ledger)).await;
}

#[tokio::test]
async fn control_plane_recovers_from_a_snapshot_of_an_earlier_release() {
    let scratch = Scratch::new();
    let ledger = ledger(scratch.path());
    Box::pin(assert_snapshot_is_recovered(scratch, ledger, "etcd.db.zst")).await;
}

#[tokio::test]
async fn control_plane_with_rotated_keys_starts_on_its_stored_etcd_data() {
    let scratch = Scratch::new();
    let folder = reroot(scratch.path(), "/var/lib/etcd");
    unpack("../b68e271b/etcd.tar.zst", Path::new(&folder));
    let ledger = ledger_of("b68e271b", scratch.path());
    Box::pin(assert_stored_objects_are_readable(scratch, &ledger)).await;
}

#[tokio::test]
async fn control_plane_with_rotated_keys_recovers_from_its_stored_snapshot() {
    let scratch = Scratch::new();
    let ledger = ledger_of("b68e271b", scratch.path());
    Box::pin(assert_snapshot_is_recovered(
        scratch,
        ledger,
        "../b68e271b/etcd.db.zst",
    ))
    .await;
}

#[tokio::test]
async fn control_plane_with_a_chart_starts_on_its_stored_etcd_data() {
    let scratch = Scratch::new();
    let folder = reroot(scratch.path(), "/var/lib/etcd");
    unpack("../6031845d/etcd.tar.zst", Path::new(&folder));
    let ledger = ledger_of("6031845d", scratch.path());
    Box::pin(assert_stored_objects_are_readable(scratch, &ledger)).await;
}

#[tokio::test]
async fn control_plane_with_a_chart_recovers_from_its_stored_snapshot() {
    let scratch = Scratch::new();
    let ledger = ledger_of("6031845d", scratch.path());
    let snapshot = "../6031845d/etcd.db.zst";
    Box::pin(assert_snapshot_is_recovered(scratch, ledger, snapshot)).await;
}

async fn assert_snapshot_is_recovered(scratch: Scratch, ledger: Arc<Ledger>, file: &str) {
    let snapshot = Command::new("zstd")
        .args(["-dc", &format!("{STORED}/{file}")])
        .output()
        .unwrap()
        .stdout;
    let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(&snapshot));
    crate::durable::write_atomically(&ledger.etcd_snapshot_path(&sha256), &snapshot, 0o600)
        .unwrap();
    let from = RecoverySource::Snapshot { sha256 };
    let operation =
        ledger.request_etcd_operation((EtcdOperationKind::Recover(from.clone()), false), "test");
    let operation = operation.unwrap();

    let folder = reroot(scratch.path(), "/var/lib/etcd");
    std::fs::create_dir_all(&folder).unwrap();
    let data = EtcdDataDir::at_path(folder);
    restore(
        &data
            .prepare_restore_env_file(&operation, &from, "cp1", "https://10.0.2.15:2380", &ledger)
            .unwrap(),
    )
    .await;
    data.sync_and_mark_restore_complete(&operation).unwrap();
    data.install_restored(&operation, &ledger).unwrap();
    data.finish_operation_and_clean_up(&operation, &ledger)
        .unwrap();
    Box::pin(assert_stored_objects_are_readable(scratch, &ledger)).await;
}

/// Starts an etcd member that already has data, as the agent would.
fn start_member(folder: &Path, index: usize) -> Process {
    let (name, ip) = (format!("cp{}", index + 1), MEMBERS[index]);
    let (peer, client) = (format!("http://{ip}:2380"), format!("http://{ip}:2379"));
    Process::start(
        Command::new(etcd_program()).args([
            format!("--name={name}"),
            format!("--data-dir={}", folder.join(&name).display()),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--initial-cluster={name}={peer}"),
            "--initial-cluster-state=existing".to_owned(),
        ]),
        folder.join(format!("{name}.log")),
    )
}

fn etcdctl(index: usize, arguments: &[&str]) -> Output {
    let mut etcdctl = Command::new(etcd_tool("etcdctl"));
    let at = format!("--endpoints=http://{}:2379", MEMBERS[index]);
    let etcdctl = etcdctl.args([&at, "--command-timeout=5s"]).args(arguments);
    etcdctl.output().unwrap()
}

/// In the stored database, etcd 3.5.16 left two members marked as learners, and the second member
/// with its previous address.
#[tokio::test]
async fn etcd_3_5_members_upgrade_together_but_refuse_to_start_beside_an_old_one() {
    let scratch = Scratch::new();
    unpack("three-members.tar.zst", scratch.path());

    // Mock the first member as still running the old etcd version.
    let old_member = TcpListener::bind((MEMBERS[0], 2380)).unwrap();
    let responder = std::thread::spawn(move || {
        let (mut connection, _) = old_member.accept().unwrap();
        let size = connection.read(&mut [0; 4096]).unwrap();
        let body = r#"{"etcdserver":"3.5.16","etcdcluster":"3.5.0"}"#;
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        write!(connection, "{head}{body}").unwrap();
        size
    });
    let mut refused = start_member(scratch.path(), 2);
    let exited = async {
        while !refused.has_exited() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(
        STARTUP_TIMEOUT,
        "waiting for the third member to refuse to start",
        exited,
    )
    .await;
    let why = "the member at http://127.35.16.1:2380 still runs etcd 3.5.16: shut down all machines that do";
    assert!(refused.log_text().contains(why), "{}", refused.log_text());
    assert!(responder.join().unwrap() > 0);

    let mut members = [0, 1, 2].map(|index| start_member(scratch.path(), index));
    let all_serving = async {
        let reads = |index: &usize| {
            let read = etcdctl(*index, &["get", "--print-value-only", "keep/last"]);
            read.stdout == b"yes\n"
        };
        while !(0..3).all(|index| reads(&index)) {
            members.iter_mut().for_each(Process::assert_running);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(
        STARTUP_TIMEOUT,
        "waiting for all three members to serve reads",
        all_serving,
    )
    .await;
    for index in 0..3 {
        let all = stdout_of(etcdctl(
            index,
            &["get", "keep/", "--prefix", "--count-only", "-w=fields"],
        ));
        assert!(all.contains("\"Count\" : 32"), "{all}");
    }
    let listed = stdout_of(etcdctl(0, &["member", "list"]));
    for (index, ip) in MEMBERS.iter().enumerate() {
        let voter = format!(
            "started, cp{}, http://{ip}:2380, http://{ip}:2379, false",
            index + 1
        );
        assert!(listed.contains(&voter), "{listed}");
    }
}
