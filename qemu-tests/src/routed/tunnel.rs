//! The cluster that the WireGuard tunnel's test and benchmark share: a control plane and a worker in
//! different subnets, with dual-stack pods and a router that drops pod addresses.

use std::io::Write;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::network::subnet_of;
use crate::{OUTSIDE_ADDRESS, RoutedCluster, RoutedNode, RoutedStage, Topology, run, until};

/// The control plane.
pub const CP1: RoutedNode = RoutedNode {
    name: "cp1",
    role: "controlplane",
    address: "192.0.2.11",
};
/// The worker.
pub const W1: RoutedNode = RoutedNode {
    name: "w1",
    role: "worker",
    address: "198.51.100.21",
};
/// Both machines.
pub const NODES: [RoutedNode; 2] = [CP1, W1];
/// Each machine, with the other machine.
pub const DIRECTIONS: [(RoutedNode, RoutedNode); 2] = [(CP1, W1), (W1, CP1)];

/// The Node annotation with the node's public key.
pub const KEY_ANNOTATION: &str = "machined/wireguard-public-key";
/// The pod port that responds with the node's name and the client's address.
pub const IDENTITY_PORT: u16 = 8080;
/// The pod port that echoes TCP and UDP.
pub const ECHO_PORT: u16 = 8081;

/// The pod ranges have subnets for 512 nodes.
const POD_RANGES: [&str; 2] = ["10.244.0.0/15", "fd00:10:244::/55"];

/// The cluster without the tunnel, with a running probe pod on each node.
pub static WITHOUT_TUNNEL: RoutedStage = RoutedStage {
    name: "tunnel-setup",
    topology: &Topology {
        nodes: &NODES,
        addons: &[],
        firmware: false,
    },
    after: None,
    steps: create_cluster,
};

/// Runs `steps` on a restored [`WITHOUT_TUNNEL`] cluster, which is booted first if it has no snapshot.
pub fn with_cluster(
    name: &str,
    steps: impl FnOnce(&mut RoutedCluster<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    WITHOUT_TUNNEL.continue_with(name, |cluster| {
        configure_router()?;
        for node in NODES {
            let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
            shell(cluster, node, &format!("date -u -s @{now}"))?;
            install_probe(cluster, node)?;
        }
        cluster.write_kubeconfig()?;
        steps(cluster).inspect_err(|_| log_network_state(cluster))
    })
}

fn create_cluster(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    eprintln!("STEP create the cluster");
    configure_router()?;
    let config = json!({"cluster": {
        "controlPlaneEndpoint": CP1.address,
        "kubernetesVersion": std::env::var("KUBERNETES_VERSION")?,
        "networking": {"podSubnet": POD_RANGES.join(","), "serviceSubnet": "10.96.0.0/16,fd00:10:96::/112"},
        "dns": {"enabled": false},
        "apiServer": {"extraArgs": {"enable-priority-and-fairness": false}},
        "controllerManager": {"extraArgs": {"leader-elect": false}},
        "scheduler": {"extraArgs": {"leader-elect": false}},
    }});
    cluster.write_cluster_file(&format!("config: {config}\n"))?;
    for node in NODES {
        cluster.add_machine(node.name)?;
        let (ipv4, ipv6) = (subnet_of(node.address), ipv6_prefix(node));
        cluster.edit_cluster_file(|file| {
            let nic =
                &mut file["machines"][node.name]["config"]["machine"]["network"]["interfaces"][0];
            nic["addresses"] = json!([
                format!("{}/24", node.address),
                format!("{}/64", ipv6_address(node))
            ]);
            nic["routes"] = json!([
                {"to": "0.0.0.0/0", "via": format!("{ipv4}.1")},
                {"to": "::/0", "via": format!("{ipv6}::1")},
            ]);
        })?;
    }
    cluster.apply_cluster_file(&["--bootstrap"])?;
    cluster.apply_objects(include_str!("tunnel/probe.yaml"))?;
    cluster
        .kubectl("wait daemonset/probe --for=jsonpath={.status.numberReady}=2 --timeout=30m")
        .map(drop)
}

fn ipv6_prefix(node: RoutedNode) -> &'static str {
    if node.name == CP1.name {
        "2001:db8:1"
    } else {
        "2001:db8:2"
    }
}

/// Returns a node's IPv6 address.
pub fn ipv6_address(node: RoutedNode) -> String {
    format!("{}::10", ipv6_prefix(node))
}

/// Enables IPv6 routing. The router drops pod addresses, and also fragments, so that an MTU that is
/// too large loses packets. The counter `leaked` counts the packets for pods.
fn configure_router() -> anyhow::Result<()> {
    for node in NODES {
        let (ipv4, ipv6) = (subnet_of(node.address), ipv6_prefix(node));
        on_router(&format!("ip address add {ipv6}::1/64 dev br{ipv4} nodad"))?;
    }
    let [pods4, pods6] = POD_RANGES;
    on_router(&format!(
        "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
        nft 'table inet router {{
            counter leaked {{}}
            chain prerouting {{
                type filter hook prerouting priority -450
                ip daddr {pods4} counter name leaked drop
                ip6 daddr {pods6} counter name leaked drop
                ip saddr {pods4} drop
                ip6 saddr {pods6} drop
                ip frag-off & 0x3fff != 0 drop
                exthdr frag exists drop
            }}
        }}'"
    ))
    .map(drop)
}

/// Runs a shell script in the test's network namespace. Call it only inside [`with_cluster`].
pub fn on_router(script: &str) -> anyhow::Result<String> {
    let script = format!("PATH=$PATH:/usr/sbin; {script}");
    let output = run(Path::new("sh"), &["-ec", &script], &[], 120)?;
    ensure!(output.code == 0, "{script}: {}", output.stderr);
    Ok(output.stdout)
}

