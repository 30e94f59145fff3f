//! Tests `machinectl diff` and `machinectl apply` through a cluster's life, with the real `sops`
//! and `age`.

use anyhow::{Context, ensure};
use qemu_tests::netns::Cluster;
use qemu_tests::{Repository, SecretsFormat, put};
use serde_json::{Value, json};

const CLUSTER_FILE: &str = "\
apiVersion: machined/v1
kind: Cluster
name: demo
secrets: secrets.sops.yaml
config:
  machine: {nodeAddress: {subnets: [192.0.2.0/24]}}
  cluster: {controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: VERSION}
groups:
  controlplane:
    cluster: {apiServer: {extraArgs: {event-ttl: 1h}}}
machines:
  cp1: {role: controlplane, address: 192.0.2.11}
  cp2: {role: controlplane, address: 192.0.2.12}
  cp3: {role: controlplane, address: 192.0.2.13}
  w1: {role: worker, address: 192.0.2.15}
";

const W2: &str = "  w2: {role: worker, address: 192.0.2.16}\n";

/// Bootstraps three control planes and a worker with one command. cp4 and w2 stay powered off.
fn bootstrapped(test_name: &str) -> anyhow::Result<(Cluster, Repository)> {
    let control_planes = ["cp1", "cp2", "cp3", "cp4"];
    let mut cluster = Cluster::with_workers(test_name, &control_planes, &["w1", "w2"])?;
    let repo = cluster.repository(SecretsFormat::Sops)?;
    let text = CLUSTER_FILE.replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    put(&repo.path("cluster.yaml"), &text)?;
    cluster.power_on(&["cp1", "cp2", "cp3", "w1"])?;
    contains(
        &repo.expect("apply --yes", 3, 120)?,
        "has not been bootstrapped",
    )?;
    contains(
        &repo.expect("apply --bootstrap", 2, 120)?,
        "needs confirmation",
    )?;
    ensure!(
        generations(&repo)? == json!([null, null, null, null]),
        "a refused apply enrolled machines"
    );
    repo.expect("apply --bootstrap --yes", 0, 600)?;
    cluster.fetch_kubeconfig("cp1")?;
    ensure_ready(&mut cluster, "cp1 cp2 cp3 w1")?;
    Ok((cluster, repo))
}

fn contains(text: &str, expected: &str) -> anyhow::Result<()> {
    ensure!(text.contains(expected), "expected {expected:?} in:\n{text}");
    Ok(())
}

/// Returns one field of every machine in the output of `diff`.
fn column(diff: &Value, field: &str) -> Value {
    let machines = diff["machines"].as_array().into_iter().flatten();
    machines.map(|machine| machine[field].clone()).collect()
}

fn generations(repo: &Repository) -> anyhow::Result<Value> {
    Ok(column(&repo.diff()?, "generation"))
}

/// Checks with kubectl that exactly these Nodes exist, and that they are Ready.
fn ensure_ready(cluster: &mut Cluster, names: &str) -> anyhow::Result<()> {
    let all = cluster.until_kubectl("get nodes -o jsonpath={.items[*].metadata.name}")?;
    let ready = cluster.until_kubectl(
        "get nodes -o jsonpath={.items[*].status.conditions[?(@.type==\"Ready\")].status}",
    )?;
    ensure!(
        all == names && ready == vec!["True"; names.split(' ').count()].join(" "),
        "the nodes are {all}, and their Ready conditions are {ready}"
    );
    Ok(())
}

fn read_on(cluster: &mut Cluster, name: &str, path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(cluster.node(name)?.path(path)?)
        .with_context(|| format!("{name}: {path}"))
}

/// Gives a machine an empty disk, with which it waits for a config again.
fn replace_disk(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    cluster.cut_power(name)?;
    cluster.node(name)?.wipe_disk()?;
    boot_blank_machine(cluster, name)
}

/// Powers a machine on, and waits until the machine accepts a config.
fn boot_blank_machine(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    cluster.power_on(&[name])?;
    cluster
        .node(name)?
        .console("machined: maintenance", 60)
        .map(drop)
}

