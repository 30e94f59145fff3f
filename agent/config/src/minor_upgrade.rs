//! Finds the settings in a machine's config that a later Kubernetes minor version no longer
//! supports.

use crate::read::parse_config_with_options;
use crate::rules::removed_apis;
use crate::types::{KubernetesVersion, NetworkAddon};
use crate::yaml::{self, YamlNode};
use crate::{ConfigValidationError, MachineConfig, parse_stored_config};

/// Returns the config problems that a Kubernetes upgrade from `from` to `to` would cause, each with
/// its config path. Problems that also exist with `from` are omitted, because a machine may run
/// with a stored config that newer rules would reject.
#[must_use]
pub fn minor_upgrade_problems(
    documents: &[u8],
    from: KubernetesVersion,
    to: KubernetesVersion,
) -> Vec<String> {
    let problems_at = |version| -> Vec<ConfigValidationError> {
        let problems = parse_config_with_options(documents, false, Some(version)).err();
        problems
            .iter()
            .flat_map(|all| all.iter().cloned())
            .collect()
    };
    let before = problems_at(from);
    let is_new = |problem: &ConfigValidationError| {
        !before
            .iter()
            .any(|old| (old.line, &old.path) == (problem.line, &problem.path))
    };
    let mut found: Vec<_> = problems_at(to)
        .into_iter()
        .filter(is_new)
        .map(|problem| problem.to_string())
        .collect();
    if let Ok(bundle) = parse_stored_config(documents)
        && bundle.config.role().is_control_plane()
    {
        found.extend(
            (from.minor() + 1..=to.minor())
                .flat_map(|minor| removed_api_problems(&bundle.config, minor)),
        );
    }
    found
}

fn removed_api_problems(config: &MachineConfig, minor: u16) -> Vec<String> {
    let (removed, mut problems) = (removed_apis(minor), Vec::new());
    let switches = config
        .api_server()
        .extra_args
        .iter()
        .filter(|arg| arg.name == "runtime-config");
    for switch in switches.flat_map(|arg| arg.value.split(',')) {
        let key = switch.split('=').next().unwrap_or_default().trim();
        let named = removed.iter().find(|api| {
            api.whole_version_removed
                && format!("{key}/").starts_with(&format!("{}/", api.api_version))
        });
        problems.extend(named.map(|api| {
            format!(
                "cluster.apiServer.extraArgs: runtime-config refers to {}, which was removed in \
                 Kubernetes v1.{minor} (remove it from the list)",
                api.api_version
            )
        }));
    }
    let network = match config.network_addon() {
        NetworkAddon::Manifests(manifests) => manifests.as_slice(),
        NetworkAddon::Bridge | NetworkAddon::None => &[],
    };
    for (field, manifests) in [
        ("networkAddon.manifests", network),
        ("extraManifests", config.extra_manifests()),
    ] {
        for (index, manifest) in manifests.iter().enumerate() {
            for object in yaml::parse(manifest, &mut Vec::new()) {
                let field_text = |key| object.get(key).and_then(YamlNode::text);
                let named = removed.iter().find(|api| {
                    (field_text("apiVersion"), field_text("kind"))
                        == (Some(api.api_version), Some(api.kind))
                });
                problems.extend(named.map(|api| {
                    format!(
                        "cluster.{field}[{index}]: Kubernetes v1.{minor} no longer serves {} in \
                         {} ({})",
                        api.kind,
                        api.api_version,
                        if api.has_other_version {
                            "migrate the object to a newer API version"
                        } else {
                            "remove the object"
                        }
                    )
                }));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "
apiVersion: machined/v1
kind: MachineConfig
machine: {role: controlplane, hostname: cp1}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: v1.35
  scheduler:
    extraArgs: {no-such-flag: x}
  apiServer:
    extraArgs:
      feature-gates: APIServerTracing=true
      runtime-config: api/beta=true, scheduling.k8s.io/v1alpha1/workloads=true
  extraManifests:
    - '{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: a}}'
    - '{apiVersion: networking.k8s.io/v1beta1, kind: ServiceCIDR, metadata: {name: b}}'
";

    #[test]
    fn reports_feature_gates_and_apis_removed_by_a_kubernetes_upgrade() {
        let problems = |from: &str, to: &str| {
            minor_upgrade_problems(
                CONFIG.as_bytes(),
                from.parse().unwrap(),
                to.parse().unwrap(),
            )
        };
        assert_eq!(problems("v1.35.0", "v1.35.9"), Vec::<String>::new());
        assert_eq!(problems("v1.35.0", "v1.36.0").len(), 1);
        let all = problems("v1.35.0", "v1.37.3");
        let expected = [
            "no feature gate APIServerTracing",
            "refers to scheduling.k8s.io/v1alpha1, which was removed in Kubernetes v1.36",
            "extraManifests[1]: Kubernetes v1.37 no longer serves ServiceCIDR",
        ];
        assert_eq!(all.len(), expected.len(), "{all:?}");
        for (problems, fragment) in all.iter().zip(expected) {
            assert!(problems.contains(fragment), "{problems}");
        }
        assert!(all[0].starts_with("14:"), "{all:?}");
    }

    #[test]
    fn reports_an_admission_plugin_removed_by_a_kubernetes_upgrade() {
        let (head, _) = CONFIG.split_once("  scheduler:").unwrap();
        let config = head.replace("v1.35", "v1.36")
            + "  apiServer: {extraArgs: {disable-admission-plugins: JobValidation}}\n";
        assert!(crate::parse_and_validate(config.as_bytes()).is_ok());
        let (from, to) = ("v1.36.8".parse().unwrap(), "v1.37.3".parse().unwrap());
        let problems = minor_upgrade_problems(config.as_bytes(), from, to);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(
            problems[0].contains("JobValidation was removed in v1.37"),
            "{problems:?}"
        );
    }
}
