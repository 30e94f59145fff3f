//! Tests how machine operations (reboot, reset, upgrade) are accepted and stored.

use super::*;
use crate::durable::steps;
use machine_plan::reset::Wipe;

struct Machine(tempfile::TempDir, Arc<Mutex<Vec<String>>>);

impl Machine {
    fn new() -> Self {
        let this = Self(tempfile::tempdir().unwrap(), Arc::default());
        for folder in ["run", "ledger"] {
            std::fs::create_dir(this.0.path().join(folder)).unwrap();
        }
        this
    }

    fn agent(&self) -> Arc<Orders> {
        let (told, root) = (Arc::clone(&self.1), self.0.path());
        Orders::new(
            &root.join("run"),
            &root.join("ledger"),
            Arc::new(move |_, what| told.lock().unwrap().push(what)),
        )
    }
}

fn order(verb: MachineVerb, force: bool) -> MachineOrder {
    MachineOrder {
        id: verb.word().to_owned(),
        verb,
        force,
        ..MachineOrder::default()
    }
}

#[test]
fn a_disk_that_takes_nothing_prevents_no_order() {
    for verb in [MachineVerb::Reboot, MachineVerb::Reset(Wipe::default())] {
        let machine = Machine::new();
        let agent = machine.agent();
        steps::record(0);
        let id = agent.give(order(verb, false));
        steps::recorded();
        assert_eq!(id.ok(), agent.open().map(|open| open.id));
        assert!(agent.in_progress() && machine.1.lock().unwrap()[0].starts_with("the operation may not survive"));
    }
}

#[test]
fn a_forced_reboot_puts_a_reset_off_and_no_upgrade_does() {
    let machine = Machine::new();
    let agent = machine.agent();
    agent
        .give(order(MachineVerb::Reset(Wipe::default()), false))
        .unwrap();
    let upgrade = MachineVerb::Upgrade {
        version: "1.2.0".parse().unwrap(),
        works: Default::default(),
    };
    for refused in [order(upgrade, true), order(MachineVerb::Reboot, false)] {
        assert_eq!(agent.give(refused), Err("reset".to_owned()));
    }
    agent.give(order(MachineVerb::Reboot, true)).unwrap();
    assert_eq!(machine.agent().open().unwrap().id, "reboot");
    agent.forget("reboot").unwrap();
    assert_eq!(agent.open().unwrap().id, "reset");
    agent.forget("reset").unwrap();
    assert!(!agent.in_progress() && !machine.agent().in_progress());
}

/// The format must stay stable, because later releases read the record.
#[test]
fn the_record_of_a_reset_has_this_form_and_a_damaged_one_wipes_nothing() {
    let text = r#"{"id":"reset-1","by":"admin","ordered_ms":1,"verb":{"reset":{"etcd":true,"disks":[{"serial":"S1","wwn":"","bytes":9}],"quick":false}},"force":false,"drain_seconds":60,"budget_seconds":600}"#;
    let machine = Machine::new();
    let path = machine.0.path().join("ledger").join(FILE);
    durable::replace(&path, text.as_bytes(), 0o600).unwrap();
    assert_eq!(
        serde_json::to_string(&machine.agent().open().unwrap()).unwrap(),
        text
    );
    durable::replace(&path, &text.as_bytes()[..90], 0o600).unwrap();
    assert_eq!(machine.agent().open(), None);
    assert!(machine.1.lock().unwrap()[0].contains("ignoring the damaged operation record"));
}