#[test]
fn each_edit_of_the_cluster_file_changes_exactly_the_affected_configs() -> anyhow::Result<()> {
    const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
    let (mut cluster, mut repo) = bootstrapped("container-cluster-file-edits")?;
    contains(
        &repo.expect("apply --bootstrap --yes", 0, 120)?,
        "No changes",
    )?;
    repo.expect("diff --exit-code", 0, 60)?;
    ensure!(generations(&repo)? == json!([1, 1, 1, 1]));

    repo.edit("event-ttl: 1h", "event-ttl: 2h")?;
    let shown = repo.expect("diff --exit-code", 6, 60)?;
    contains(
        &shown,
        "cp1, cp2, cp3:\n  ~ cluster.apiServer.extraArgs.event-ttl: \"1h\" -> \"2h\"",
    )?;
    contains(&shown, "restarts: kube-apiserver\n")?;
    repo.expect("apply --yes --revision-time 2026-02-01T00:00:00Z", 0, 900)?;
    repo.expect(
        "diff --exit-code --revision-time 2026-03-01T00:00:00Z",
        0,
        60,
    )?;
    repo.edit("event-ttl: 2h", "event-ttl: 1h")?;
    let refusal = repo.expect("apply --yes --revision-time 2026-01-01T00:00:00Z", 3, 60)?;
    contains(&refusal, "--allow-older-revision")?;
    repo.edit("event-ttl: 1h", "event-ttl: 2h")?;
    ensure!(generations(&repo)? == json!([2, 2, 2, 1]));
    contains(&read_on(&mut cluster, "cp3", API_SERVER)?, "--event-ttl=2h")?;

    for password in ["first-registry-password", "second-registry-password"] {
        repo.set_registry_password(password)?;
        ensure!(column(&repo.diff()?, "secretsChange") == json!([true, true, true, true]));
        repo.expect("apply --yes", 0, 600)?;
    }
    // The runs without a revision have kept the stored revision.
    contains(
        &cluster.machinectl(&["config", "get", "-n", "cp1"], 60)?,
        "2026-02-01T00:00:00Z",
    )?;
    let stored = read_on(
        &mut cluster,
        "w1",
        "/var/lib/machined/ledger/0000000003.generation",
    )?;
    ensure!(
        stored.contains("second-registry-password"),
        "w1 lacks the new password"
    );

    let by_hand = cluster.machinectl(&["config", "get", "-n", "w1"], 60)?;
    let by_hand = by_hand.replacen(
        "\nmachine:\n",
        "\nmachine:\n  kubelet: {nodeLabels: {by: hand}}\n",
        1,
    );
    let file = cluster.home().join("by-hand.yaml");
    put(&file, &by_hand)?;
    cluster.machinectl(
        &[
            "apply-config",
            "-n",
            "w1",
            "-f",
            &file.display().to_string(),
        ],
        60,
    )?;
    let shown = repo.expect("diff --exit-code", 6, 60)?;
    contains(&shown, "applied generation 4 without the cluster file")?;
    contains(&shown, "- machine.kubelet.nodeLabels.by: \"hand\"")?;
    repo.expect("apply --yes", 0, 300)?;
    repo.expect("diff --exit-code", 0, 60)?;

    // kube-apiserver accepts this value in its check, and then exits.
    // cp1 reverts the config in each run, and cp2 never gets it.
    repo.edit(
        "event-ttl: 2h",
        "event-ttl: 2h, audit-log-path: /proc/audit.log",
    )?;
    for _ in 0..2 {
        contains(
            &repo.expect("apply --yes --timeout 5m", 1, 900)?,
            "settings-refused",
        )?;
        ensure!(generations(&repo)? == json!([4, 4, 4, 5]));
    }
    repo.edit(", audit-log-path: /proc/audit.log", "")?;
    repo.expect("apply --yes", 0, 600)?;
    ensure!(generations(&repo)? == json!([4, 4, 4, 5]));

    let revocation = "revokedClients: [eve], controlPlaneEndpoint";
    repo.edit("controlPlaneEndpoint", revocation)?;
    repo.expect("apply --yes -n w1", 0, 300)?;
    repo.edit(revocation, "controlPlaneEndpoint")?;
    contains(&repo.expect("apply --yes", 3, 120)?, "--drop-revocations")?;
    repo.expect("apply --yes --drop-revocations", 0, 300)?;
    check_support_archive_hides_encrypted_fields(&mut cluster, &repo)?;
    repo.ensure_no_secret_leaked()?;
    cluster.done();
    Ok(())
}

