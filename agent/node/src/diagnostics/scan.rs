//! Runs the scans of processes and of disk usage in `machined-scan@.service`. The agent's sandbox
//! hides other processes, and the unit limits a scan's memory, I/O priority and time.
//!
//! The agent and the unit exchange one file in `/run`. The agent writes the path of the pod log
//! directory into that file, and the unit replaces the path with the encoded response.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use machine_config::MachineConfig;
use machined_proto::v1::{GetHostUsageResponse, ListHostProcessesResponse};
use prost::Message;
use tokio::sync::Mutex;

use super::owners::PodNames;
use super::{containers, mounts, pod_logs_dir, processes, usage};
use crate::durable;
use crate::host::systemd::Systemd;
use crate::paths::per_boot_note_path;

/// The start of the names of the scan units.
pub const SCAN_UNIT_PREFIX: &str = "machined-scan@";

/// How long a scan waits for earlier scans.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(25);

/// How long the usage report waits for containerd to name the pods of containers.
const CONTAINER_NAMES_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanKind {
    Processes,
    Usage,
}

impl ScanKind {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Processes => "processes",
            Self::Usage => "usage",
        }
    }

    fn exchange_file(self) -> PathBuf {
        per_boot_note_path(&format!("scan-{}", self.as_str()))
    }
}

/// Starts the scan units, one at a time. A call must not be cancelled, because its unit would keep running.
#[derive(Default)]
pub struct Scanner(Mutex<Systemd>);

impl Scanner {
    pub fn new(systemd: Systemd) -> Self {
        Self(Mutex::new(systemd))
    }

    pub async fn processes(
        &self,
        config: &MachineConfig,
    ) -> anyhow::Result<ListHostProcessesResponse> {
        self.scan(ScanKind::Processes, config).await
    }

    pub async fn usage(&self, config: &MachineConfig) -> anyhow::Result<GetHostUsageResponse> {
        let mut usage: GetHostUsageResponse = self.scan(ScanKind::Usage, config).await?;
        let listing = async { containers::connect().await?.list_containers().await };
        // Without containerd, a container's layer keeps the container's ID as its name.
        if let Ok(Ok(containers)) = tokio::time::timeout(CONTAINER_NAMES_TIMEOUT, listing).await {
            for item in usage
                .categories
                .iter_mut()
                .flat_map(|category| &mut category.largest)
            {
                if let Some(container) = containers
                    .iter()
                    .find(|container| container.id == item.name)
                {
                    item.name = container.pod();
                }
            }
        }
        Ok(usage)
    }

    async fn scan<T: Message + Default>(
        &self,
        kind: ScanKind,
        config: &MachineConfig,
    ) -> anyhow::Result<T> {
        let systemd = tokio::time::timeout(QUEUE_TIMEOUT, self.0.lock()).await;
        let systemd = systemd
            .ok()
            .context("other scans are running on this machine; try again")?;
        let (file, unit) = (
            kind.exchange_file(),
            format!("{SCAN_UNIT_PREFIX}{}.service", kind.as_str()),
        );
        // The unit does not run as root. Only its capability lets it reach the file, whose directory is private.
        durable::write_atomically(&file, pod_logs_dir(config).as_os_str().as_bytes(), 0o666)
            .with_context(|| format!("cannot write {}", file.display()))?;
        let finished = systemd.start(&unit).await;
        let response = std::fs::read(&file);
        // The next scan replaces a file that is left over.
        let _ = durable::remove_without_sync(&file);
        finished.map_err(|error| anyhow!("{error}; see machinectl logs {unit}"))?;
        T::decode(response?.as_slice())
            .with_context(|| format!("{unit} wrote no valid result; try again"))
    }
}

/// Runs `machined scan`, inside the scan unit.
pub fn run_scan(kind: ScanKind) -> anyhow::Result<()> {
    let file = kind.exchange_file();
    let pod_logs = std::fs::read_to_string(&file)
        .with_context(|| format!("cannot read {}", file.display()))?;
    let pod_logs = Path::new(&pod_logs);
    let response = match kind {
        ScanKind::Processes => {
            processes::scan_processes(&PodNames::read(pod_logs))?.encode_to_vec()
        }
        ScanKind::Usage => usage::scan_usage(
            Path::new("/var"),
            pod_logs,
            &mounts::read_mounts()?,
            usage::TIME_LIMIT,
        )?
        .encode_to_vec(),
    };
    let output = std::fs::File::options()
        .write(true)
        .truncate(true)
        .open(&file);
    output
        .and_then(|mut output| output.write_all(&response))
        .with_context(|| format!("cannot write {}", file.display()))
}
