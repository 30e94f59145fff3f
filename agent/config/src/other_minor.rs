//! Finds the settings in a machine's config that a later Kubernetes minor version no longer
//! supports.

use crate::read::read_as;
use crate::rules::removed_apis;
use crate::types::{KubernetesVersion, NetworkAddon};
use crate::yaml::{self, Node};
use crate::{MachineConfig, Problem, read_stored};

/// Returns the config problems that a Kubernetes upgrade from `from` to `to` would cause, each with
/// its config path. Problems that also exist with `from` are omitted, because a machine may run
/// with a stored config that newer rules would reject.
#[must_use]
pub fn problems_with(
    documents: &[u8],
    from: KubernetesVersion,
    to: KubernetesVersion,
) -> Vec<String> {
    let of = |version| -> Vec<Problem> {
        let problems = read_as(documents, false, Some(version)).err();
        problems
            .iter()
            .flat_map(|all| all.iter().cloned())
            .collect()
    };
    let before = of(from);
    let is_new = |one: &Problem| {
        !before
            .iter()
            .any(|old| (old.line, &old.path) == (one.line, &one.path))
    };
    let mut found: Vec<_> = of(to)
        .into_iter()
        .filter(is_new)
        .map(|one| one.to_string())
        .collect();
    if let Ok(bundle) = read_stored(documents)
        && bundle.config.role().is_control_plane()
    {
        found.extend(
            (from.minor() + 1..=to.minor()).flat_map(|minor| of_apis(&bundle.config, minor)),
        );
    }
    found
}

fn of_apis(config: &MachineConfig, minor: u16) -> Vec<String> {
    let (removed, mut found) = (removed_apis(minor), Vec::new());
    let switches = config
        .api_server()
        .extra_args
        .iter()
        .filter(|arg| arg.name == "runtime-config");
    for switch in switches.flat_map(|arg| arg.value.split(',')) {
        let key = switch.split('=').next().unwrap_or_default().trim();
        let named = removed.iter().find(|api| {
            api.with_its_version && format!("{key}/").starts_with(&format!("{}/", api.api_version))
        });
        found.extend(named.map(|api| {
            format!("cluster.apiServer.extraArgs: runtime-config refers to {}, which was removed in Kubernetes v1.{minor} (remove it from the list)", api.api_version)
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
                let says = |key| object.get(key).and_then(Node::text);
                let named = removed.iter().find(|api| {
                    (says("apiVersion"), says("kind")) == (Some(api.api_version), Some(api.kind))
                });
                found.extend(named.map(|api| {
                    format!(
                        "cluster.{field}[{index}]: Kubernetes v1.{minor} no longer serves {} in {} ({})",
                        api.kind,
                        api.api_version,
                        if api.lives_on { "migrate the object to a newer API version" } else { "remove the object" }
                    )
                }));
            }
        }
    }
    found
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
    fn what_each_minor_on_the_way_has_removed_is_named_and_nothing_else() {
        let said = |from: &str, to: &str| {
            problems_with(
                CONFIG.as_bytes(),
                from.parse().unwrap(),
                to.parse().unwrap(),
            )
        };
        assert_eq!(said("v1.35.0", "v1.35.9"), Vec::<String>::new());
        assert_eq!(said("v1.35.0", "v1.36.0").len(), 1);
        let all = said("v1.35.0", "v1.37.3");
        let expected = [
            "no feature gate APIServerTracing",
            "refers to scheduling.k8s.io/v1alpha1, which was removed in Kubernetes v1.36",
            "extraManifests[1]: Kubernetes v1.37 no longer serves ServiceCIDR",
        ];
        assert_eq!(all.len(), expected.len(), "{all:?}");
        for (said, words) in all.iter().zip(expected) {
            assert!(said.contains(words), "{said}");
        }
        assert!(all[0].starts_with("14:"), "{all:?}");
    }
}
