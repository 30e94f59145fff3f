//! The job file and the result file through which the agent communicates with a backup or upload
//! process. Both files last only until the next boot.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use machine_config::{ClusterSecrets, MachineConfig, S3BackupStore};
use machine_pki::Secret;
use machine_plan::etcd::backup::{BackupRun, BackupRunResult, LatestBackupRuns, S3Target};
use machine_plan::etcd::membership::MemberId;
use serde::{Deserialize, Serialize};

use crate::durable;
use crate::paths::PER_BOOT_NOTES_DIR;
use crate::time::now_ms;

/// A helper process that reads a job file, does the job, writes a result file and exits.
pub struct BackupHelperProcess {
    /// The systemd unit that runs the process.
    pub unit: &'static str,
    /// The name of the file in which the agent describes the job.
    pub job_file: &'static str,
    /// The name of the file to which the process writes the result.
    pub result_file: &'static str,
}

/// The API server's default prefix for etcd keys (`--etcd-prefix`).
const DEFAULT_ETCD_PREFIX: &str = "/registry";

/// How many backups are kept if the config has no backup settings. A rollout across two Kubernetes
/// minor versions and one etcd minor version takes this many.
const DEFAULT_BACKUPS_KEPT: usize = 3;

/// The parameters of one backup or upload run, as stored in the job file.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupJob {
    /// When the job was created, in seconds since boot.
    pub began: u64,
    /// The ID of this machine's etcd member.
    pub member: MemberId,
    /// This machine's hostname.
    pub machine: String,
    /// The IP address of this machine's etcd member.
    pub address: IpAddr,
    /// The peer URL of this machine's etcd member.
    pub peer_url: String,
    /// The etcd revision at which the shared backup record was observed: 0 if there is no record,
    /// and `None` if the record could not be parsed.
    pub over: Option<i64>,
    /// How many backups to keep on this machine.
    pub keep: usize,
    /// An etcd key that every Kubernetes cluster has. Verification checks that the snapshot
    /// contains it.
    pub first_key: String,
    /// The S3 bucket and credentials for uploads, if configured.
    pub store: Option<S3Target>,
    /// The directory of the `etcd` and `etcdutl` binaries, if the member runs an older version than
    /// the image's newest.
    #[serde(default)]
    pub programs: Option<String>,
}

impl BackupJob {
    /// Builds a job from the config's backup settings. Without such settings, a few backups are
    /// kept locally. `proxy` returns the proxy to use for a given host.
    pub fn new(
        config: &MachineConfig,
        secrets: Option<&ClusterSecrets>,
        member: MemberId,
        address: IpAddr,
        expected_revision: Option<i64>,
        proxy: impl Fn(&str) -> Option<Secret>,
    ) -> Self {
        let settings = config.etcd_backup();
        let mut args = config.api_server().extra_args.iter().rev();
        let prefix = args.find(|arg| arg.name == "etcd-prefix");
        let prefix = prefix.map_or(DEFAULT_ETCD_PREFIX, |arg| arg.value.trim_end_matches('/'));
        let user = secrets.and_then(|secrets| secrets.backup_store.as_ref());
        let cluster = format!("{}-{}", config.cluster_name(), config.cluster_id());
        let store = |store: &S3BackupStore| {
            let user = user?;
            Some(S3Target {
                place: S3BackupStore {
                    prefix: format!("{}{cluster}/", store.prefix),
                    ..store.clone()
                },
                access_key: user.username.clone(),
                secret_key: user.password.clone(),
                trusted: config.trusted_cas().to_vec(),
                proxy: proxy(&store.endpoint),
            })
        };
        Self {
            began: crate::boot::uptime().as_secs(),
            member,
            machine: config.hostname().to_string(),
            address,
            peer_url: machine_plan::render::etcd_peer_url(address),
            over: expected_revision,
            keep: settings.map_or(DEFAULT_BACKUPS_KEPT, |settings| settings.keep),
            first_key: format!("/{}/namespaces/kube-system", prefix.trim_start_matches('/')),
            store: settings
                .and_then(|settings| settings.store.as_ref())
                .and_then(store),
            programs: machine_plan::render::etcd_bin_dir_unless_newest(config),
        }
    }

    /// Serializes the job for the job file. The result is a secret because it contains the S3
    /// credentials.
    pub fn to_json(&self) -> anyhow::Result<Secret> {
        Ok(Secret::new(serde_json::to_string(self)?))
    }
}

impl BackupHelperProcess {
    /// Returns the path of the job file.
    pub fn job_path(&self) -> PathBuf {
        Path::new(PER_BOOT_NOTES_DIR).join(self.job_file)
    }

    /// Reads the job file, runs `work` on the job, and writes the result file.
    pub async fn run_job_from_file(
        &self,
        work: impl AsyncFnOnce(&BackupJob) -> BackupRunResult,
    ) -> anyhow::Result<()> {
        let path = self.job_path();
        let text = std::fs::read(&path)
            .with_context(|| format!("cannot read the etcd backup job file {}", path.display()))?;
        let job: BackupJob = serde_json::from_slice(&text)
            .with_context(|| format!("cannot parse the etcd backup job file {}", path.display()))?;
        let mut result = work(&job).await;
        result.at = now_ms() / 1000;
        result.took = crate::boot::uptime().as_secs().saturating_sub(job.began);
        for failure in result
            .failed
            .iter()
            .chain(&result.unsent)
            .chain(&result.unpruned)
        {
            tracing::error!("{}; {}", failure.why, failure.next);
        }
        let run = BackupRun {
            uptime_at_start: job.began,
            ended: Some(result),
        };
        let path = Path::new(PER_BOOT_NOTES_DIR).join(self.result_file);
        durable::write_atomically(&path, &serde_json::to_vec(&run)?, 0o600).with_context(|| {
            format!(
                "cannot write the etcd backup result file {}",
                path.display()
            )
        })
    }

    /// Returns the latest run of this boot and the latest result. While a run is in progress, the
    /// result is that of the previous run.
    pub fn read_latest_runs(&self) -> LatestBackupRuns {
        self.read_latest_runs_in(Path::new(PER_BOOT_NOTES_DIR))
    }

    pub(super) fn read_latest_runs_in(&self, folder: &Path) -> LatestBackupRuns {
        #[derive(Deserialize)]
        struct JobStart {
            began: u64,
        }
        let job = std::fs::read(folder.join(self.job_file)).ok();
        let began = job.and_then(|job| serde_json::from_slice::<JobStart>(&job).ok());
        let result = std::fs::read(folder.join(self.result_file)).ok();
        let ended = result.and_then(|result| serde_json::from_slice::<BackupRun>(&result).ok());
        LatestBackupRuns {
            end: ended.as_ref().and_then(|run| run.ended.clone()),
            last: began.map(|JobStart { began }| {
                let ended = ended.filter(|run| run.uptime_at_start == began);
                ended.unwrap_or(BackupRun {
                    uptime_at_start: began,
                    ended: None,
                })
            }),
        }
    }
}
