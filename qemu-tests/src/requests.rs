//! Requests to the API of a booted cluster, from a pod on its worker.

use std::time::Duration;

use anyhow::{Context, ensure};

use crate::{Deadline, LocalCluster, apply};

/// A pod that asks through its node's load balancer for what etcd has to be asked for, and pauses a second: emulated, a request
/// is a second's work. It keeps count on the node, so the one that follows it after a drain goes on from there.
const ASKS: &str = r#"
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

/// They go on for as long as the cluster is there, but while the worker itself is drained.
pub struct Requests<'a>(&'a LocalCluster<'a>);

impl<'a> Requests<'a> {
    /// Has the cluster start the pod.
    pub fn begin(cluster: &'a LocalCluster<'a>) -> anyhow::Result<Self> {
        apply(cluster.home, &cluster.kubeconfig(), "asks.yaml", ASKS)?;
        Ok(Self(cluster))
    }

    /// Does this, and meanwhile no request may be lost.
    pub fn outlast<T>(&self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let before = self.counts()?;
        let done = work()?;
        let after = self.counts()?;
        let good = after.0.checked_sub(before.0).context("the count is lost")?;
        let failed = after.1.checked_sub(before.1).context("the count is lost")?;
        ensure!(good > 100, "only {good} requests");
        ensure!(
            failed == 0,
            "{failed} requests failed, and {good} did not: {}",
            self.failures()?
        );
        eprintln!("{good} requests, none lost");
        Ok(done)
    }

    /// How many were answered, and how many were not.
    fn counts(&self) -> anyhow::Result<(u64, u64)> {
        let deadline = Deadline::new(900, "the pod that asks to tell its count");
        loop {
            let said = self.0.kubectl("cp1", &["logs", "asks-0", "--tail=1"]);
            if let Some(counts) = said.iter().find_map(|said| said.strip_prefix("asked ")) {
                let (good, failed) = counts.trim().split_once(' ').context("one count")?;
                return Ok((good.parse()?, failed.parse()?));
            }
            deadline.left().with_context(|| format!("{said:?}"))?;
            std::thread::sleep(Duration::from_secs(5));
        }
    }

    /// Which were not, when, and what was said instead.
    fn failures(&self) -> anyhow::Result<String> {
        let said = self.0.kubectl("cp1", &["logs", "asks-0"])?;
        let lines = said.lines().filter(|line| line.starts_with("failed at "));
        Ok(lines.collect::<Vec<_>>().join("; "))
    }
}
