//! One scenario for each action that changes the local machine. The real planner derives the action
//! from the disk contents; observations of other components are mocked.

use std::path::Path;
use std::time::Duration;

use machine_config::ComponentKind;
use machine_plan::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use machine_plan::etcd::operation::{EtcdOperationKind, RecoverySource};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::{DesiredState, objects_digest};
use machine_plan::reconcile::extra_settings::LastGoodExtraSettings;
use machine_plan::reconcile::observed::{
    ComponentCrashLoop, ExtraSettingsTrialProgress, ObservedExtraSettings, ObservedPeerNode,
    ObservedState,
};
use machine_plan::reconcile::stage::Stage;

use super::machine::{Agent, MockObservations, STATE, document, with_virtual_ip};
use crate::durable::{self, steps};
use crate::testing::cluster;

/// The setup that makes the planner produce one action, and the properties of that action.
pub(super) struct Scenario {
    /// The stage that plans the action.
    pub(super) stage: Stage,
    /// The action's kind.
    pub(super) kind: &'static str,
    pub(super) document: fn() -> String,
    /// Prepares the disk before the first reconcile pass.
    pub(super) prepare: fn(&Agent),
    /// A unit that is started before the first reconcile pass.
    pub(super) running_unit: Option<&'static str>,
    /// A unit that fails after the stage has settled.
    pub(super) failing_unit: Option<&'static str>,
    /// Changes the disk after the stage has settled, before the reconcile passes that lead to the
    /// action.
    pub(super) change_after_settling: Option<fn()>,
    pub(super) mock_observations: MockObservations,
    /// Whether the action has several steps, so that a crash can interrupt it.
    pub(super) has_steps: bool,
    /// Whether a completed action survives a power cut, and so must not be planned again.
    pub(super) survives_power_cut: bool,
    /// Whether the action writes different bytes each time.
    pub(super) random_output: bool,
}

const fn scenario(kind: &'static str, stage: Stage) -> Scenario {
    Scenario {
        stage,
        kind,
        document,
        prepare: |_| {},
        running_unit: None,
        failing_unit: None,
        change_after_settling: None,
        mock_observations: |_, _| {},
        has_steps: true,
        survives_power_cut: false,
        random_output: false,
    }
}

pub(super) const fn write_file() -> Scenario {
    Scenario {
        // On a control plane, kubelet needs a static pod manifest to run.
        mock_observations: |desired, observed| {
            let manifest = desired.etcd.start.as_ref().unwrap().path.clone();
            let there = Probe::Unreadable("mocked".to_owned());
            observed.host.files.insert(manifest, there);
        },
        // kubelet's files are on persistent storage.
        survives_power_cut: true,
        ..scenario("WriteFile", Stage::Kubelet)
    }
}

pub(super) const fn remove_file() -> Scenario {
    Scenario {
        prepare: |_| {
            put(
                "/etc/containerd/certs.d/old.example/hosts.toml",
                machine_plan::render::MANAGED_HOSTS_TOML_HEADER,
            )
        },
        ..scenario("RemoveFile", Stage::Runtime)
    }
}

pub(super) const fn set_hostname() -> Scenario {
    Scenario {
        has_steps: false,
        ..scenario("SetHostname", Stage::Host)
    }
}

pub(super) const fn issue_leaf() -> Scenario {
    Scenario {
        random_output: true,
        survives_power_cut: true,
        ..scenario("IssueLeaf", Stage::Certs)
    }
}

pub(super) const fn restart_unit() -> Scenario {
    scenario("RestartUnit", Stage::Runtime)
}

pub(super) const fn reload_unit() -> Scenario {
    Scenario {
        change_after_settling: Some(|| {
            put("/etc/systemd/network/10-machined-old.network", "old");
            put("/run/machined/units/systemd-networkd.service", "old");
        }),
        ..scenario("ReloadUnit", Stage::Host)
    }
}

pub(super) const fn start_unit() -> Scenario {
    Scenario {
        failing_unit: Some("containerd.service"),
        ..scenario("StartUnit", Stage::Runtime)
    }
}

pub(super) const fn stop_unit() -> Scenario {
    Scenario {
        prepare: |_| {
            put("/etc/keepalived/keepalived.conf", "old");
            put("/run/machined/units/keepalived.service", "old");
        },
        running_unit: Some("keepalived.service"),
        ..scenario("StopUnit", Stage::Endpoint)
    }
}

pub(super) const fn keep_control_planes() -> Scenario {
    Scenario {
        document: with_virtual_ip,
        mock_observations: |_, observed| {
            observed.kube.peers = Probe::Seen([peer("cp2", 16)].into());
        },
        survives_power_cut: true,
        ..scenario("KeepControlPlanes", Stage::Endpoint)
    }
}

pub(super) const fn store_peer_addresses() -> Scenario {
    Scenario {
        mock_observations: |_, observed| {
            observed.kube.peers = Probe::Seen([peer("w1", 17)].into());
        },
        survives_power_cut: true,
        ..scenario("StorePeerAddresses", Stage::Firewall)
    }
}

pub(super) const fn set_routes() -> Scenario {
    Scenario {
        mock_observations: |_, observed| {
            observed.kube.peers = Probe::Seen([peer("w1", 17), peer("w2", 18)].into());
        },
        ..scenario("SetRoutes", Stage::Routes)
    }
}

