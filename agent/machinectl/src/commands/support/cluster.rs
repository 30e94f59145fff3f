//! What kubectl tells of the cluster, where there is one that answers.

use machine_config::Role;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use machined_proto::v1::KubeconfigRequest;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::commands::health::Heard;
use crate::failure::Failure;
use crate::files::plain;
use crate::fleet::Outcome;
use crate::kubeconfig;
use crate::session::Session;
use crate::target::Target;
use crate::time;

/// The shortest that machines make a kubeconfig for.
const LIFETIME_SECONDS: u32 = 600;

/// The most that is taken of one answer.
const BYTES: u64 = 8 << 20;

/// Names of files, and what kubectl is asked for them.
const ASKED: [(&str, &[&str]); 6] = [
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

/// What came of it.
#[derive(Default)]
pub(super) struct ClusterFindings {
    /// Names and texts.
    pub(super) files: Vec<(String, String)>,
    /// What is missing, and why.
    pub(super) missing: Vec<(String, String)>,
}

/// Asks the cluster by a control plane's kubeconfig, which lives for ten minutes and is in no archive.
pub(super) async fn ask(session: &Session, machines: &[Outcome<Heard>]) -> ClusterFindings {
    let mut told = ClusterFindings::default();
    let mut none = |why: &str| told.missing.push(("all of it".to_owned(), why.to_owned()));
    let can = |heard: &Heard| heard.version.role == Role::ControlPlane.as_str();
    let mut machines = machines.iter();
    let Some(control_plane) = machines.find(|machine| machine.result.as_ref().is_ok_and(can))
    else {
        none("no control plane answers that could make a kubeconfig");
        return told;
    };
    let kubeconfig = match made(session, &control_plane.target).await {
        Ok(kubeconfig) => kubeconfig,
        Err(failure) => {
            none(&failure.message);
            return told;
        }
    };
    for (name, arguments) in ASKED {
        match run(kubeconfig.path(), arguments, session.limits.call).await {
            Ok(text) => told.files.push((name.to_owned(), text)),
            // Who does not answer the first question answers none, each after its time.
            Err(why) if told.files.is_empty() => {
                told.missing.push(("all of it".to_owned(), why));
                return told;
            }
            Err(why) => told.missing.push((name.to_owned(), why)),
        }
    }
    told
}

async fn made(session: &Session, target: &Target) -> Result<tempfile::NamedTempFile, Failure> {
    let link = session.connect(target).await?;
    let request = KubeconfigRequest {
        lifetime_seconds: LIFETIME_SECONDS,
    };
    let mut machine = link.machine();
    let made = link.call("kubeconfig", machine.kubeconfig(request)).await?;
    let made = kubeconfig::fetched(target, made)?;
    let unwritten =
        |error: std::io::Error| Failure::failed(format!("write a kubeconfig: {}", plain(&error)));
    let mut file = tempfile::NamedTempFile::new().map_err(unwritten)?;
    file.write_all(made.as_bytes()).map_err(unwritten)?;
    Ok(file)
}

async fn run(kubeconfig: &Path, arguments: &[&str], limit: Duration) -> Result<String, String> {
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
        std::io::ErrorKind::NotFound => "there is no kubectl on this computer".to_owned(),
        _ => format!("start kubectl: {}", plain(&error)),
    })?;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let ended = async {
        let (text, said) = tokio::join!(read(out), read(err));
        match child.wait().await {
            Ok(status) if status.success() => Ok(text),
            Ok(_) => Err(format!("kubectl: {}", said.trim())),
            Err(error) => Err(format!("kubectl: {}", plain(&error))),
        }
    };
    match tokio::time::timeout(limit, ended).await {
        Ok(ended) => ended,
        Err(_) => Err(format!("kubectl: no answer within {}", time::span(limit))),
    }
}

/// What comes, up to the bound; the rest is read and forgotten, so that nobody waits for a reader.
async fn read(from: Option<impl tokio::io::AsyncRead + Unpin>) -> String {
    let Some(mut from) = from else {
        return String::new();
    };
    let mut bytes = Vec::new();
    let _ = (&mut from).take(BYTES).read_to_end(&mut bytes).await;
    let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
    String::from_utf8_lossy(&bytes).into_owned()
}
