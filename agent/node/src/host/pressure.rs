//! Reads the kernel's pressure stall information (PSI): how long tasks have waited for CPU, I/O and
//! memory.

/// The total time that tasks have waited for one resource since boot.
#[derive(Debug, Clone, PartialEq)]
pub struct ResourcePressure {
    /// The resource's name: `cpu`, `io` or `memory`.
    pub resource: &'static str,
    /// The seconds during which at least one task waited (PSI `some`).
    pub waiting: f64,
    /// The seconds during which all non-idle tasks waited (PSI `full`).
    pub stalled: f64,
}

/// Reads the pressure of each resource that this kernel tracks.
pub fn read_pressure() -> Vec<ResourcePressure> {
    let read_resource = |resource| {
        let text = std::fs::read_to_string(format!("/proc/pressure/{resource}")).ok()?;
        parse_pressure(resource, &text)
    };
    ["cpu", "io", "memory"]
        .into_iter()
        .filter_map(read_resource)
        .collect()
}

/// Parses lines such as `some avg10=0.00 avg60=0.00 avg300=0.00 total=123456`, and the same for
/// `full`. The totals are in microseconds.
fn parse_pressure(resource: &'static str, text: &str) -> Option<ResourcePressure> {
    let total = |prefix: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(prefix))?;
        let total: f64 = line.rsplit_once("total=")?.1.parse().ok()?;
        Some(total / 1e6)
    };
    Some(ResourcePressure {
        resource,
        waiting: total("some ")?,
        // Some kernels have no `full` line for the CPU.
        stalled: total("full ").unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_stall_totals_are_converted_to_seconds() {
        let text =
            "some avg10=0.00 avg60=0.00 avg300=0.00 total=2500000\nfull avg10=0.00 total=1000000\n";
        let expected = ResourcePressure {
            resource: "io",
            waiting: 2.5,
            stalled: 1.0,
        };
        assert_eq!(parse_pressure("io", text), Some(expected));
        assert_eq!(parse_pressure("io", ""), None);
    }
}
