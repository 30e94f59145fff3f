//! Converts a machine's status, version, services and config generations to JSON.

use machine_config::Architecture;
use machined_proto::v1::{Generation, Service, StatusResponse, VersionResponse};
use serde_json::{Value, json};

use crate::{reports, time};

pub(crate) fn generation_to_json(generation: &Generation) -> Value {
    json!({
        "number": generation.number,
        "current": generation.current,
        "state": generation.state,
        "accepted": time::format_timestamp(generation.accepted_ms),
        "by": generation.by,
        "digest": generation.digest,
    })
}

pub(crate) fn service_to_json(service: &Service) -> serde_json::Value {
    json!({
        "name": service.name,
        "activeState": service.active_state,
        "subState": service.sub_state,
        "result": service.result,
        "restarts": service.restarts,
    })
}

/// Converts a machine's status to its `-o json` form.
pub(crate) fn status_to_json(status: &StatusResponse) -> Value {
    let stages = status.stages.iter().map(|stage| {
        json!({
            "name": stage.name, "verdict": stage.verdict, "message": stage.message,
            "cause": stage.cause, "nextStep": stage.next_step,
        })
    });
    let conditions = status.conditions.iter().map(|condition| {
        json!({
            "name": condition.name,
            "object": condition.object,
            "message": condition.message,
            "nextStep": condition.next_step,
            "since": time::format_timestamp(condition.since_ms),
            "log": condition.log,
        })
    });
    let encrypted_volumes = status.encrypted_volumes.iter().map(|volume| {
        let mut words = volume.unlocked_by.split(' ');
        let (method, thumbprints) = (words.next(), words.collect::<Vec<_>>());
        json!({ "name": volume.name, "unlockedBy": method, "recoveryKeyId": volume.recovery_key_id, "tangThumbprints": thumbprints })
    });
    json!({
        "hostname": status.hostname,
        "role": status.role,
        "generation": status.generation,
        "lookedAt": status.looked_at,
        "system": status.system.as_ref().map(|system| json!({
            "running": system.running,
            "other": system.other,
            "tried": system.tried,
            "state": system.state,
            "message": system.message,
            "since": time::format_timestamp(system.since_ms),
        })),
        "encryptedVolumes": encrypted_volumes.collect::<Vec<_>>(),
        "settled": status.settled,
        "nodeReady": status.node_ready,
        "stages": stages.collect::<Vec<_>>(),
        "conditions": conditions.collect::<Vec<_>>(),
        "looks": status.looks,
        "lastEvent": status.last_event,
        "revertAt": time::format_timestamp(status.revert_at_ms),
        "nextBoot": status.next_boot,
        "rollout": status.rollout.as_ref().map(reports::rollout::to_json_without_machines),
        "goingDown": status.going_down,
        "order": status.order.as_ref().map(|operation| json!({
            "id": operation.id, "verb": operation.verb, "by": operation.by, "since": time::format_timestamp(operation.ordered_ms),
        })),
    })
}

pub(crate) fn version_to_json(response: &VersionResponse) -> Value {
    json!({
        "version": response.version,
        "systemVersion": response.system_version,
        "hostname": response.hostname,
        "role": response.role,
        "kubernetesVersion": response.kubernetes_version,
        "os": response.os,
        "kernel": response.kernel,
        "architecture": Architecture::from_features(&response.features),
        "bootId": response.boot_id,
    })
}
