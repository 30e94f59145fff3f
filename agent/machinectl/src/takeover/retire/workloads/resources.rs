//! Adds up resource requests as the scheduler does.

use std::collections::BTreeMap;

use machine_cluster::kube_objects::{items, text};
use serde_json::Value;

/// Amounts by resource name, in thousandths of the resource's unit.
#[derive(Debug, Clone, Default)]
pub(super) struct Resources<'a>(BTreeMap<&'a str, f64>);

impl<'a> Resources<'a> {
    /// Reads a mapping of resource names to quantities.
    pub(super) fn parse(list: &'a Value) -> Self {
        let entries = list.as_object().into_iter().flatten();
        let amounts = entries
            .filter_map(|(name, quantity)| Some((name.as_str(), parse_quantity(text(quantity))?)));
        Self(amounts.collect())
    }

    /// Returns the pod's effective requests, including its place among a Node's `pods`.
    pub(super) fn requested_by(pod: &'a Value) -> Self {
        let spec = &pod["spec"];
        let requests = |owner: &'a Value| Self::parse(&owner["resources"]["requests"]);
        let (mut total, mut init_peak) = (Self::default(), Self::default());
        for container in items(&spec["initContainers"]) {
            let mut running = total.clone();
            running.combine(&requests(container), |a, b| a + b);
            init_peak.combine(&running, f64::max);
            // A sidecar keeps running beside all later containers.
            if container["restartPolicy"] == "Always" {
                total = running;
            }
        }
        for container in items(&spec["containers"]) {
            total.combine(&requests(container), |a, b| a + b);
        }
        total.combine(&init_peak, f64::max);
        total.combine(&requests(spec), |_, pod_level| pod_level);
        total.combine(&Self::parse(&spec["overhead"]), |a, b| a + b);
        total.0.insert("pods", 1000.0);
        total
    }

    /// Subtracts `used`, down to zero.
    pub(super) fn subtract(&mut self, used: &Self) {
        self.combine(used, |free, used| (free - used).max(0.0));
    }

    /// Drops the resources that `known` lacks.
    pub(super) fn restrict_to(&mut self, known: &Self) {
        self.0.retain(|name, _| known.0.contains_key(name));
    }

    pub(super) fn amount(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// Returns the resources with an amount above zero.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        let positive = self.0.iter().filter(|(_, amount)| **amount > 0.0);
        positive.map(|(name, _)| *name)
    }

    fn combine(&mut self, other: &Self, operation: fn(f64, f64) -> f64) {
        for (name, amount) in &other.0 {
            let own = self.0.entry(*name).or_default();
            *own = operation(*own, *amount);
        }
    }
}

/// Returns a Kubernetes quantity, such as `250m` or `2Gi`, in thousandths.
fn parse_quantity(quantity: &str) -> Option<f64> {
    let number = quantity.trim_end_matches(char::is_alphabetic);
    let suffix = quantity.strip_prefix(number)?;
    let (base, prefix) = match suffix.strip_suffix('i') {
        Some(prefix) => (1024_f64, prefix),
        None => (1000_f64, suffix),
    };
    let exponent = match prefix {
        "n" => -3,
        "u" => -2,
        "m" => -1,
        "" => 0,
        "k" | "K" => 1,
        "M" => 2,
        "G" => 3,
        "T" => 4,
        "P" => 5,
        "E" => 6,
        _ => return None,
    };
    Some((number.parse::<f64>().ok()? * base.powi(exponent) * 1000.0).round())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_are_read_in_every_notation() {
        for (quantity, expected) in [
            ("250m", Some(250.0)),
            ("1.5", Some(1500.0)),
            ("2Ki", Some(2_048_000.0)),
            ("1M", Some(1e9)),
            ("12e3", Some(12e6)),
            ("1x", None),
            ("", None),
        ] {
            assert_eq!(parse_quantity(quantity), expected, "{quantity}");
        }
    }

    #[test]
    fn sidecars_add_to_the_request_and_init_containers_only_raise_the_peak() {
        let container = |cpu: &str| json!({ "resources": { "requests": { "cpu": cpu } } });
        let mut sidecar = container("100m");
        sidecar["restartPolicy"] = "Always".into();
        for (init, expected) in [("200m", 610.0), ("2", 2110.0)] {
            let pod = json!({ "spec": {
                "initContainers": [sidecar, container(init)],
                "containers": [container("200m"), container("300m")],
                "overhead": { "cpu": "10m" },
            } });
            assert_eq!(Resources::requested_by(&pod).amount("cpu"), expected);
        }
    }
}
