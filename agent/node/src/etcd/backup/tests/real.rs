//! Tests backups against a real etcd member that is started from the agent's own manifest.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use machine_plan::etcd::backup::BackupRunResult;
use machine_plan::etcd::membership::{EtcdMember, MemberId};
use machine_plan::etcd::snapshot::{read_snapshot_minor_versions, sample_encrypted_values};
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::render::ENCRYPTED_ETCD_VALUE_PREFIX;
use machine_plan::storage::disk_space::FileSystemSpace;
use machine_plan::upgrade::minor_versions::DEFAULT_EMBEDDED_ETCD_MINOR;
use sha2::{Digest, Sha256};

use crate::etcd::backup::folder::BackupDirectory;
use crate::etcd::backup::job::BackupJob;
use crate::etcd::backup::{BackupJobExecutor, verify};
use crate::etcd::cluster::{ETCD_PKI_DIR, EtcdClient};
use crate::testing::cluster;
use crate::testing::control_plane::{Ports, arguments, etcd_program, etcd_tool, reroot, write_pki};
use crate::testing::etcdutl::restore;
use crate::testing::{Process, Scratch, within};

const START_TIMEOUT: Duration = Duration::from_secs(120);

struct BackupFixture {
    scratch: Scratch,
    _etcd: Process,
    address: IpAddr,
    own: EtcdMember,
    backup: BackupJobExecutor,
}

