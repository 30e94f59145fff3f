//! Tests the rotation of all CAs and of the service account key, on container machines.

#[path = "container_long_rotation/steps.rs"]
mod steps;

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Load};
use steps::{
    OldCredentials, PKI, check_csr_is_signed, fails_with, file, kubectl, read_on, rotate,
    start_cluster, succeeds, until_done, until_held_by, until_rollout, use_token,
    wait_until_settled,
};

const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];
const ALL: [&str; 4] = ["cp1", "cp2", "cp3", "w1"];

#[test]
fn ha_rotation_waits_for_a_worker_that_is_off_and_no_request_fails() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("container-rotation", &CONTROL_PLANES, &["w1"])?;
    start_cluster(&mut cluster, &ALL)?;
    let first = OldCredentials::save(&mut cluster, "first", "cp1")?;
    let load = Load::once_a_second(&cluster, 5000);

    // The worker is off during the Kubernetes trust pass, which is the third step.
    succeeds(rotate(&cluster, "start", &[])?)?;
    until_rollout(&mut cluster, "the third step", |_, status| {
        Ok(status["step"] == 3)
    })?;
    cluster.cut_power("w1")?;
    until_held_by(&mut cluster, "w1")?;
    ensure!(
        !has_issued(&mut cluster, &first)?,
        "the issue pass started without w1"
    );
    cluster.power_on(&["w1"])?;
    until_done(&mut cluster)?;
    finish(&mut cluster, &first)?;
    load.ensure_no_failures()?;
    cluster.done();
    Ok(())
}

#[test]
fn second_ha_rotation_waits_for_every_etcd_restart_and_no_request_fails() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("container-rotation-second", &CONTROL_PLANES, &["w1"])?;
    let first = rotate_cp1_and_join_the_other_machines(&mut cluster)?;
    let load = Load::once_a_second(&cluster, 5000);

    // The machines have the new bundles on disk at once, but restart etcd one at a time.
    let second = OldCredentials::save(&mut cluster, "second", "cp1")?;
    let before = etcd_pids(&cluster)?;
    succeeds(rotate(&cluster, "start", &[])?)?;
    cluster.machinectl(&["rollout", "pause"], 60)?;
    let trust = [
        "-n",
        "cp1,cp2,cp3,w1",
        "--only",
        "kubernetes",
        "--pass",
        "trust",
    ];
    succeeds(rotate(&cluster, "advance", &trust)?)?;
    cluster.machinectl(&["rollout", "resume"], 60)?;
    until_rollout(&mut cluster, "the issue pass", |this, _| {
        has_issued(this, &second)
    })?;
    let after = etcd_pids(&cluster)?;
    ensure!(
        before
            .iter()
            .zip(&after)
            .all(|(before, after)| after != before),
        "the issue pass started before every etcd member had restarted: {before:?}, {after:?}"
    );
    until_done(&mut cluster)?;
    finish(&mut cluster, &second)?;

    first.check_refused(&mut cluster, &ALL)?;
    let first_root = first.path("kubernetes-ca.crt");
    let mut openssl = cluster.operator_command("openssl")?;
    let server = format!("{}:6443", cluster.node("cp2")?.address);
    openssl.args([
        "s_client",
        "-verify_return_error",
        "-no-CApath",
        "-no-CAstore",
    ]);
    let output = openssl
        .args(["-CAfile", &first_root, "-connect", &server])
        .output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(printed.contains("Verification: OK"), "{printed}");
    load.ensure_no_failures()?;
    cluster.done();
    Ok(())
}

/// Creates a cluster whose keys have been rotated once, and returns the retired credentials. One
/// control plane is rotated much faster than three, so the other machines join afterwards.
fn rotate_cp1_and_join_the_other_machines(cluster: &mut Cluster) -> anyhow::Result<OldCredentials> {
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 240)?;
    cluster.machinectl(&["status", "-n", "cp1", "--wait", "--timeout", "10h"], 400)?;
    let old = OldCredentials::save(cluster, "first", "cp1")?;
    succeeds(rotate(cluster, "start", &["--now", "--wait"])?)?;
    cluster.fetch_kubeconfig("cp1")?;

    let others = &ALL[1..];
    for name in others {
        cluster.renew_enrolment_bundle(name)?;
    }
    cluster.power_on(others)?;
    cluster.enrol(others)?;
    wait_until_settled(cluster)?;
    Ok(old)
}

