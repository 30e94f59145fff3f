//! Tests backups against a real etcd member that is started from the agent's own manifest.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use machine_plan::backup::RunEnd;
use machine_plan::desired::Desired;
use machine_plan::facts::HostFacts;
use machine_plan::membership::{Member, MemberId};
use machine_plan::observed::{Probe, Room};
use machine_plan::render::{EMBEDDED_ETCD, ENCRYPTED};
use machine_plan::snapshot::{data_versions, encrypted};
use sha2::{Digest, Sha256};

use crate::etcd::backup::folder::Folder;
use crate::etcd::backup::job::Job;
use crate::etcd::backup::{Backup, proof};
use crate::etcd::cluster::{EtcdClient, PKI};
use crate::testing::cluster;
use crate::testing::control_plane::{Ports, arguments, below, etcd_program, etcd_tool, place};
use crate::testing::etcdutl::restore;
use crate::testing::{Process, Scratch, within};

const START: Duration = Duration::from_secs(120);

struct Lab {
    scratch: Scratch,
    _etcd: Process,
    address: IpAddr,
    own: Member,
    backup: Backup,
}

impl Lab {
    async fn new() -> Self {
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let address = IpAddr::from(Ipv4Addr::new(127, 93, high, low));
        let (_, [node, _]) = cluster::documents(&format!("{address}:6443"));
        let bundle = machine_config::read(node.stream().expose().as_bytes()).unwrap();
        let secrets = bundle.secrets.as_ref().unwrap();
        let desired = Desired::new(&bundle.config, secrets, &HostFacts::at(address), None, None);
        let scratch = Scratch::new();
        let root = scratch.path();
        place(root, &desired, &bundle);
        let ports = Ports::free();
        let words = arguments(desired.etcd.start.as_ref().unwrap()).into_iter();
        let words = words.map(|word| ports.moved(&below(root, &word)));
        let mut etcd = Process::start(
            Command::new(etcd_program()).args(words),
            root.join("etcd.log"),
        );
        let client = EtcdClient::new(below(root, PKI));
        let serves = async {
            loop {
                let members = client.members(&[address].into()).await;
                if let Some(own) = members.seen().and_then(|all| all.first()) {
                    break own.clone();
                }
                etcd.must_run();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let own = within(START, "etcd to serve requests", serves).await;
        // One directory holds the etcd binaries and the mock S3 uploader.
        let programs = root.join("bin");
        std::fs::create_dir(&programs).unwrap();
        for name in ["etcd", "etcdutl"] {
            std::os::unix::fs::symlink(etcd_tool(name), programs.join(name)).unwrap();
        }
        let folder = Folder::at(root.join("backups"));
        folder.make().unwrap();
        let backup = Backup {
            folder,
            etcd: client,
            programs,
            room: |_| {
                Ok(Room {
                    bytes: 1 << 40,
                    free_bytes: 1 << 39,
                    free_files: None,
                })
            },
        };
        Self {
            backup,
            _etcd: etcd,
            address,
            own,
            scratch,
        }
    }

    fn put(&self, keys: &[&str]) {
        keys.iter()
            .for_each(|key| self.tell(&["put", key, "value"]));
    }

    fn tell(&self, words: &[&str]) {
        let pki = below(self.scratch.path(), PKI);
        let ran = Command::new(etcd_tool("etcdctl"))
            .arg(format!("--endpoints=https://{}:2379", self.address))
            .arg(format!("--cacert={pki}/ca.crt"))
            .arg(format!("--cert={pki}/healthcheck-client.crt"))
            .arg(format!("--key={pki}/healthcheck-client.key"))
            .args(words)
            .output()
            .unwrap();
        assert!(ran.status.success(), "{ran:?}");
    }

    async fn revision(&self) -> i64 {
        let asked = self.backup.etcd.ask(&[self.address].into()).await;
        match asked.backup {
            Probe::Seen(seen) => seen.revision,
            Probe::Absent => 0,
            other => panic!("{other:?}"),
        }
    }

    async fn take(&self, change: impl FnOnce(&mut Job)) -> RunEnd {
        let mut job = Job {
            programs: None,
            began: 0,
            member: self.own.id,
            machine: "cp1".to_owned(),
            address: self.address,
            peer_url: self.own.peer_urls[0].clone(),
            over: Some(self.revision().await),
            keep: 2,
            first_key: "/registry/namespaces/kube-system".to_owned(),
            store: None,
        };
        change(&mut job);
        self.backup.taken(&job).await
    }

    fn names(&self) -> Vec<String> {
        let kept = self.backup.folder.list().unwrap();
        kept.into_iter().map(|one| one.name).collect()
    }
}

#[tokio::test]
async fn a_copy_counts_once_it_was_restored_and_read() {
    let lab = Lab::new().await;
    lab.put(&["/registry/pods/a", "/registry/pods/b"]);
    let end = lab.take(|_| {}).await;
    assert!(
        end.early && end.failed.is_none() && lab.names().is_empty(),
        "{end:?}"
    );
    lab.put(&["/registry/namespaces/kube-system", "/registry/pods/a"]);
    assert_eq!(lab.take(|_| {}).await.failed, None);
    let kept = lab.backup.folder.list().unwrap().pop().unwrap();
    // Three Kubernetes keys, plus the keys that the agents use to coordinate.
    assert!(
        (4..=5).contains(&kept.keys) && kept.revision > 4,
        "{kept:?}"
    );
    let file = lab.backup.folder.data(&kept.name);
    let facts = file.metadata().unwrap();
    assert_eq!(
        (facts.len(), facts.permissions().mode() & 0o777),
        (kept.bytes, 0o600)
    );
    let asked = lab.backup.etcd.ask(&[lab.address].into()).await;
    let record = asked.backup.seen().unwrap().record.clone();
    let last = record.last.unwrap();
    assert_eq!((last.name, last.taken), (kept.name.clone(), kept.taken));
    assert_eq!(record.taking, None);

    // Verification also works for a cluster that was recovered before.
    let (recovered, copy) = (
        lab.scratch.path().join("recovered"),
        lab.scratch.path().join("copy"),
    );
    restore(&format!(
        "SOURCE={}\nTARGET={}\nNAME=cp1\nPEER_URL=https://{}:2380\nTOKEN=t\nHASH=\nBUMP=1000000000\n",
        file.display(),
        recovered.display(),
        lab.address
    ))
    .await;
    let mut data = std::fs::read(recovered.join("member/snap/db")).unwrap();
    let digest = Sha256::digest(&data);
    data.extend(digest);
    std::fs::write(&copy, data).unwrap();
    let (programs, again) = (&lab.backup.programs, lab.scratch.path().join("again"));
    let proof = proof::prove(programs, &copy, &again, "/registry/namespaces/kube-system").await;
    let proof = proof.unwrap();
    assert_eq!((proof.keys, proof.begun), (kept.keys, true));
    assert!(proof.revision > 1_000_000_000);

    // The job is based on a stale observation: another machine has started a backup since.
    let late = lab.take(|job| job.over = Some(1)).await;
    assert!(late.early && lab.names() == [kept.name.clone()]);
    let taking = machine_plan::backup::Taking {
        member: MemberId(7),
        since: kept.taken,
    };
    let over = lab.revision().await;
    let at = [lab.address].into();
    let claimed = lab.backup.etcd.claim_backup(&at, taking, over).await;
    assert_eq!(claimed.unwrap().unwrap().unwrap().name, kept.name);
    assert!(lab.take(|job| job.over = Some(over)).await.early);

    // At most one backup per second is possible. The oldest backup is pruned.
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(1100)).await;
        assert_eq!(lab.take(|_| {}).await.failed, None);
    }
    assert!(lab.names().len() == 2 && !lab.names().contains(&kept.name));
    let files = std::fs::read_dir(lab.scratch.path().join("backups")).unwrap();
    assert_eq!(files.count(), 4, "the test restore must leave no files behind");
}

