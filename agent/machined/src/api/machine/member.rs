//! Handlers for the calls that change etcd's membership or state. Each change is recorded in the
//! audit log.

use std::sync::Arc;

use machine_config::Endpoint;
use machine_plan::membership::MemberId;
use machine_plan::order::{EtcdVerb, RecoverySource};
use machined_proto::v1;
use machined_proto::v1::etcd_recover_request::Part;
use tonic::{Response, Status, Streaming};

use super::{Machine, RpcResult};
use crate::api::audit::Record;
use crate::api::peer::Peer;
use crate::api::{complete, convert, document, etcd};

impl Machine {
    /// Fails with a hint if the cluster's etcd is external, or runs on dedicated machines that do
    /// not include this one.
    pub(super) fn own_etcd(&self) -> Result<(), Status> {
        let current = self.parts.ledger.current();
        if let Some(config) = current.as_ref().map(|c| &c.bundle.config)
            && let Some(members) = config.etcd_members().filter(|_| !config.has_etcd_member())
        {
            let at: Vec<_> = members.iter().map(ToString::to_string).collect();
            let message = "etcd runs on dedicated machines, and this machine is not one of them".to_owned();
            let hint = format!("send the request to one of the etcd machines: {}", at.join(", "));
            return Err(convert::conflict("cluster.etcd.members", message, &hint));
        }
        let external = current
            .as_ref()
            .and_then(|c| c.bundle.config.external_etcd());
        let Some(endpoints) = external else {
            return Ok(());
        };
        let urls: Vec<_> = endpoints.iter().map(Endpoint::url).collect();
        let message = "etcd is external: no machine in this cluster runs an etcd member".to_owned();
        let hint = format!("contact the operators of the external etcd at {}", urls.join(", "));
        Err(convert::conflict("cluster.etcd.external", message, &hint))
    }

    pub(super) async fn remove_member(
        &self,
        peer: Peer,
        request: v1::EtcdRemoveMemberRequest,
    ) -> RpcResult<v1::EtcdRemoveMemberResponse> {
        let removed = async {
            self.own_etcd()?;
            etcd::remove(&*self.parts.control, &request).await
        };
        let result = removed.await;
        let id = MemberId(request.id);
        let record = Record::new(&peer, "EtcdRemoveMember").object(format!("member {id}"));
        let name = self.written_down(record, result, |_| None).await?;
        let event = format!("removed by {}", peer.by());
        let object = format!("etcd member {name}");
        self.parts.board.emit("order", object, event);
        Ok(Response::new(v1::EtcdRemoveMemberResponse { name }))
    }

    pub(super) async fn forfeit_leadership(
        &self,
        peer: Peer,
    ) -> RpcResult<v1::EtcdForfeitLeadershipResponse> {
        let forfeited = async {
            self.own_etcd()?;
            self.parts
                .control
                .forfeit()
                .await
                .map_err(Status::unavailable)
        };
        let result = forfeited.await;
        let record = Record::new(&peer, "EtcdForfeitLeadership");
        let leader = self.written_down(record, result, |_| None).await?;
        let leader = leader.unwrap_or_default();
        Ok(Response::new(v1::EtcdForfeitLeadershipResponse { leader }))
    }

    pub(super) async fn alarms(
        &self,
        peer: Peer,
        request: v1::EtcdAlarmsRequest,
    ) -> RpcResult<v1::EtcdAlarmsResponse> {
        let asked = async {
            self.own_etcd()?;
            etcd::care::alarms(&*self.parts.control, request).await
        };
        let result = asked.await;
        if !request.disarm {
            return result.map(Response::new);
        }
        let record = Record::new(&peer, "EtcdAlarms").object("disarm");
        let alarms = self.written_down(record, result, |_| None).await?;
        Ok(Response::new(alarms))
    }

    pub(super) async fn leave(
        &self,
        peer: Peer,
        request: v1::EtcdLeaveRequest,
    ) -> RpcResult<v1::EtcdLeaveResponse> {
        let ordered = async {
            self.own_etcd()?;
            let force = request.force;
            let verb = etcd::orders::leave(&*self.parts.control, request).await?;
            self.order((verb, force), &peer).await
        };
        let result = ordered.await;
        let record = Record::new(&peer, "EtcdLeave");
        let order = self.written_down(record, result, |_| None).await?;
        Ok(Response::new(v1::EtcdLeaveResponse { order }))
    }

