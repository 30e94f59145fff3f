//! Tests that a control plane recovers without any command from a config that restarts kubelet and
//! makes the only API server crash. That kubelet never reaches an API server, and replaces no pod.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, TestDir, boot_until, machinectl, machinectl_fails, put, ready_kubeconfig,
    restore_ready_cluster, reusable_control_plane, wait_until_settled,
};

/// The API server's own check accepts this flag, because the check writes no log.
const BAD_FLAG: &str = "{name: audit-log-path, value: /proc/audit.log}";
const API_SERVER_ERROR: &str = "ensureLogFile";

#[test]
fn bad_api_server_flag_with_a_kubelet_change_is_reverted_even_after_a_reboot() -> anyhow::Result<()>
{
    let (image, test_dir) = (Image::from_env()?, TestDir::new("bad-flag")?);
    let home = test_dir.path();
    let (demo, spec) = reusable_control_plane(home)?;
    let good = demo.join("cp1.yaml");
    let (mut machine, node, _) = restore_ready_cluster(&image, &test_dir, &spec, &good)?;
    // Wait until the current flags are recorded as working, because an emulated machine needs them.
    machine.sh(
        "until grep -q kube-apiserver /var/lib/machined/ledger/extras; do sleep 2; done",
        400,
    )?;

    let bad = write_bad_config(&good, "r1")?;
    let apply = [
        "apply-config",
        "-n",
        &node,
        "-f",
        &bad,
        "--wait",
        "--timeout",
        "10h",
    ];
    let progress = machinectl_fails(home, &apply, 1200)?.stderr;
    ensure!(
        progress.contains(API_SERVER_ERROR) && progress.contains("could not be applied"),
        "{progress}"
    );
    std::fs::remove_file(home.join("kubeconfig"))?;
    std::fs::remove_file(ready_kubeconfig(home, &machine, &node)?)?;

    let bad = write_bad_config(&good, "r2")?;
    machinectl(home, &["apply-config", "-n", &node, "-f", &bad], 60)?;
    machinectl(home, &["reboot", "-n", &node, "--force"], 60)?;
    machine.wait_for_exit(300)?;
    let (machine, node) = boot_until(&image, &test_dir, &spec, "cp1 is serving the machine API")?;
    wait_until_settled(home, &node)?;
    ready_kubeconfig(home, &machine, &node)?;
    let events = machinectl(home, &["events", "-n", &node], 60)?;
    ensure!(
        events.contains("stop the outdated pod kube-apiserver"),
        "{events}"
    );
    let health = machinectl_fails(home, &["health", "-n", &node], 120)?.stdout;
    ensure!(health.contains(API_SERVER_ERROR), "{health}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}

/// Writes a copy of the config with a node label and the bad flag, and returns the copy's path.
fn write_bad_config(good: &Path, rack: &str) -> anyhow::Result<String> {
    let label = format!("\nmachine:\n  kubelet: {{nodeLabels: {{rack: {rack}}}}}\n");
    let text = std::fs::read_to_string(good)?.replacen("\nmachine:\n", &label, 1);
    let flags = "  apiServer:\n    extraArgs: [";
    let text = if text.contains(flags) {
        text.replacen(flags, &format!("{flags}{BAD_FLAG}, "), 1)
    } else {
        text.replacen("  apiServer:\n", &format!("{flags}{BAD_FLAG}]\n"), 1)
    };
    ensure!(
        text.contains(&label) && text.contains(BAD_FLAG),
        "the generated config does not have the expected layout"
    );
    let path = good.with_file_name("bad.yaml");
    put(&path, &text)?;
    Ok(path.display().to_string())
}
