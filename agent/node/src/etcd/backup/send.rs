//! Copies on their way to storage, by a program of its own: what speaks S3 is as large as half the agent.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use machine_pki::Secret;
use machine_plan::backup::{Failure, Progress, RunEnd, Sending, Store, superfluous, time_for};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::folder::Kept;
use super::job::Job;
use super::{Backup, now};

/// What speaks S3.
const PROGRAM: &str = "machined-offsite";

/// It ends by itself when its time is over, and takes back what is half done there.
const ENDS: Duration = Duration::from_secs(300);

const UNSENT: &str =
    "see cluster.etcd.backup.s3 and backupStore of the ClusterSecrets; it is tried again by itself";

const UNPRUNED: &str = "let its key list and delete there; or set cluster.etcd.backup.s3.keep to 0, and give the bucket a rule \
                        that removes them";

/// By the codes that all storage of this kind answers with.
fn next_step(why: &str) -> &'static str {
    let says = |code: &str| why.contains(code);
    match () {
        () if says("RequestTimeTooSkewed") => {
            "set this machine's clock, or name servers in machine.network.timeServers; it is tried again by itself"
        }
        () if says("AuthorizationHeaderMalformed") || says("PermanentRedirect") => {
            "write the bucket's own region into cluster.etcd.backup.s3.region"
        }
        () => UNSENT,
    }
}

impl Backup {
    /// What becomes of all that were not sent.
    pub async fn sent(&self, job: &Job) -> RunEnd {
        let mut end = RunEnd::default();
        if let Some(store) = &job.store {
            match self.send(store).await {
                Ok(unpruned) => end.unpruned = unpruned,
                Err(unsent) => end.unsent = Some(unsent),
            }
        }
        end
    }

    /// The newest first: it is worth most. Where one was taken meanwhile, that is the next one.
    async fn send(&self, store: &Store) -> Result<Option<Failure>, Failure> {
        let place = &store.place;
        let failed = |name: &str, why: String| Failure {
            next: next_step(&why).to_owned(),
            why: format!("{name} is not sent to {}: {why}", place.bucket),
        };
        let mut unpruned = None;
        loop {
            let kept = self.folder.list();
            let kept = kept.map_err(|error| failed("a copy", error.to_string()))?;
            let names: Vec<_> = kept.iter().map(|copy| copy.name.as_str()).collect();
            // Those would be taken away there at once.
            let vain = match place.keep {
                0 => Vec::new(),
                keep => superfluous(&names, now(), keep),
            };
            let unsent = kept
                .iter()
                .find(|copy| copy.sent.is_none() && !vain.contains(&&*copy.name));
            let Some(copy) = unsent else {
                return Ok(unpruned);
            };
            let over = self.send_one(store, copy).await;
            let over = over.map_err(|error| failed(&copy.name, format!("{error:#}")))?;
            unpruned = over.map(|why| Failure {
                why: format!("older copies stay in {}: {why}", place.bucket),
                next: UNPRUNED.to_owned(),
            });
            let noted = self.folder.note(&Kept {
                sent: Some(now()),
                ..copy.clone()
            });
            noted.map_err(|error| failed(&copy.name, error.to_string()))?;
        }
    }

    /// Why older ones are still there, if they are.
    async fn send_one(&self, store: &Store, copy: &Kept) -> anyhow::Result<Option<String>> {
        let limit = time_for(copy.bytes);
        let sending = Sending {
            store: store.clone(),
            name: copy.name.clone(),
            path: self.folder.data(&copy.name).display().to_string(),
            seconds: limit.as_secs(),
        };
        let told = Secret::new(serde_json::to_string(&sending)?);
        let mut unpruned = None;
        let mut shown = 0;
        let hear = |progress| match progress {
            Progress::Sent(bytes) => {
                let tenths = bytes * 10 / copy.bytes.max(1);
                if tenths > shown {
                    shown = tenths;
                    let (done, all) = (bytes >> 20, copy.bytes >> 20);
                    tracing::info!("{}: {done} of {all} MiB are sent", copy.name);
                }
            }
            Progress::Versions => tracing::info!(
                "{} keeps versions: what is removed there takes room until a lifecycle rule of the bucket removes it",
                store.place.bucket
            ),
            Progress::Unpruned(why) => unpruned = Some(why),
        };
        let program = self.programs.join(PROGRAM).display().to_string();
        let done = tokio::time::timeout(limit + ENDS, told_by(&program, told, hear)).await;
        done.with_context(|| format!("{PROGRAM} does not end"))??;
        tracing::info!("{} is sent to {}", copy.name, store.place.bucket);
        Ok(unpruned)
    }
}

/// Runs it, and hears how far it is. Its last complaint is the error.
async fn told_by(
    program: &str,
    told: Secret,
    mut hear: impl FnMut(Progress),
) -> anyhow::Result<()> {
    let mut child = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let tell = async {
        if let Some(mut stdin) = stdin {
            // One that does not read has its reasons, and says them.
            let _ = stdin.write_all(told.expose().as_bytes()).await;
        }
    };
    let heard = async {
        let Some(stdout) = stdout else { return };
        let mut lines = BufReader::new(stdout).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            // What a later one says is none of this one's.
            if let Ok(progress) = serde_json::from_str(&line) {
                hear(progress);
            }
        }
    };
    let complains = async {
        let mut said = Vec::new();
        if let Some(mut stderr) = stderr {
            let _ = stderr.read_to_end(&mut said).await;
        }
        said
    };
    let ((), (), said, status) = tokio::join!(tell, heard, complains, child.wait());
    let status = status.with_context(|| format!("cannot hear {program}"))?;
    if !status.success() {
        let said = String::from_utf8_lossy(&said);
        let last = said.lines().rfind(|line| !line.trim().is_empty());
        bail!("{}", last.unwrap_or("it failed without a word"));
    }
    Ok(())
}
