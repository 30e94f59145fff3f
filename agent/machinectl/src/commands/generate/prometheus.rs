//! The `gen prometheus` command, which writes a scrape config, alert rules, a Grafana dashboard and
//! client credentials for monitoring a context's machines.

use std::path::Path;

use crate::args::{ClientRole, Common, PrometheusArgs};
use crate::documents;
use crate::failure::Failure;
use crate::files::{self, Access};
use crate::identity::{self, Client};
use crate::session;
use crate::target::Node;

/// The Prometheus alerting rules.
const ALERTS: &str = include_str!("../../../dist/alerts.yml");

/// The Grafana dashboard, as JSON.
const DASHBOARD: &str = include_str!("../../../dist/dashboard.json");

pub(super) fn run(common: &Common, args: &PrometheusArgs) -> Result<(), Failure> {
    let nodes = if common.node.is_empty() {
        let contexts = session::contexts()?;
        contexts.choose(session::asked(common))?.nodes.clone()
    } else {
        crate::commands::context::nodes(&common.node)?
    };
    if nodes.is_empty() {
        return Err(
            Failure::usage("there are no machines to monitor").next("list the machines with -n, for example -n cp1=10.0.0.11,cp2=10.0.0.12")
        );
    }
    let client = Client {
        user: "prometheus".to_owned(),
        role: ClientRole::Reader,
        lifetime: args.lifetime,
    };
    let secrets = documents::read_secrets(&args.secrets)?;
    let made = identity::new_context("prometheus", nodes, &secrets, &client)?;
    let folder = &args.output;
    std::fs::create_dir_all(folder).map_err(|error| {
        Failure::failed(format!(
            "cannot create directory {}: {}",
            folder.display(),
            files::plain(&error)
        ))
    })?;
    let config = configuration(&made.nodes);
    for (name, text, access) in [
        ("prometheus.yml", config.as_str(), Access::Everyone),
        ("alerts.yml", ALERTS, Access::Everyone),
        ("dashboard.json", DASHBOARD, Access::Everyone),
        ("ca.crt", &made.ca, Access::Everyone),
        ("client.crt", &made.certificate, Access::Everyone),
        ("client.key", made.key.expose(), Access::Owner),
    ] {
        let path = folder.join(name);
        if name.ends_with(".yml") || name.ends_with(".json") {
            files::set_aside(&path, text.as_bytes())?;
        }
        files::write(&path, text.as_bytes(), access)?;
        crate::tell!("wrote {}", path.display());
    }
    let told = shown(&folder.join("prometheus.yml"));
    crate::tell!(
        "next: run prometheus --config.file={told}, or copy its scrape jobs and alerts.yml into your own Prometheus config"
    );
    Ok(())
}

fn shown(path: &Path) -> String {
    crate::output::word(&path.display().to_string())
}

/// Renders `prometheus.yml`. Prometheus resolves the file names in it relative to that file.
fn configuration(nodes: &[Node]) -> String {
    let mut text =
        "global: {scrape_interval: 30s}\nrule_files: [alerts.yml]\nscrape_configs:\n".to_owned();
    for (job, path) in [("machined", "/metrics"), ("etcd", "/metrics/etcd")] {
        text.push_str(&format!(
            "- job_name: {job}\n  scheme: https\n  metrics_path: {path}\n  \
             tls_config: {{ca_file: ca.crt, cert_file: client.crt, key_file: client.key}}\n  static_configs:\n"
        ));
        for Node { name, address } in nodes {
            text.push_str(&format!(
                "  - {{targets: [\"{address}\"], labels: {{machine: \"{name}\"}}}}\n"
            ));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_machine_is_asked_for_both() {
        let node = |name: &str, address: &str| Node {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let text = configuration(&[
            node("cp1", "10.0.0.11:50000"),
            node("cp2", "[fd00::2]:50000"),
        ]);
        let read: serde_json::Value = serde_saphyr::from_str(&text).unwrap();
        for job in read["scrape_configs"].as_array().unwrap() {
            let targets = job["static_configs"].as_array().unwrap();
            assert_eq!(targets.len(), 2);
            assert_eq!(targets[1]["targets"][0], "[fd00::2]:50000");
            assert_eq!(targets[1]["labels"]["machine"], "cp2");
        }
    }

    /// These tests run Debian's promtool.
    mod real {
        use std::process::Command;

        use super::ALERTS;

        #[test]
        fn every_alert_tells_when_its_cause_is_there() {
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/dist");
            let causes = std::fs::read_to_string(format!("{folder}/alerts_test.yml")).unwrap();
            let names = ALERTS
                .lines()
                .filter_map(|line| line.trim().strip_prefix("- alert: "));
            let untold: Vec<_> = names
                .filter(|name| !causes.contains(&format!("alertname: {name}")))
                .collect();
            assert!(untold.is_empty(), "alerts_test.yml has no test for {untold:?}");
            let mut promtool = Command::new("promtool");
            promtool
                .args(["test", "rules", "alerts_test.yml"])
                .current_dir(folder);
            let output = promtool.output().expect("run promtool");
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success(),
                "{}{said}",
                String::from_utf8_lossy(&output.stdout)
            );
        }
    }
}