pub(super) const fn keep_membership() -> Scenario {
    Scenario {
        prepare: |_| put("/var/lib/etcd/member/wal/0.wal", "log"),
        mock_observations: |desired, observed| {
            observed.etcd.members = Probe::Seen(vec![EtcdMember {
                id: MemberId(7),
                name: desired.hostname.clone(),
                peer_urls: vec![desired.etcd.peer_url.clone()],
                learner: false,
                leader: true,
                applied: Probe::Seen(9),
            }]);
        },
        survives_power_cut: true,
        ..scenario("KeepMembership", Stage::Etcd)
    }
}

pub(super) const fn restore_etcd() -> Scenario {
    Scenario {
        prepare: |agent| {
            make_etcd_member(agent);
            let snapshot = agent.ledger.etcd_snapshot_path("aa");
            durable::write_atomically(&snapshot, b"snapshot", 0o600).unwrap();
            let from = RecoverySource::Snapshot {
                sha256: "aa".to_owned(),
            };
            request_etcd_operation(agent, EtcdOperationKind::Recover(from));
        },
        mock_observations: api_server_stopped,
        survives_power_cut: true,
        ..scenario("RestoreEtcd", Stage::Etcd)
    }
}

pub(super) const fn place_etcd() -> Scenario {
    Scenario {
        kind: "PlaceEtcd",
        ..restore_etcd()
    }
}

pub(super) const fn set_etcd_aside() -> Scenario {
    Scenario {
        prepare: |agent| {
            make_etcd_member(agent);
            request_etcd_operation(agent, EtcdOperationKind::Discard);
        },
        mock_observations: api_server_stopped,
        survives_power_cut: false,
        ..scenario("SetEtcdAside", Stage::Etcd)
    }
}

pub(super) const fn finish_etcd_order() -> Scenario {
    Scenario {
        kind: "FinishEtcdOrder",
        ..restore_etcd()
    }
}

pub(super) const fn finish_bootstrap() -> Scenario {
    Scenario {
        prepare: |agent| drop(agent.ledger.request_bootstrap("test").unwrap()),
        mock_observations: |desired, observed| {
            observed.kube.applied = Some(objects_digest(&desired.objects.wanted))
        },
        survives_power_cut: true,
        ..scenario("FinishBootstrap", Stage::Cluster)
    }
}

pub(super) const fn record_settings() -> Scenario {
    Scenario {
        mock_observations: |_, observed| {
            let stored = cluster::ledger(Path::new(STATE)).extra_settings_history();
            let crash_loop = ComponentCrashLoop {
                log: vec!["invalid config".to_owned()],
                has_other_settings: true,
            };
            observed.extra_settings = Some(ObservedExtraSettings {
                history: stored.unwrap_or_default(),
                active: LastGoodExtraSettings::new(1, None),
                crash_loops: [(ComponentKind::Containerd, crash_loop)].into(),
                trials: ExtraSettingsTrialProgress::default(),
                now: Duration::ZERO,
            });
        },
        survives_power_cut: true,
        ..scenario("RecordSettings", Stage::Settings)
    }
}

pub(super) const fn pin_versions() -> Scenario {
    Scenario {
        mock_observations: |_, observed| observed.kube.api_server = Probe::Seen(()),
        survives_power_cut: true,
        ..scenario("PinVersions", Stage::Versions)
    }
}

/// Mocks the etcd restore unit that the agent starts. Like the real unit, it syncs nothing.
pub(super) fn mock_restore_unit(unit: &str) {
    let job_file = std::fs::read_to_string("/run/machined/etcd-restore");
    let target = job_file.iter().flat_map(|job_file| job_file.lines());
    if let Some(target) = target
        .filter_map(|line| line.strip_prefix("TARGET="))
        .next()
        && unit == "machined-etcd-restore.service"
    {
        // The write fails if the simulated crash has already happened.
        let _ = steps::write_without_sync(&Path::new(target).join("member/wal/0.wal"), b"new");
    }
}

fn api_server_stopped(_: &DesiredState, observed: &mut ObservedState) {
    observed.kube.api_server = Probe::Absent;
}

fn put(path: &str, text: &str) {
    let path = Path::new(path);
    durable::make_directories(path.parent().unwrap()).unwrap();
    durable::write_atomically(path, text.as_bytes(), 0o644).unwrap();
}

fn make_etcd_member(agent: &Agent) {
    put("/var/lib/etcd/member/wal/0.wal", "old");
    let joined = EtcdMembershipRecord {
        version: EtcdMembershipRecord::VERSION,
        id: MemberId(7),
        initial_cluster: vec![("cp1".to_owned(), "https://10.0.2.15:2380".to_owned())],
        voter: true,
        boot: None,
    };
    agent.ledger.store_etcd_membership(&joined).unwrap();
}

fn request_etcd_operation(agent: &Agent, verb: EtcdOperationKind) {
    agent
        .ledger
        .request_etcd_operation((verb, false), "test")
        .unwrap();
}

fn peer(name: &str, last: u8) -> ObservedPeerNode {
    ObservedPeerNode {
        name: name.to_owned(),
        control_plane: name.starts_with("cp"),
        addresses: vec![std::net::Ipv4Addr::new(10, 0, 2, last).into()],
        pod_cidrs: vec![format!("10.244.{last}.0/24").parse().unwrap()],
        ..ObservedPeerNode::default()
    }
}
