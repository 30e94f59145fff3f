//! Handles user requests to start, pause, resume and abort a rollout. Error messages are shown to
//! the user.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use machine_node::kube::KubeClient;
use machine_node::ledger::Entry;
use machine_node::upgrade::rollout::record::{self, RecordError, Stored};
use machine_node::upgrade::rollout::{Machines, cluster};
use machine_plan::release::Manifest;
use machine_plan::rollout::{EXTENDED_GATES, Listing, Options, Order, Rollout, Steer};
use machined_proto::v1::UpgradeWish;
use tonic::Status;

use super::Rollouts;

/// How many machines run their rollout preflight checks concurrently.
const AT_ONCE: usize = 32;

/// How many times to try writing the rollout record when the write conflicts with the leader's.
const WRITES: usize = 10;

/// How long to wait for the transfer of another release into the cache to finish.
const RECEIVING: Duration = Duration::from_secs(60);

/// The result of a request to start a rollout.
pub enum Started {
    /// The rollout was not started, because these preflight checks failed.
    Refused(Vec<String>),
    /// The rollout was started, or would be started if this were not a dry run.
    New(Rollout),
    /// A rollout of the same release was already in progress.
    Open(Rollout),
}

fn status(error: RecordError) -> Status {
    match error {
        RecordError::Changed => Status::aborted(
            "another rollout was started in the meantime: see machinectl rollout status",
        ),
        RecordError::Unreadable(_) => Status::failed_precondition(error.to_string()),
        RecordError::Api(_) => Status::unavailable(error.to_string()),
    }
}

impl Rollouts {
    fn control_plane(&self) -> Result<(Arc<Entry>, KubeClient), Status> {
        let entry = self
            .ledger
            .current()
            .filter(|entry| entry.bundle.config.role().is_control_plane());
        let entry = entry.ok_or_else(|| {
            Status::failed_precondition("only control planes manage rollouts: send the request to a control plane")
        })?;
        let client = self.client(&entry).map_err(Status::unavailable)?;
        Ok((entry, client))
    }

    async fn stored(client: &KubeClient) -> Result<Stored, Status> {
        let stored = record::read(client).await.map_err(status)?;
        stored.ok_or_else(|| {
            Status::not_found("this cluster has never had a rollout: start one with machinectl rollout start")
        })
    }

    /// Returns the cluster's most recent rollout.
    pub async fn last(&self) -> Result<Rollout, Status> {
        Ok(self.shown(Self::stored(&self.control_plane()?.1).await?))
    }

    /// Describes the current state of each of the rollout's `--wait-for` gates.
    pub async fn describe_gates(&self, rollout: &Rollout) -> Vec<String> {
        let Ok((_, client)) = self.control_plane() else {
            return Vec::new();
        };
        let gates = rollout.options.gates.iter();
        futures_util::future::join_all(gates.map(|gate| cluster::describe(&client, gate))).await
    }

    /// Pauses, resumes or aborts the rollout on behalf of user `by`. Returns the updated rollout.
    pub async fn steer(&self, steer: Steer, by: &str) -> Result<Rollout, Status> {
        let (_, client) = self.control_plane()?;
        for _ in 0..WRITES {
            let stored = Self::stored(&client).await?;
            let rollout = stored
                .rollout
                .clone()
                .steered(steer, by)
                .map_err(Status::failed_precondition)?;
            match record::update(&client, &rollout, &stored).await {
                Err(RecordError::Changed) => {}
                written => return written.map(|()| self.changed(rollout)).map_err(status),
            }
        }
        Err(Status::unavailable(
            "cannot update the rollout record, because it keeps being changed concurrently: try again",
        ))
    }

    fn changed(&self, rollout: Rollout) -> Rollout {
        self.board.set_rollout(Some(rollout.clone()));
        self.wake.wake();
        rollout
    }

