//! Runs the user's `helm`, without access to any cluster.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use machine_cluster::file::{ChartEntry, ChartSource};
use machine_config::unusable_content::git_leftover_error;
use machine_config::{KubernetesVersion, ValueError};
use machine_pki::Secret;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::files::describe_io_error;

/// The time limit for one download or one rendering.
const HELM_TIMEOUT: Duration = Duration::from_secs(180);

const DOWNLOAD_HINT: &str = "check chart, repository and version, and that helm pull can download \
    the chart; add a private repository with helm repo add; to keep the installed charts during an \
    outage, run diff or apply with --use-stored-charts";

/// Returns the absolute path of a chart's directory or archive. Does not need Helm.
pub(crate) fn find_local_chart(path: &Path) -> Result<PathBuf, ValueError> {
    let found = path.canonicalize().map_err(|error| {
        let error = describe_io_error(&error);
        ValueError::new(format!("cannot read {}: {error}", path.display()))
            .with_hint("a chart's path is relative to the cluster file")
    })?;
    let mut start = Vec::new();
    // Helm reports an archive that cannot be read.
    if found.is_file() {
        drop(File::open(&found).and_then(|file| file.take(100).read_to_end(&mut start)));
    }
    let (name, start) = (path.to_string_lossy(), String::from_utf8_lossy(&start));
    git_leftover_error(&name, &start).map_or(Ok(found), Err)
}

/// A chart on this workstation's disk.
pub(super) struct LocalChart<'a> {
    entry: &'a ChartEntry,
    kubernetes_version: KubernetesVersion,
    path: PathBuf,
    _download: Option<tempfile::TempDir>,
}

impl<'a> LocalChart<'a> {
    /// Finds a local chart, or downloads a remote chart into a temporary directory.
    pub(super) fn fetch(
        entry: &'a ChartEntry,
        kubernetes_version: KubernetesVersion,
    ) -> Result<Self, ValueError> {
        let (path, download) = match &entry.source {
            ChartSource::Local(path) => (find_local_chart(path)?, None),
            ChartSource::Remote {
                chart,
                repository,
                version,
            } => {
                let failed = temporary_directory_error;
                let folder = tempfile::tempdir().map_err(failed)?;
                pull(chart, repository.as_deref(), version, folder.path())?;
                let file = folder.path().read_dir().map_err(failed)?.next();
                let file = file.ok_or_else(|| ValueError::new("helm pull downloaded no file"))?;
                (file.map_err(failed)?.path(), Some(folder))
            }
        };
        Ok(Self {
            entry,
            kubernetes_version,
            path,
            _download: download,
        })
    }

    /// Returns the rendered YAML. Helm reads the values from a pipe.
    pub(super) fn template(&self, values: &str) -> Result<Secret, ValueError> {
        let mut apis = machine_config::stable_api_kinds(self.kubernetes_version.minor());
        apis.extend_from_slice(&self.entry.api_versions);
        let mut command = helm("template");
        command
            .args(["--include-crds", "--skip-tests", "--values=-"])
            .arg(format!("--namespace={}", self.entry.namespace))
            .arg(format!("--kube-version={}", self.kubernetes_version))
            .args(apis.iter().map(|api| format!("--api-versions={api}")))
            .arg(&self.entry.name)
            .arg(&self.path);
        run(
            command,
            values,
            HELM_TIMEOUT,
            "correct the chart or its values; if the chart requires an API such as \
             monitoring.coreos.com/v1, install its CRDs and list the API in apiVersions",
        )
    }
}

/// Downloads a chart. Helm uses the credentials from `helm repo add` only if it gets the repository's
/// name instead of its URL.
fn pull(
    chart: &str,
    url: Option<&str>,
    version: &str,
    destination: &Path,
) -> Result<(), ValueError> {
    let mut command = helm("pull");
    command.arg(format!("--version={version}"));
    command.arg("--destination").arg(destination);
    let Some(name) = url.and_then(configured_repository) else {
        command.args(url.map(|url| format!("--repo={url}")));
        command.arg("--").arg(chart);
        return run(command, "", HELM_TIMEOUT, DOWNLOAD_HINT).map(drop);
    };
    // The user's cached index may be older than the chart, and is left unchanged.
    let cache = tempfile::tempdir().map_err(temporary_directory_error)?;
    let mut update = helm("repo");
    update.args(["update", "--", &name]);
    command.arg("--").arg(format!("{name}/{chart}"));
    update.env("HELM_REPOSITORY_CACHE", cache.path());
    command.env("HELM_REPOSITORY_CACHE", cache.path());
    let updated = run(update, "", HELM_TIMEOUT, DOWNLOAD_HINT)?;
    run(command, "", HELM_TIMEOUT, DOWNLOAD_HINT)
        .map(drop)
        .map_err(|mut error| {
            // Helm 3 reports a failed update only on standard output.
            if let Some((_, why)) = updated.expose().split_once("...Unable") {
                let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
                error.message += &format!(" Unable {}", without_url_credentials(&why));
            }
            error
        })
}

