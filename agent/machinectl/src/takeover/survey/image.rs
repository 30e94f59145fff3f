//! Checks that a new machine's OS image has the cluster's minor versions, with a dry run of an
//! enrolment. The machine is not trusted yet, so it receives placeholders and throwaway secrets.

use std::collections::BTreeMap;
use std::time::SystemTime;

use futures_util::{StreamExt, stream};
use machine_cluster::file::MachineEntry;
use machine_cluster::survey::{Found, Survey};
use machine_config::syntax::machine_config_as_json;
use machine_config::{ComponentImageSource, MachineConfig, generate};
use machine_pki::Secret;
use serde_json::{Value, json};

use crate::client::enrol::enrol_with_certificate;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::cluster_file::ClusterFile;
use crate::failure::FailureKind;

const CONCURRENT_MACHINES: usize = 16;

/// Returns the refusals by machine name. A machine that cannot be queried, for example because it
/// shows an enrolment code, makes the same check when it is enrolled.
pub(super) async fn find_refusals(
    file: &ClusterFile,
    session: &Session,
    selected_target: impl Fn(&MachineEntry) -> Option<Target>,
    survey: &Survey,
) -> BTreeMap<String, String> {
    let waiting = survey.machines.iter().filter(|machine| {
        matches!(
            machine.found,
            Found::AwaitingWithBundle | Found::InstalledInInstaller { .. }
        )
    });
    let pending = waiting.map(|machine| refusal(file, session, &selected_target, &machine.name));
    let found: Vec<_> = stream::iter(pending)
        .buffer_unordered(CONCURRENT_MACHINES)
        .collect()
        .await;
    found.into_iter().flatten().collect()
}

async fn refusal(
    file: &ClusterFile,
    session: &Session,
    selected_target: &impl Fn(&MachineEntry) -> Option<Target>,
    name: &str,
) -> Option<(String, String)> {
    let (entry, rendered) = file.present_machine(name).ok()?;
    let target = selected_target(entry)?;
    let written = machine_config_as_json(rendered.text.expose())?;
    let probe = probe_document(&rendered.config, &written["cluster"]["kubernetesVersion"])?;
    let link = Box::pin(session.connect_allow_unconfigured(&target))
        .await
        .ok()?;
    let failure = Box::pin(enrol_with_certificate(
        &link,
        probe.expose().as_bytes(),
        true,
    ))
    .await
    .err()?;
    (failure.kind == FailureKind::Refused).then(|| (name.to_owned(), failure.message))
}

/// Returns a config with secrets that needs the same binaries from the OS image as `config`.
fn probe_document(config: &MachineConfig, kubernetes_version: &Value) -> Option<Secret> {
    let image = match config.control_plane_image_source() {
        ComponentImageSource::Embedded => "embedded",
        ComponentImageSource::Registry(_) => "registry.example/k8s",
    };
    let mut cluster = json!({
        "name": "probe",
        "id": "0123456789abcdef",
        "controlPlaneEndpoint": "probe.example",
        "kubernetesVersion": kubernetes_version,
        "image": image,
        "networkAddon": "none",
    });
    if let Some(minor) = config.takeover()?.etcd_minor {
        let old = json!({ "name": "old", "address": "192.0.2.1", "role": "controlplane" });
        cluster["takeover"] = json!({ "machines": [old], "etcdVersion": format!("3.{minor}") });
        cluster["etcd"] = json!({ "runAs": config.etcd_run_as().as_str() });
    }
    let machine = json!({ "role": config.role().as_str(), "hostname": config.hostname().as_str() });
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {machine}\ncluster: {cluster}\n"
    );
    let now = SystemTime::now();
    let secrets = generate::generate_secrets_yaml(now).ok()?;
    let secrets = machine_config::parse_secrets_file(secrets.expose().as_bytes()).ok()?;
    Some(
        generate::attach_secrets_for_role(text, &secrets, now)
            .ok()?
            .to_yaml_stream(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_has_the_versions_but_no_other_setting_of_the_config() {
        let parse = |text: &str| {
            machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config
        };
        for role in ["controlplane", "worker"] {
            let config = parse(&format!(
                "apiVersion: machined/v1
kind: MachineConfig
machine: {{role: {role}, hostname: new1}}
cluster:
  name: confidential
  id: 0123456789abcdef
  controlPlaneEndpoint: confidential.example
  kubernetesVersion: v1.36
  networkAddon: none
  takeover:
    etcdVersion: '3.6'
    machines: [{{name: confidential, address: 192.0.2.11, role: controlplane}}]
"
            ));
            let probe = probe_document(&config, &json!("v1.36")).unwrap();
            assert!(!probe.expose().contains("confidential"));
            let probe = parse(probe.expose());
            assert_eq!(probe.configured_kubernetes_version().minor(), 36);
            assert_eq!(probe.takeover().unwrap().etcd_minor, Some(6));
        }
    }
}
