//! Continuous Kubernetes API requests to a booted cluster, from a pod on its worker.

use std::time::Duration;

use anyhow::{Context, ensure};

use crate::{Deadline, LocalCluster, apply, put};

/// A pod that sends requests through its node's load balancer. Each request needs a read from etcd.
/// The pod pauses for a second between requests, because a request takes a second of CPU time under
/// emulation.
///
/// The counters are stored on the node, so the pod that replaces it after a drain continues from
/// the same counts.
const CLIENT_MANIFEST: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: asks}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: asks}
spec:
  serviceName: asks
  selector: {matchLabels: {app: asks}}
  template:
    metadata: {labels: {app: asks}}
    spec:
      hostNetwork: true
      containers:
      - name: main
        image: localhost/machined/embedded:1
        imagePullPolicy: Never
        command:
        - /usr/bin/sh
        - -c
        - |
          # It keeps its side open until it is answered: who hangs up has its question called off.
          cat >/tmp/ask <<'END'
          printf 'GET /api/v1/namespaces/default HTTP/1.1\r\nHost: kubernetes\r\nAuthorization: Bearer %s\r\n' \
            "$(cat /var/run/secrets/kubernetes.io/serviceaccount/token)"
          printf 'Connection: close\r\n\r\n'
          cat >/tmp/said
          END
          good=0 failed=0 over=
          [ ! -e /counts/asked ] || read -r good failed </counts/asked
          [ ! -e /counts/failures ] || cat /counts/failures
          trap over=yes TERM
          until [ "$over" ]; do
            : >/tmp/said
            begun=$(date +%s)
            /usr/bin/socat -t 20 OPENSSL:127.0.0.1:7445,verify=0,snihost=kubernetes,connect-timeout=20 \
              EXEC:'/usr/bin/sh /tmp/ask' 2>/tmp/why
            case $(cat /tmp/said) in
              'HTTP/1.1 200'*) good=$((good + 1)) ;;
              *) failed=$((failed + 1))
                why="failed at $begun after $(($(date +%s) - begun)) s: $(cat /tmp/said /tmp/why | tr '\r\n' '  ')"
                echo "$why" >>/counts/failures
                echo "$why" ;;
            esac
            echo "$good $failed" >/counts/asked
            echo "asked $good $failed"
            sleep 1
          done
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: counts, mountPath: /counts}]
      volumes: [{name: usr, hostPath: {path: /usr}}, {name: counts, hostPath: {path: /var/lib/asks, type: DirectoryOrCreate}}]
"#;

/// A stream of API requests. It runs for as long as the cluster exists, except while the worker is
/// drained.
pub struct ApiRequests<'a>(&'a LocalCluster<'a>);

impl<'a> ApiRequests<'a> {
    /// Creates the client pod, unless the cluster has it already.
    pub fn start(cluster: &'a LocalCluster<'a>) -> anyhow::Result<Self> {
        apply(
            cluster.home,
            &cluster.kubeconfig(),
            "asks.yaml",
            CLIENT_MANIFEST,
        )?;
        Ok(Self(cluster))
    }

    /// Runs `work`, and fails if any API request failed in the meantime or too few were sent.
    ///
    /// A later call for the same cluster also covers the time since this call, so that no failure
    /// goes unnoticed between two stages of a scenario.
    pub fn expect_no_failures_during<T>(
        &self,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let checked = self.0.home.join("checked-request-counts.json");
        let before = if checked.exists() {
            serde_json::from_slice(&std::fs::read(&checked)?)?
        } else {
            self.counts()?
        };
        let result = work()?;
        let after = self.counts()?;
        put(&checked, &serde_json::to_string(&after)?)?;
        let succeeded = after
            .0
            .checked_sub(before.0)
            .context("the request counter was reset")?;
        let failed = after
            .1
            .checked_sub(before.1)
            .context("the failure counter was reset")?;
        ensure!(succeeded > 100, "only {succeeded} requests succeeded");
        ensure!(
            failed == 0,
            "{failed} requests failed and {succeeded} succeeded: {}",
            self.failures()?
        );
        eprintln!("{succeeded} requests succeeded, none failed");
        Ok(result)
    }

    /// Returns the numbers of successful and of failed requests.
    fn counts(&self) -> anyhow::Result<(u64, u64)> {
        let deadline = Deadline::new(900, "the client pod to log its request counts");
        loop {
            let log = self.0.kubectl("cp1", &["logs", "asks-0", "--tail=1"]);
            if let Some(counts) = log.iter().find_map(|log| log.strip_prefix("asked ")) {
                let (succeeded, failed) = counts
                    .trim()
                    .split_once(' ')
                    .context("the log line has only one count")?;
                return Ok((succeeded.parse()?, failed.parse()?));
            }
            deadline.left().with_context(|| format!("{log:?}"))?;
            std::thread::sleep(Duration::from_secs(5));
        }
    }

    /// Returns the time and the response or error of each failed request.
    fn failures(&self) -> anyhow::Result<String> {
        let log = self.0.kubectl("cp1", &["logs", "asks-0"])?;
        let lines = log.lines().filter(|line| line.starts_with("failed at "));
        Ok(lines.collect::<Vec<_>>().join("; "))
    }
}