fn check_support_archive_hides_encrypted_fields(
    cluster: &mut Cluster,
    repo: &Repository,
) -> anyhow::Result<()> {
    repo.write_sops_file(
        "site.sops.yaml",
        "machine: {kubelet: {nodeLabels: {site: hidden-site}}}",
    )?;
    repo.edit("groups:\n", "groups:\n  worker: site.sops.yaml\n")?;
    repo.expect("apply --yes", 0, 300)?;
    let archive = cluster.home().join("w1.tar.gz").display().to_string();
    cluster.machinectl(&["support", "-n", "w1", "-f", &archive], 120)?;
    let output = std::process::Command::new("tar")
        .args(["-xzOf", &archive, "--wildcards", "*/configs/generation-*"])
        .output()?;
    let configs = String::from_utf8_lossy(&output.stdout);
    ensure!(!configs.contains("hidden-site"), "{configs}");
    contains(&configs, "nodeLabels.site")
}

#[test]
fn machines_are_added_replaced_and_removed_only_as_the_file_and_flags_allow() -> anyhow::Result<()>
{
    let (mut cluster, repo) = bootstrapped("container-cluster-file-machines")?;
    repo.edit("machines:\n", &format!("machines:\n{W2}"))?;
    contains(
        &repo.expect("apply --yes --wait-for-machines 1s", 4, 120)?,
        "skipped 1 machine",
    )?;
    // Without a bundle, w2 shows an enrolment code on its console.
    cluster.set_enrolment_bundle("w2", "")?;
    std::os::unix::fs::symlink(
        cluster.home().join("w2/console.log"),
        repo.path("../w2.log"),
    )?;
    boot_blank_machine(&mut cluster, "w2")?;
    repo.expect("apply --yes --consoles ..", 0, 300)?;
    ensure_ready(&mut cluster, "cp1 cp2 cp3 w1 w2")?;

    repo.edit(W2, "")?;
    contains(&repo.expect("apply --yes", 0, 120)?, "left unchanged: w2")?;
    ensure_ready(&mut cluster, "cp1 cp2 cp3 w1 w2")?;
    repo.edit(
        "machines:\n",
        &format!("machines:\n{}", W2.replace('}', ", state: removed}")),
    )?;
    let erased = column(&repo.diff()?, "erases")[0][0].clone();
    ensure!(
        erased["reason"] == "reset" && erased["contents"] != "unknown contents",
        "{erased}"
    );
    repo.expect("apply --yes", 0, 300)?;
    cluster.wait_until_down_for_reboot("w2", 60)?;
    ensure_ready(&mut cluster, "cp1 cp2 cp3 w1")?;

    // A machine with w1's bundle and address gets nothing until the operator vouches for it.
    replace_disk(&mut cluster, "w1")?;
    contains(&repo.expect("apply --yes", 3, 120)?, "--replace w1")?;
    ensure!(column(&repo.diff()?, "status")[4] == "awaiting-enrolment");
    repo.expect("apply --yes --replace w1", 0, 300)?;

    cluster.cut_power("cp3")?;
    contains(
        &repo.expect("apply --yes --wait-for-machines 1s", 4, 120)?,
        "nothing was changed",
    )?;
    boot_blank_machine(&mut cluster, "cp4")?;
    repo.edit(
        "address: 192.0.2.13}",
        "address: 192.0.2.13, state: gone}\n  cp4: {role: controlplane, address: 192.0.2.14}",
    )?;
    repo.expect("apply --yes", 0, 900)?;
    cluster.until_voters(&["cp1", "cp2", "cp4"], 20)?;
    ensure_ready(&mut cluster, "cp1 cp2 cp4 w1")?;
    repo.expect("diff --exit-code", 0, 60)?;

    // All control planes lose their disks. Only the worker shows that there has been a cluster.
    repo.edit(
        "  cp3: {role: controlplane, address: 192.0.2.13, state: gone}\n",
        "",
    )?;
    repo.edit(&W2.replace('}', ", state: removed}"), "")?;
    for name in ["cp1", "cp2", "cp4"] {
        cluster.cut_power(name)?;
    }
    for name in ["cp1", "cp2", "cp4"] {
        replace_disk(&mut cluster, name)?;
    }
    for flags in ["", " --replace cp1,cp2,cp4"] {
        let refusal = repo.expect(&format!("apply --bootstrap --yes{flags}"), 3, 120)?;
        contains(&refusal, "a second, empty cluster")?;
    }
    ensure!(generations(&repo)? == json!([null, null, null, 2]));
    repo.ensure_no_secret_leaked()?;
    cluster.done();
    Ok(())
}

