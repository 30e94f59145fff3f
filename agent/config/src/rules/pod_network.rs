//! Validates the tunnel and the MTU of the built-in pod network.

use ipnet::IpNet;

use crate::document::{NetworkAddonKind, NetworkAddonSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::PodTunnel;

pub(super) fn validate(
    section: &NetworkAddonSection,
    pod_subnets: &[IpNet],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    if section.kind != NetworkAddonKind::Bridge {
        let settings = [
            ("tunnel", section.tunnel != PodTunnel::None),
            ("mtu", section.mtu.is_some()),
        ];
        for (key, _) in settings.into_iter().filter(|(_, is_set)| *is_set) {
            let error = ValueError::new(format!(
                "{key} is allowed only if cluster.networkAddon.type is bridge"
            ));
            let hint = format!("remove {key}, and use your own pod network's setting instead");
            report.reject_value(&at.key(key), error.with_hint(hint));
        }
        return;
    }
    let has_ipv6 = pod_subnets.iter().any(|net| net.addr().is_ipv6());
    let (minimum, pods) = if has_ipv6 {
        (1280, "IPv6 pods")
    } else {
        (576, "pods")
    };
    if let Some(mtu) = section.mtu.filter(|mtu| !(minimum..=65_535).contains(mtu)) {
        let error = ValueError::new(format!("{mtu} is not a valid MTU for {pods}"));
        let hint = format!(
            "use a pod MTU from {minimum} to 65535: the smallest MTU between any two nodes, less 80 with a tunnel"
        );
        report.reject_value(&at.key("mtu"), error.with_hint(hint));
    }
}

#[cfg(test)]
mod tests {
    const DUAL_STACK: &str = "  networking: {podSubnet: '10.244.0.0/16,fd44::/56', serviceSubnet: '10.96.0.0/16,fd96::/112'}\n";

    fn problems(addon: &str, more: &str) -> String {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1}}\n\
             cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
             kubernetesVersion: v1.37.0\n  networkAddon: {addon}\n{more}"
        );
        let problems = crate::parse_and_validate(text.as_bytes()).err();
        problems.map(|all| all.to_string()).unwrap_or_default()
    }

    #[test]
    fn tunnel_and_mtu_require_the_bridge() {
        assert_eq!(problems("{tunnel: wireguard, mtu: 1370}", ""), "");
        assert_eq!(problems("{type: none, tunnel: none}", ""), "");
        let refused = problems("{type: none, tunnel: wireguard, mtu: 1370}", "");
        assert!(refused.contains("tunnel is allowed only if"), "{refused}");
        assert!(refused.contains("mtu is allowed only if"), "{refused}");
        assert!(problems("{tunnel: vxlan}", "").contains("wireguard"));
    }

    #[test]
    fn mtu_must_fit_the_ip_families_of_the_pods() {
        for (mtu, more) in [(576, ""), (65_535, ""), (1280, DUAL_STACK)] {
            assert_eq!(problems(&format!("{{mtu: {mtu}}}"), more), "");
        }
        for (mtu, more) in [(575, ""), (65_536, ""), (1279, DUAL_STACK)] {
            let refused = problems(&format!("{{mtu: {mtu}}}"), more);
            assert!(refused.contains("is not a valid MTU"), "{mtu}: {refused}");
        }
    }
}
