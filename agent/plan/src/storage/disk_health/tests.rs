use serde_json::{Value, json};

use super::DiskHealthState::{Failing, Healthy, Unknown, Unsupported, Warning};
use super::*;

fn parse(output: Value) -> Result<HealthReading, NoReading> {
    parse_smartctl(&output.to_string())
}

fn nvme(bits: u8, wear: u8) -> Result<HealthReading, NoReading> {
    parse(json!({
        "smart_status": {"passed": bits == 0, "nvme": {"value": bits}},
        "nvme_smart_health_information_log": {"percentage_used": wear, "media_errors": 3},
        "temperature": {"current": 41},
    }))
}

fn refusal(status: u8, message: &str) -> Result<HealthReading, NoReading> {
    parse(json!({"smartctl": {"exit_status": status, "messages": [{"string": message}]}}))
}

#[test]
fn nvme_heat_and_wear_are_warnings_and_damage_is_failing() {
    for (bits, wear, state) in [
        (0, 99, Healthy),
        (0, 100, Warning),
        (2, 0, Warning),
        (0x80, 0, Warning),
        (1, 0, Failing),
        (6, 0, Failing),
        (8, 0, Failing),
        (0x10, 255, Failing),
    ] {
        let reading = nvme(bits, wear).unwrap();
        assert_eq!(reading.state, state, "{bits} {wear}");
        assert_eq!(reading.problems.is_empty(), state == Healthy);
        assert_eq!(
            (reading.media_errors, reading.temperature_celsius),
            (Some(3), Some(41))
        );
    }
}

#[test]
fn only_current_ata_problems_count_whatever_the_exit_status() {
    for (name, when_failed, prefailure, state) in [
        ("Reallocated_Sector_Ct", "", true, Healthy),
        ("Reallocated_Sector_Ct", "now", true, Failing),
        ("Airflow_Temperature_Cel", "past", false, Healthy),
        ("Airflow_Temperature_Cel", "now", false, Warning),
        ("Current_Pending_Sector", "", false, Warning),
        ("Not_In_Use", "", false, Healthy),
    ] {
        let reading = parse(json!({
            "smartctl": {"exit_status": 36},
            "smart_status": {"passed": true},
            "ata_smart_attributes": {"table": [{
                "name": name, "when_failed": when_failed, "flags": {"prefailure": prefailure},
                "raw": {"value": 65543, "string": "7 (0 1)"},
            }]},
        }))
        .unwrap();
        assert_eq!(reading.state, state, "{name} {when_failed}");
        assert_eq!(
            reading.reallocated_sectors,
            name.starts_with("Reallocated").then_some(7)
        );
    }
}

#[test]
fn failed_status_is_failing_unless_it_is_a_scsi_warning() {
    for (status, state) in [
        (json!({"passed": false}), Failing),
        (json!({"passed": false, "scsi": {"asc": 0x5d}}), Failing),
        (json!({"passed": false, "scsi": {"asc": 0x0b}}), Warning),
    ] {
        assert_eq!(parse(json!({"smart_status": status})).unwrap().state, state);
    }
}

#[test]
fn query_without_a_verdict_never_clears_a_failure_or_invents_health() {
    let disabled = json!({"smart_support": {"enabled": false}, "smart_status": {"passed": true}});
    for (result, at_first, after_healthy) in [
        (
            refusal(2, "Device is in STANDBY mode, exit(2)"),
            Unknown,
            Healthy,
        ),
        (
            refusal(2, "Device is in SLEEP mode, exit(2)"),
            Unknown,
            Warning,
        ),
        (
            refusal(1, "Unable to detect device type"),
            Unsupported,
            Warning,
        ),
        (
            refusal(2, "try adding '-d megaraid,N'"),
            Unsupported,
            Warning,
        ),
        (refusal(2, "Input/output error"), Unknown, Warning),
        (
            parse(json!({"smart_support": {"available": false}})),
            Unsupported,
            Warning,
        ),
        (parse(disabled), Unsupported, Warning),
        (parse_smartctl("{\"smart"), Unknown, Warning),
        (parse_smartctl("[]"), Unknown, Warning),
        (Err(NoReading::TimedOut), Warning, Warning),
    ] {
        let mut disk = DiskHealth::default();
        disk.record(result.clone(), 1);
        assert_eq!(disk.state(), at_first, "{result:?}");
        assert!(!disk.message().is_empty());
        for (bits, state) in [(0, after_healthy), (4, Failing)] {
            disk.record(nvme(bits, 0), 2);
            disk.record(result.clone(), 3);
            assert_eq!(
                (disk.state(), disk.read_at_ms),
                (state, Some(2)),
                "{result:?}"
            );
        }
        disk.record(nvme(0, 0), 4);
        assert_eq!((disk.state(), disk.message()), (Healthy, String::new()));
    }
}

#[test]
fn replacement_disk_does_not_inherit_a_failure() {
    let mut previous = [DiskHealth::find_or_new(&[], "/dev/sda", "M", "old")];
    previous[0].record(nvme(4, 0), 1);
    let state = |serial| DiskHealth::find_or_new(&previous, "/dev/sda", "M", serial).state();
    assert_eq!(["old", "new"].map(state), [Failing, Unknown]);
}