/// Sets `cluster.networkAddon.tunnel`, and applies the cluster file.
pub fn set_tunnel(cluster: &RoutedCluster<'_>, tunnel: &str) -> anyhow::Result<()> {
    cluster.edit_cluster_file(|file| {
        file["config"]["cluster"]["networkAddon"] = json!({"type": "bridge", "tunnel": tunnel});
    })?;
    cluster
        .with_cluster_file(&["apply", "--yes", "--wait-for-machines=5m", "--timeout=15m"])
        .map(drop)
}

/// Runs a command in a machine's debug shell, and returns its trimmed output.
pub fn shell(
    cluster: &mut RoutedCluster<'_>,
    node: RoutedNode,
    command: &str,
) -> anyhow::Result<String> {
    let output = cluster.machine(node.name)?.sh(command, 600);
    Ok(output
        .with_context(|| format!("on {}", node.name))?
        .trim()
        .to_owned())
}

/// Runs a function of `tunnel/probe.sh`, or a program, in the machine's `/run/probe`.
pub fn probe(
    cluster: &mut RoutedCluster<'_>,
    node: RoutedNode,
    arguments: &str,
) -> anyhow::Result<String> {
    shell(
        cluster,
        node,
        &format!("sh /run/probe/probe.sh </dev/null {arguments}"),
    )
}

/// Prepares a machine for [`probe`] and [`upload`], until its next boot.
pub fn install_probe(cluster: &mut RoutedCluster<'_>, node: RoutedNode) -> anyhow::Result<()> {
    // The mount allows executable files, whatever the options of /run are.
    let prepare = "export SYSTEMD_PAGER= SYSTEMD_COLORS=0 NO_COLOR=1; mkdir -p /run/probe && mount -t tmpfs probe /run/probe";
    shell(cluster, node, prepare)?;
    upload(cluster, node, "probe.sh", include_bytes!("tunnel/probe.sh"))
}

/// Writes an executable file to a machine's `/run/probe`.
pub fn upload(
    cluster: &mut RoutedCluster<'_>,
    node: RoutedNode,
    name: &str,
    content: &[u8],
) -> anyhow::Result<()> {
    let listener = TcpListener::bind((OUTSIDE_ADDRESS, 0))?;
    let (address, content) = (listener.local_addr()?, content.to_vec());
    std::thread::spawn(move || listener.accept()?.0.write_all(&content));
    let download =
        format!("socat -u TCP:{address},connect-timeout=30 CREATE:/run/probe/{name},perm=0755");
    shell(cluster, node, &download).map(drop)
}

/// Returns the IPv4 and the IPv6 address of a node's probe pod, without using the API server.
pub fn pod_addresses(
    cluster: &mut RoutedCluster<'_>,
    node: RoutedNode,
) -> anyhow::Result<[IpAddr; 2]> {
    let text = probe(
        cluster,
        node,
        "in_pod ip -color=never -brief address show eth0 scope global",
    )?;
    let addresses: Vec<IpAddr> = text
        .split([' ', '/'])
        .filter_map(|word| word.parse().ok())
        .collect();
    addresses.try_into().ok().with_context(|| {
        format!(
            "the pod on {} does not have two addresses: {text}",
            node.name
        )
    })
}

/// Waits until the worker's pod reaches the control plane's pod over IPv4.
pub fn wait_until_pods_connect(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    until(600, "a probe pod on each node", || {
        Ok(NODES
            .iter()
            .all(|node| pod_addresses(cluster, *node).is_ok()))
    })?;
    until(120, "the pods to reach each other", || {
        let server = SocketAddr::new(pod_addresses(cluster, CP1)?[0], IDENTITY_PORT);
        Ok(probe(cluster, W1, &format!("in_pod identify {server}"))?.starts_with(CP1.name))
    })
}

/// Waits until a machine matches its config and its node is Ready.
pub fn wait_until_ready(cluster: &RoutedCluster<'_>, node: RoutedNode) -> anyhow::Result<()> {
    cluster
        .machinectl(&["status", "-n", node.name, "--wait", "--timeout=20m"])
        .map(drop)
}

/// Returns one machine's result of a machinectl command with `-o json`.
pub fn query(
    cluster: &RoutedCluster<'_>,
    node: RoutedNode,
    command: &[&str],
) -> anyhow::Result<Value> {
    let text = cluster.machinectl(&[command, &["-n", node.name, "-o", "json"]].concat())?;
    Ok(serde_json::from_str::<Value>(&text)?[0]["result"].clone())
}

/// Returns the number of reconcile passes since a machine's agent started.
pub fn reconcile_count(cluster: &RoutedCluster<'_>, node: RoutedNode) -> anyhow::Result<u64> {
    query(cluster, node, &["status"])?["looks"]
        .as_u64()
        .context("the status has no `looks` field")
}

/// Logs both machines' status, addresses, routes and firewall rules, as far as the machines respond.
pub fn log_network_state(cluster: &mut RoutedCluster<'_>) {
    const STATE: &str = "(ip address; ip -s link show cni-wg; ip route; ip -6 route; nft list table inet machined; \
        cat /run/probe/background.log; journalctl -u machined -n 40 -o cat) | cut -c-400";
    let _ = cluster.machinectl(&["status"]);
    let _ = cluster.machinectl(&["host", "network"]);
    for node in NODES {
        let _ = cluster
            .machine(node.name)
            .and_then(|machine| machine.sh(STATE, 60));
    }
}