#[tokio::test]
async fn what_is_no_good_is_not_kept() {
    let mut lab = Lab::new().await;
    lab.put(&["/registry/namespaces/kube-system"]);
    let programs = std::mem::replace(&mut lab.backup.programs, PathBuf::from("/no/such/folder"));
    let end = lab.take(|_| {}).await;
    let why = end.failed.unwrap().why;
    assert!(
        why.contains("failed verification") && why.contains("/no/such/folder"),
        "{why}"
    );
    assert_eq!(lab.names(), [""; 0]);
    lab.backup.programs = programs;
    lab.backup.room = |_| Ok(Room::default());
    let why = lab.take(|_| {}).await.failed.unwrap().why;
    assert!(
        why.starts_with("not enough disk space for an etcd backup") && lab.names().is_empty(),
        "{why}"
    );
}

#[tokio::test]
async fn a_copy_tells_which_secrets_are_encrypted_in_it() {
    let lab = Lab::new().await;
    lab.put(&["/registry/namespaces/kube-system"]);
    let locked = format!("{ENCRYPTED}{}", "x".repeat(60_000));
    let put = |name: &str, value: &str| {
        lab.tell(&["put", &format!("/registry/secrets/{name}"), value]);
    };
    // More data than fits in one message or in one database page.
    for number in 0..30 {
        put(&format!("a/{number}"), &locked);
    }
    put("a/0", "k8s: rewritten without encryption");
    lab.tell(&["del", "/registry/secrets/a/1"]);
    put("a/2", ENCRYPTED);
    assert_eq!(lab.take(|_| {}).await.failed, None);
    let [name] = &lab.names()[..] else { panic!() };
    let file = std::fs::File::open(lab.backup.folder.data(name)).unwrap();
    let read = |at, length| {
        let mut part = vec![0; length];
        file.read_exact_at(&mut part, at)?;
        Ok(part)
    };
    let versions = data_versions(read).unwrap();
    assert_eq!(
        (versions.etcd, versions.kubernetes),
        (Some(EMBEDDED_ETCD), None)
    );
    let found = encrypted(read).unwrap();
    let names: Vec<_> = found.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names[..5], ["a/3", "a/2", "a/4", "a/29", "a/5"]);
    assert!((8..12).contains(&names.len()), "{names:?}");
    assert_eq!(found[0].value, locked.as_bytes());
    assert_eq!(found[1].value, ENCRYPTED.as_bytes());
}
