//! Collects kubectl output for the support archive, if a control plane is reachable.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use machine_config::Role;
use machined_proto::v1::KubeconfigRequest;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::client::fleet::MachineOutcome;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::files::describe_io_error;
use crate::reports::health::MachineHealthReport;
use crate::{kubeconfig, local_cluster, time};

/// The lifetime of the temporary kubeconfig, which is the shortest that machines issue.
const KUBECONFIG_LIFETIME_SECONDS: u32 = 600;

/// How many bytes of each kubectl command's output are kept.
const MAX_OUTPUT_BYTES: u64 = 8 << 20;

/// The archive files to create, each with the kubectl arguments that produce it.
const KUBECTL_QUERIES: [(&str, &[&str]); 6] = [
    ("version.yaml", &["version", "--output=yaml"]),
    ("nodes.txt", &["get", "nodes", "--output=wide"]),
    ("nodes.yaml", &["get", "nodes", "--output=yaml"]),
    (
        "pods.txt",
        &["get", "pods", "--namespace=kube-system", "--output=wide"],
    ),
    (
        "events.txt",
        &[
            "get",
            "events",
            "--all-namespaces",
            "--sort-by=.lastTimestamp",
        ],
    ),
    (
        "control-plane-logs.txt",
        &[
            "logs",
            "--namespace=kube-system",
            "--selector=tier=control-plane",
            "--all-containers",
            "--prefix",
            "--timestamps",
            "--tail=500",
            "--ignore-errors",
            "--max-log-requests=100",
        ],
    ),
];

/// The kubectl output collected for the support archive.
#[derive(Default)]
pub(super) struct CollectedClusterData {
    /// The name and content of each collected file.
    pub(super) files: Vec<(String, String)>,
    /// The name of each item that could not be collected, with the reason.
    pub(super) missing: Vec<(String, String)>,
}

/// A kubectl command produced no usable output.
#[derive(Debug, thiserror::Error)]
enum KubectlError {
    #[error("kubectl is not installed on this computer")]
    NotInstalled,
    #[error("cannot start kubectl: {}", describe_io_error(.error))]
    Spawn { error: std::io::Error },
    #[error("kubectl: {}", .stderr.trim())]
    Failed { stderr: String },
    #[error("kubectl: {}", describe_io_error(.error))]
    Wait { error: std::io::Error },
    #[error("kubectl did not finish within {}", time::format_duration(*.limit))]
    Timeout { limit: Duration },
}

/// Runs the kubectl queries with a kubeconfig from a control plane. The kubeconfig expires after
/// ten minutes and is not added to the archive.
pub(super) async fn collect_cluster_data(
    session: &Session,
    machines: &[MachineOutcome<MachineHealthReport>],
) -> CollectedClusterData {
    let mut collected = CollectedClusterData::default();
    let mut skip_all = |why: &str| {
        collected
            .missing
            .push(("all data".to_owned(), why.to_owned()))
    };
    let is_control_plane =
        |report: &MachineHealthReport| report.version.role == Role::ControlPlane.as_str();
    let mut machines = machines.iter();
    let Some(control_plane) =
        machines.find(|machine| machine.result.as_ref().is_ok_and(is_control_plane))
    else {
        skip_all(
            "kubectl was not run for the support archive: no control plane is reachable to issue a kubeconfig",
        );
        return collected;
    };
    let kubeconfig = match temporary_kubeconfig(session, &control_plane.target).await {
        Ok(kubeconfig) => kubeconfig,
        Err(failure) => {
            skip_all(&failure.message);
            return collected;
        }
    };
    for (name, arguments) in KUBECTL_QUERIES {
        match run_kubectl(kubeconfig.path(), arguments, session.limits.call).await {
            Ok(text) => collected.files.push((name.to_owned(), text)),
            // If the first query fails, the others would fail too, each only after its timeout.
            Err(why) if collected.files.is_empty() => {
                collected
                    .missing
                    .push(("all data".to_owned(), why.to_string()));
                return collected;
            }
            Err(why) => collected.missing.push((name.to_owned(), why.to_string())),
        }
    }
    collected
}

async fn temporary_kubeconfig(
    session: &Session,
    target: &Target,
) -> Result<tempfile::NamedTempFile, Failure> {
    let link = session.connect(target).await?;
    let request = KubeconfigRequest {
        lifetime_seconds: KUBECONFIG_LIFETIME_SECONDS,
    };
    let mut machine = link.machine_client();
    let issued = link
        .await_response("kubeconfig", machine.kubeconfig(request))
        .await?;
    let server = local_cluster::port_forwarded_kube_api_url(target);
    let issued = kubeconfig::kubeconfig_text_from_response(target, issued, server)?;
    let write_failure = |error: std::io::Error| {
        Failure::failed(format!(
            "cannot write a temporary kubeconfig: {}",
            describe_io_error(&error)
        ))
    };
    let mut file = tempfile::NamedTempFile::new().map_err(write_failure)?;
    file.write_all(issued.as_bytes()).map_err(write_failure)?;
    Ok(file)
}

async fn run_kubectl(
    kubeconfig: &Path,
    arguments: &[&str],
    limit: Duration,
) -> Result<String, KubectlError> {
    let mut kubectl = Command::new("kubectl");
    kubectl
        .arg(format!("--kubeconfig={}", kubeconfig.display()))
        .arg(format!("--request-timeout={}s", limit.as_secs().max(1)))
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut child = kubectl.spawn().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => KubectlError::NotInstalled,
        _ => KubectlError::Spawn { error },
    })?;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let finished = async {
        let (text, errors) = tokio::join!(read_limited(out), read_limited(err));
        match child.wait().await {
            Ok(status) if status.success() => Ok(text),
            Ok(_) => Err(KubectlError::Failed { stderr: errors }),
            Err(error) => Err(KubectlError::Wait { error }),
        }
    };
    match tokio::time::timeout(limit, finished).await {
        Ok(finished) => finished,
        Err(_) => Err(KubectlError::Timeout { limit }),
    }
}

/// Reads a pipe up to `MAX_OUTPUT_BYTES`. The rest is read and discarded, so that kubectl does not
/// block on a full pipe.
async fn read_limited(from: Option<impl tokio::io::AsyncRead + Unpin>) -> String {
    let Some(mut from) = from else {
        return String::new();
    };
    let mut bytes = Vec::new();
    let _ = (&mut from)
        .take(MAX_OUTPUT_BYTES)
        .read_to_end(&mut bytes)
        .await;
    let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
    String::from_utf8_lossy(&bytes).into_owned()
}
