//! Restores etcd data from a snapshot by running the restore unit's command without systemd.

use super::control_plane::etcd_tool;

/// Runs the unit's `ExecStart` command, with `variables` substituted as systemd would.
pub(crate) async fn restore(variables: &str) {
    let unit = include_str!("../../../machined/dist/machined-etcd-restore.service");
    let line = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart=/usr/bin/env etcdutl "));
    let mut line = line.unwrap().to_owned();
    for (name, value) in variables.lines().filter_map(|line| line.split_once('=')) {
        line = line.replace(&format!("${{{name}}}"), value);
        line = line.replace(&format!("${name}"), value);
    }
    let output = tokio::process::Command::new(etcd_tool("etcdutl"))
        .args(line.split_whitespace())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}
