//! Validates `cluster.takeover`.

use std::net::IpAddr;

use crate::document::{ClusterSection, NetworkAddonKind, OldMachineSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{OldMachine, Role, Takeover, check_dns_subdomain};

/// Validates the takeover section of `cluster`, and the settings that conflict with a takeover.
pub(super) fn validate(
    cluster: &ClusterSection,
    cluster_at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<Takeover> {
    let section = cluster.takeover.as_ref()?;
    let at = cluster_at.key("takeover");
    let machines = validate_machines(&section.machines, &at.key("machines"), report);
    let external_etcd = cluster.etcd.external.is_some();
    let etcd_minor = parse_etcd_minor(section.etcd_version.as_deref(), external_etcd)
        .map_err(|error| report.reject_value(&at.key("etcdVersion"), error));
    if section.virtual_ip_released && cluster.virtual_ip.is_none() {
        let error = ValueError::new("is true, but the config has no virtual IP to take over");
        let hint = "set cluster.virtualIP, or remove virtualIPReleased";
        report.reject_value(&at.key("virtualIPReleased"), error.with_hint(hint));
    }
    if !cluster.etcd.members.is_empty() {
        let error = ValueError::new("dedicated etcd machines cannot be used in a takeover");
        let hint = "remove cluster.etcd.members; if the old etcd has its own machines, list them in cluster.etcd.external";
        report.reject_key(
            &cluster_at.key("etcd").key("members"),
            error.with_hint(hint),
        );
    }
    let addon_at = cluster_at.key("networkAddon");
    if matches!(cluster.network_addon.kind, NetworkAddonKind::Bridge)
        && report.is_subtree_valid(&addon_at)
    {
        let error = ValueError::new(
            "the built-in pod network cannot be used in a takeover, because the old machines do not run it",
        );
        let hint = "set cluster.networkAddon to none, which keeps the cluster's pod network";
        report.reject_value(&addon_at, error.with_hint(hint));
    }
    Some(Takeover {
        from: section.from,
        machines,
        etcd_minor: etcd_minor.ok()?,
        virtual_ip_released: section.virtual_ip_released,
    })
}

fn validate_machines(
    sections: &[OldMachineSection],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<OldMachine> {
    if report.is_subtree_valid(at) && !sections.iter().any(|old| old.role.is_control_plane()) {
        let error = ValueError::new("must list at least one old control plane");
        let hint = "list every old machine, including the machines that are already retired";
        report.reject_value(at, error.with_hint(hint));
    }
    let duplicate = || {
        ValueError::new("is already used by another old machine")
            .with_hint("list each old machine once")
    };
    let mut machines: Vec<OldMachine> = Vec::new();
    for (index, section) in sections.iter().enumerate() {
        let at = at.index(index);
        if let Err(error) = check_dns_subdomain(&section.name) {
            report.reject_value(&at.key("name"), error);
        } else if machines.iter().any(|other| other.name == section.name) {
            report.reject_value(&at.key("name"), duplicate());
        }
        if section.role == Role::Etcd {
            let error = ValueError::new("machines that run only etcd cannot be taken over");
            let hint = "remove the entry, and list the machine in cluster.etcd.external.endpoints";
            report.reject_value(&at.key("role"), error.with_hint(hint));
        }
        match parse_address(&section.address) {
            Ok(address) if machines.iter().any(|other| other.address == address) => {
                report.reject_value(&at.key("address"), duplicate());
            }
            Ok(address) => machines.push(OldMachine {
                name: section.name.clone(),
                address,
                role: section.role,
            }),
            Err(error) => report.reject_value(&at.key("address"), error),
        }
    }
    machines
}

fn parse_address(text: &str) -> Result<IpAddr, ValueError> {
    text.parse::<IpAddr>()
        .ok()
        .filter(|ip| !(ip.is_unspecified() || ip.is_multicast() || ip.is_loopback()))
        .ok_or_else(|| {
            ValueError::new(
                "is not an IP address at which other machines can reach the old machine",
            )
            .with_hint("use the INTERNAL-IP from: kubectl get nodes -o wide")
        })
}

fn parse_etcd_minor(text: Option<&str>, external_etcd: bool) -> Result<Option<u16>, ValueError> {
    const HINT: &str =
        "write the minor version of the old etcd members, such as etcdVersion: \"3.6\"";
    match (text, external_etcd) {
        (None, true) => Ok(None),
        (Some(_), true) => Err(ValueError::new(
            "has no effect with an external etcd, because no new machine runs etcd",
        )
        .with_hint("remove etcdVersion")),
        (None, false) => Err(ValueError::new(
            "is required, because new etcd members must run the same minor version as the old \
             members",
        )
        .with_hint(HINT)),
        (Some(text), false) => text
            .strip_prefix("3.")
            .and_then(|minor| minor.parse::<u16>().ok())
            .filter(|minor| text == format!("3.{minor}"))
            .map(Some)
            .ok_or_else(|| ValueError::new("is not an etcd minor version").with_hint(HINT)),
    }
}

#[cfg(test)]
mod tests {
    use crate::parse_and_validate;

    const DOCUMENT: &str = include_str!("../../tests/documents/accepted/takeover.yaml");

    #[test]
    fn invalid_takeover_is_rejected_at_the_field_that_causes_it() {
        let with_etcd = |etcd: &str| format!("  etcd: {etcd}\n  takeover:");
        let external = with_etcd("{external: {endpoints: ['https://192.0.2.5:2379']}}");
        let dedicated = with_etcd("{members: [192.0.2.5]}");
        for (from, to, expected) in [
            ("old2", "old1", "machines[1].name: is already used"),
            (
                "old2",
                "Old2",
                "machines[1].name: must not contain upper-case",
            ),
            ("2.12", "2.11", "machines[1].address: is already used"),
            (
                "192.0.2.12",
                "127.0.0.1",
                "machines[1].address: is not an IP",
            ),
            (
                "worker}",
                "etcd}",
                "machines[1].role: machines that run only etcd",
            ),
            (
                "controlplane}",
                "worker}",
                "machines: must list at least one",
            ),
            ("3.6", "3.6.5", "etcdVersion: is not an etcd minor version"),
            ("    etcdVersion: \"3.6\"\n", "", "etcdVersion: is required"),
            (
                "  takeover:",
                external.as_str(),
                "etcdVersion: has no effect",
            ),
            (
                "  takeover:",
                dedicated.as_str(),
                "members: dedicated etcd machines",
            ),
            (
                "  networkAddon: none\n",
                "",
                "networkAddon: the built-in pod network",
            ),
            (
                "  virtualIP: 192.0.2.100\n",
                "",
                "virtualIPReleased: is true",
            ),
        ] {
            let text = DOCUMENT.replace(from, to);
            let problems = parse_and_validate(text.as_bytes()).unwrap_err().to_string();
            assert!(problems.contains(expected), "{expected}: {problems}");
        }
    }
}
