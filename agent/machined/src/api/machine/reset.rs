//! Handlers for `Reset` and `DeleteNode`. All preflight checks run before the reset operation is
//! stored.

use machine_node::ledger::OrderState;
use machine_plan::machine_order::MachineVerb;
use machine_plan::membership::{Member, removal_refused};
use machine_plan::observed::Probe;
use machine_plan::reset::{DiskId, Scope, loss};
use machined_proto::v1;
use tonic::Status;

use super::{Machine, power};
use crate::api::audit::Record;
use crate::api::peer::Peer;

/// The maximum number of disks that one request may name.
const DISKS: usize = 256;

impl Machine {
    pub(super) async fn order_reset(
        &self,
        peer: &Peer,
        asked: v1::ResetRequest,
    ) -> Result<v1::ResetResponse, Status> {
        let scope = match asked.scope() {
            v1::ResetScope::State => Scope::State,
            v1::ResetScope::Etcd => Scope::Etcd,
            v1::ResetScope::Everything => Scope::Everything,
            v1::ResetScope::Unspecified => {
                return Err(Status::invalid_argument("scope must be STATE, ETCD or EVERYTHING"));
            }
        };
        if asked.disks.len() > DISKS {
            return Err(Status::invalid_argument(format!(
                "the request names more than {DISKS} disks"
            )));
        }
        let entry = self.parts.ledger.current();
        let entry = entry.ok_or_else(|| Status::failed_precondition("this machine has no config"))?;
        let (config, control) = (&entry.bundle.config, &self.parts.control);
        let storage = control.storage(config.clone()).await;
        let mut loss = loss(&storage, scope, &asked.disks);
        loss.wipe.quick = asked.quick;
        let ids: Vec<_> = loss.wipe.disks.iter().map(DiskId::token).collect();
        match &asked.confirmed {
            Some(confirmed) => loss.require_confirmed(&confirmed.ids),
            None if asked.dry_run || ids.is_empty() => {}
            None => loss.warnings.push("the request has no confirmed list of disks, so the disks that are attached now will be wiped".to_owned()),
        }
        let how = power::DrainOptions {
            drain_seconds: asked.drain_seconds,
            budget_seconds: asked.budget_seconds,
            max_grace_seconds: asked.max_grace_seconds,
            force: asked.force,
        };
        let order = power::order(peer, MachineVerb::Reset(loss.wipe), how)?;
        let mut answer = v1::ResetResponse {
            lost: loss.lost,
            kept: loss.kept,
            refused: loss.refused,
            warnings: loss.warnings,
            disks: Some(v1::DiskList { ids }),
            ..Default::default()
        };
        // The version that the machine might roll back to may not support wiping.
        if control.system().trying().is_some() {
            answer
                .refused
                .push("this OS version has not passed its post-upgrade health checks yet: retry in a few minutes".to_owned());
        }
        if self.upgrades.try_lock().is_err() {
            answer.refused.push(
                "a release is being written to the disk: retry when that has finished".to_owned(),
            );
        }
        let other = self
            .parts
            .orders
            .open()
            .filter(|open| !asked.force && !open.verb.covers(&order.verb));
        answer
            .refused
            .extend(other.map(|other| power::busy(&other.id)));
        let (name, leaves) = (config.hostname(), order.verb.leaves());
        if leaves && config.role().has_node() {
            answer.node = name.to_string();
            answer.lost.push(format!("node {name}"));
        }
        if config.has_etcd_member() {
            match (leaves, asked.force) {
                (true, true) => answer.kept.push(format!("this machine's entry in the etcd member list; if the cluster stays in use, remove it with machinectl etcd remove {name}")),
                (true, false) => answer.lost.push(format!("etcd member {name}")),
                (false, _) => {}
            }
            if !asked.force {
                answer.refused.extend(
                    self.etcd_refuses(leaves)
                        .await
                        .unwrap_or_else(|why| vec![why]),
                );
            }
        }
        let record = Record::new(peer, "Reset");
        match (asked.dry_run, answer.refused.is_empty()) {
            (true, _) => {}
            (false, true) => answer.order = self.give(record, order).await?,
            (false, false) => drop(self.noted(record, Err(answer.refused.join("; "))).await),
        }
        Ok(answer)
    }

    /// Returns the reasons why this machine's etcd member may not leave the cluster or, if `leaves`
    /// is false, may not go down.
    async fn etcd_refuses(&self, leaves: bool) -> Result<Vec<String>, String> {
        let control = &self.parts.control;
        let (survey, members) = futures_util::join!(control.survey(), control.members());
        let survey = survey?;
        let order = self.parts.ledger.bootstrap_order().ok().flatten();
        let begins = order.is_some_and(|order| order.state == OrderState::Ordered);
        let members = match members {
            Ok(members) => members,
            Err(_)
                if !leaves || (survey.own.is_none() && survey.data == Probe::Absent && !begins) =>
            {
                return Ok(Vec::new());
            }
            // A member that was already removed can learn that only from the other members.
            Err(why) => control.members_elsewhere().await.map_err(|_| {
                format!("cannot leave etcd: {why}; if the cluster no longer exists, use --force to skip this step")
            })?,
        };
        let is = |m: &&Member| Some(m.id) == survey.own || m.peer_urls.contains(&survey.peer_url);
        let Some(own) = members.iter().find(is) else {
            return Ok(Vec::new());
        };
        let quorum = match leaves {
            true if members.len() == 1 => Some("this is the last etcd member, so the reset destroys the cluster: save its data with machinectl etcd snapshot, and reset it with --force".to_owned()),
            true => removal_refused(&members, own.id),
            false => machine_plan::membership::absence_refused(&members, own.id),
        };
        // If the lock cannot be read now, the operation waits for it later.
        let lock = control.lock_holder().await.ok().flatten();
        let lock = lock
            .filter(|lock| lock.member != own.id && members.iter().any(|m| m.id == lock.member));
        Ok(quorum
            .into_iter()
            .chain(lock.map(|lock| lock.held()))
            .collect())
    }

    pub(super) async fn drop_node(
        &self,
        peer: &Peer,
        asked: v1::DeleteNodeRequest,
    ) -> Result<(), Status> {
        let name: machine_config::Hostname = asked
            .name
            .parse()
            .map_err(|_| Status::invalid_argument("name is not a valid node name"))?;
        let record = Record::new(peer, "DeleteNode").object(format!("node {name}"));
        let deleted = self
            .parts
            .control
            .delete_node(asked.name, asked.order)
            .await;
        self.written_down(record, deleted.map_err(Status::failed_precondition), |()| {
            None
        })
        .await
    }
}
