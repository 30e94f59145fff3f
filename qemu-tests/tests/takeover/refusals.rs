//! Commands that must be refused with a clear message, and without changing etcd's members.

use anyhow::{Context, ensure};
use qemu_tests::put;
use serde_json::{Value, json};

use crate::scenario::Scenario;
use crate::steps::{APPLY, RETIRE, import_command, remove_key};

pub fn expect_refusal(test: &mut Scenario, args: &str, expected: &str) -> anyhow::Result<()> {
    let before = test.etcdctl("member list")?;
    let (code, output) = test.machinectl_until(args, |_| false)?;
    test.check(
        matches!(code, Some(1..=5)) && output.contains(expected),
        format!(
            "machinectl {args} should fail with {expected:?}, but exited with {code:?}:\n{output}"
        ),
    );
    let after = test.etcdctl("member list")?;
    ensure!(
        before == after,
        "machinectl {args} changed etcd's members from\n{before}to\n{after}"
    );
    Ok(())
}

/// Checks that `diff` lists a blocker with a remedy, and that `apply` stops at that blocker.
fn expect_blocker(test: &mut Scenario, flags: &str, kind: &str) -> anyhow::Result<()> {
    test.step(format!("expect the blocker {kind}"));
    let diff = test.machinectl_json(&format!("diff {flags}"))?;
    let mut blockers = diff["blockers"].as_array().into_iter().flatten();
    if blockers.any(|blocker| blocker["kind"] == kind && blocker["next"].is_string()) {
        return expect_refusal(test, &format!("{APPLY} {flags} -o json"), kind);
    }
    test.check(
        false,
        format!(
            "diff has the blockers {} and the error {}",
            diff["blockers"], diff["error"]
        ),
    );
    Ok(())
}

fn expect_blocker_after_edit(
    test: &mut Scenario,
    kind: &str,
    file: &str,
    edit: impl FnOnce(&mut Value),
) -> anyhow::Result<()> {
    let original = test.read(file)?;
    test.edit(file, edit)?;
    expect_blocker(test, "--allow-two-voters", kind)?;
    put(&test.path(file), &original)
}

pub fn bad_imports(test: &mut Scenario) -> anyhow::Result<()> {
    let kms = "resources: [{resources: [secrets], providers: [{kms: {apiVersion: v2, name: vault, endpoint: \"unix:///run/vault.sock\"}}]}]";
    let use_kms = format!("sed -i '3,$d' enc/enc.yaml; echo '{kms}' >>enc/enc.yaml");
    for (damage, expected) in [
        ("rm pki/etcd/ca.key", "ca.key"),
        ("cp pki/front-proxy-ca.key pki/ca.key", "key"),
        (
            "cp pki/front-proxy-ca.key pki/ca.key; cp pki/front-proxy-ca.crt pki/ca.crt",
            "CA",
        ),
        (
            "openssl x509 -in ../old/pki/etcd/ca.crt -key pki/etcd/ca.key -days 0 -out pki/etcd/ca.crt; sleep 2",
            "expired",
        ),
        (&use_kms, "KMS"),
    ] {
        test.step(format!("import after: {damage}"));
        test.sh(&format!(
            "cd ..; rm -rf damaged refused; cp -a old damaged; cd damaged; {damage}"
        ))?;
        expect_refusal(test, &import_command("../damaged", "../refused"), expected)?;
        test.check(
            !test.path("../refused/secrets.yaml").exists(),
            "a refused import wrote secrets",
        );
    }
    Ok(())
}