impl BackupFixture {
    async fn new() -> Self {
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let address = IpAddr::from(Ipv4Addr::new(127, 93, high, low));
        let (_, [node, _]) = cluster::documents(&format!("{address}:6443"));
        let bundle =
            machine_config::parse_and_validate(node.to_yaml_stream().expose().as_bytes()).unwrap();
        let secrets = bundle.secrets.as_ref().unwrap();
        let desired = DesiredState::new(
            &bundle.config,
            secrets,
            &HostFacts::with_node_ip(address),
            None,
            None,
        );
        let scratch = Scratch::new();
        let root = scratch.path();
        write_pki(root, &desired, &bundle);
        let ports = Ports::free();
        let args = arguments(desired.etcd.start.as_ref().unwrap()).into_iter();
        let args = args.map(|word| ports.substitute(&reroot(root, &word)));
        let mut etcd = Process::start(
            Command::new(etcd_program()).args(args),
            root.join("etcd.log"),
        );
        let client = EtcdClient::new(reroot(root, ETCD_PKI_DIR));
        let serves = async {
            loop {
                let members = client.members(&[address].into()).await;
                if let Some(own) = members.seen().and_then(|all| all.first()) {
                    break own.clone();
                }
                etcd.assert_running();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let own = within(START_TIMEOUT, "etcd to serve requests", serves).await;
        // One directory holds the etcd binaries and the mock S3 uploader.
        let programs = root.join("bin");
        std::fs::create_dir(&programs).unwrap();
        for name in ["etcd", "etcdutl"] {
            std::os::unix::fs::symlink(etcd_tool(name), programs.join(name)).unwrap();
        }
        let folder = BackupDirectory::at_path(root.join("backups"));
        folder.create_if_missing().unwrap();
        let backup = BackupJobExecutor {
            folder,
            etcd: client,
            binary_dir: programs,
            disk_space: |_| {
                Ok(FileSystemSpace {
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
            .for_each(|key| self.etcdctl(&["put", key, "value"]));
    }

    fn etcdctl(&self, args: &[&str]) {
        let pki = reroot(self.scratch.path(), ETCD_PKI_DIR);
        let ran = Command::new(etcd_tool("etcdctl"))
            .arg(format!("--endpoints=https://{}:2379", self.address))
            .arg(format!("--cacert={pki}/ca.crt"))
            .arg(format!("--cert={pki}/healthcheck-client.crt"))
            .arg(format!("--key={pki}/healthcheck-client.key"))
            .args(args)
            .output()
            .unwrap();
        assert!(ran.status.success(), "{ran:?}");
    }

    async fn revision(&self) -> i64 {
        let report = self
            .backup
            .etcd
            .query_members_report(&[self.address].into())
            .await;
        match report.backup {
            Probe::Seen(seen) => seen.revision,
            Probe::Absent => 0,
            other => panic!("{other:?}"),
        }
    }

    async fn take_backup(&self, change: impl FnOnce(&mut BackupJob)) -> BackupRunResult {
        let mut job = BackupJob {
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
        self.backup.run_backup(&job).await
    }

    fn backup_names(&self) -> Vec<String> {
        let kept = self.backup.folder.list_complete_backups().unwrap();
        kept.into_iter().map(|one| one.name).collect()
    }
}

#[tokio::test]
async fn backup_is_verified_recorded_and_pruned_but_skipped_if_no_cluster_data_or_job_is_stale() {
    let fixture = BackupFixture::new().await;
    fixture.put(&["/registry/pods/a", "/registry/pods/b"]);
    let end = fixture.take_backup(|_| {}).await;
    assert!(
        end.early && end.failed.is_none() && fixture.backup_names().is_empty(),
        "{end:?}"
    );
    fixture.put(&["/registry/namespaces/kube-system", "/registry/pods/a"]);
    assert_eq!(fixture.take_backup(|_| {}).await.failed, None);
    let kept = fixture
        .backup
        .folder
        .list_complete_backups()
        .unwrap()
        .pop()
        .unwrap();
    // Three Kubernetes keys, plus the keys that the agents use to coordinate.
    assert!(
        (4..=5).contains(&kept.keys) && kept.revision > 4,
        "{kept:?}"
    );
    let file = fixture.backup.folder.snapshot_path(&kept.name);
    let facts = file.metadata().unwrap();
    assert_eq!(
        (facts.len(), facts.permissions().mode() & 0o777),
        (kept.bytes, 0o600)
    );
    let report = fixture
        .backup
        .etcd
        .query_members_report(&[fixture.address].into())
        .await;
    let record = report.backup.seen().unwrap().record.clone();
    let last = record.last.unwrap();
    assert_eq!((last.name, last.taken), (kept.name.clone(), kept.taken));
    assert_eq!(record.taking, None);

    // Verification also works for a cluster that was recovered before.
    let (recovered, copy) = (
        fixture.scratch.path().join("recovered"),
        fixture.scratch.path().join("copy"),
    );
    restore(&format!(
        "SOURCE={}\nTARGET={}\nNAME=cp1\nPEER_URL=https://{}:2380\nTOKEN=t\nHASH=\nBUMP=1000000000\n",
        file.display(),
        recovered.display(),
        fixture.address
    ))
    .await;
    let mut data = std::fs::read(recovered.join("member/snap/db")).unwrap();
    let digest = Sha256::digest(&data);
    data.extend(digest);
    std::fs::write(&copy, data).unwrap();
    let (programs, again) = (
        &fixture.backup.binary_dir,
        fixture.scratch.path().join("again"),
    );
    let proof =
        verify::verify_snapshot(programs, &copy, &again, "/registry/namespaces/kube-system").await;
    let proof = proof.unwrap();
    assert_eq!((proof.keys, proof.has_cluster_data), (kept.keys, true));
    assert!(proof.revision > 1_000_000_000);

    // The job is based on a stale observation: another machine has started a backup since.
    let late = fixture.take_backup(|job| job.over = Some(1)).await;
    assert!(late.early && fixture.backup_names() == [kept.name.clone()]);
    let taking = machine_plan::etcd::backup::BackupInProgress {
        member: MemberId(7),
        since: kept.taken,
    };
    let over = fixture.revision().await;
    let at = [fixture.address].into();
    let claimed = fixture
        .backup
        .etcd
        .try_acquire_backup_claim(&at, taking, over)
        .await;
    assert_eq!(claimed.unwrap().unwrap().unwrap().name, kept.name);
    assert!(fixture.take_backup(|job| job.over = Some(over)).await.early);

    // At most one backup per second is possible. The oldest backup is pruned.
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(1100)).await;
        assert_eq!(fixture.take_backup(|_| {}).await.failed, None);
    }
    assert!(fixture.backup_names().len() == 2 && !fixture.backup_names().contains(&kept.name));
    let files = std::fs::read_dir(fixture.scratch.path().join("backups")).unwrap();
    assert_eq!(
        files.count(),
        4,
        "the test restore must leave no files behind"
    );
}

#[tokio::test]
async fn no_backup_is_kept_if_verification_fails_or_disk_is_full() {
    let mut fixture = BackupFixture::new().await;
    fixture.put(&["/registry/namespaces/kube-system"]);
    let programs = std::mem::replace(
        &mut fixture.backup.binary_dir,
        PathBuf::from("/no/such/folder"),
    );
    let end = fixture.take_backup(|_| {}).await;
    let why = end.failed.unwrap().why;
    assert!(
        why.contains("failed verification") && why.contains("/no/such/folder"),
        "{why}"
    );
    assert_eq!(fixture.backup_names(), [""; 0]);
    fixture.backup.binary_dir = programs;
    fixture.backup.disk_space = |_| Ok(FileSystemSpace::default());
    let why = fixture.take_backup(|_| {}).await.failed.unwrap().why;
    assert!(
        why.starts_with("not enough disk space for an etcd backup")
            && fixture.backup_names().is_empty(),
        "{why}"
    );
}

#[tokio::test]
async fn encrypted_secrets_and_data_versions_are_read_from_a_backup() {
    let fixture = BackupFixture::new().await;
    fixture.put(&["/registry/namespaces/kube-system"]);
    let ciphertext = format!("{ENCRYPTED_ETCD_VALUE_PREFIX}{}", "x".repeat(60_000));
    let put = |name: &str, value: &str| {
        fixture.etcdctl(&["put", &format!("/registry/secrets/{name}"), value]);
    };
    // More data than fits in one message or in one database page.
    for number in 0..30 {
        put(&format!("a/{number}"), &ciphertext);
    }
    put("a/0", "k8s: rewritten without encryption");
    fixture.etcdctl(&["del", "/registry/secrets/a/1"]);
    put("a/2", ENCRYPTED_ETCD_VALUE_PREFIX);
    assert_eq!(fixture.take_backup(|_| {}).await.failed, None);
    let [name] = &fixture.backup_names()[..] else {
        panic!()
    };
    let file = std::fs::File::open(fixture.backup.folder.snapshot_path(name)).unwrap();
    let read = |at, length| {
        let mut part = vec![0; length];
        file.read_exact_at(&mut part, at)?;
        Ok(part)
    };
    let versions = read_snapshot_minor_versions(read).unwrap();
    assert_eq!(
        (versions.etcd, versions.kubernetes),
        (Some(DEFAULT_EMBEDDED_ETCD_MINOR), None)
    );
    let found = sample_encrypted_values(read).unwrap();
    let names: Vec<_> = found.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names[..5], ["a/3", "a/2", "a/4", "a/29", "a/5"]);
    assert!((8..12).contains(&names.len()), "{names:?}");
    assert_eq!(found[0].value, ciphertext.as_bytes());
    assert_eq!(found[1].value, ENCRYPTED_ETCD_VALUE_PREFIX.as_bytes());
}