/// Whether a control plane signs with another Kubernetes CA than `old`.
fn has_issued(cluster: &mut Cluster, old: &OldCredentials) -> anyhow::Result<bool> {
    let old = std::fs::read_to_string(old.path("kubernetes-ca.crt"))?;
    let signers =
        CONTROL_PLANES.map(|name| read_on(cluster, name, &format!("{PKI}/ca-signing.crt")));
    let signers = signers.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(signers.iter().any(|signer| *signer != old))
}

fn etcd_pids(cluster: &Cluster) -> anyhow::Result<Vec<Option<u32>>> {
    let pid = |name: &&str| cluster.node_ref(name)?.pid_of("etcd");
    CONTROL_PLANES.iter().map(pid).collect()
}

/// Checks that old and new credentials work, fetches a new kubeconfig, and finishes the rotation.
fn finish(cluster: &mut Cluster, old: &OldCredentials) -> anyhow::Result<()> {
    old.check_accepted(cluster, "cp1")?;
    cluster.fetch_kubeconfig("cp2")?;
    let token = kubectl(cluster, &["create", "token", "default"])?;
    succeeds(rotate(cluster, "finish", &["--now"])?)?;
    until_done(cluster)?;
    for name in CONTROL_PLANES {
        let address = cluster.node(name)?.address.clone();
        succeeds(use_token(cluster, token.trim(), &address)?)?;
    }
    old.check_refused(cluster, &ALL)?;
    old.check_etcd_refuses(cluster, &CONTROL_PLANES)?;
    old.check_nowhere_trusted(cluster, &ALL)?;
    ensure!(cluster.ready_nodes(&Deadline::new(60, "the nodes"))? == ALL);
    Ok(())
}

const TOKEN_SECRET: &str = "{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token, \
    metadata: {name: ci, annotations: {kubernetes.io/service-account.name: default}}}";

