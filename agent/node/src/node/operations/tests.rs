//! Tests how machine operations (reboot, reset, upgrade) are accepted and stored.

use super::*;
use crate::durable::steps;
use machine_plan::provision::reset::ExtraWipeTargets;

struct Machine(tempfile::TempDir, Arc<Mutex<Vec<String>>>);

impl Machine {
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap(), Arc::default());
        for folder in ["run", "ledger"] {
            std::fs::create_dir(this.0.path().join(folder)).unwrap();
        }
        this
    }

    fn agent(&self) -> Arc<OperationStore> {
        let (events, root) = (Arc::clone(&self.1), self.0.path());
        OperationStore::new(
            &root.join("run"),
            &root.join("ledger"),
            Arc::new(move |_, message| events.lock().unwrap().push(message)),
        )
    }
}

fn operation(verb: MachineOperationKind, force: bool) -> MachineOperation {
    MachineOperation {
        id: verb.as_str().to_owned(),
        verb,
        force,
        ..MachineOperation::default()
    }
}

#[test]
fn reboot_and_reset_are_accepted_when_the_disk_is_not_writable() {
    for verb in [
        MachineOperationKind::Reboot,
        MachineOperationKind::Reset(ExtraWipeTargets::default()),
    ] {
        let machine = Machine::new();
        let agent = machine.agent();
        steps::record(0);
        let id = agent.submit(operation(verb, false));
        steps::recorded();
        assert_eq!(id.ok(), agent.current_operation().map(|open| open.id));
        assert!(
            agent.has_open_or_pending_operation()
                && machine.1.lock().unwrap()[0].starts_with("the operation may not survive")
        );
    }
}

#[test]
fn only_a_forced_reboot_postpones_a_pending_reset() {
    let machine = Machine::new();
    let agent = machine.agent();
    agent
        .submit(operation(
            MachineOperationKind::Reset(ExtraWipeTargets::default()),
            false,
        ))
        .unwrap();
    let upgrade = MachineOperationKind::Upgrade {
        version: "1.2.0".parse().unwrap(),
        works: Default::default(),
    };
    for refused in [
        operation(upgrade, true),
        operation(MachineOperationKind::Reboot, false),
    ] {
        assert_eq!(agent.submit(refused).unwrap_err().id, "reset");
    }
    agent
        .submit(operation(MachineOperationKind::Reboot, true))
        .unwrap();
    assert_eq!(machine.agent().current_operation().unwrap().id, "reboot");
    agent.remove("reboot").unwrap();
    assert_eq!(agent.current_operation().unwrap().id, "reset");
    agent.remove("reset").unwrap();
    assert!(
        !agent.has_open_or_pending_operation() && !machine.agent().has_open_or_pending_operation()
    );
}

/// The format must stay stable, because later releases read the record.
#[test]
fn reset_record_format_is_stable_and_a_truncated_record_is_ignored() {
    let text = r#"{"id":"reset-1","by":"admin","ordered_ms":1,"verb":{"reset":{"etcd":true,"disks":[{"serial":"S1","wwn":"","bytes":9}],"quick":false}},"force":false,"drain_seconds":60,"budget_seconds":600}"#;
    let machine = Machine::new();
    let path = machine.0.path().join("ledger").join(FILE);
    durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
    assert_eq!(
        serde_json::to_string(&machine.agent().current_operation().unwrap()).unwrap(),
        text
    );
    durable::write_atomically(&path, &text.as_bytes()[..90], 0o600).unwrap();
    assert_eq!(machine.agent().current_operation(), None);
    assert!(machine.1.lock().unwrap()[0].contains("ignoring the damaged operation record"));
}
