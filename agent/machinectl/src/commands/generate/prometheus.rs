//! The `gen prometheus` command, which writes a scrape config, alert rules, a Grafana dashboard and
//! client credentials for monitoring a context's machines.

use std::path::Path;

use crate::args::GenPrometheusArgs;
use crate::client::identity::{self, ClientCertSpec, ClientRole};
use crate::client::session::{self, GlobalArgs};
use crate::client::target::ContextNode;
use crate::cluster_file::documents;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// The Prometheus alerting rules.
const ALERTS: &str = include_str!("../../../dist/alerts.yml");

/// The Grafana dashboard, as JSON.
const DASHBOARD: &str = include_str!("../../../dist/dashboard.json");

pub(super) fn run(common: &GlobalArgs, args: &GenPrometheusArgs) -> Result<(), Failure> {
    let nodes = if common.node.is_empty() {
        let contexts = session::load_contexts()?;
        contexts
            .requested_or_current(session::requested_context(common))?
            .clone()
            .with_current_nodes(&[])
            .nodes
    } else {
        crate::client::target::parse_nodes(&common.node)?
    };
    if nodes.is_empty() {
        return Err(Failure::usage(
            "cannot generate the Prometheus config: there are no machines to monitor",
        )
        .with_next_step("list the machines with -n, for example -n cp1=10.0.0.11,cp2=10.0.0.12"));
    }
    let client = ClientCertSpec {
        user: "prometheus".to_owned(),
        role: ClientRole::Reader,
        lifetime: args.lifetime,
    };
    let secrets = documents::read_secrets(&args.secrets)?;
    let context = identity::new_context_with_client_cert("prometheus", nodes, &secrets, &client)?;
    let folder = &args.output;
    std::fs::create_dir_all(folder).map_err(|error| {
        Failure::failed(format!(
            "cannot create directory {}: {}",
            folder.display(),
            files::describe_io_error(&error)
        ))
    })?;
    let config = render_prometheus_config(&context.nodes);
    for (name, text, access) in [
        ("prometheus.yml", config.as_str(), FilePermissions::Everyone),
        ("alerts.yml", ALERTS, FilePermissions::Everyone),
        ("dashboard.json", DASHBOARD, FilePermissions::Everyone),
        ("ca.crt", &context.ca, FilePermissions::Everyone),
        (
            "client.crt",
            &context.certificate,
            FilePermissions::Everyone,
        ),
        ("client.key", context.key.expose(), FilePermissions::Owner),
    ] {
        let path = folder.join(name);
        if name.ends_with(".yml") || name.ends_with(".json") {
            files::back_up_if_changed(&path, text.as_bytes())?;
        }
        files::write_atomically(&path, text.as_bytes(), access)?;
        crate::tell!("wrote {}", path.display());
    }
    let config_path = quote_path(&folder.join("prometheus.yml"));
    crate::tell!(
        "next: run prometheus --config.file={config_path}, or copy its scrape jobs and alerts.yml into your own Prometheus config"
    );
    Ok(())
}

fn quote_path(path: &Path) -> String {
    machine_cluster::shell::shell_quote(&path.display().to_string())
}

/// Renders `prometheus.yml`. Prometheus resolves the file names in it relative to that file.
fn render_prometheus_config(nodes: &[ContextNode]) -> String {
    let mut text =
        "global: {scrape_interval: 30s}\nrule_files: [alerts.yml]\nscrape_configs:\n".to_owned();
    for (job, path) in [("machined", "/metrics"), ("etcd", "/metrics/etcd")] {
        text.push_str(&format!(
            "- job_name: {job}\n  scheme: https\n  metrics_path: {path}\n  \
             tls_config: {{ca_file: ca.crt, cert_file: client.crt, key_file: client.key}}\n  static_configs:\n"
        ));
        for ContextNode { name, address } in nodes {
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
    fn every_scrape_job_targets_every_machine() {
        let node = |name: &str, address: &str| ContextNode {
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let text = render_prometheus_config(&[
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
        fn every_alert_has_a_passing_promtool_test() {
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/dist");
            let causes = std::fs::read_to_string(format!("{folder}/alerts_test.yml")).unwrap();
            let names = ALERTS
                .lines()
                .filter_map(|line| line.trim().strip_prefix("- alert: "));
            let untested: Vec<_> = names
                .filter(|name| !causes.contains(&format!("alertname: {name}")))
                .collect();
            assert!(
                untested.is_empty(),
                "alerts_test.yml has no test for {untested:?}"
            );
            let mut promtool = Command::new("promtool");
            promtool
                .args(["test", "rules", "alerts_test.yml"])
                .current_dir(folder);
            let output = promtool.output().expect("run promtool");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success(),
                "{}{stderr}",
                String::from_utf8_lossy(&output.stdout)
            );
        }
    }
}