#[test]
fn planned_rotation_waits_for_tokens_gives_up_a_worker_and_cannot_be_undone() -> anyhow::Result<()>
{
    let mut cluster = Cluster::with_workers("container-rotation-planned", &["cp1"], &["w1", "w2"])?;
    cluster.enable_clock_shifting()?;
    start_cluster(&mut cluster, &["cp1", "w1", "w2"])?;
    let old = OldCredentials::save(&mut cluster, "old", "cp1")?;
    let [secret, snapshot] = ["secret.yaml", "etcd.db"].map(|name| file(&cluster, name));
    qemu_tests::put(Path::new(&secret), TOKEN_SECRET)?;
    kubectl(&cluster, &["apply", "-f", &secret])?;
    kubectl(
        &cluster,
        &["wait", "secret/ci", "--for=jsonpath={.data.token}"],
    )?;
    cluster.machinectl(&["etcd", "snapshot", &snapshot, "-n", "cp1"], 60)?;
    for name in ["cp1", "w2"] {
        let config = file(&cluster, &format!("demo/{name}.yaml"));
        std::fs::copy(config, file(&cluster, &format!("demo/{name}.before")))?;
    }

    fails_with(
        &rotate(&cluster, "finish", &[])?,
        "no rotation has been started",
    )?;
    succeeds(rotate(&cluster, "start", &["--dry-run"])?)?;
    ensure!(!cluster.home().join("demo/secrets.next.yaml").exists());
    cluster.cut_power("w2")?;
    let trust = succeeds(rotate(&cluster, "start", &["--until", "trust"])?)?;
    ensure!(
        trust.stdout.contains("BEGIN PUBLIC KEY"),
        "{}",
        trust.stdout
    );
    until_held_by(&mut cluster, "w2")?;
    fails_with(
        &rotate(&cluster, "finish", &["--now"])?,
        "not all control planes sign",
    )?;
    succeeds(rotate(&cluster, "start", &["--without", "w2"])?)?;
    disturb_each_pass(&mut cluster, "start")?;
    old.check_accepted(&mut cluster, "cp1")?;

    fails_with(
        &rotate(&cluster, "finish", &["--without", "w2"])?,
        "default/ci",
    )?;
    kubectl(
        &cluster,
        &["patch", "secret", "ci", "-p", r#"{"data":{"token":null}}"#],
    )?;
    kubectl(
        &cluster,
        &["wait", "secret/ci", "--for=jsonpath={.data.token}"],
    )?;
    fails_with(
        &rotate(&cluster, "finish", &["--without", "w2"])?,
        "up to 24 hours",
    )?;
    cluster.advance_days(1)?;
    cluster.until(
        180,
        "the machines to renew their certificates",
        |this, _| {
            this.fetch_kubeconfig("cp1")?;
            this.machinectl(&["version", "-n", "cp1,w1"], 60)?;
            succeeds(rotate(this, "finish", &["--without", "w2"])?).map(drop)
        },
    )?;
    disturb_each_pass(&mut cluster, "finish")?;
    old.check_refused(&mut cluster, &["cp1", "w1"])?;
    old.check_etcd_refuses(&mut cluster, &["cp1"])?;
    old.check_nowhere_trusted(&mut cluster, &["cp1", "w1"])?;

    check_old_configs_change_nothing(&mut cluster, &old)?;
    rejoin_given_up_worker(&mut cluster, &old)?;

    let recover = [
        "etcd", "recover", "--from", &snapshot, "--force", "-n", "cp1",
    ];
    let recovered = succeeds(cluster.machinectl_output(&recover, 60)?)?;
    let printed = recovered.stdout + &recovered.stderr;
    ensure!(
        printed.contains("from before a CA rotation") && !printed.contains("another cluster"),
        "{printed}"
    );
    cluster.until(600, "the snapshot's data", |this, _| {
        let requests = kubectl(this, &["get", "csr", "-o", "name"])?;
        ensure!(!requests.contains("/start-") && !requests.contains("/finish-"));
        Ok(())
    })?;
    wait_until_settled(&cluster)?;
    old.check_refused(&mut cluster, &["cp1"])?;
    old.check_nowhere_trusted(&mut cluster, &["cp1", "w1", "w2"])?;
    cluster.done();
    Ok(())
}

/// Follows a rollout to its end. In each pass, once the control plane has completed the pass, kills
/// the worker's agent and has a CSR signed. The rollout is paused meanwhile.
fn disturb_each_pass(cluster: &mut Cluster, label: &str) -> anyhow::Result<()> {
    let mut last_step = 0;
    until_rollout(cluster, "the rollout to be done", |this, status| {
        let step = status["step"].as_u64().context("the rollout has no step")?;
        if step > last_step && status["machines"][0]["state"] == "done" {
            last_step = step;
            let is_paused = this.machinectl_output(&["rollout", "pause"], 60)?.code == 0;
            this.node("w1")?.kill("machined.service")?;
            check_csr_is_signed(this, &format!("{label}-{step}"))?;
            if is_paused {
                this.machinectl(&["rollout", "resume"], 60)?;
            }
        }
        Ok(status["state"] == "done")
    })
}

fn check_old_configs_change_nothing(
    cluster: &mut Cluster,
    old: &OldCredentials,
) -> anyhow::Result<()> {
    for config in ["demo/cp1.yaml", "demo/w1.yaml"] {
        cluster.machinectl(&["apply-config", "-f", &file(cluster, config)], 60)?;
    }
    let apply = [
        "apply-config",
        "-n",
        "cp1",
        "-f",
        &file(cluster, "demo/cp1.before"),
    ];
    let applied = succeeds(cluster.machinectl_output(&apply, 60)?)?;
    let printed = applied.stdout + &applied.stderr;
    ensure!(
        printed.contains("a rotation has replaced this config's machineCA"),
        "{printed}"
    );
    cluster.machinectl(&["config", "rollback", "1", "-n", "w1"], 60)?;
    for name in ["cp1", "w1"] {
        cluster.cut_power(name)?;
        cluster.power_on(&[name])?;
    }
    cluster.machinectl(
        &["status", "-n", "cp1,w1", "--wait", "--timeout", "10h"],
        400,
    )?;
    old.check_refused(cluster, &["cp1", "w1"])
}

fn rejoin_given_up_worker(cluster: &mut Cluster, old: &OldCredentials) -> anyhow::Result<()> {
    cluster.power_on(&["w2"])?;
    cluster.until(60, "w2 to answer the old context", |this, _| {
        succeeds(old.machinectl(this, &["version", "-n", "w2"])?).map(drop)
    })?;
    fails_with(
        &cluster.machinectl_output(&["status", "-n", "w2"], 60)?,
        "not issued by",
    )?;
    cluster.cut_power("w2")?;
    cluster.node("w2")?.wipe_disk()?;
    cluster.renew_enrolment_bundle("w2")?;
    cluster.power_on(&["w2"])?;
    cluster.node("w2")?.console("machined: maintenance", 60)?;
    let outdated = [
        "apply-config",
        "-n",
        "w2",
        "-f",
        &file(cluster, "demo/w2.before"),
    ];
    fails_with(
        &cluster.machinectl_output(&outdated, 60)?,
        "a rotation has retired",
    )?;
    cluster.enrol(&["w2"])?;
    wait_until_settled(cluster)
}

#[test]
fn leak_rotation_with_dedicated_etcd_survives_a_killed_machinectl() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_dedicated_etcd("container-rotation-leak", &["e1"], &["cp1"])?;
    cluster.power_on(&["e1", "cp1"])?;
    cluster.enrol(&["e1", "cp1"])?;
    cluster.machinectl(
        &["bootstrap", "-n", "e1", "--wait", "--timeout", "10h"],
        120,
    )?;
    cluster.bootstrap("cp1", 240)?;
    wait_until_settled(&cluster)?;
    let old = OldCredentials::save(&mut cluster, "old", "e1")?;
    let mut stream = cluster.operator_command("machinectl")?;
    stream.env("MACHINECTL_CONFIG", old.path("contexts.yaml"));
    let mut stream = stream
        .args(["events", "--follow", "-n", "cp1"])
        .stdout(Stdio::null())
        .spawn()?;

    kill_at_every_step(&cluster, &["start", "--only", "machine-api"])?;
    until_done(&mut cluster)?;
    ensure!(
        stream.try_wait()?.is_none(),
        "the event stream ended before the forget pass"
    );
    kill_at_every_step(&cluster, &["finish"])?;
    until_done(&mut cluster)?;
    cluster.until(30, "the old client's event stream to end", |_, _| {
        stream.try_wait()?.context("the stream is open").map(drop)
    })?;

    let [secrets, identity] = rotate_from_standard_input_to_an_age_file(&cluster)?;
    let leak = [
        "--now",
        "--wait",
        "--secrets",
        &secrets,
        "--identity",
        &identity,
    ];
    let leak = succeeds(rotate(&cluster, "start", &leak)?)?;
    ensure!(!String::from_utf8_lossy(&std::fs::read(&secrets)?).contains("PRIVATE KEY"));
    for expected in ["kubeconfigs and etcd client certificates", "encryptionKey"] {
        ensure!(leak.stderr.contains(expected), "{}", leak.stderr);
    }
    cluster.fetch_kubeconfig("cp1")?;
    old.check_refused(&mut cluster, &["e1", "cp1"])?;
    old.check_etcd_refuses(&mut cluster, &["e1"])?;
    old.check_nowhere_trusted(&mut cluster, &["e1", "cp1"])?;
    cluster.done();
    Ok(())
}

