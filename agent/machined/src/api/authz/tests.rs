//! Tests which role may call each API method.

use prost::Message;
use prost_types::FileDescriptorSet;

use super::*;
use crate::api::peer::PeerIdentity;

fn methods() -> Vec<String> {
    let mut found = Vec::new();
    for bytes in [
        machined_proto::DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
    ] {
        for file in FileDescriptorSet::decode(bytes).unwrap().file {
            for service in &file.service {
                let of = |m: &prost_types::MethodDescriptorProto| {
                    format!("/{}.{}/{}", file.package(), service.name(), m.name())
                };
                found.extend(service.method.iter().map(of));
            }
        }
    }
    found
}

fn peer(role: Option<Role>) -> Peer {
    let identity = PeerIdentity {
        name: "somebody".to_owned(),
        role,
        ..PeerIdentity::default()
    };
    Peer::new(([127, 0, 0, 1], 1).into(), Some(identity), [0; 32])
}

/// Lists the role of every method a second time, so that a new method or a changed role fails this
/// test until someone decides who may call the method.
#[test]
fn every_method_has_the_role_stated_here() {
    let stated = |path: &str| {
        let (service, method) = path[1..].split_once('/').unwrap();
        match (service, method) {
            ("grpc.health.v1.Health", _) => Access::Authenticated,
            ("machine.v1.EnrolmentService", "Prove" | "Enrol" | "Install") => ADMIN,
            (
                "machine.v1.MachineService",
                "Version" | "Status" | "Inspect" | "Events" | "ListServices" | "ListGenerations"
                | "EtcdMembers" | "EtcdStatus" | "EtcdBackups",
            ) => READER,
            (
                "machine.v1.MachineService",
                "Logs"
                | "Dmesg"
                | "RestartService"
                | "Reboot"
                | "Shutdown"
                | "CancelOrder"
                | "PreviewDrain"
                | "EtcdForfeitLeadership"
                | "EtcdDefragment",
            ) => OPERATOR,
            (
                "machine.v1.MachineService",
                "ApplyConfig" | "ConfirmConfig" | "GetConfig" | "RollbackConfig" | "Bootstrap"
                | "Kubeconfig" | "EtcdRemoveMember" | "EtcdSnapshot" | "EtcdBackup" | "EtcdAlarms"
                | "EtcdLeave" | "EtcdJoin" | "EtcdRecover" | "CreateToken" | "ListTokens"
                | "DeleteToken" | "PrepareUpgrade" | "Upgrade" | "CheckRollback" | "RaiseMinor"
                | "Reset" | "DeleteNode",
            ) => ADMIN,
            ("machine.v1.MachineService", "SignCertificate") => Access::Machine,
            ("machine.v1.MachineService", "GetMinors")
            | ("machine.v1.RolloutService", "GetRollout") => READER,
            ("machine.v1.RolloutService", "PauseRollout" | "AbortRollout") => OPERATOR,
            ("machine.v1.RolloutService", "StartRollout" | "ResumeRollout" | "GetRelease") => ADMIN,
            _ => panic!("{path}: add the role that may call this method to this test"),
        }
    };
    let methods = methods();
    assert!(methods.len() >= 19, "{methods:?}");
    for path in methods {
        assert_eq!(required(&path), stated(&path), "{path}");
    }
}

#[test]
fn the_table_names_methods_that_exist() {
    let methods = methods();
    for (path, _) in TABLE {
        let known = methods.iter().any(|m| m == path) || path.starts_with("/grpc.reflection.v1.");
        let known = known || super::super::metrics::is_plain(path);
        assert!(known, "{path} is not an API method");
    }
}

#[test]
fn what_is_not_listed_is_the_admins() {
    for path in [
        "/",
        "",
        "/machine.v1.MachineService/status",
        "/machine.v1.MachineService/New",
    ] {
        assert!(
            check(Some(&peer(Some(Role::Operator))), path).is_err(),
            "{path}"
        );
        assert!(
            check(Some(&peer(Some(Role::Admin))), path).is_ok(),
            "{path}"
        );
    }
}

#[test]
fn greater_roles_may_do_what_lesser_ones_may() {
    let status = "/machine.v1.MachineService/Status";
    let reboot = "/machine.v1.MachineService/Reboot";
    let apply = "/machine.v1.MachineService/ApplyConfig";
    let health = "/grpc.health.v1.Health/Check";
    let may = |role, path| check(Some(&peer(role)), path).is_ok();
    let row = |role| [health, status, reboot, apply].map(|path| may(role, path));
    assert_eq!(row(None), [true, false, false, false]);
    assert_eq!(row(Some(Role::Reader)), [true, true, false, false]);
    assert_eq!(row(Some(Role::Operator)), [true, true, true, false]);
    assert_eq!(row(Some(Role::Admin)), [true, true, true, true]);
    assert_eq!(
        check(None, health).unwrap_err().code(),
        tonic::Code::Unauthenticated
    );
    let stranger = Peer::new(([127, 0, 0, 1], 1).into(), None, [0; 32]);
    stranger.set_proved();
    assert!(
        check(Some(&stranger), health).is_err(),
        "the enrolment code must not replace a client certificate"
    );
}

#[test]
fn the_greatest_organization_counts() {
    assert_eq!(
        Role::of(["machined:reader", "machined:operator"]),
        Some(Role::Operator)
    );
    assert_eq!(
        Role::of(["machined:node", "system:masters", "Machined:Admin"]),
        None
    );
}

#[test]
fn the_threat_model_says_who_may_call_what() {
    let rows = [
        (
            "any certificate issued by the machine CA",
            Access::Authenticated,
        ),
        ("a machine of the cluster", Access::Machine),
        ("reader", READER),
        ("operator: also", OPERATOR),
        ("admin: also", ADMIN),
    ];
    let mut table = "| who | calls |\n|---|---|\n".to_owned();
    let methods = methods();
    let others = TABLE.iter().map(|(path, _)| (*path).to_owned());
    let all = others.filter(|path| !methods.contains(path));
    let all: Vec<_> = methods.iter().cloned().chain(all).collect();
    for (who, access) in rows {
        let its = all.iter().filter(|path| required(path) == access);
        let its = its.filter(|path| !path.contains("EnrolmentService"));
        let its = its.map(|path| match path.rsplit_once('/') {
            Some((service, method)) if service.contains('.') => method.to_owned(),
            _ => path.clone(),
        });
        let its: std::collections::BTreeSet<_> = its.collect();
        let its: Vec<_> = its.iter().map(|one| format!("`{one}`")).collect();
        table += &format!("| {who} | {} |\n", its.join(", "));
    }
    machine_node::testing::stands_in_the_manual("threat-model.md", "roles", &table);
}
