//! Waits for pods and their output.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::{Deadline, apply, kubectl};

const LOOKUP_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: lookup}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: localhost/machined/embedded:1
      imagePullPolicy: Never
      command: [/usr/bin/getent, hosts, kubernetes.default.svc]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
  volumes: [{name: usr, hostPath: {path: /usr}}]
"#;

/// Waits until the pods that `kubectl wait` selects with these arguments are Ready.
pub fn pods_ready(kubeconfig: &Path, selection: &[&str]) -> anyhow::Result<()> {
    let wait = ["wait", "--for=condition=Ready", "--timeout=-1s"];
    kubectl(kubeconfig, &[&wait, selection].concat(), 600).map(drop)
}

/// Runs kubectl until it succeeds and prints `expected`, and returns its output.
pub fn until_kubectl_prints(
    kubeconfig: &Path,
    args: &[&str],
    expected: &str,
    seconds: u64,
) -> anyhow::Result<String> {
    let deadline = Deadline::new(seconds, format!("kubectl {args:?} to print {expected:?}"));
    loop {
        match kubectl(kubeconfig, args, 120) {
            Ok(output) if output.contains(expected) => return Ok(output),
            last => deadline.left().with_context(|| format!("{last:?}"))?,
        };
        std::thread::sleep(Duration::from_secs(10));
    }
}

/// Runs a pod that looks up the API server's Service in the cluster's DNS, and checks the address.
pub fn ensure_pod_resolves_names(home: &Path, kubeconfig: &Path) -> anyhow::Result<()> {
    apply(home, kubeconfig, "pod.yaml", LOOKUP_POD)?;
    let succeeded = "--for=jsonpath={.status.phase}=Succeeded";
    let wait = ["wait", succeeded, "pod/lookup", "--timeout=-1s"];
    kubectl(kubeconfig, &wait, 400)?;
    let log = kubectl(kubeconfig, &["logs", "lookup"], 60)?;
    ensure!(
        log.starts_with("10.96.0.1 "),
        "the DNS lookup returned {log:?}"
    );
    Ok(())
}