/// Needs one old control plane, and a new control plane that would otherwise join.
pub fn before_first_join(test: &mut Scenario) -> anyhow::Result<()> {
    expect_blocker(test, "", "takeover-two-voters")?;
    expect_blocker_after_edit(test, "takeover-bootstrap", "cluster.yaml", |file| {
        remove_key(&mut file["config"]["cluster"], "takeover")
    })?;
    expect_refusal(
        test,
        &format!("{APPLY} --bootstrap -o json"),
        "takeover-bootstrap",
    )?;
    expect_refusal(
        test,
        &format!("{RETIRE} cp1 --no-wait"),
        "no machined control plane",
    )?;
    for (kind, field, value) in [
        (
            "takeover-subnets",
            "networking.podSubnet",
            json!("10.200.0.0/16"),
        ),
        (
            "takeover-subnets",
            "networking.serviceSubnet",
            json!("10.200.0.0/16"),
        ),
        (
            "takeover-issuer",
            "apiServer.extraArgs",
            json!({ "service-account-issuer": "https://other.example" }),
        ),
        ("takeover-version", "kubernetesVersion", json!("v1.37")),
        ("takeover-version", "takeover.etcdVersion", json!("3.7")),
        (
            "takeover-endpoint",
            "controlPlaneEndpoint",
            json!("192.0.2.11:6443"),
        ),
    ] {
        expect_blocker_after_edit(test, kind, "cluster.yaml", |file| {
            let cluster = &mut file["config"]["cluster"];
            if field == "controlPlaneEndpoint" {
                remove_key(cluster, "virtualIP");
            }
            *field
                .split('.')
                .fold(cluster, |parent, key| &mut parent[key]) = value;
        })?;
    }
    test.machinectl("gen secrets -o ../other-secrets.yaml")?;
    let other: Value = serde_saphyr::from_str(&test.read("../other-secrets.yaml")?)?;
    for key in ["kubernetesCA", "etcdCA", "frontProxyCA", "serviceAccount"] {
        let value = other
            .get(key)
            .with_context(|| format!("the secrets lack {key}"))?;
        expect_blocker_after_edit(test, "takeover-keys", "secrets.yaml", |file| {
            file[key] = value.clone()
        })?;
    }
    expect_blocker_after_edit(test, "takeover-encryption", "secrets.yaml", |file| {
        remove_key(file, "importedEncryption")
    })
}

/// Needs the old control plane `cp1`, which holds the virtual IP, and the new control plane `spare`.
pub fn during_takeover(test: &mut Scenario) -> anyhow::Result<()> {
    expect_blocker_after_edit(test, "takeover-unfinished", "cluster.yaml", |file| {
        remove_key(&mut file["config"]["cluster"], "takeover")
    })?;
    test.step("expect refusals during the takeover");
    let secrets = test.read("secrets.yaml")?;
    for command in [
        "rotate encryption-key",
        "rotate start",
        "rollout start --kubernetes v1.37",
        "rollout start --etcd 3.7",
        "bootstrap -n spare",
    ] {
        expect_refusal(test, command, "cluster.takeover")?;
    }
    ensure!(
        test.read("secrets.yaml")? == secrets,
        "a refused rotation changed the secrets"
    );
    expect_refusal(
        test,
        &format!("{RETIRE} cp1 --no-wait"),
        "virtualIPReleased",
    )
}

/// Bypasses the checks of `apply`, so that only the agent can keep its API server from starting.
/// Wipes the machine afterwards.
pub fn config_without_section(test: &mut Scenario, name: &str) -> anyhow::Result<()> {
    test.attempt("apply a config without cluster.takeover", |test| {
        let file = "../without-section.yaml";
        let cluster_file = test.path("cluster.yaml").display().to_string();
        let render = ["render", &cluster_file, "--machine-config", name];
        put(&test.path(file), &test.cluster.machinectl(&render, 30)?)?;
        test.edit(file, |config| {
            remove_key(&mut config["cluster"], "takeover")
        })?;
        test.machinectl("context add demo -f cluster.yaml --force")?;
        test.machinectl(&format!(
            "apply-config -n {name} -f {file} --secrets secrets.yaml"
        ))?;
        qemu_tests::until(60, "the agent to refuse the join", || {
            let status = test
                .cluster
                .machinectl_output(&["status", "-n", name, "-o", "json"], 30)?;
            ensure!(
                status
                    .stdout
                    .contains("this config has no cluster.takeover"),
                "{}{}",
                status.stdout,
                status.stderr
            );
            Ok(true)
        })?;
        let no_api_server = "test ! -e /etc/kubernetes/manifests/kube-apiserver.yaml";
        test.cluster.node(name)?.sh(no_api_server, 30).map(drop)
    });
    test.power_off_and_wipe(name)
}

