//! Warns about control planes that run workloads but receive no LoadBalancer traffic.

use crate::MachineConfig;

/// Warns if the manifests use MetalLB, and neither the config nor MetalLB's flag decides whether
/// control planes announce Services.
pub(super) fn metallb_skips_control_planes(config: &MachineConfig) -> Option<String> {
    let mentions = |text: &str| {
        config
            .extra_manifests
            .iter()
            .any(|manifest| manifest.contains(text))
    };
    let is_skipped = config.role().is_control_plane()
        && config.allow_scheduling_on_control_planes()
        && config.exclude_control_planes_from_load_balancers.is_none()
        && mentions("metallb.io")
        && !mentions("--ignore-exclude-lb");
    is_skipped.then(|| {
        "control planes run workloads, but MetalLB announces no Services from them: set \
         cluster.excludeControlPlanesFromLoadBalancers to false, or to true if this is intended"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    fn warns(cluster: &str, data: &str) -> bool {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine:\n  role: controlplane\n  hostname: n1\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  \
             controlPlaneEndpoint: api.demo.example\n  kubernetesVersion: v1.33.0\n{cluster}  \
             extraManifests:\n    - '{{apiVersion: v1, kind: ConfigMap, metadata: {{name: a}}, data: {{a: {data}}}}}'\n"
        );
        let config = crate::parse_and_validate(text.as_bytes()).unwrap().config;
        let warnings = crate::warnings::warnings(&config);
        warnings.iter().any(|warning| warning.contains("MetalLB"))
    }

    #[test]
    fn metallb_with_schedulable_control_planes_warns_until_a_setting_decides() {
        let schedulable = "  allowSchedulingOnControlPlanes: true\n";
        assert!(warns(schedulable, "metallb.io"));
        assert!(!warns("", "metallb.io"));
        assert!(!warns(schedulable, "other"));
        assert!(!warns(schedulable, "metallb.io --ignore-exclude-lb"));
        for value in [true, false] {
            let decided =
                format!("{schedulable}  excludeControlPlanesFromLoadBalancers: {value}\n");
            assert!(!warns(&decided, "metallb.io"));
        }
    }
}