/// Starts `apply` once for each marker and kills it when it prints that marker. Then runs the same
/// command to its end.
fn apply_with_kills(repo: &Repository, markers: &[&str]) -> anyhow::Result<()> {
    for marker in markers.iter().map(Some).chain([None]) {
        let output = repo.run_while(
            "apply --bootstrap --yes --wait-for-machines 2m",
            900,
            |stderr| Ok(marker.is_none_or(|marker| !stderr.contains(marker))),
        )?;
        let expected = if marker.is_some() { -1 } else { 0 };
        ensure!(
            output.code == expected,
            "at {marker:?}, apply exited with {}",
            output.code
        );
    }
    repo.expect("diff --exit-code", 0, 60).map(drop)
}

#[test]
fn apply_finishes_after_being_killed_in_each_phase() -> anyhow::Result<()> {
    let all = ["cp1", "w1", "w2"];
    let mut cluster = Cluster::with_workers("container-cluster-file-kills", &all[..1], &all[1..])?;
    let repo = cluster.repository_from_configs()?;
    cluster.power_on(&all)?;
    let markers = ["==> cp1: enrol", "==> cp1: bootstrap", "==> w2: enrol"];
    apply_with_kills(&repo, &markers)?;
    cluster.fetch_kubeconfig("cp1")?;
    ensure_ready(&mut cluster, "cp1 w1 w2")?;

    repo.edit(
        "\n  machine:\n",
        "\n  machine:\n    kubelet: {nodeLabels: {edited: once}}\n",
    )?;
    apply_with_kills(
        &repo,
        &["update the config in a rollout", "config rollout started"],
    )?;
    ensure!(generations(&repo)? == json!([2, 2, 2]));

    let release = format!(
        "release: {{version: 0.0.1, file: '{}'}}",
        qemu_tests::release("0.0.1")?
    );
    repo.edit(
        "\nconfig:\n",
        &format!("\n{release}\nrollout: {{maxUnavailable: 2}}\nconfig:\n"),
    )?;
    apply_with_kills(&repo, &["rollout started", "w1: upgrading"])?;
    ensure!(column(&repo.diff()?, "version") == json!(["0.0.1", "0.0.1", "0.0.1"]));

    cluster.cut_power("w1")?;
    repo.edit("  w1:\n", "  w1:\n    state: gone\n")?;
    repo.edit("  w2:\n", "  w2:\n    state: removed\n")?;
    apply_with_kills(&repo, &["==> w1: delete", "w2: operation"])?;
    cluster.wait_until_down_for_reboot("w2", 60)?;
    ensure_ready(&mut cluster, "cp1")?;
    repo.ensure_no_secret_leaked()?;
    cluster.done();
    Ok(())
}

#[test]
fn one_confirmed_apply_bootstraps_dedicated_etcd_and_a_control_plane() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::with_dedicated_etcd("container-cluster-file-etcd", &["e1"], &["cp1"])?;
    let repo = cluster.repository_from_configs()?;
    cluster.power_on(&["e1", "cp1"])?;
    let (code, shown) = repo.answer_prompt("apply --bootstrap", "no")?;
    ensure!(code == 1 && generations(&repo)? == json!([null, null]));
    contains(&shown, "the plan was not confirmed")?;
    let (code, shown) = repo.answer_prompt("apply --bootstrap", "yes")?;
    ensure!(code == 0 && shown.matches("type yes").count() == 1);
    cluster.fetch_kubeconfig("cp1")?;
    ensure_ready(&mut cluster, "cp1")?;
    contains(
        &repo.expect("apply --bootstrap --yes", 0, 60)?,
        "No changes",
    )?;
    cluster.done();
    Ok(())
}

