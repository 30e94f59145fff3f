//! Finds out what the replacement of CoreDNS means for the Services and autoscalers around it.
//! Kubespray, for example, has the Service `coredns` instead of `kube-dns`, and a `dns-autoscaler`.

use machine_cluster::kube_objects::{name_of, pod_flags, text};
use machine_plan::render::{format_kind_and_name, is_dns_service_of};
use serde_json::Value;

/// The agent's DNS objects, and the existing objects that they affect.
pub(super) struct DnsReplacement<'a> {
    new_workload: &'a Value,
    new_service: &'a Value,
    /// The Deployments in `kube-system`.
    deployments: &'a [Value],
    /// The Services in all namespaces.
    services: &'a [Value],
}

impl<'a> DnsReplacement<'a> {
    /// Returns `None` if the `addons` do not include CoreDNS.
    pub(super) fn new(
        addons: &'a [Value],
        deployments: &'a [Value],
        services: &'a [Value],
    ) -> Option<Self> {
        let is_workload =
            |object: &&Value| object["apiVersion"] == "apps/v1" && name_of(object) == "coredns";
        Some(Self {
            new_workload: addons.iter().find(is_workload)?,
            new_service: addons
                .iter()
                .find(|object| format_kind_and_name(object) == "Service kube-system/kube-dns")?,
            deployments,
            services,
        })
    }

    /// Returns the reasons why the new CoreDNS could not serve the cluster.
    pub(super) fn conflicts(&self) -> Vec<String> {
        let mut found: Vec<_> = self
            .old_dns_services()
            .filter(|service| !is_dns_service_of(service, self.new_workload))
            .map(|service| {
                format!(
                    "the Service kube-system/{} would not select the new pods, whose only label \
                     is k8s-app=kube-dns",
                    name_of(service)
                )
            })
            .collect();
        let address = address_of(self.new_service);
        let holder = self.services.iter().find(|own| address_of(own) == address);
        if let Some(holder) = holder.filter(|_| self.adds_service()) {
            found.push(format!(
                "the Service {}/{} has the address {address}, which the new Service kube-dns needs",
                text(&holder["metadata"]["namespace"]),
                name_of(holder)
            ));
        }
        found
    }

    /// Describes the objects that remain beside the agent's objects.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut found = Vec::new();
        for service in self.old_dns_services().filter(|_| self.adds_service()) {
            found.push(format!(
                "finishing the takeover adds the Service kube-dns ({}) beside the Service {} \
                 ({}); do not delete the old Service, because kubelets or a node-local DNS cache \
                 may use its address",
                address_of(self.new_service),
                name_of(service),
                address_of(service)
            ));
        }
        let autoscalers = self.deployments.iter().filter(|deployment| {
            let flags = pod_flags(&deployment["spec"]["template"]);
            self.new_workload["kind"] == "DaemonSet"
                && flags.iter().any(|(name, value)| {
                    name == "target" && value.eq_ignore_ascii_case("deployment/coredns")
                })
        });
        found.extend(autoscalers.map(|autoscaler| {
            format!(
                "finishing the takeover replaces the Deployment coredns with a DaemonSet, so {0} \
                 has nothing left to scale; afterwards, run: kubectl -n kube-system delete \
                 deployment {0}",
                name_of(autoscaler)
            )
        }));
        found
    }

    /// Returns the Services that send DNS queries to the old CoreDNS pods.
    fn old_dns_services(&self) -> impl Iterator<Item = &'a Value> {
        let old = self
            .deployments
            .iter()
            .find(|own| name_of(own) == "coredns");
        self.system_services()
            .filter(move |service| old.is_some_and(|old| is_dns_service_of(service, old)))
    }

    fn adds_service(&self) -> bool {
        self.system_services()
            .all(|service| name_of(service) != "kube-dns")
    }

    fn system_services(&self) -> impl Iterator<Item = &'a Value> {
        self.services
            .iter()
            .filter(|service| service["metadata"]["namespace"] == "kube-system")
    }
}

fn address_of(service: &Value) -> &str {
    text(&service["spec"]["clusterIP"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the conflicts and the warnings for an old DNS Service and an autoscaler.
    fn evaluate(image: &str, name: &str, address: &str, label: &str) -> (String, String) {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\n\
             machine: {{role: controlplane, hostname: cp1}}\n\
             cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, \
             kubernetesVersion: v1.37.0, image: {image}}}\n"
        );
        let parsed = machine_config::parse_and_validate(text.as_bytes()).unwrap();
        let addons = machine_plan::render::addon_objects(&parsed.config);
        let labels = json!({ "k8s-app": label });
        let scaler =
            json!({ "containers": [{ "command": ["scale", "--target=Deployment/coredns"] }] });
        let deployments = [
            json!({ "metadata": { "name": "coredns" }, "spec": { "template": { "metadata": { "labels": labels } } } }),
            json!({ "metadata": { "name": "dns-autoscaler" }, "spec": { "template": { "spec": scaler } } }),
        ];
        let services = [json!({
            "metadata": { "name": name, "namespace": "kube-system" },
            "spec": { "clusterIP": address, "selector": labels, "ports": [{ "port": 53 }] },
        })];
        let replacement = DnsReplacement::new(&addons, &deployments, &services).unwrap();
        (
            replacement.conflicts().concat(),
            replacement.warnings().concat(),
        )
    }

    #[test]
    fn kubespray_service_keeps_working_and_the_leftovers_are_reported() {
        let (conflicts, warnings) = evaluate("embedded", "coredns", "10.96.0.3", "kube-dns");
        assert_eq!(conflicts, "");
        assert!(warnings.contains("kube-dns (10.96.0.10) beside the Service coredns (10.96.0.3)"));
        assert!(warnings.ends_with("delete deployment dns-autoscaler"));
    }

    #[test]
    fn kubeadm_service_and_an_autoscaler_that_keeps_its_target_need_no_message() {
        let found = evaluate("registry.k8s.io", "kube-dns", "10.96.0.10", "kube-dns");
        assert_eq!(found, (String::new(), String::new()));
    }

    #[test]
    fn service_with_another_selector_or_the_new_address_is_a_conflict() {
        for (address, label, expected) in [
            ("10.96.0.3", "coredns", "would not select the new pods"),
            ("10.96.0.10", "kube-dns", "has the address 10.96.0.10"),
        ] {
            let (conflicts, _) = evaluate("embedded", "coredns", address, label);
            assert!(conflicts.contains(expected), "{conflicts}");
        }
    }
}
