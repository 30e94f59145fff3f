//! Interprets the output of `smartctl --json --info --health --attributes`.

use serde_json::Value;

use super::DiskHealthState::{self, Failing, Healthy, Warning};
use super::{HealthReading, NoReading};

/// The exit status for a device whose type smartctl cannot detect, such as a virtio disk.
const EXIT_UNKNOWN_DEVICE: u64 = 1;

/// The SCSI additional sense code of warnings. Failure predictions have another code.
const SCSI_WARNING: u64 = 0x0b;

/// The bits of the NVMe health log's critical warning.
const NVME_WARNINGS: [(u64, DiskHealthState, &str); 7] = [
    (0x01, Failing, "the spare capacity is below its threshold"),
    (0x02, Warning, "the temperature is outside its limits"),
    (0x04, Failing, "reliability is degraded"),
    (0x08, Failing, "the disk has become read-only"),
    (0x10, Failing, "the power loss protection has failed"),
    (0x20, Failing, "the persistent memory region is unreliable"),
    (0xc0, Warning, "an unknown NVMe critical warning is set"),
];

type Finding = (DiskHealthState, String);

/// Returns the reading in smartctl's output. The exit status is a bit mask that is also nonzero for
/// a failing disk, for past problems and for a rejected optional command, so it matters only if the
/// output has no verdict.
pub fn parse_smartctl(output: &str) -> Result<HealthReading, NoReading> {
    let json: Value = serde_json::from_str(output)
        .map_err(|error| NoReading::Failed(format!("smartctl printed invalid JSON: {error}")))?;
    let mut findings = match json["smart_status"]["passed"].as_bool() {
        Some(false) => failed_status_findings(&json["smart_status"]),
        // A SCSI device with SMART disabled always passes.
        Some(true) if json["smart_support"]["enabled"] != false => Vec::new(),
        _ => return Err(explain_missing_verdict(&json)),
    };
    findings.extend(ata_attributes(&json).filter_map(attribute_finding));

    let nvme = &json["nvme_smart_health_information_log"];
    let wear_percent = nvme["percentage_used"]
        .as_u64()
        .or(json["scsi_percentage_used_endurance_indicator"].as_u64());
    if let Some(percent @ 100..) = wear_percent {
        findings.push((
            Warning,
            format!("{percent}% of the rated write endurance is used"),
        ));
    }
    let pending_sectors = ata_count(&json, &["Current_Pending_Sector", "Pending_Sector_Count"]);
    if let Some(count @ 1..) = pending_sectors {
        findings.push((Warning, format!("unreadable sectors: {count}")));
    }
    // Devices without a sensor report 0.
    let temperature = json["temperature"]["current"]
        .as_i64()
        .filter(|degrees| *degrees != 0);
    Ok(HealthReading {
        state: findings
            .iter()
            .map(|(state, _)| *state)
            .max()
            .unwrap_or(Healthy),
        problems: findings.into_iter().map(|(_, text)| text).collect(),
        temperature_celsius: temperature.and_then(|degrees| i32::try_from(degrees).ok()),
        wear_percent,
        media_errors: nvme["media_errors"].as_u64().or(ata_count(
            &json,
            &["Reported_Uncorrect", "Uncorrectable_Error_Cnt"],
        )),
        reallocated_sectors: json["scsi_grown_defect_list"].as_u64().or(ata_count(
            &json,
            &["Reallocated_Sector_Ct", "Retired_Block_Count"],
        )),
        pending_sectors,
    })
}

fn failed_status_findings(status: &Value) -> Vec<Finding> {
    if let Some(bits @ 1..=0xff) = status["nvme"]["value"].as_u64() {
        let set = NVME_WARNINGS
            .into_iter()
            .filter(|(mask, ..)| bits & mask != 0);
        return set
            .map(|(_, state, text)| (state, text.to_owned()))
            .collect();
    }
    let scsi = &status["scsi"];
    let state = if scsi["asc"] == SCSI_WARNING {
        Warning
    } else {
        Failing
    };
    let text = scsi["ie_string"]
        .as_str()
        .unwrap_or("the SMART status predicts a failure");
    vec![(state, text.to_owned())]
}

fn ata_attributes(json: &Value) -> impl Iterator<Item = &Value> {
    json["ata_smart_attributes"]["table"]
        .as_array()
        .into_iter()
        .flatten()
}

fn attribute_finding(attribute: &Value) -> Option<Finding> {
    let name = attribute["name"].as_str()?;
    let state = if attribute["flags"]["prefailure"] == true {
        Failing
    } else {
        Warning
    };
    (attribute["when_failed"] == "now").then(|| {
        (
            state,
            format!("SMART attribute {name} has reached its threshold"),
        )
    })
}

/// Vendors reuse attribute numbers and pack several counters into a raw value, so this uses the name
/// and the text that smartctl derives from its built-in drive database.
fn ata_count(json: &Value, names: &[&str]) -> Option<u64> {
    let attribute = ata_attributes(json)
        .find(|attribute| names.contains(&attribute["name"].as_str().unwrap_or_default()))?;
    attribute["raw"]["string"]
        .as_str()?
        .split([' ', '/'])
        .next()?
        .parse()
        .ok()
}

fn explain_missing_verdict(json: &Value) -> NoReading {
    let messages = json["smartctl"]["messages"]
        .as_array()
        .into_iter()
        .flatten();
    let messages: Vec<_> = messages
        .filter_map(|message| message["string"].as_str())
        .collect();
    let mentions = |text: &str| messages.iter().any(|message| message.contains(text));
    let unsupported = |why: &str| NoReading::Unsupported(why.to_owned());
    let (status, support) = (&json["smartctl"]["exit_status"], &json["smart_support"]);
    if mentions("Device is in SLEEP mode") {
        // smartctl assumes this mode whenever the check fails, as it does on a dead disk.
        NoReading::PowerModeUnknown
    } else if mentions("Device is in ") {
        NoReading::Standby
    } else if ["-d megaraid", "-d cciss", "-d 3ware"]
        .into_iter()
        .any(mentions)
    {
        unsupported("the device is a volume of a RAID controller")
    } else if *status == EXIT_UNKNOWN_DEVICE || support["available"] == false {
        unsupported("the device or its adapter does not support SMART")
    } else if support["enabled"] == false {
        unsupported("SMART is disabled on the device")
    } else if let Some(message) = messages.last() {
        NoReading::Failed((*message).to_owned())
    } else {
        NoReading::Failed(format!("smartctl exited with status {status}"))
    }
}
