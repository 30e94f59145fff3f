//! Adds the disks' health to the report of `host disks`.

use machined_proto::v1::{GetHostDisksResponse, HostDiskHealth};

use super::text::table;
use super::{HostReport, views};
use crate::failure::Failure;

/// Builds the report. The disks are listed even if their health is unavailable, as on an older agent.
pub(super) fn report(
    mut response: GetHostDisksResponse,
    health: Result<Vec<HostDiskHealth>, Failure>,
) -> HostReport {
    let mut health = health.unwrap_or_else(|failure| {
        if !failure.unimplemented {
            response.warnings.push(format!(
                "cannot read the disks' health: {}",
                failure.message
            ));
        }
        Vec::new()
    });
    // A disk may have been replaced since the last check.
    health.retain(|checked| {
        response
            .disks
            .iter()
            .any(|disk| disk.device == checked.device && disk.serial == checked.serial)
    });
    let mut report = HostReport::new(response, views::disks);
    report.value["health"] = serde_json::json!(health);
    if !health.is_empty() {
        report.text.push('\n');
        report.text.push_str(&format_health(&health));
    }
    report
}

fn format_health(health: &[HostDiskHealth]) -> String {
    let rows = health.iter().map(|disk| {
        [
            disk.device.clone(),
            disk.state.clone(),
            disk.temperature_celsius
                .map(|degrees| format!("{degrees} C"))
                .unwrap_or_default(),
            disk.wear_percent
                .map(|percent| format!("{percent}%"))
                .unwrap_or_default(),
            disk.message.clone(),
        ]
    });
    table(["DISK", "HEALTH", "TEMPERATURE", "WEAR", "NOTE"], rows)
}

#[cfg(test)]
mod tests {
    use machined_proto::v1::HostDisk;

    use super::*;

    fn one_disk() -> GetHostDisksResponse {
        GetHostDisksResponse {
            disks: vec![HostDisk {
                device: "/dev/sda".to_owned(),
                serial: "attached".to_owned(),
                ..HostDisk::default()
            }],
            ..GetHostDisksResponse::default()
        }
    }

    #[test]
    fn disks_are_listed_without_health_and_an_older_agent_causes_no_warning() {
        for (unimplemented, warnings) in [(true, 0), (false, 1)] {
            let failure = Failure {
                unimplemented,
                ..Failure::failed("refused")
            };
            let report = report(one_disk(), Err(failure));
            assert_eq!(report.text, views::disks(&one_disk()));
            assert_eq!(report.warnings().count(), warnings);
        }
    }

    #[test]
    fn health_is_shown_only_for_the_disk_that_was_checked() {
        for (serial, shown) in [("attached", true), ("removed", false)] {
            let health = HostDiskHealth {
                device: "/dev/sda".to_owned(),
                serial: serial.to_owned(),
                state: "failing".to_owned(),
                ..HostDiskHealth::default()
            };
            let report = report(one_disk(), Ok(vec![health]));
            assert_eq!(report.text.contains("failing"), shown);
            assert_eq!(report.value["health"][0]["state"] == "failing", shown);
        }
    }
}
