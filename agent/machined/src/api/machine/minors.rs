//! Handlers that report and upgrade the minor versions of Kubernetes and etcd. An upgrade is stored
//! in the ledger and carried out by the reconciler.

use machine_config::{KubernetesVersion, problems_with};
use machine_node::boot;
use machine_node::ledger::Entry;
use machine_plan::machine_order::MachineVerb;
use machine_plan::minors::{Image, Part, Raise};
use machined_proto::v1;
use tonic::Status;

use super::{Machine, power};
use crate::api::audit::Record;
use crate::api::peer::Peer;
use crate::api::{convert, document};

impl Machine {
    pub(super) async fn minors(&self) -> v1::GetMinorsResponse {
        let ledger = &self.parts.ledger;
        let has = ledger.image().map(Image::has).unwrap_or_default();
        let (current, mut parts) = (ledger.current(), Vec::new());
        for part in Part::ALL {
            if let Some(desired) = current
                .as_ref()
                .and_then(|entry| part.of(&entry.bundle.config))
            {
                let answers = self.parts.control.answers(part).await;
                parts.push(v1::PartMinor {
                    part: part.word().to_owned(),
                    desired: desired.into(),
                    answers: answers.map_or(0, Into::into),
                });
            }
        }
        v1::GetMinorsResponse {
            kubernetes: has.kubernetes.into_iter().map(Into::into).collect(),
            etcd: has.etcd.into_iter().map(Into::into).collect(),
            parts,
            went_back: ledger.pins().went_back.unwrap_or_default(),
        }
    }

    pub(super) async fn raise(
        &self,
        peer: &Peer,
        request: v1::RaiseMinorRequest,
    ) -> Result<v1::RaiseMinorResponse, Status> {
        let (raise, mode) = asked(&request).map_err(Status::invalid_argument)?;
        let (ledger, control) = (&self.parts.ledger, &self.parts.control);
        let entry = ledger
            .current()
            .ok_or_else(|| Status::failed_precondition("this machine has no config"))?;
        let (config, mut answer) = (&entry.bundle.config, v1::RaiseMinorResponse::default());
        // There is nothing to do if the component already has this minor version or does not run on
        // this machine.
        let Some(from) = raise.part.of(config).filter(|from| *from < raise.minor) else {
            return Ok(answer);
        };
        if mode != v1::RaiseMode::Ask {
            answer
                .refused
                .extend(raise.refusal(config, &ledger.image().map(Image::has).unwrap_or_default()));
        }
        answer
            .refused
            .extend(self.objections(&entry, raise, from).await?);
        if mode == v1::RaiseMode::Ask || !answer.refused.is_empty() {
            return Ok(answer);
        }
        self.is_steady().map_err(Status::failed_precondition)?;
        if raise.wants_copy() && config.has_etcd_member() {
            match control
                .has_fresh_copy()
                .await
                .map_err(Status::unavailable)?
            {
                Ok(true) => {}
                Ok(false) => "waiting for the pre-upgrade etcd backup".clone_into(&mut answer.waits),
                Err(why) => answer
                    .refused
                    .push(format!("the pre-upgrade etcd backup failed: {why}")),
            }
        }
        if mode == v1::RaiseMode::Raise && answer == v1::RaiseMinorResponse::default() {
            self.take_step(peer, raise, from, &request).await?;
        }
        Ok(answer)
    }

    /// Returns the preflight failures of the config and of the cluster. The config is not checked
    /// against a minor version that this agent does not know.
    async fn objections(
        &self,
        entry: &Entry,
        raise: Raise,
        from: u16,
    ) -> Result<Vec<String>, Status> {
        let known = |minor| KubernetesVersion::of_minor(&raise.part.version(minor));
        let mut found = match known(from).zip(known(raise.minor)) {
            Some((from, to)) => {
                let text = entry.text.clone();
                document::blocking(move || problems_with(text.expose().as_bytes(), from, to))
                    .await?
            }
            None => Vec::new(),
        };
        if raise.part == Part::ApiServer {
            found.extend(
                self.parts
                    .control
                    .objections(from, raise.minor)
                    .await
                    .map_err(Status::unavailable)?,
            );
        }
        Ok(found)
    }

    /// Fails while a trial or an operation is in progress. An automatic rollback must not find a
    /// newer minor version than it left.
    fn is_steady(&self) -> Result<(), &'static str> {
        let (ledger, system) = (&self.parts.ledger, self.parts.control.system());
        match () {
            () if system.on_trial || system.trying().is_some() => {
                Err("this machine is still waiting for its post-upgrade health checks")
            }
            () if ledger.pending_try().is_some() => Err("this machine has an unconfirmed config in try mode"),
            () if self.parts.orders.open().is_some() => Err("this machine is about to reboot or shut down"),
            () if ledger.pins().tries_api_server() => {
                Err("this machine's API server is not ready yet after its last minor version upgrade")
            }
            () => Ok(()),
        }
    }

    async fn take_step(
        &self,
        peer: &Peer,
        raise: Raise,
        from: u16,
        request: &v1::RaiseMinorRequest,
    ) -> Result<(), Status> {
        let mut reboot = power::order(
            peer,
            MachineVerb::Reboot,
            power::DrainOptions {
                drain_seconds: request.drain_seconds,
                budget_seconds: request.budget_seconds,
                max_grace_seconds: request.max_grace_seconds,
                force: false,
            },
        )?;
        reboot.strict_drain = true;
        let (ledger, system) = (
            self.parts.ledger.clone(),
            self.parts.control.system().running,
        );
        let raised = document::blocking(move || {
            ledger.change_pins(|pins| pins.raised(raise, from, system, &boot::boot_id()))
        })
        .await?;
        let record = Record::new(peer, "RaiseMinor").object(raise.to_string());
        self.written_down(record, raised.map_err(|e| convert::ledger(&e)), |_| None)
            .await?;
        self.parts.board.emit(
            "upgrade",
            raise.to_string(),
            format!("upgrade requested by {}", peer.by()),
        );
        self.parts.wake.wake();
        if raise.part == Part::Kubelet {
            self.give(Record::new(peer, "Reboot"), reboot).await?;
        }
        Ok(())
    }
}

fn asked(request: &v1::RaiseMinorRequest) -> Result<(Raise, v1::RaiseMode), String> {
    let part = request.part.parse().map_err(|why| format!("invalid value for part: {why}"))?;
    let minor = u8::try_from(request.minor)
        .map_err(|_| format!("minor is {}, but the maximum is {}", request.minor, u8::MAX))?;
    match request.mode() {
        v1::RaiseMode::Unspecified => Err("mode must be ASK, PREPARE or RAISE".to_owned()),
        mode => Ok((
            Raise {
                part,
                minor: minor.into(),
            },
            mode,
        )),
    }
}
