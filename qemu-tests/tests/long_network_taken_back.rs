//! A config that takes a machine off its network, for good and not as a try: the one before it comes back by itself.

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, Workshop, machinectl, put, restore_unconfigured, reusable_control_plane,
};

/// Its own address by QEMU's network, whose DHCP names no gateway; one answers all the same.
const HERE: &str = "addresses: [10.0.2.15/24], routes: [{to: 0.0.0.0/0, via: 10.0.2.2}]";

/// No gateway is there, and nobody looks for the machine there.
const ELSEWHERE: &str = "addresses: [192.0.2.9/24], routes: [{to: 0.0.0.0/0, via: 192.0.2.1}]";

#[test]
fn a_network_where_nobody_answers_is_taken_back() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("network-taken-back")?);
    let home = shop.path();
    let (demo, spec) = reusable_control_plane(home)?;
    let (mut machine, node) = restore_unconfigured((&image, &shop), &spec)?;
    let config = demo.join("cp1.yaml").display().to_string();
    let plain = std::fs::read_to_string(&config)?;
    let at = |place: &str| {
        let network =
            format!("machine:\n  network: {{interfaces: [{{driver: virtio_net, {place}}}]}}\n");
        put(
            demo.join("cp1.yaml").as_path(),
            &plain.replacen("machine:\n", &network, 1),
        )
    };
    at(HERE)?;
    let apply = ["apply-config", "-n", &node, "-f", &config];
    machinectl(home, &apply, 60)?;
    machine.console("cp1 serves the machine API, generation 1", 60)?;

    // Until then nobody answers who could be missed.
    machine.sh(
        "until grep -q 0202000A /proc/net/route; do sleep 1; done",
        60,
    )?;
    at(ELSEWHERE)?;
    machinectl(home, &apply, 60)?;
    let back = machine.console("machined: generation 2: no IPv4 gateway answers", 420)?;
    ensure!(back.contains("back to generation 1"), "{back}");
    let deadline = Deadline::new(120, "the machine to be reached again");
    let history = loop {
        match machinectl(home, &["config", "history", "-n", &node], 60) {
            Ok(history) => break history,
            Err(_) => deadline.left()?,
        };
    };
    ensure!(history.contains("reverted"), "{history}");
    machine.cut_power();
    shop.done();
    Ok(())
}
