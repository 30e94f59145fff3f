//! Converts the state of etcd to JSON.

use machined_proto::v1::{EtcdMember, EtcdStatusResponse};
use serde_json::{Value, json};

pub(crate) fn member_to_json(member: &EtcdMember) -> serde_json::Value {
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "peerURLs": member.peer_urls,
        "learner": member.learner,
        "leader": member.leader,
        "appliedIndex": member.applied_index,
        "silent": member.silent,
    })
}

pub(crate) fn status_to_json(response: &EtcdStatusResponse) -> Value {
    let members = response.members.iter().map(|status| {
        let member = status.member.clone().unwrap_or_default();
        let mut value = member_to_json(&member);
        let more = json!({
            "version": status.version,
            "dbBytes": status.db_bytes,
            "dbBytesInUse": status.db_bytes_in_use,
            "quotaBytes": status.quota_bytes,
            "raftTerm": status.raft_term,
            "raftIndex": status.raft_index,
            "alarms": status.alarms,
            "errors": status.errors,
        });
        if let (Some(value), Value::Object(more)) = (value.as_object_mut(), more) {
            value.extend(more);
        }
        value
    });
    json!({ "members": members.collect::<Vec<_>>(), "unread": response.unread })
}