/// Rotates the machine CA with secrets from a pipe. Returns the paths of the new, encrypted secrets
/// and of their key.
fn rotate_from_standard_input_to_an_age_file(cluster: &Cluster) -> anyhow::Result<[String; 2]> {
    use age::secrecy::ExposeSecret;
    let [next, identity, folder] =
        ["secrets.age", "age.key", "demo"].map(|name| file(cluster, name));
    let key = age::pq::Identity::generate();
    qemu_tests::put(Path::new(&identity), key.to_string().expose_secret())?;
    let recipient = key.to_public().to_string();
    for verb in [&["start", "--only", "machine-api"][..], &["finish"]] {
        let mut command = cluster.operator_command("machinectl")?;
        command
            .arg("rotate")
            .args(verb)
            .args([&folder, "--wait", "--timeout", "10m"]);
        command.args(["--secrets", "-", "--next-secrets", &next]);
        command.args(["--recipient", &recipient, "--identity", &identity]);
        command.stdin(std::fs::File::open(file(cluster, "demo/secrets.yaml"))?);
        ensure!(command.status()?.success(), "rotate {verb:?} failed");
    }
    Ok([next, identity])
}

/// Runs a `rotate` command again and again, and kills it a little later each time, until it succeeds.
/// After each kill, the operator's context must still reach all machines.
fn kill_at_every_step(cluster: &Cluster, args: &[&str]) -> anyhow::Result<()> {
    for attempt in 1..400 {
        let mut command = cluster.operator_command("machinectl")?;
        let mut child = command
            .arg("rotate")
            .args(args)
            .arg(file(cluster, "demo"))
            .spawn()?;
        std::thread::sleep(Duration::from_millis(10 * attempt));
        child.kill()?;
        let status = child.wait()?;
        cluster.machinectl(&["version"], 60)?;
        match status.code() {
            None => {}
            Some(0) => {
                ensure!(attempt > 2, "the command ended before it could be killed");
                return Ok(());
            }
            Some(code) => anyhow::bail!("rotate {args:?} failed with {code} after a kill"),
        }
    }
    anyhow::bail!("rotate {args:?} never ended within four seconds")
}

