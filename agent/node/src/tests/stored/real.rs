//! Runs this release's etcd and API server on data stored by an earlier release.

use machine_plan::release::Version;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use machine_plan::order::{EtcdVerb, RecoverySource};
use sha2::{Digest, Sha256};

use super::{STORED, ledger};
use crate::etcd::data::Data;
use crate::ledger::Ledger;
use crate::testing::control_plane::{ControlPlane, below, etcd_program, etcd_tool, printed};
use crate::testing::etcdutl::restore;
use crate::testing::{Process, Scratch, within};

/// The addresses of the three members in `three-members.tar.zst`.
const MEMBERS: [&str; 3] = ["127.35.16.1", "127.35.16.2", "127.35.16.3"];

/// Long enough for a leader election on a busy machine.
const START: Duration = Duration::from_secs(60);

fn unpacked(archive: &str, folder: &Path) {
    std::fs::create_dir_all(folder).unwrap();
    let archive = format!("{STORED}/{archive}");
    let mut tar = Command::new("tar");
    let tar = tar.args(["--zstd", "-xf", &archive, "-C"]).arg(folder);
    assert!(tar.status().unwrap().success(), "{archive}");
}

async fn reads_what_was_kept(scratch: Scratch, ledger: &Ledger) {
    let document = ledger.current().unwrap().bundle.clone();
    let cluster = ControlPlane::start_in(scratch, [document.clone(), document], None);
    let cluster = Box::pin(cluster).await;
    // Apply this release's objects over those of the earlier release, as the agent does once the
    // API server is ready.
    let objects = &cluster.desired.objects.wanted;
    cluster
        .kube
        .apply(
            &cluster.access,
            objects,
            &cluster.desired.objects.kept,
            Some(Version::default()),
        )
        .await
        .unwrap();
    let get = |kind: &str, what: &str| {
        let output = format!("jsonpath={{.data.{what}}}");
        printed(cluster.kubectl(&["get", "-n", "keep", kind, "kept", "-o", &output], ""))
    };
    assert_eq!(get("configmap", "answer"), "42");
    let word = data_encoding::BASE64.encode(b"stored");
    assert_eq!(get("secret", "word"), word, "the encrypted Secret must be readable");
    // New objects are stored alongside the old objects.
    let kept = ["create", "-n", "keep", "configmap", "new"];
    printed(cluster.kubectl(&kept, ""));
    let listed = printed(cluster.kubectl(&["get", "configmaps,secrets", "-A", "-o", "name"], ""));
    assert!(listed.contains("configmap/new") && listed.contains("configmap/kept"));
}

#[tokio::test]
async fn a_control_plane_goes_on_with_its_data() {
    let scratch = Scratch::new();
    let folder = below(scratch.path(), "/var/lib/etcd");
    unpacked("etcd.tar.zst", Path::new(&folder));
    let ledger = ledger(scratch.path());
    Box::pin(reads_what_was_kept(scratch, &ledger)).await;
}

#[tokio::test]
async fn a_control_plane_is_recovered_from_its_snapshot() {
    let scratch = Scratch::new();
    let ledger = ledger(scratch.path());
    let snapshot = Command::new("zstd")
        .args(["-dc", &format!("{STORED}/etcd.db.zst")])
        .output()
        .unwrap()
        .stdout;
    let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(&snapshot));
    crate::durable::replace(&ledger.etcd_snapshot(&sha256), &snapshot, 0o600).unwrap();
    let from = RecoverySource::Snapshot { sha256 };
    let order = ledger.order_etcd((EtcdVerb::Recover(from.clone()), false), "test");
    let order = order.unwrap();

    let folder = below(scratch.path(), "/var/lib/etcd");
    std::fs::create_dir_all(&folder).unwrap();
    let data = Data::at(folder);
    restore(
        &data
            .prepare(&order, &from, "cp1", "https://10.0.2.15:2380", &ledger)
            .unwrap(),
    )
    .await;
    data.settle(&order).unwrap();
    data.place(&order, &ledger).unwrap();
    data.finish(&order, &ledger).unwrap();
    Box::pin(reads_what_was_kept(scratch, &ledger)).await;
}

/// Starts an etcd member that already has data, as the agent would.
fn member(folder: &Path, index: usize) -> Process {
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
async fn three_members_go_on_together_and_not_beside_one_of_before() {
    let scratch = Scratch::new();
    unpacked("three-members.tar.zst", scratch.path());

    // Mock the first member as still running the old etcd version.
    let before = TcpListener::bind((MEMBERS[0], 2380)).unwrap();
    let answers = std::thread::spawn(move || {
        let (mut asked, _) = before.accept().unwrap();
        let size = asked.read(&mut [0; 4096]).unwrap();
        let said = r#"{"etcdserver":"3.5.16","etcdcluster":"3.5.0"}"#;
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", said.len());
        write!(asked, "{head}{said}").unwrap();
        size
    });
    let mut refused = member(scratch.path(), 2);
    let ended = async {
        while !refused.ended() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(START, "waiting for the third member to refuse to start", ended).await;
    let why = "the member at http://127.35.16.1:2380 still runs etcd 3.5.16: shut down all machines that do";
    assert!(refused.said().contains(why), "{}", refused.said());
    assert!(answers.join().unwrap() > 0);

    let mut members = [0, 1, 2].map(|index| member(scratch.path(), index));
    let together = async {
        let reads = |index: &usize| {
            let read = etcdctl(*index, &["get", "--print-value-only", "keep/last"]);
            read.stdout == b"yes\n"
        };
        while !(0..3).all(|index| reads(&index)) {
            members.iter_mut().for_each(Process::must_run);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(START, "waiting for all three members to serve reads", together).await;
    for index in 0..3 {
        let all = printed(etcdctl(
            index,
            &["get", "keep/", "--prefix", "--count-only", "-w=fields"],
        ));
        assert!(all.contains("\"Count\" : 32"), "{all}");
    }
    let listed = printed(etcdctl(0, &["member", "list"]));
    for (index, ip) in MEMBERS.iter().enumerate() {
        let voter = format!(
            "started, cp{}, http://{ip}:2380, http://{ip}:2379, false",
            index + 1
        );
        assert!(listed.contains(&voter), "{listed}");
    }
}