/// Returns the name under which the user has added the repository with this URL.
fn configured_repository(url: &str) -> Option<String> {
    let mut command = helm("repo");
    command.args(["list", "--output=json"]);
    let listed = run(command, "", HELM_TIMEOUT, "").ok()?;
    let listed: Vec<serde_json::Value> = serde_json::from_str(listed.expose()).ok()?;
    let found = listed.iter().find(|repository| {
        let other = repository["url"].as_str().unwrap_or_default();
        other.trim_end_matches('/') == url.trim_end_matches('/')
    });
    found?["name"].as_str().map(str::to_owned)
}

fn temporary_directory_error(error: std::io::Error) -> ValueError {
    ValueError::new(format!(
        "cannot store the chart in a temporary directory: {error}"
    ))
}

/// Whether `PATH` has a `helm`.
pub(crate) fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|folder| folder.join("helm").is_file())
}

/// Reduces an error to its template position. A template may quote a value in any encoding, so
/// searching the message for the encrypted values would not be enough.
pub(super) fn withhold(error: &ValueError) -> ValueError {
    let pattern = regex::Regex::new(r"[A-Za-z0-9_./-]+/templates/[A-Za-z0-9_./-]+(:[0-9]+)?").ok();
    let position = pattern.and_then(|pattern| pattern.find(&error.message));
    let position = position
        .map(|found| format!(" at {}", found.as_str()))
        .unwrap_or_default();
    ValueError::new(format!(
        "rendering failed{position}; the message is hidden because it may contain values from an \
         encrypted file"
    ))
    .with_hint("to see the message, run helm template with the decrypted values")
}

fn helm(subcommand: &str) -> Command {
    let mut command = Command::new("helm");
    command.arg(subcommand).env("KUBECONFIG", "/dev/null");
    for name in [
        "HELM_DEBUG",
        "HELM_DRIVER",
        "HELM_KUBEAPISERVER",
        "HELM_KUBECONTEXT",
        "KUBERNETES_SERVICE_HOST",
    ] {
        command.env_remove(name);
    }
    command
}

fn run(command: Command, input: &str, timeout: Duration, hint: &str) -> Result<Secret, ValueError> {
    // The callers are synchronous, and the main thread's runtime cannot be entered again.
    let blocking = || -> std::io::Result<Output> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(communicate(command, input, timeout))
    };
    let output = std::thread::scope(|scope| scope.spawn(blocking).join());
    let output = output.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    let output = output.map_err(|error| match error.kind() {
        ErrorKind::TimedOut => ValueError::new(format!(
            "helm did not finish within {} seconds",
            timeout.as_secs()
        ))
        .with_hint(hint),
        _ => ValueError::new(format!("cannot run helm: {}", describe_io_error(&error)))
            .with_hint("install Helm 3 or 4 in a directory of PATH"),
    })?;
    if output.status.success() {
        return Ok(Secret::new(
            String::from_utf8_lossy(&output.stdout).into_owned(),
        ));
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let message = errors
        .split_once("Error: ")
        .map_or(&*errors, |(_, rest)| rest);
    let lines = message.lines().map(str::trim);
    let lines: Vec<_> = lines
        .filter(|line| !line.is_empty() && !line.starts_with("Use --debug"))
        .collect();
    Err(ValueError::new(format!(
        "helm failed ({}): {}",
        output.status,
        without_url_credentials(&lines.join(" "))
    ))
    .with_hint(hint))
}

/// Removes `USER:PASSWORD@` from each URL in the message.
fn without_url_credentials(message: &str) -> String {
    let words = message.split(' ').map(|word| {
        let parts = word.split_once("://");
        let parts = parts.and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)));
        match parts {
            Some((scheme, host)) if !host.starts_with("sha256:") => format!("{scheme}://{host}"),
            _ => word.to_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

async fn communicate(
    mut command: Command,
    input: &str,
    timeout: Duration,
) -> std::io::Result<Output> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let stdin = child.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // If Helm exits before it has read the values, its own error is the useful one.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let both = futures_util::future::join(write, child.wait_with_output());
    tokio::time::timeout(timeout, both).await?.1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_does_not_show_the_password_of_a_repository() {
        let mut command = Command::new("sh");
        command.args([
            "-c",
            "echo 'Error: get \"https://ann:p@ss/1@a.example/x\" failed' >&2; false",
        ]);
        let error = run(command, "", HELM_TIMEOUT, "").unwrap_err();
        assert!(
            error
                .message
                .ends_with("get \"https://a.example/x\" failed"),
            "{}",
            error.message
        );
    }

    #[test]
    fn hanging_or_missing_helm_is_reported() {
        let message = |program: &str| {
            let mut command = Command::new(program);
            command.arg("60");
            run(command, "", Duration::from_millis(50), "")
                .unwrap_err()
                .message
        };
        assert!(message("sleep").contains("did not finish"));
        assert!(message("/missing/helm").contains("cannot run helm"));
    }
}