#[test]
fn ca_that_cannot_cross_sign_holds_the_issue_pass_until_old_pods_are_gone() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("container-rotation-pathlen", &["cp1"])?;
    let imported = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/pki/tests/imported");
    let mut ca = "kubernetesCA:\n".to_owned();
    for (field, extension) in [("certificate", "crt"), ("key", "key")] {
        let pem = std::fs::read_to_string(imported.join(format!("no-intermediates.{extension}")))?;
        ca += &format!("  {field}: {}\n", serde_json::Value::from(pem));
    }
    for name in ["demo/secrets.yaml", "demo/cp1.yaml"] {
        let path = cluster.home().join(name);
        let text = std::fs::read_to_string(&path)?;
        let (before, rest) = text
            .split_once("kubernetesCA:")
            .context("no Kubernetes CA")?;
        let (_, after) = rest.split_once("etcdCA:").context("no etcd CA")?;
        qemu_tests::put(&path, &format!("{before}{ca}etcdCA:{after}"))?;
    }
    start_cluster(&mut cluster, &["cp1"])?;
    let old = OldCredentials::save(&mut cluster, "old", "cp1")?;
    let on_cp1 = r#"--overrides={"spec":{"nodeName":"cp1"}}"#;
    let image = "--image=localhost/machined/embedded:1";
    kubectl(&cluster, &["run", "web", image, on_cp1])?;
    cluster.until_kubectl("wait --for=condition=Ready pod/web")?;

    let start = ["--only", "kubernetes", "--wait"];
    let trusted = succeeds(rotate(&cluster, "start", &start)?)?;
    ensure!(
        trusted.stdout.contains("step 1 of 1, trust"),
        "{}",
        trusted.stdout
    );
    old.check_accepted(&mut cluster, "cp1")?;
    fails_with(&rotate(&cluster, "start", &start)?, "default/web")?;
    kubectl(&cluster, &["delete", "pod", "web"])?;
    fails_with(&rotate(&cluster, "start", &start)?, "kube-system/coredns-")?;
    cluster.until_kubectl("-n kube-system delete pods -l k8s-app")?;
    cluster.fetch_kubeconfig("cp1")?;
    let issued = succeeds(rotate(&cluster, "start", &start)?)?;
    ensure!(
        issued.stdout.contains("step 2 of 2, issue"),
        "{}",
        issued.stdout
    );
    kubectl(&cluster, &["get", "nodes"])?;
    cluster.done();
    Ok(())
}

#[test]
fn rotation_waits_for_a_trial_boot_and_a_lost_state_never_restores_the_old_ca() -> anyhow::Result<()>
{
    /// The initrd creates this file in a trial boot, and a passed trial removes it.
    const TRIAL_MARKER: &str = "/run/systemd/system.conf.d/20-trial.conf";
    let mut cluster = Cluster::with_workers("container-rotation-trial", &["cp1"], &["w1"])?;
    start_cluster(&mut cluster, &["cp1", "w1"])?;
    let old = OldCredentials::save(&mut cluster, "old", "cp1")?;

    let start = ["--only", "machine-api", "--now", "--wait"];
    for name in ["cp1", "w1"] {
        let node = cluster.node_ref(name)?;
        node.write_file(TRIAL_MARKER, b"")?;
        let refusal = rotate(&cluster, "start", &start)?;
        fails_with(&refusal, "health checks")?;
        fails_with(&refusal, name)?;
        node.sh(&format!("rm {TRIAL_MARKER}"), 30)?;
    }
    succeeds(rotate(&cluster, "start", &start)?)?;

    let boot_with_damaged = |cluster: &mut Cluster, files: &[&str]| {
        let damage = format!(
            "systemctl stop machined; cd /var/lib/machined/ledger
            for file in {}; do test -e $file; echo damaged >$file; sync $file; done",
            files.join(" ")
        );
        cluster.node("w1")?.sh(&damage, 60)?;
        cluster.cut_power("w1")?;
        cluster.power_on(&["w1"])
    };
    boot_with_damaged(&mut cluster, &["authorities"])?;
    wait_until_settled(&cluster)?;
    old.check_refused(&mut cluster, &["w1"])?;

    boot_with_damaged(&mut cluster, &["authorities", "authorities.copy"])?;
    cluster
        .node("w1")?
        .console("cannot read the state of the CA rotation", 60)?;
    let status = old.machinectl(&cluster, &["version", "-n", "w1"])?;
    ensure!(status.code != 0, "w1 trusts the retired CA again");
    cluster.done();
    Ok(())
}
