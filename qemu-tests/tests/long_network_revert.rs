//! Tests that a config that disconnects a machine from its network is reverted automatically, even
//! if it was not applied in try mode.

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, TestDir, machinectl, put, restore_unconfigured, reusable_control_plane,
};

/// The machine's address on QEMU's network. QEMU's DHCP server offers no gateway, but this gateway
/// responds.
const WORKING_NETWORK: &str = "addresses: [10.0.2.15/24], routes: [{to: 0.0.0.0/0, via: 10.0.2.2}]";

/// A network without a gateway, on which no client can reach the machine.
const UNREACHABLE_NETWORK: &str =
    "addresses: [192.0.2.9/24], routes: [{to: 0.0.0.0/0, via: 192.0.2.1}]";

#[test]
fn network_config_is_reverted_when_no_gateway_responds() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("network-taken-back")?);
    let home = test_dir.path();
    let (demo, spec) = reusable_control_plane(home)?;
    let (mut machine, node) = restore_unconfigured(&image, &test_dir, &spec)?;
    let config = demo.join("cp1.yaml").display().to_string();
    let plain = std::fs::read_to_string(&config)?;
    let set_network = |addressing: &str| {
        let network = format!(
            "machine:\n  network: {{interfaces: [{{driver: virtio_net, {addressing}}}]}}\n"
        );
        put(
            demo.join("cp1.yaml").as_path(),
            &plain.replacen("machine:\n", &network, 1),
        )
    };
    set_network(WORKING_NETWORK)?;
    let apply = ["apply-config", "-n", &node, "-f", &config];
    machinectl(home, &apply, 60)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        60,
    )?;

    // Wait for the route to the gateway. The agent can only miss a gateway that responded before
    // the change.
    machine.sh(
        "until grep -q 0202000A /proc/net/route; do sleep 1; done",
        60,
    )?;
    set_network(UNREACHABLE_NETWORK)?;
    machinectl(home, &apply, 60)?;
    let line = machine.console("machined: generation 2: no IPv4 gateway is responding", 420)?;
    ensure!(line.contains("reverted to config generation 1"), "{line}");
    let deadline = Deadline::new(120, "the machine to be reachable again");
    let history = loop {
        match machinectl(home, &["config", "history", "-n", &node], 60) {
            Ok(history) => break history,
            Err(_) => deadline.left()?,
        };
    };
    ensure!(history.contains("reverted"), "{history}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}
