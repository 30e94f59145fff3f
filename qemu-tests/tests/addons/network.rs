//! Web servers in the cluster, and checks of who can reach them.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{RoutedCluster, run, until};

/// Creates the pod `NAME-0` on a node, and the Service `NAME`.
pub(crate) fn start_server(
    cluster: &RoutedCluster<'_>,
    name: &str,
    node: &str,
    host_network: bool,
) -> anyhow::Result<()> {
    let manifest = include_str!("web.yaml")
        .replace("NAME", name)
        .replace("NODE", node);
    cluster.apply_objects(&manifest.replace("HOST_NETWORK", &host_network.to_string()))
}

fn request(client: &str, target: &str) -> String {
    format!("exec {client}-0 -- timeout 10 wget -qO- http://{target}")
}

/// Waits until the pod of `client` gets a response from `server` at `target`.
pub(crate) fn expect_response(
    cluster: &RoutedCluster<'_>,
    client: &str,
    target: &str,
    server: &str,
) -> anyhow::Result<()> {
    cluster
        .until_prints(&request(client, target), &format!("served by {server}"))
        .map(drop)
}

/// Returns the address and port of a server's pod.
pub(crate) fn pod_address(cluster: &RoutedCluster<'_>, server: &str) -> anyhow::Result<String> {
    cluster.until_prints(
        &format!("get pod {server}-0 -o jsonpath={{.status.podIP}}:8080"),
        ".",
    )
}

/// Checks that a new NetworkPolicy blocks `client`, until the policy names that client.
pub(crate) fn expect_policy_blocks(
    cluster: &RoutedCluster<'_>,
    client: &str,
    server: &str,
) -> anyhow::Result<()> {
    let address = pod_address(cluster, server)?;
    expect_response(cluster, client, &address, server)?;
    let allow_only = |app: &str| {
        cluster.apply_objects(&format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: {server}}}\nspec:\n  \
             podSelector: {{matchLabels: {{app: {server}}}}}\n  ingress: [{{from: [{{podSelector: {{matchLabels: {{app: {app}}}}}}}]}}]\n"
        ))
    };
    allow_only("nobody")?;
    until(600, "the NetworkPolicy to block the client", || {
        // Only a timeout counts. Any other error may be kubectl's own.
        let response = cluster.kubectl(&request(client, &address));
        Ok(response.is_err_and(|error| format!("{error:#}").contains("exit code 143")))
    })?;
    allow_only(client)?;
    expect_response(cluster, client, &address, server)?;
    cluster
        .kubectl(&format!("delete networkpolicy {server}"))
        .map(drop)
}

/// Sends a request from an address of the test. Returns `None` if the connection times out.
pub(crate) fn fetch(source: &str, target: &str) -> anyhow::Result<Option<String>> {
    const TIMED_OUT: i32 = 28;
    let args = [
        "-sS",
        "--noproxy",
        "*",
        "--connect-timeout",
        "10",
        "--interface",
        source,
        target,
    ];
    let output = run(Path::new("curl"), &args, &[], 120)?;
    ensure!(
        [0, TIMED_OUT].contains(&output.code),
        "curl {target}: {}",
        output.stderr
    );
    Ok((output.code == 0).then_some(output.stdout))
}

/// Waits until `server` responds at `target` to a client outside the cluster's subnets.
pub(crate) fn expect_outside_response(target: &str, server: &str) -> anyhow::Result<()> {
    until(600, &format!("{server} to respond at {target}"), || {
        Ok(fetch(qemu_tests::OUTSIDE_ADDRESS, target)? == Some(format!("served by {server}\n")))
    })
}