    /// Starts a rollout: runs the preflight checks on every machine, caches the release if there is
    /// one, and writes the rollout record. `on_progress` receives the current step and the
    /// percentage of the release received.
    pub async fn start(
        &self,
        order: Order,
        manifest: Option<&Manifest>,
        head: &UpgradeWish,
        blobs: impl Stream<Item = Result<Vec<u8>, Status>> + Unpin,
        tell: impl Fn(&str, u32),
    ) -> Result<Started, Status> {
        let (entry, client) = self.control_plane()?;
        let before = record::read(&client).await.map_err(status)?;
        let last = before.as_ref().map(|stored| &stored.rollout);
        let open = last
            .filter(|one| manifest.is_some() && one.digest == order.digest && !one.phase.is_over());
        let (started, mut refused) = match open.cloned() {
            Some(open) if head.dry_run || self.kept.open(&open.digest).is_some() => {
                return Ok(Started::Open(open));
            }
            Some(open) => (Some(Started::Open(open)), Vec::new()),
            None => {
                tell("running preflight checks", 0);
                let (rollout, refused) =
                    Box::pin(judged(&entry, &client, order, manifest.map(|_| head), last)).await?;
                (rollout.map(Started::New), refused)
            }
        };
        let changing = tokio::time::timeout(RECEIVING, self.kept.wait()).await;
        let changing = changing.map_err(|_| {
            Status::unavailable("this control plane is already receiving a release: try again when it has finished")
        })?;
        let (own, no_room) = (
            entry.bundle.config.hostname(),
            manifest.and_then(|manifest| changing.no_room(manifest)),
        );
        refused
            .extend(no_room.map(|why| format!("{own} cannot cache the release for the other machines: {why}")));
        let Some(started) = started.filter(|_| refused.is_empty()) else {
            return Ok(Started::Refused(refused));
        };
        if head.dry_run {
            return Ok(started);
        }
        if manifest.is_some() {
            changing
                .receive(head, blobs, |percent| tell("receiving", percent))
                .await?;
        }
        self.wake.wake();
        match started {
            Started::New(rollout) => self.write_new(&client, rollout, before).await,
            open => Ok(open),
        }
    }

    async fn write_new(
        &self,
        client: &KubeClient,
        rollout: Rollout,
        mut before: Option<Stored>,
    ) -> Result<Started, Status> {
        // The previous rollout's leader keeps writing its record if it is only waiting for machines
        // that are off. Retry after such conflicts.
        let ordered =
            |stored: &Option<Stored>| stored.as_ref().map(|stored| stored.rollout.ordered_ms);
        for _ in 0..WRITES {
            match record::write(
                client,
                &rollout,
                before.as_ref().map(|stored| stored.revision.as_str()),
            )
            .await
            {
                Err(RecordError::Changed) => {}
                written => {
                    return written
                        .map(|()| Started::New(self.changed(rollout)))
                        .map_err(status);
                }
            }
            let now = record::read(client).await.map_err(status)?;
            if let Some(why) = now.as_ref().and_then(|now| now.rollout.stands()) {
                return Ok(Started::Refused(vec![why]));
            }
            if ordered(&now) != ordered(&before) {
                break;
            }
            before = now;
        }
        Err(status(RecordError::Changed))
    }
}

/// Any control plane may lead the rollout, and an older agent cannot read a record that contains an extended gate.
async fn extended_gate_problems(
    machines: &Machines,
    listing: &Listing,
    options: &Options,
) -> Vec<String> {
    let Some(gate) = options.gates.iter().find(|gate| gate.is_extended()) else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    if options.downgrade {
        problems.push(
            "the older OS version may not support that syntax, so it cannot be used with --downgrade"
                .to_owned(),
        );
    }
    for machine in listing
        .machines
        .iter()
        .filter(|machine| machine.role.is_control_plane())
    {
        let name = &machine.name;
        match machines
            .supports((name, machine.role, machine.address), EXTENDED_GATES)
            .await
        {
            Ok(true) => {}
            Ok(false) => problems.push(format!(
                "the agent on {name} does not support that syntax: upgrade the control planes first"
            )),
            Err(error) => {
                problems.push(format!("cannot check whether the agent on {name} supports that syntax: {error}"))
            }
        }
    }
    let explain = |problem| format!("--wait-for '{gate}' uses newer syntax: {problem}");
    problems.into_iter().map(explain).collect()
}

/// Runs the preflight checks for a new rollout. Returns the record that would be written, and the
/// messages of the checks that failed.
async fn judged(
    entry: &Arc<Entry>,
    client: &KubeClient,
    order: Order,
    head: Option<&UpgradeWish>,
    before: Option<&Rollout>,
) -> Result<(Option<Rollout>, Vec<String>), Status> {
    let machines = Machines::new(entry).map_err(Status::failed_precondition)?;
    let listing = cluster::list(client, machines.of_etcd(&[]).await)
        .await
        .map_err(Status::unavailable)?;
    let release = head.map(|head| (head, order.version));
    let asked = listing.machines.iter().map(async |one| {
        (
            one.name.clone(),
            machines
                .judge((&one.name, one.role, one.address), release, &order.goal)
                .await,
        )
    });
    let asked = stream::iter(asked.collect::<Vec<_>>())
        .buffer_unordered(AT_ONCE)
        .collect()
        .await;
    let mut refused = extended_gate_problems(&machines, &listing, &order.options).await;
    for gate in &order.options.gates {
        refused.extend(
            gate.mistake()
                .map(|why| format!("--wait-for '{gate}': {why}")),
        );
        refused.extend(cluster::closed(client, gate).await.err());
    }
    Ok(
        match Rollout::begin(
            order,
            entry.bundle.config.hostname().as_str(),
            before,
            &listing,
            &asked,
        ) {
            Ok(rollout) => (Some(rollout), refused),
            Err(more) => (None, [more, refused].concat()),
        },
    )
}
