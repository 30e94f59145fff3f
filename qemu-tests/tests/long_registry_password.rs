//! Tests a typical corporate setup: a registry with a private CA and a password, Pod Security
//! admission, and an audit policy.

use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use machine_pki::leaf::Lifetime;
use machine_pki::{Authority, AuthorityKind, LeafRequest, Usage};
use qemu_tests::{
    Deadline, Image, Registry, Workshop, apply, cached_files, kubectl, machinectl, put,
    restore_ready_cluster, reusable_control_plane,
};

/// The address at which the machine reaches the registry.
const AT: &str = "10.0.2.100:5000";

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
    let authority = Authority::generate(AuthorityKind::Machine, SystemTime::now())?;
    let request = LeafRequest {
        common_name: "registry".to_owned(),
        organizations: Vec::new(),
        usage: Usage::Server,
        dns: Default::default(),
        ips: ["10.0.2.100".parse()?].into(),
        lifetime: Lifetime::LEAF,
    };
    let leaf = authority.issue(&request, SystemTime::now())?;
    put(&folder.join("registry-ca.crt"), authority.certificate_pem())?;
    put(&folder.join("registry.crt"), &leaf.certificate_pem)?;
    put(&folder.join("registry.key"), leaf.key.expose())
}

#[test]
fn pods_run_from_a_registry_that_knows_its_nodes() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("registry-password")?);
    let home = shop.path();
    let mut registry = Registry::filled(home, &image)?;
    cached_files(home, "registry CA and certificate", write_certificates)?;
    let read = |name: &str| std::fs::read_to_string(home.join(name));
    registry.lock(home, &read("registry.crt")?, &read("registry.key")?)?;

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
    registryMirrors: {{company.example: {{endpoints: [\"https://{AT}\"]}}}}
    registries:
      {AT}:
        ca: |
          {certificate}
"
    );
    let cluster = "cluster:\n  etcd: {backup: {interval: 15m}}\n";
    let whole = text
        .replacen("machine:\n", &machine, 1)
        .replacen("cluster:\n", cluster, 1)
        .replacen("  apiServer:\n", &format!("  apiServer:\n{SETTINGS}"), 1);
    // The secrets are the last document.
    let client = "registries: {company.example: {username: puller, password: example-password}}\n";
    put(&path, &(whole + client))?;

    let (mut machine, node, kubeconfig) = restore_ready_cluster((&image, &shop), &spec, &path)?;

    let tools = registry.image("tools")?;
    let pod = |more: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: own}}\nspec:\n  {more}\n  containers:\n  \
             - {{name: main, image: \"company.example/{}:{}\", command: [/usr/bin/busybox, sleep, \"9999\"]}}\n",
            tools.name, tools.tag
        )
    };
    let refused = apply(home, &kubeconfig, "pod.yaml", &pod("hostNetwork: true"));
    let why = format!(
        "{:#}",
        refused
            .err()
            .context("a pod with hostNetwork was admitted")?
    );
    ensure!(why.contains("violates PodSecurity"), "{why}");
    apply(home, &kubeconfig, "pod.yaml", &pod("restartPolicy: Always"))?;
    let wait = ["wait", "--for=condition=Ready", "pod/own", "--timeout=-1s"];
    kubectl(&kubeconfig, &wait, 400)?;
    let log = machine.sh(
        "grep -c '\"resource\":\"pods\"' /var/log/kubernetes/audit.log",
        60,
    )?;
    ensure!(!log.contains("No such file"), "{log}");
    look_inside(
        &kubeconfig,
        &format!("company.example/{}:{}", tools.name, tools.tag),
    )?;
    copied(home, &node)?;
    another_key(home, &kubeconfig, &node, &demo)?;
    machine.cut_power();
    shop.done();
    Ok(())
}

/// Checks that a `kubectl debug` container can see the host and run the host's binaries.
fn look_inside(kubeconfig: &Path, image: &str) -> anyhow::Result<()> {
    let image = format!("--image={image}");
    let place = ["-n", "kube-system"];
    let debug = ["debug", "node/cp1", "--profile=sysadmin", &image, "--"];
    let busybox = ["busybox", "chroot", "/host", "systemctl", "is-active"];
    let debug = [&place[..], &debug, &busybox, &["machined.service"]].concat();
    let said = kubectl(kubeconfig, &debug, 120)?;
    let words = said.split_whitespace();
    let pod = words
        .into_iter()
        .find(|word| word.starts_with("node-debugger-cp1-"));
    let pod = pod.with_context(|| said.clone())?;
    let ended = "--for=jsonpath={.status.phase}=Succeeded";
    let wait = ["wait", ended, &format!("pod/{pod}"), "--timeout=-1s"];
    kubectl(kubeconfig, &[&place[..], &wait].concat(), 400)?;
    let said = kubectl(kubeconfig, &[&place[..], &["logs", pod]].concat(), 120)?;
    ensure!(said.trim() == "active", "{said}");
    Ok(())
}

/// Waits until the backup unit has taken an etcd backup and verified it.
fn copied(home: &Path, node: &str) -> anyhow::Result<()> {
    let deadline = Deadline::new(600, "a verified etcd backup");
    loop {
        let list = ["etcd", "backups", "-n", node, "-o", "json"];
        let listed: serde_json::Value = serde_json::from_str(&machinectl(home, &list, 60)?)?;
        let backups = listed["backups"].as_array().context("the output has no backup list")?;
        if backups.iter().any(|copy| copy["proven"].is_string()) {
            return Ok(());
        }
        deadline.left().with_context(|| listed.to_string())?;
        std::thread::sleep(std::time::Duration::from_secs(5));
    }
}

/// Rotates the encryption key for Secrets. Existing Secrets must stay readable at every step.
fn another_key(home: &Path, kubeconfig: &Path, node: &str, demo: &Path) -> anyhow::Result<()> {
    let config = demo.join("cp1.yaml").display().to_string();
    let demo = demo.display().to_string();
    for (step, name) in ["learnt", "used"].into_iter().enumerate() {
        let secret = ["create", "secret", "generic", name, "--from-literal=a=b"];
        kubectl(kubeconfig, &secret, 120)?;
        machinectl(home, &["rotate", "encryption-key", &demo], 30)?;
        let apply = ["apply-config", "-n", node, "-f", &config, "--wait"];
        machinectl(home, &apply, 900)?;
        let names = ["get", "secrets", "-o", "jsonpath={.items[*].metadata.name}"];
        let seen = kubectl(kubeconfig, &names, 120)?;
        ensure!(seen.split(' ').count() == step + 1, "{seen}");
        let keys = std::fs::read_to_string(&config)?;
        let told = ["next", "previous"][step];
        ensure!(keys.contains(&format!("\n{told}EncryptionKey: ")), "{told}");
        let server =
            "get pod -n kube-system kube-apiserver-cp1 -o jsonpath={.spec.containers[0].command}";
        // The kubelet updates a static pod's mirror pod only after the pod has started to respond.
        let heard = Deadline::new(120, "the API server's new arguments");
        loop {
            let command = kubectl(kubeconfig, &server.split(' ').collect::<Vec<_>>(), 120)?;
            if command.contains("/pki/encryption-") {
                break;
            }
            heard.left().context(command)?;
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
    }
    Ok(())
}
