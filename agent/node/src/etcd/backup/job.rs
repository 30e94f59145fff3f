//! What the agent has the program do, and what became of it: two files of this boot.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use machine_config::{BackupStore, ClusterSecrets, MachineConfig};
use machine_pki::Secret;
use machine_plan::backup::{BackupRun, RunEnd, Runs, Store};
use machine_plan::membership::MemberId;
use serde::{Deserialize, Serialize};

use crate::durable;
use crate::paths::NOTES;
use crate::time::now_ms;

/// A program that does one job, and ends.
pub struct Work {
    /// Its unit.
    pub unit: &'static str,
    /// The files' names: what it is to do,
    pub job: &'static str,
    /// and what became of it.
    pub end: &'static str,
}

/// What API servers begin their keys with, unless they are told otherwise.
const PREFIX: &str = "/registry";

/// As many as a rollout over two minors of Kubernetes and one of etcd takes.
const KEPT: usize = 3;

/// One run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    /// After how many seconds of the boot.
    pub began: u64,
    /// This machine's member,
    pub member: MemberId,
    /// its name,
    pub machine: String,
    /// its address,
    pub address: IpAddr,
    /// and where its peers reach it.
    pub peer_url: String,
    /// See [`machine_plan::action::Action::BackUpEtcd`].
    pub over: Option<i64>,
    /// How many are kept.
    pub keep: usize,
    /// A key that every cluster has.
    pub first_key: String,
    /// Where copies are sent.
    pub store: Option<Store>,
    /// Where the member's `etcd` and `etcdutl` are, unless they are the image's newest.
    #[serde(default)]
    pub programs: Option<String>,
}

impl Job {
    /// What a config asks for; of one that asks for none, a few are kept here. `proxy`: by whom a host is reached.
    pub fn new(
        config: &MachineConfig,
        secrets: Option<&ClusterSecrets>,
        member: MemberId,
        address: IpAddr,
        over: Option<i64>,
        proxy: impl Fn(&str) -> Option<Secret>,
    ) -> Self {
        let wish = config.etcd_backup();
        let mut args = config.api_server().extra_args.iter().rev();
        let prefix = args.find(|arg| arg.name == "etcd-prefix");
        let prefix = prefix.map_or(PREFIX, |arg| arg.value.trim_end_matches('/'));
        let user = secrets.and_then(|secrets| secrets.backup_store.as_ref());
        let cluster = format!("{}-{}", config.cluster_name(), config.cluster_id());
        let store = |store: &BackupStore| {
            let user = user?;
            Some(Store {
                place: BackupStore {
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
            over,
            keep: wish.map_or(KEPT, |wish| wish.keep),
            first_key: format!("/{}/namespaces/kube-system", prefix.trim_start_matches('/')),
            store: wish.and_then(|wish| wish.store.as_ref()).and_then(store),
            programs: machine_plan::render::older_etcd(config),
        }
    }

    /// For the program that does it: it holds the storage's key.
    pub fn written(&self) -> anyhow::Result<Secret> {
        Ok(Secret::new(serde_json::to_string(self)?))
    }
}

impl Work {
    /// Where the agent writes what is to be done.
    pub fn path(&self) -> PathBuf {
        Path::new(NOTES).join(self.job)
    }

    /// Does it, and writes down what became of it.
    pub async fn run(&self, work: impl AsyncFnOnce(&Job) -> RunEnd) -> anyhow::Result<()> {
        let path = self.path();
        let text = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        let job: Job = serde_json::from_slice(&text)
            .with_context(|| format!("understand {}", path.display()))?;
        let mut end = work(&job).await;
        end.at = now_ms() / 1000;
        end.took = crate::boot::uptime().as_secs().saturating_sub(job.began);
        for failure in end.failed.iter().chain(&end.unsent).chain(&end.unpruned) {
            tracing::error!("{}; {}", failure.why, failure.next);
        }
        let run = BackupRun {
            began: job.began,
            ended: Some(end),
        };
        let path = Path::new(NOTES).join(self.end);
        durable::replace(&path, &serde_json::to_vec(&run)?, 0o600)
            .with_context(|| format!("write {}", path.display()))
    }

    /// The last run of this boot, and what became of it, or of the one before it while it runs.
    pub fn runs(&self) -> Runs {
        self.runs_in(Path::new(NOTES))
    }

    pub(super) fn runs_in(&self, folder: &Path) -> Runs {
        #[derive(Deserialize)]
        struct Began {
            began: u64,
        }
        let job = std::fs::read(folder.join(self.job)).ok();
        let began = job.and_then(|job| serde_json::from_slice::<Began>(&job).ok());
        let end = std::fs::read(folder.join(self.end)).ok();
        let ended = end.and_then(|end| serde_json::from_slice::<BackupRun>(&end).ok());
        Runs {
            end: ended.as_ref().and_then(|run| run.ended.clone()),
            last: began.map(|Began { began }| {
                let ended = ended.filter(|run| run.began == began);
                ended.unwrap_or(BackupRun { began, ended: None })
            }),
        }
    }
}
