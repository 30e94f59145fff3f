//! Tests `machinectl host` and pod logs on a control plane whose API server is down.

#[path = "container_diagnostics/servers.rs"]
mod servers;

use anyhow::{Context, ensure};
use qemu_tests::netns::Cluster;
use qemu_tests::{CommandOutput, put};
use servers::DnsServer;

/// The operator's address, 192.0.2.1, runs the DNS server.
const NETWORK: &str = "
machine:
  network:
    nameservers: [192.0.2.1]
    interfaces: [{name: eth0, addresses: [ADDRESS/24], routes: [{to: 0.0.0.0/0, via: GATEWAY}]}]
";

/// A workload with the marker in its environment and in its arguments.
const WORKLOAD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: db-0}
spec:
  nodeName: cp1
  containers:
    - name: db
      image: localhost/machined/embedded:1
      command: [/usr/bin/tail, -F, /tmp/MARKER7f3a]
      env: [{name: VALUE, value: MARKER7f3a}]
      volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]
  volumes: [{name: usr, hostPath: {path: /usr}}]
";

const ROLES: [&str; 3] = ["reader", "operator", "admin"];

/// Stands for a workload's secret, which the agent cannot redact.
const MARKER: &str = "MARKER7f3a";

#[test]
fn machine_is_diagnosed_without_an_api_server() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("container-diagnostics", &["cp1"], &["w1"])?;
    // The worker's gateway does not exist.
    for (name, gateway) in [("cp1", "192.0.2.1"), ("w1", "192.0.2.98")] {
        let network = NETWORK.replace("ADDRESS", &cluster.node(name)?.address);
        cluster.edit_config(name, "\nmachine:\n", &network.replace("GATEWAY", gateway))?;
    }
    let dns = DnsServer::start()?;
    cluster.power_on(&["cp1", "w1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.enrol(&["w1"])?;
    let (secrets, node) = (
        cluster.config_dir().join("secrets.yaml"),
        cluster.node_argument("cp1")?,
    );
    for role in ROLES {
        let secrets = secrets.display().to_string();
        cluster.machinectl(
            &[
                "context",
                "add",
                role,
                "--secrets",
                &secrets,
                "--role",
                role,
                "-n",
                &node,
            ],
            30,
        )?;
    }
    let workload = cluster.home().join("workload.yaml");
    put(&workload, WORKLOAD)?;
    cluster.until_kubectl(&format!("apply -f {}", workload.display()))?;
    cluster.until_kubectl("wait --for=condition=Ready pod/db-0")?;
    check_names_each_broken_item(&mut cluster, &dns)?;
    cluster.node("cp1")?.freeze("kube-apiserver")?;
    let etcd_log = operator_reads_etcd_logs(&mut cluster)?;
    roles_and_secrets(&mut cluster, &etcd_log)?;
    cluster
        .node("w1")?
        .console("network check failed: gateway 192.0.2.98", 120)?;
    cluster.done();
    Ok(())
}

fn call(cluster: &Cluster, role: &str, line: &str) -> anyhow::Result<CommandOutput> {
    let words: Vec<_> = ["-c", role].into_iter().chain(line.split(' ')).collect();
    cluster.machinectl_output(&words, 120)
}

fn expect(
    cluster: &Cluster,
    role: &str,
    line: &str,
    code: i32,
    text: &str,
) -> anyhow::Result<String> {
    let output = call(cluster, role, line)?;
    let printed = output.stdout + &output.stderr;
    ensure!(
        output.code == code && printed.contains(text),
        "{role}: {line}: exit code {}: {printed}",
        output.code
    );
    Ok(printed)
}

fn shell(cluster: &Cluster, node: &str, script: &str) -> anyhow::Result<String> {
    cluster.node_ref(node)?.sh(script, 30)
}

fn check_names_each_broken_item(cluster: &mut Cluster, dns: &DnsServer) -> anyhow::Result<()> {
    const CHECK: &str = "host check --request-timeout 15s";
    let only_failure = |cluster: &Cluster, text: &str| {
        let printed = expect(cluster, "operator", CHECK, 1, &format!("failed   {text}"))?;
        ensure!(
            printed.contains("1 host check failed") && printed.contains("next: "),
            "{printed}"
        );
        Ok(())
    };
    shell(cluster, "cp1", "ip route delete default")?;
    only_failure(cluster, "gateway 192.0.2.1: the config has a default route")?;
    shell(cluster, "cp1", "ip route add default via 192.0.2.1")?;
    expect(cluster, "operator", CHECK, 0, "ok       gateway 192.0.2.1")?;
    dns.set_responding(false);
    only_failure(cluster, "dns 192.0.2.1: no response")?;
    dns.set_responding(true);
    shell(
        cluster,
        "cp1",
        "ip route add default via 192.0.2.99 metric 9",
    )?;
    only_failure(cluster, "gateway 192.0.2.99: the gateway does not respond")?;
    shell(cluster, "cp1", "ip route delete default via 192.0.2.99")?;
    shell(cluster, "w1", "ip link set eth0 mtu 1400")?;
    cluster.until(120, "cp1 to test the path to w1", |cluster, _| {
        expect(
            cluster,
            "operator",
            CHECK,
            0,
            "TCP packets of only 1400 bytes",
        )
        .map(drop)
    })?;
    shell(cluster, "w1", "ip link set eth0 mtu 1500")?;
    let both = format!("{CHECK} -n cp1,{}", cluster.node_argument("w1")?);
    let printed = expect(cluster, "operator", &both, 1, "==> w1 <==")?;
    ensure!(
        printed.contains("packets of 1500 bytes arrive"),
        "{printed}"
    );
    Ok(())
}

fn append_log_line(cluster: &Cluster, file: &str, text: &str) -> anyhow::Result<()> {
    let line = format!("{} stderr F {text}", jiff::Timestamp::now());
    shell(cluster, "cp1", &format!("echo '{line}' >>{file}")).map(drop)
}

/// Returns the current log file of a container on `cp1`.
fn log_file(cluster: &Cluster, container: &str) -> anyhow::Result<String> {
    let newest = format!("ls -t /var/log/pods/*/{container}/*.log | head -n 1");
    Ok(shell(cluster, "cp1", &newest)?.trim().to_owned())
}

/// Returns etcd's current log file.
fn operator_reads_etcd_logs(cluster: &mut Cluster) -> anyhow::Result<String> {
    cluster.node("cp1")?.kill("etcd")?;
    cluster.until(120, "etcd to restart", |cluster, _| {
        expect(
            cluster,
            "operator",
            "logs etcd",
            0,
            "restarting local member",
        )
        .map(drop)
    })?;
    expect(
        cluster,
        "operator",
        "logs etcd --previous",
        0,
        "\"starting local member",
    )?;
    let live = log_file(cluster, "etcd")?;
    let followed = cluster.home().join("followed");
    let mut command = cluster.operator_command("machinectl")?;
    command.args(["-c", "operator", "logs", "etcd", "--follow"]);
    // If the test fails, the network's cleanup ends this process.
    let mut follower = command.stdout(std::fs::File::create(&followed)?).spawn()?;
    for (text, rotate) in [("before the rotation", true), ("after the rotation", false)] {
        append_log_line(cluster, &live, text)?;
        cluster.until(30, text, |_, _| {
            ensure!(std::fs::read_to_string(&followed)?.contains(text));
            Ok(())
        })?;
        if rotate {
            shell(cluster, "cp1", &format!("mv {live} {live}.20270101-000000"))?;
        }
    }
    follower.kill()?;
    follower.wait()?;
    Ok(live)
}

/// Plants the marker and a line of a CA key, and returns that line.
fn plant_secrets(cluster: &mut Cluster, etcd_log: &str) -> anyhow::Result<String> {
    let node = cluster.node("cp1")?;
    let key = std::fs::read_to_string(node.path("/etc/kubernetes/pki/ca.key")?)?;
    let key_line = key
        .lines()
        .nth(2)
        .context("the CA key is too short")?
        .to_owned();
    for log in [etcd_log, &log_file(cluster, "db")?] {
        append_log_line(cluster, log, &format!("{MARKER} {key_line} \u{1b}[2J"))?;
    }
    let script = format!(
        "mkdir /tmp/{MARKER}1 /tmp/{MARKER}2 /tmp/m; mount -t overlay -o lowerdir=/tmp/{MARKER}1:/tmp/{MARKER}2 {MARKER} /tmp/m; \
         mkfifo /etc/systemd/network/fifo.network; ln -sf /etc/kubernetes/pki/ca.key /etc/os-release; \
         rm /etc/resolv.conf; echo '# {MARKER} {key_line}' >/etc/resolv.conf"
    );
    shell(cluster, "cp1", &script)?;
    Ok(key_line)
}

fn roles_and_secrets(cluster: &mut Cluster, etcd_log: &str) -> anyhow::Result<()> {
    let key_line = plant_secrets(cluster, etcd_log)?;
    for (lowest_role, line, code, text) in [
        ("reader", "host network", 0, "2379/tcp"),
        ("reader", "host network -o json", 0, "\"rxErrors\""),
        ("reader", "host disks -o json", 0, "\"freeBytes\""),
        ("reader", "host processes -o json", 0, "\"tail\""),
        (
            "reader",
            "host containers -o json",
            0,
            "kube-system/etcd-cp1",
        ),
        ("reader", "host images", 0, "machined/embedded:1"),
        ("operator", "host usage", 0, "pod-logs"),
        ("operator", "host check", 0, "dns 192.0.2.1"),
        ("operator", "logs etcd --tail 9", 0, "<redacted>"),
        (
            "operator",
            "logs --pod kube-system/etcd-cp1 --tail 9",
            0,
            "<redacted>",
        ),
        ("admin", "logs --pod default/db-0", 0, "<redacted>"),
        (
            "admin",
            "logs --pod kube-system/etcd-cp1 --tail 9 --raw",
            0,
            &key_line,
        ),
        ("admin", "host ls /proc", 0, "meminfo"),
        ("admin", "host read /etc/resolv.conf", 0, "<redacted>"),
        (
            "admin",
            "host read /proc/sys/../1/environ",
            3,
            "must be absolute",
        ),
        ("admin", "host read /etc/os-release", 5, "is a link"),
        (
            "admin",
            "host read /etc/systemd/network/fifo.network",
            1,
            "not a regular file",
        ),
        ("admin", "host images remove shop:1 -n cp1", 1, "shop:1"),
    ] {
        let mut is_allowed = false;
        for role in ROLES {
            is_allowed |= role == lowest_role;
            let (code, text) = if is_allowed {
                (code, text)
            } else {
                (5, "requires the")
            };
            let printed = expect(cluster, role, line, code, text)?;
            ensure!(
                role != "reader" || !printed.contains(MARKER),
                "{line} leaks the marker"
            );
            ensure!(
                text == key_line || !printed.contains(&key_line),
                "{line} leaks the CA key to {role}"
            );
            ensure!(
                !printed.contains('\u{1b}'),
                "{line} prints an escape character"
            );
        }
    }
    let audit = std::fs::read_to_string(cluster.node("cp1")?.path("/var/lib/machined/audit.log")?)?;
    for method in [
        "PodLogs",
        "ListHostFiles",
        "ReadHostFile",
        "RemoveHostImage",
    ] {
        let is_entry = |line: &str| line.contains("\"role\":\"admin\"") && line.contains(method);
        ensure!(
            audit.lines().any(is_entry),
            "{method} is not audited: {audit}"
        );
    }
    for role in ["reader", "operator"] {
        let archive = cluster
            .home()
            .join(format!("{role}.tar.gz"))
            .display()
            .to_string();
        expect(
            cluster,
            role,
            &format!("support -f {archive}"),
            0,
            "collected",
        )?;
        let content = std::process::Command::new("tar")
            .args(["-xOf", &archive])
            .output()?
            .stdout;
        let content = String::from_utf8_lossy(&content);
        ensure!(
            content.contains("2379/tcp") && content.contains("CPU TIME"),
            "the {role}'s bundle lacks the host views"
        );
        ensure!(
            content.contains(MARKER) == (role == "operator"),
            "only the operator's bundle must have etcd's log"
        );
        ensure!(
            !content.contains(&key_line),
            "the {role}'s bundle has the CA key"
        );
    }
    Ok(())
}
