//! Checks two features with stored secrets: the WireGuard tunnel's keys, and a chart's generated values.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::tunnel::KEY_ANNOTATION;
use qemu_tests::{Machine, kubectl, put, until, until_kubectl_prints};

const CHART: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../agent/machinectl/tests/charts/demo"
);

/// Turns on the tunnel in the configs of `cp1` and `w1`.
pub fn turn_on_tunnel(documents: &Path) -> anyhow::Result<()> {
    const SECTION: &str = "\ncluster:\n";
    for file in ["cp1.yaml", "w1.yaml"] {
        let path = documents.join(file);
        let with_tunnel = format!("{SECTION}  networkAddon: {{type: bridge, tunnel: wireguard}}\n");
        let text = std::fs::read_to_string(&path)?;
        put(&path, &text.replacen(SECTION, &with_tunnel, 1))?;
    }
    Ok(())
}

/// Checks that the control plane reaches the worker's pod `db-0` through the tunnel, and that both
/// nodes have the keys that the first check stored in `first_keys`.
pub fn check_tunnel(
    kubeconfig: &Path,
    control_plane: &mut Machine,
    first_keys: &mut Option<String>,
) -> anyhow::Result<()> {
    // Nothing listens on this port, so the pod's refusal is its response.
    let request = ["get", "--raw=/api/v1/namespaces/default/pods/db-0:9/proxy/"];
    until(600, "the API server to reach the pod", || {
        let error = kubectl(kubeconfig, &request, 120).err();
        Ok(error
            .is_some_and(|error| format!("{error:#}").contains(":9: connect: connection refused")))
    })?;
    let address = ["get", "pod/db-0", "-ojsonpath={.status.podIP}"];
    let address = kubectl(kubeconfig, &address, 120)?;
    let route = control_plane.sh(&format!("ip -color=never route get {address}"), 120)?;
    ensure!(
        route.contains(" dev cni-wg "),
        "the route to the pod bypasses the tunnel: {route}"
    );
    let query = format!("-ojsonpath={{.items[*].metadata.annotations.{KEY_ANNOTATION}}}");
    let keys = kubectl(kubeconfig, &["get", "nodes", &query], 120)?;
    ensure!(keys.split_whitespace().count() == 2, "the keys are {keys}");
    ensure!(
        *first_keys.get_or_insert_with(|| keys.clone()) == keys,
        "a tunnel key has changed"
    );
    Ok(())
}

/// Returns the `charts` section of a cluster file, with `host` as one of the values.
pub fn charts(host: &str) -> String {
    format!("charts: {{demo: {{chart: '{CHART}', namespace: apps, values: [{{host: {host}}}]}}}}\n")
}

/// Checks that the chart has the value `host`, and the generated Secrets that the first check
/// stored in `first_secrets`.
pub fn check_chart(
    kubeconfig: &Path,
    host: &str,
    first_secrets: &mut Option<String>,
) -> anyhow::Result<()> {
    let settings = ["-napps", "get", "cm/settings", "-ojsonpath={.data.host}"];
    until_kubectl_prints(kubeconfig, &settings, host, 600)?;
    let query = "-napps get secrets ca login server -ojsonpath={.items[*].data}";
    let secrets = kubectl(kubeconfig, &query.split(' ').collect::<Vec<_>>(), 120)?;
    ensure!(
        *first_secrets.get_or_insert_with(|| secrets.clone()) == secrets,
        "the chart's generated values have changed"
    );
    Ok(())
}