pub fn unresponsive_etcd_member(test: &mut Scenario, name: &str) -> anyhow::Result<()> {
    test.cluster.set_load_balanced(name, false)?;
    test.cluster.node(name)?.freeze("etcd")?;
    expect_blocker(test, "", "takeover-etcd")?;
    test.cluster.node(name)?.thaw("etcd")?;
    test.wait_for_old_control_plane(name)?;
    test.cluster.set_load_balanced(name, true)
}

/// Gives an old machine a local volume and a static pod. `diff` must list both.
pub fn local_volume(test: &mut Scenario, name: &str) -> anyhow::Result<()> {
    test.step(format!("create local data on {name}"));
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "site-agent" },
        "spec": { "hostNetwork": true, "containers": [{ "name": "main", "image": "registry.k8s.io/tools:1", "args": ["sleep", "1d"] }] },
    });
    let (node, path) = (
        test.cluster.node(name)?,
        "/etc/kubernetes/manifests/site.yaml",
    );
    node.write_file(path, pod.to_string().as_bytes())?;
    let host = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [name] });
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": "site-database" },
        "spec": {
            "capacity": { "storage": "1Gi" },
            "accessModes": ["ReadWriteOnce"],
            "local": { "path": "/var/database" },
            "claimRef": { "namespace": "shop", "name": "database" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [host] }] } },
        },
    });
    test.sh(&format!(
        "echo '{volume}' | kubectl create --validate=false -f -"
    ))?;
    test.cluster
        .until_kubectl(&format!("-n kube-system get pod site-agent-{name}"))?;
    let diff = test.machinectl("diff")?;
    for item in ["site-database", "site-agent"] {
        test.check(diff.contains(item), format!("diff does not list {item}"));
    }
    expect_refusal(
        test,
        &format!("{RETIRE} {name} --no-wait"),
        "--abandon-local-volumes",
    )
}

/// Needs an old worker with the StatefulSet, and no other Node that accepts its pods.
pub fn nowhere_to_run(test: &mut Scenario, name: &str) -> anyhow::Result<()> {
    test.step("expect a refusal, because the evicted pods could run nowhere");
    expect_refusal(test, &format!("{RETIRE} {name} --no-wait"), "store-")?;
    let cordoned = test.get(&format!("node {name}"))?["spec"]["unschedulable"] == true;
    test.check(!cordoned, "a refused retirement cordoned the Node");
    Ok(())
}

/// Starts a DaemonSet whose pod never becomes ready on the new Node `new`.
pub fn unready_daemon_set(test: &mut Scenario, old: &str, new: &str) -> anyhow::Result<()> {
    test.step("expect a refusal, because a DaemonSet fails on a new Node");
    let labels = json!({ "app": "broken" });
    let daemon_set = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": { "name": "broken" },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": {
            "nodeSelector": { "kubernetes.io/hostname": new },
            "containers": [{ "name": "main", "image": "registry.k8s.io/tools:1", "args": ["false"],
                             "readinessProbe": { "tcpSocket": { "port": 1 } } }],
        }}},
    });
    test.sh(&format!(
        "echo '{daemon_set}' | kubectl create --validate=false -f -"
    ))?;
    expect_refusal(test, &format!("{RETIRE} {old} --no-wait"), "broken")?;
    test.sh("kubectl delete daemonset broken").map(drop)
}