#[test]
fn machine_ca_is_rotated_in_a_sops_file_without_a_context() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("container-cluster-file-ca", &["cp1"], &["w1"])?;
    let repo = cluster.repository(SecretsFormat::Sops)?;
    let text = CLUSTER_FILE.replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    put(&repo.path("cluster.yaml"), &text)?;
    repo.edit("  cp2: {role: controlplane, address: 192.0.2.12}\n", "")?;
    repo.edit("  cp3: {role: controlplane, address: 192.0.2.13}\n", "")?;
    repo.edit("192.0.2.15", "192.0.2.12")?;
    cluster.power_on(&["cp1", "w1"])?;
    repo.expect("apply --bootstrap --yes", 0, 600)?;
    std::fs::copy(repo.path("secrets.sops.yaml"), repo.path("old.sops.yaml"))?;

    repo.expect("rotate start --only machine-api --wait", 0, 900)?;
    let next = std::fs::read_to_string(repo.path("secrets.next.sops.yaml"))?;
    ensure!(next.contains("ENC[") && !next.contains("PRIVATE KEY"));
    let shown = repo.expect("diff --exit-code", 0, 60)?;
    contains(&shown, "a key rotation is in progress")?;

    repo.expect("rotate finish --wait", 0, 900)?;
    ensure!(!repo.path("secrets.next.sops.yaml").exists());
    repo.expect("apply --yes", 0, 300)?;
    repo.expect("diff --exit-code", 0, 60)?;
    let old = repo.expect("diff --secrets old.sops.yaml", 4, 120)?;
    contains(&old, "skipped 2 machines")?;
    contains(&old, "newest secrets file")?;

    // The machines still authenticate secrets from before a rotation of only the Kubernetes keys.
    std::fs::copy(repo.path("secrets.sops.yaml"), repo.path("old.sops.yaml"))?;
    repo.expect("rotate start --only kubernetes --now --wait", 0, 900)?;
    contains(
        &repo.expect("diff --secrets old.sops.yaml", 3, 120)?,
        "the secrets file is outdated",
    )?;
    repo.expect("apply --yes", 0, 300)?;

    // The file has w1's future address, and -n gives the address that w1 still has.
    repo.edit("192.0.2.12", "192.0.2.19")?;
    contains(&repo.expect("diff", 4, 120)?, "skipped 1 machine")?;
    repo.expect("apply --yes -n w1=192.0.2.12", 0, 120)?;
    repo.ensure_no_secret_leaked()?;
    cluster.done();
    Ok(())
}

#[test]
fn closed_gate_holds_a_reboot_until_it_opens() -> anyhow::Result<()> {
    const SAN: &str = "certSANs: [old.example], ";
    const ROLLOUT: &str =
        "rollout: {waitFor: ['configmaps/storage -n default .data.state=healthy']}\n";
    let mut cluster = Cluster::new("container-cluster-file-gate", &["cp1"])?;
    let repo = cluster.repository(SecretsFormat::Sops)?;
    let text = CLUSTER_FILE.replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    let (only_cp1, _) = text.split_once("  cp2:").context("the file lacks cp2")?;
    put(&repo.path("cluster.yaml"), &format!("{only_cp1}{ROLLOUT}"))?;
    repo.edit("extraArgs", &format!("{SAN}extraArgs"))?;
    cluster.power_on(&["cp1"])?;
    repo.expect("apply --bootstrap --yes", 0, 600)?;
    cluster.fetch_kubeconfig("cp1")?;

    // A removed name stays in the API server's certificate until a reboot.
    repo.edit(SAN, "")?;
    contains(&repo.expect("apply --yes", 0, 300)?, "needs a reboot")?;
    let held = repo.expect("apply --yes --reboot --timeout 10s", 4, 120)?;
    contains(&held, "no matching object exists")?;
    contains(&held, "reboot -n cp1")?;

    cluster.until_kubectl("-n default create configmap storage --from-literal=state=degraded")?;
    let mut is_open = false;
    let output = repo.run_while("apply --yes --reboot", 600, |stderr| {
        ensure!(is_open || !stderr.contains("reboot: requested"), "{stderr}");
        if !is_open && stderr.contains("gates: closed: configmaps/storage") {
            cluster.until_kubectl(
                r#"-n default patch configmap storage -p {"data":{"state":"healthy"}}"#,
            )?;
            is_open = true;
        }
        Ok(true)
    })?;
    ensure!(is_open && output.code == 0, "{}", output.stderr);
    contains(&output.stderr, "reboot: requested")?;
    cluster.done();
    Ok(())
}
