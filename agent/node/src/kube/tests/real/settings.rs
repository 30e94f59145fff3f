//! Checks that the real API server and scheduler accept configuration files that are embedded in a
//! machine config. Run it with `just adapters`.

use std::time::Duration;

use machine_plan::render::files::RenderedFile;

use crate::testing::control_plane::{ControlPlane, stdout_of};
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
const ANONYMOUS_KUBECONFIG: &str = "apiVersion: v1
kind: Config
clusters: [{name: a, cluster: {certificate-authority: /etc/kubernetes/pki/ca.crt, server: \"https://a\"}}]
users: [{name: a, user: {username: nobody, password: none}}]
contexts: [{name: a, context: {cluster: a, user: a}}]
current-context: a
";

const PRIVILEGED: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","namespace":"default"},
    "spec":{"hostNetwork":true,"containers":[{"name":"c","image":"none"}]}}"#;

#[tokio::test]
async fn embedded_authentication_admission_audit_and_scheduler_configs_are_loaded() {
    let cluster = ControlPlane::start_with_settings(SETTINGS).await;
    // An unauthenticated client can read the health endpoint and nothing else.
    let anonymous = RenderedFile::world_readable(
        "/etc/kubernetes/nobody.conf",
        cluster.path(ANONYMOUS_KUBECONFIG),
    );
    cluster.write(&anonymous);
    let path = cluster.path(&anonymous.path);
    let get_raw = |what| cluster.with_config(&path, &["get", "--raw", what], "");
    assert_eq!(stdout_of(get_raw("/readyz")), "ok");
    let stderr = String::from_utf8(get_raw("/version").stderr).unwrap();
    assert!(
        stderr.contains("logged in") || stderr.contains("Unauthorized"),
        "{stderr}"
    );

    stdout_of(cluster.kubectl(&["create", "serviceaccount", "default"], ""));
    let refused = cluster.kubectl(&["create", "-f", "-"], PRIVILEGED);
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        stderr.contains("violates PodSecurity \"baseline"),
        "{stderr}"
    );

    let log = std::fs::read_to_string(cluster.path("/var/log/kubernetes/audit.log")).unwrap();
    assert!(
        log.contains("\"level\":\"Metadata\"") && log.contains("serviceaccounts"),
        "{log}"
    );

    let mut scheduler = cluster.scheduler();
    let leads = async {
        let lease = ["-n", "kube-system", "get", "lease", "kube-scheduler"];
        while !cluster.kubectl(&lease, "").status.success() {
            scheduler.assert_running();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(Duration::from_secs(120), "the scheduler's lease", leads).await;
}
