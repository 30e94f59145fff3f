//! Checks that the real API server and scheduler accept configuration files that are embedded in a
//! machine config. Run it with `just adapters`.

use std::time::Duration;

use machine_plan::files::RenderedFile;

use crate::testing::control_plane::{ControlPlane, printed};
use crate::testing::within;

const SETTINGS: &str = "  apiServer:
    extraArgs: [{name: anonymous-auth, value: false}]
    auditPolicy: |
      apiVersion: audit.k8s.io/v1
      kind: Policy
      rules: [{level: Metadata}]
    admissionConfiguration: |
      apiVersion: apiserver.config.k8s.io/v1
      kind: AdmissionConfiguration
      plugins:
        - name: PodSecurity
          configuration:
            apiVersion: pod-security.admission.config.k8s.io/v1
            kind: PodSecurityConfiguration
            defaults: {enforce: baseline}
            exemptions: {namespaces: [kube-system]}
  scheduler:
    config: |
      apiVersion: kubescheduler.config.k8s.io/v1
      kind: KubeSchedulerConfiguration
      profiles: [{schedulerName: packs, plugins: {score: {disabled: [{name: ImageLocality}]}}}]
";

/// A kubeconfig with invalid credentials. kubectl would prompt for a username if there were none.
const NOBODY: &str = "apiVersion: v1
kind: Config
clusters: [{name: a, cluster: {certificate-authority: /etc/kubernetes/pki/ca.crt, server: \"https://a\"}}]
users: [{name: a, user: {username: nobody, password: none}}]
contexts: [{name: a, context: {cluster: a, user: a}}]
current-context: a
";

const PRIVILEGED: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","namespace":"default"},
    "spec":{"hostNetwork":true,"containers":[{"name":"c","image":"none"}]}}"#;

#[tokio::test]
async fn programs_take_the_files_of_a_config() {
    let cluster = ControlPlane::start_saying(SETTINGS).await;
    // An unauthenticated client can read the health endpoint and nothing else.
    let nobody = RenderedFile::public("/etc/kubernetes/nobody.conf", cluster.path(NOBODY));
    cluster.write(&nobody);
    let path = cluster.path(&nobody.path);
    let ask = |what| cluster.with_config(&path, &["get", "--raw", what], "");
    assert_eq!(printed(ask("/readyz")), "ok");
    let said = String::from_utf8(ask("/version").stderr).unwrap();
    assert!(
        said.contains("logged in") || said.contains("Unauthorized"),
        "{said}"
    );

    printed(cluster.kubectl(&["create", "serviceaccount", "default"], ""));
    let refused = cluster.kubectl(&["create", "-f", "-"], PRIVILEGED);
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(said.contains("violates PodSecurity \"baseline"), "{said}");

    let log = std::fs::read_to_string(cluster.path("/var/log/kubernetes/audit.log")).unwrap();
    assert!(
        log.contains("\"level\":\"Metadata\"") && log.contains("serviceaccounts"),
        "{log}"
    );

    let mut scheduler = cluster.scheduler();
    let leads = async {
        let lease = ["-n", "kube-system", "get", "lease", "kube-scheduler"];
        while !cluster.kubectl(&lease, "").status.success() {
            scheduler.must_run();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(Duration::from_secs(120), "the scheduler's lease", leads).await;
}