    pub(super) async fn join(&self, peer: Peer) -> RpcResult<v1::EtcdJoinResponse> {
        let ledger = Arc::clone(&self.parts.ledger);
        let forgotten = async {
            self.own_etcd()?;
            etcd::orders::may_call_off(&*self.parts.control, &ledger).await?;
            let forgotten = document::blocking(move || ledger.forget_etcd_order()).await?;
            forgotten.map_err(|e| convert::ledger(&e))?;
            let called_off = self.parts.control.call_off_bootstrap().await;
            called_off.map_err(Status::unavailable)
        };
        let result = forgotten.await;
        let record = Record::new(&peer, "EtcdJoin");
        self.written_down(record, result, |()| None).await?;
        self.parts.wake.wake();
        Ok(Response::new(v1::EtcdJoinResponse {}))
    }

    /// Runs all checks and receives the whole snapshot before it stores the recovery operation.
    /// Nothing is changed until the operation is stored.
    pub(super) async fn recover(
        &self,
        peer: Peer,
        mut parts: Streaming<v1::EtcdRecoverRequest>,
    ) -> RpcResult<v1::EtcdRecoverResponse> {
        let first = tokio::time::timeout(etcd::orders::SILENCE, parts.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded("cannot recover etcd: the client did not send the recovery options within a minute")
        })?;
        let first = first?.and_then(|first| first.part);
        let Some(Part::Wish(wish)) = first else {
            return Err(Status::invalid_argument("the first message must contain the recovery options (the wish field)"));
        };
        let asked = async {
            self.own_etcd()?;
            etcd::orders::recovery(&*self.parts.control, &self.parts.ledger, &wish).await
        };
        let asked = asked.await;
        if wish.dry_run {
            return asked.map(|(_, explained)| Response::new(explained));
        }
        let record = Record::new(&peer, "EtcdRecover");
        let asked = asked.and_then(|(from, explained)| {
            if explained.refused.is_empty() {
                return Ok((from, explained));
            }
            Err(Status::failed_precondition(explained.refused))
        });
        let received = async {
            let (from, explained) = asked?;
            if matches!(from, RecoverySource::Snapshot { .. }) {
                etcd::orders::receive(&self.parts.ledger, &wish, parts).await?;
                // Check again: the upload may have taken minutes, and someone else may have
                // recovered the cluster meanwhile.
                let control = &*self.parts.control;
                let again = etcd::orders::recovery(control, &self.parts.ledger, &wish);
                let (_, again) = again.await?;
                if !again.refused.is_empty() {
                    return Err(Status::failed_precondition(again.refused));
                }
            }
            Ok((from, explained))
        };
        let (this, received) = (self.clone(), received.await);
        complete(async move {
            let ordered = match received {
                Ok((from, explained)) => {
                    let order = (EtcdVerb::Recover(from), wish.force);
                    let order = this.order(order, &peer).await;
                    order.map(|order| v1::EtcdRecoverResponse { order, ..explained })
                }
                Err(status) => Err(status),
            };
            let response = this.written_down(record, ordered, |_| None).await?;
            Ok(Response::new(response))
        })
        .await
    }

    async fn order(&self, order: (EtcdVerb, bool), peer: &Peer) -> Result<String, Status> {
        let current = self.parts.ledger.current();
        if !current.is_some_and(|entry| entry.bundle.config.has_etcd_member()) {
            return Err(Status::failed_precondition(
                "this machine is not configured to run an etcd member",
            ));
        }
        let (ledger, by) = (Arc::clone(&self.parts.ledger), peer.by());
        let order = document::blocking(move || ledger.order_etcd(order, &by)).await?;
        let order = order.map_err(|e| convert::ledger(&e))?;
        let event = format!("requested by {}", peer.by());
        self.parts.board.emit("order", order.clone(), event);
        self.parts.wake.wake();
        Ok(order)
    }
}
