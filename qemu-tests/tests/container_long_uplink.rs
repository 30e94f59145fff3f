//! Tests that pods pull images only if the cluster has an uplink. The "host" is a network namespace
//! with a registry and no route to other hosts.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    ContainerCluster, Image, Registry, TestDir, enter_routed_network, run, until_kubectl_prints,
};

/// An address of the test's namespace.
const REGISTRY: &str = "192.0.2.1:5000";

fn connect(cluster: &ContainerCluster, address: &str) -> anyhow::Result<String> {
    cluster.shell(
        "cp1",
        &format!("socat -u /dev/null TCP:{address},connect-timeout=5"),
    )
}

#[test]
fn pod_pulls_an_image_through_the_uplink_which_is_off_by_default() -> anyhow::Result<()> {
    enter_routed_network(&[])?;
    let test_dir = TestDir::new("container-uplink")?;
    let (home, everywhere) = (test_dir.path(), (Ipv4Addr::UNSPECIFIED, 5000));
    let _registry = Registry::with_node_binaries_at(everywhere.into(), home, &Image::from_env()?)?;

    let isolated = ContainerCluster::create(home, &[])?;
    let error =
        connect(&isolated, REGISTRY).map_or_else(|error| error.to_string(), |_| String::new());
    ensure!(error.contains("Network is unreachable"), "{error}");
    isolated.destroy_without_leftovers()?;

    let cluster = ContainerCluster::create(home, &["--uplink"])?;
    connect(&cluster, REGISTRY)?;
    // slirp4netns can offer the host's loopback interface at this address.
    ensure!(connect(&cluster, "203.0.113.2:5000").is_err());
    let network = cluster.pid_in("network/pid")?;
    let routes = run(
        Path::new("nsenter"),
        &["--net", "--target", &network, "ip", "route"],
        &[],
        30,
    )?;
    ensure!(
        routes.stdout.contains("prohibit 169.254.0.0/16"),
        "{routes:?}"
    );

    let mirror = format!(
        "  machine:\n    containerd: {{registryMirrors: {{'{REGISTRY}': {{endpoints: ['http://{REGISTRY}']}}}}}}\n"
    );
    cluster.edit_file("  machine:\n", &mirror)?;
    cluster.machinectl(&["apply", "--yes", "-f", &cluster.file()])?;
    let (image, url) = (
        format!("--image={REGISTRY}/k8s/tools:1"),
        format!("http://{REGISTRY}/v2/_catalog"),
    );
    cluster.kube(&[
        "run",
        "client",
        &image,
        "--restart=Never",
        "--",
        "wget",
        "-qO-",
        &url,
    ])?;
    until_kubectl_prints(&cluster.kubeconfig(), &["logs", "client"], "k8s/tools", 180)?;
    cluster.destroy_without_leftovers()?;
    test_dir.done();
    Ok(())
}
