//! Schedules: sequences of events that are generated from a seed and can be printed and replayed.

use std::fmt;

/// The maximum number of machines in a simulation.
pub(crate) const MAX_MACHINES: u8 = 5;

/// The point during an action at which the agent is killed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum KillPoint {
    /// Before the action has any effect.
    Before,
    /// After the action took effect, but before the result is stored.
    After,
    /// While the request is in flight. It arrives later or never.
    InFlight,
}

/// An operation that takes a machine down.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum OperationKind {
    Reboot,
    ForcedReboot,
    Shutdown,
    Upgrade,
    Rollback,
    ResetState,
    Reset,
    ForcedReset,
}

/// An event on one machine.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Event {
    /// Every machine ticks and reconciles once.
    Round,
    /// The agent runs a reconcile pass.
    Reconcile,
    /// The agent runs a reconcile pass, but is killed at the action with this index.
    Killed(u8, KillPoint),
    /// The agent queries the member list. The rest of the pass runs at the next `Plan`, `Reconcile`
    /// or `Killed`.
    QueryMembers,
    /// The agent observes and plans, but acts only at the next `ExecuteLate`.
    Plan,
    /// The agent executes its earlier plan.
    ExecuteLate,
    /// The agent runs a reconcile pass in which the member query times out.
    QueryTimeout,
    /// The in-flight request of a killed agent arrives.
    Arrives,
    /// The kubelet, etcd and the API server advance by one tick.
    Tick,
    /// etcd's process is killed.
    KillEtcd,
    /// The API server is killed.
    KillApi,
    /// The machine loses or regains power.
    Power,
    /// The machine moves to this network partition, which is either shared or isolated.
    Partition(u8),
    /// All network partitions end.
    HealPartitions,
    /// The disk becomes slow, or fast again. Processes take longer to start on a slow disk.
    Slow,
    /// The clock jumps by this many seconds.
    Clock(i32),
    /// etcd's data is lost, the ledger is not.
    LoseEtcd,
    /// The ledger is lost, etcd's data is not.
    LoseLedger,
    /// Both the etcd data and the ledger are lost.
    LoseAll,
    /// The machine is replaced, optionally with a new name, a new address or both.
    Replace { name: bool, address: bool },
    /// The machine is wiped and mistakenly set up with the name of the machine at this index.
    DuplicateName(u8),
    /// The operator requests a bootstrap.
    Bootstrap,
    /// The operator removes the member at this index of the list. With force, even a responding
    /// member is removed.
    Remove(u8, bool),
    /// The operator requests an operation that takes the machine down.
    Operation(OperationKind),
    /// The operator cancels the pending operation.
    Cancel,
    /// The operator boots the machine from an installer image that reinstalls and keeps data.
    Reinstall,
    /// The operator requests that the machine leave etcd.
    Leave,
    /// The operator requests that the member's data be set aside.
    Discard,
    /// The operator applies a config that changes the etcd manifest.
    Apply,
    /// The operator applies a config with a new address. If the flag is set, the old address stays
    /// too.
    Move(bool),
    /// The operator follows the next step in the machine's status.
    FollowNextStep,
}

use Event::*;

type Draw = fn(&mut Random) -> Event;

const DRAWS: [(u16, Draw); 35] = [
    (24, |_| Reconcile),
    (24, |_| Tick),
    (10, |_| Round),
    (8, |r| Killed(r.below(3), r.kill_point())),
    (5, |_| QueryMembers),
    (6, |_| Plan),
    (6, |_| ExecuteLate),
    (2, |_| QueryTimeout),
    (4, |_| Arrives),
    (2, |_| KillEtcd),
    (1, |_| KillApi),
    (4, |_| Power),
    (2, |r| Partition(r.below(4))),
    (1, |_| HealPartitions),
    (1, |_| Slow),
    (1, |r| {
        Clock(i32::from(r.below(200)) * 1_000_000 - 100_000_000)
    }),
    (3, |_| LoseEtcd),
    (2, |_| LoseLedger),
    (3, |_| LoseAll),
    (2, |r| Replace {
        name: r.below(2) == 0,
        address: r.below(2) == 0,
    }),
    (1, |r| DuplicateName(r.below(MAX_MACHINES))),
    (2, |_| Bootstrap),
    (2, |r| Remove(r.below(MAX_MACHINES), r.below(2) == 0)),
    (2, |_| Operation(OperationKind::Reboot)),
    (1, |_| Operation(OperationKind::Shutdown)),
    (2, |r| {
        Operation([OperationKind::Upgrade, OperationKind::Rollback][usize::from(r.below(2))])
    }),
    (2, |_| Operation(OperationKind::Reset)),
    (1, |r| {
        Operation(
            [
                OperationKind::ResetState,
                OperationKind::ForcedReset,
                OperationKind::ForcedReboot,
            ][usize::from(r.below(3))],
        )
    }),
    (1, |_| Cancel),
    (1, |_| Reinstall),
    (1, |_| Leave),
    (1, |_| Discard),
    (2, |_| Apply),
    (2, |r| Move(r.below(2) == 0)),
    (1, |_| FollowNextStep),
];

/// A machine index and the event that happens to that machine.
pub(crate) type Step = (u8, Event);

/// The initial state and the events of one simulation run.
#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    /// The number of machines.
    pub(crate) machines: u8,
    /// Whether the machines already form a cluster at the start.
    pub(crate) formed: bool,
    /// Whether the machines have role `etcd` instead of being control planes.
    pub(crate) dedicated_etcd: bool,
    /// The events that happen before all faults end.
    pub(crate) steps: Vec<Step>,
}

impl Schedule {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut random = Random(seed);
        let machines = 1 + random.below(MAX_MACHINES);
        let formed = random.below(2) == 0;
        let length = 5 + random.below(60);
        let weights: u16 = DRAWS.iter().map(|(weight, _)| weight).sum();
        let step = |_| {
            let at = random.below(machines);
            let mut drawn = random.under(weights);
            let draw = DRAWS.iter().find(|(weight, _)| {
                let here = drawn < *weight;
                drawn = drawn.saturating_sub(*weight);
                here
            });
            (at, draw.map_or(Tick, |(_, draw)| draw(&mut random)))
        };
        let steps = (0..length).map(step).collect();
        Self {
            machines,
            formed,
            dedicated_etcd: random.below(3) == 0,
            steps,
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.formed { "one cluster" } else { "new" };
        let role = if self.dedicated_etcd {
            " of role etcd"
        } else {
            ""
        };
        writeln!(f, "{} machines{role}, {state}", self.machines)?;
        for (at, event) in &self.steps {
            writeln!(f, "  m{at} {event:?}")?;
        }
        Ok(())
    }
}

/// A SplitMix64 generator, which is small and gives the same sequence on every platform.
pub(crate) struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn under(&mut self, end: u16) -> u16 {
        u16::try_from(self.next() % u64::from(end)).unwrap_or_default()
    }

    fn below(&mut self, end: u8) -> u8 {
        u8::try_from(self.next() % u64::from(end)).unwrap_or_default()
    }

    fn kill_point(&mut self) -> KillPoint {
        match self.below(3) {
            0 => KillPoint::Before,
            1 => KillPoint::After,
            _ => KillPoint::InFlight,
        }
    }
}
