//! Tests a typical corporate setup: a registry with a private CA and a password, Pod Security
//! admission, and an audit policy.

use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use machine_pki::leaf::CertificateLifetime;
use machine_pki::{CaKind, CertificateAuthority, LeafCertificateSpec, TlsUsage};
use qemu_tests::{
    Deadline, Image, Registry, TestDir, apply, cached_files, kubectl, machinectl, put,
    restore_ready_cluster, reusable_control_plane,
};

/// The address at which the machine reaches the registry.
const REGISTRY_ADDRESS: &str = "10.0.2.100:5000";

const SETTINGS: &str = "    auditPolicy: |
      apiVersion: audit.k8s.io/v1
      kind: Policy
      rules: [{level: Metadata, resources: [{group: \"\", resources: [pods]}]}]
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
";

fn write_certificates(folder: &Path) -> anyhow::Result<()> {
    let ca = CertificateAuthority::generate(CaKind::Machine, SystemTime::now())?;
    let request = LeafCertificateSpec {
        common_name: "registry".to_owned(),
        organizations: Vec::new(),
        usage: TlsUsage::Server,
        dns: Default::default(),
        ips: ["10.0.2.100".parse()?].into(),
        lifetime: CertificateLifetime::LEAF,
    };
    let leaf = ca.issue(&request, SystemTime::now())?;
    put(&folder.join("registry-ca.crt"), ca.certificate_pem())?;
    put(&folder.join("registry.crt"), &leaf.certificate_pem)?;
    put(&folder.join("registry.key"), leaf.key.expose())
}

#[test]
fn pods_run_from_a_registry_with_a_private_ca_and_a_password() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("registry-password")?);
    let home = test_dir.path();
    let mut registry = Registry::with_node_binaries(home, &image)?;
    cached_files(home, "registry CA and certificate", write_certificates)?;
    let read = |name: &str| std::fs::read_to_string(home.join(name));
    registry.make_private(home, &read("registry.crt")?, &read("registry.key")?)?;

    let (demo, mut spec) = reusable_control_plane(home)?;
    spec.registry = Some(registry.port);
    let path = demo.join("cp1.yaml");
    let text = std::fs::read_to_string(&path)?;
    let certificate = read("registry-ca.crt")?
        .trim()
        .replace('\n', "\n          ");
    let machine = format!(
        "machine:
  containerd:
    registryMirrors: {{company.example: {{endpoints: [\"https://{REGISTRY_ADDRESS}\"]}}}}
    registries:
      {REGISTRY_ADDRESS}:
        ca: |
          {certificate}
"
    );
    let cluster = "cluster:\n  etcd: {backup: {interval: 15m}}\n";
    let patched = text
        .replacen("machine:\n", &machine, 1)
        .replacen("cluster:\n", cluster, 1)
        .replacen("  apiServer:\n", &format!("  apiServer:\n{SETTINGS}"), 1);
    // The secrets are the last document.
    let client = "registries: {company.example: {username: puller, password: example-password}}\n";
    put(&path, &(patched + client))?;

    let (mut machine, node, kubeconfig) = restore_ready_cluster(&image, &test_dir, &spec, &path)?;

    let tools = registry.image("tools")?;
    let pod = |setting: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: own}}\nspec:\n  {setting}\n  containers:\n  \
             - {{name: main, image: \"company.example/{}:{}\", command: [/usr/bin/busybox, sleep, \"9999\"]}}\n",
            tools.name, tools.tag
        )
    };
    let refused = apply(home, &kubeconfig, "pod.yaml", &pod("hostNetwork: true"));
    let error = format!(
        "{:#}",
        refused
            .err()
            .context("a pod with hostNetwork was admitted")?
    );
    ensure!(error.contains("violates PodSecurity"), "{error}");
    apply(home, &kubeconfig, "pod.yaml", &pod("restartPolicy: Always"))?;
    let wait = ["wait", "--for=condition=Ready", "pod/own", "--timeout=-1s"];
    kubectl(&kubeconfig, &wait, 400)?;
    // grep fails unless the audit log has recorded a request for pods.
    machine.sh(
        "grep -c '\"resource\":\"pods\"' /var/log/kubernetes/audit.log",
        60,
    )?;
    check_node_debug_pod(
        &kubeconfig,
        &format!("company.example/{}:{}", tools.name, tools.tag),
    )?;
    wait_for_verified_backup(home, &node)?;
    rotate_encryption_key(home, &kubeconfig, &node, &demo)?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}

/// Checks that a `kubectl debug` container can see the host and run the host's binaries.
fn check_node_debug_pod(kubeconfig: &Path, image: &str) -> anyhow::Result<()> {
    let image = format!("--image={image}");
    let namespace = ["-n", "kube-system"];
    let debug = ["debug", "node/cp1", "--profile=sysadmin", &image, "--"];
    let busybox = ["busybox", "chroot", "/host", "systemctl", "is-active"];
    let debug = [&namespace[..], &debug, &busybox, &["machined.service"]].concat();
    let output = kubectl(kubeconfig, &debug, 120)?;
    let words = output.split_whitespace();
    let pod = words
        .into_iter()
        .find(|word| word.starts_with("node-debugger-cp1-"));
    let pod = pod.with_context(|| output.clone())?;
    let succeeded = "--for=jsonpath={.status.phase}=Succeeded";
    let wait = ["wait", succeeded, &format!("pod/{pod}"), "--timeout=-1s"];
    kubectl(kubeconfig, &[&namespace[..], &wait].concat(), 400)?;
    let output = kubectl(kubeconfig, &[&namespace[..], &["logs", pod]].concat(), 120)?;
    ensure!(output.trim() == "active", "{output}");
    Ok(())
}

/// Waits until the backup unit has taken an etcd backup and verified it.
fn wait_for_verified_backup(home: &Path, node: &str) -> anyhow::Result<()> {
    let deadline = Deadline::new(600, "a verified etcd backup");
    loop {
        let list = ["etcd", "backups", "-n", node, "-o", "json"];
        let listed: serde_json::Value = serde_json::from_str(&machinectl(home, &list, 60)?)?;
        let backups = listed["backups"]
            .as_array()
            .context("the output has no backup list")?;
        if backups.iter().any(|backup| backup["proven"].is_string()) {
            return Ok(());
        }
        deadline.left().with_context(|| listed.to_string())?;
        std::thread::sleep(std::time::Duration::from_secs(5));
    }
}

/// Rotates the encryption key for Secrets. Existing Secrets must stay readable at every step.
fn rotate_encryption_key(
    home: &Path,
    kubeconfig: &Path,
    node: &str,
    demo: &Path,
) -> anyhow::Result<()> {
    let config = demo.join("cp1.yaml").display().to_string();
    let demo = demo.display().to_string();
    for (step, name) in ["learnt", "used"].into_iter().enumerate() {
        let secret = ["create", "secret", "generic", name, "--from-literal=a=b"];
        kubectl(kubeconfig, &secret, 120)?;
        machinectl(home, &["rotate", "encryption-key", &demo], 30)?;
        let apply = ["apply-config", "-n", node, "-f", &config, "--wait"];
        machinectl(home, &apply, 900)?;
        let names = ["get", "secrets", "-o", "jsonpath={.items[*].metadata.name}"];
        let secret_names = kubectl(kubeconfig, &names, 120)?;
        ensure!(
            secret_names.split(' ').count() == step + 1,
            "{secret_names}"
        );
        let keys = std::fs::read_to_string(&config)?;
        let key_prefix = ["next", "previous"][step];
        ensure!(
            keys.contains(&format!("\n{key_prefix}EncryptionKey: ")),
            "{key_prefix}"
        );
        let server =
            "get pod -n kube-system kube-apiserver-cp1 -o jsonpath={.spec.containers[0].command}";
        // The kubelet updates a static pod's mirror pod only after the pod has started to respond.
        let deadline = Deadline::new(120, "the API server's new arguments");
        loop {
            let command = kubectl(kubeconfig, &server.split(' ').collect::<Vec<_>>(), 120)?;
            if command.contains("/pki/encryption-") {
                break;
            }
            deadline.left().context(command)?;
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
    }
    Ok(())
}
