//! Queries and upgrades other machines through their machine API, with administrator rights. Uses
//! only calls that every upgradable release supports.

mod minors;

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use machine_config::{MachineIdentity, Role};
use machine_pki::leaf::Lifetime;
use machine_pki::{AuthorityKind, LeafRequest, Usage};
use machine_plan::api_states::{StageVerdict, UpgradeState};
use machine_plan::digest::digest;
use machine_plan::release::Version;
use machine_plan::rollout::{
    Answer, Asked, Goal, LEASE, Machine, NEEDED, Open, Report, Rollout, State, Trial,
};
use machine_plan::stable_text::operation_end_reason;
use machine_plan::stages::Stage;
use machined_proto::v1;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use machined_proto::v1::prepare_upgrade_request::Part;
use machined_proto::v1::rollout_service_client::RolloutServiceClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::kept::{Changing, Kept, Release};
use crate::host::journal::clipped;
use crate::ledger::Entry;
use crate::pki::{certs, signer};

/// Timeout for a query, including the time to connect.
const ASKED: Duration = Duration::from_secs(15);

/// Timeout for starting an operation. It is half the leader's lease, so the request has arrived or
/// timed out before another leader can take over.
const ORDERED: Duration = Duration::from_secs(LEASE.as_secs() / 2);

/// The longest allowed gap between two progress messages from a machine that is staging a release.
const PREPARING: Duration = Duration::from_secs(600);
/// Timeout for preparing one machine, from start to finish.
const PREPARED: Duration = Duration::from_secs(3600);

/// The name, role and address of a machine to connect to.
pub type At<'a> = (&'a str, Role, Option<IpAddr>);

/// A client with which a control plane machine calls the machine API of the cluster's machines.
#[derive(Clone)]
pub struct Machines {
    entry: Arc<Entry>,
    own: Arc<MachineIdentity>,
}

fn at(machine: &Machine) -> At<'_> {
    (&machine.name, machine.role, machine.address)
}

impl Machines {
    /// Creates a client with a new administrator certificate that stays in memory. Audit logs show
    /// its common name, `rollout`.
    pub fn new(entry: &Arc<Entry>) -> Result<Self, String> {
        let secrets = entry
            .bundle
            .secrets
            .as_ref()
            .ok_or("the active config has no cluster secrets")?;
        let request = LeafRequest {
            common_name: "rollout".to_owned(),
            organizations: vec!["machined:admin".to_owned()],
            usage: Usage::Client,
            dns: [].into(),
            ips: [].into(),
            lifetime: Lifetime::MACHINE_API,
        };
        let issued =
            certs::authority(secrets, AuthorityKind::Machine)?.issue(&request, SystemTime::now());
        let issued = issued.map_err(|e| crate::error::chain(&e))?;
        let own = MachineIdentity {
            certificate: issued.certificate_pem,
            key: issued.key,
        };
        Ok(Self {
            entry: Arc::clone(entry),
            own: Arc::new(own),
        })
    }

    /// Connects to a machine. A node's certificate must match its name, because the node reports
    /// its own address. Machines with role `etcd` are verified by their configured address.
    async fn connect(&self, (name, role, address): At<'_>) -> Result<Channel, String> {
        let address = address.ok_or("the machine's Node has no InternalIP address")?.to_string();
        let secrets = self
            .entry
            .bundle
            .secrets
            .as_ref()
            .ok_or("the active config has no cluster secrets")?;
        let name = if role.has_node() { name } else { &address };
        let link =
            signer::connect_to(name, &address, machined_proto::PORT, secrets, &self.own).await;
        link.map(|link| link.channel).map_err(|e| format!("{e:#}"))
    }

    async fn client(&self, at: At<'_>) -> Result<MachineServiceClient<Channel>, String> {
        Ok(MachineServiceClient::new(self.connect(at).await?)
            .max_decoding_message_size(machined_proto::MESSAGE_LIMIT))
    }

    /// Returns the name and address of each configured machine with role `etcd`. The name comes
    /// from `known`, else from the machine itself, else it is the address.
    pub async fn of_etcd(&self, known: &[Machine]) -> Vec<(String, IpAddr)> {
        let named = async |address: IpAddr| {
            let known = known.iter().find(|one| {
                one.role == Role::Etcd
                    && one.address == Some(address)
                    && one.name != address.to_string()
            });
            let asked = async {
                let mut client = self.client(("", Role::Etcd, Some(address))).await?;
                Ok(clipped(
                    &client
                        .version(v1::VersionRequest {})
                        .await
                        .map_err(told)?
                        .into_inner()
                        .hostname,
                    253,
                ))
            };
            let name = match known {
                Some(known) => known.name.clone(),
                None => within(ASKED, asked)
                    .await
                    .unwrap_or_else(|_| address.to_string()),
            };
            (name, address)
        };
        let addresses = self.entry.bundle.config.etcd_members().unwrap_or_default();
        futures_util::future::join_all(addresses.iter().copied().map(named)).await
    }

    /// Queries a machine's status. Includes its minor versions if `with_minors` is set.
    pub async fn report(&self, machine: &Machine, raises: bool) -> Result<Report, String> {
        within(ASKED, async {
            let mut client = self.client(at(machine)).await?;
            let mut report = ask(&mut client, at(machine)).await?;
            if raises {
                report.minors = minors::ask(&mut client).await?;
            }
            if matches!(machine.state, State::Upgrading { .. }) && report.order.is_none() {
                report.called_off = called_off(&mut client).await;
            }
            Ok(report)
        })
        .await
    }

    /// Queries a machine's status and runs its preflight checks for a release and for the goal's
    /// minor version upgrades.
    pub async fn judge(
        &self,
        at: At<'_>,
        release: Option<(&v1::UpgradeWish, Version)>,
        goal: &Goal,
    ) -> Asked {
        within(ORDERED, async {
            let mut client = self.client(at).await?;
            let mut report = ask(&mut client, at).await?;
            report.minors = minors::ask(&mut client).await?;
            let mut refused = match release {
                Some((head, version)) => {
                    against(&mut client, head, report.running == version).await?
                }
                None => Vec::new(),
            };
            for raise in goal
                .ends()
                .filter(|raise| report.minors.is_some() && raise.part.is_of(at.1))
            {
                refused.extend(minors::against(&mut client, raise).await?);
            }
            Ok((report, refused))
        })
        .await
    }

    /// Whether a machine's agent reports this feature.
    pub async fn supports(&self, at: At<'_>, feature: &str) -> Result<bool, String> {
        within(ASKED, async {
            let version = self.client(at).await?.version(v1::VersionRequest {}).await;
            let features = version.map_err(told)?.into_inner().features;
            Ok(features.iter().any(|reported| reported == feature))
        })
        .await
    }

    /// Stages the release in a machine's inactive slot. If the cached release turns out to be
    /// damaged, it is removed so that it is fetched again.
    pub async fn prepare(
        &self,
        machine: &Machine,
        kept: &Kept,
        release: Release,
        generation: u64,
    ) -> Answer {
        let prepared = async {
            let begun = async {
                self.client(at(machine))
                    .await?
                    .prepare_upgrade(release.stream())
                    .await
                    .map_err(told)
            };
            let mut answers = within(ORDERED, begun).await?.into_inner();
            loop {
                return match within(PREPARING, async { Ok(answers.message().await) }).await? {
                    Ok(Some(answer)) if !answer.refused.is_empty() => {
                        Ok(Answer::Refused(answer.refused.join("; ")))
                    }
                    Ok(Some(answer)) if answer.percent >= 100 => Ok(Answer::Prepared(generation)),
                    Ok(Some(_)) => continue,
                    Ok(None) => Err("the response stream ended before staging finished".to_owned()),
                    Err(status) if status.code() == Code::FailedPrecondition => {
                        Ok(Answer::Refused(told(status)))
                    }
                    Err(status) => {
                        if status.code() == Code::InvalidArgument {
                            kept.forget_if_damaged().await;
                        }
                        Err(told(status))
                    }
                };
            }
        };
        within(PREPARED, prepared)
            .await
            .unwrap_or_else(|why| Answer::NotNow(format!("cannot stage the release on the machine: {why}")))
    }

    /// Requests that a machine drain and reboot into the rollout's version.
    pub async fn upgrade(&self, machine: &Machine, rollout: &Rollout) -> Answer {
        let request = v1::UpgradeRequest {
            version: rollout.version.to_string(),
            drain_seconds: rollout.options.drain_seconds,
            budget_seconds: rollout.options.budget_seconds,
            max_grace_seconds: rollout.options.max_grace_seconds,
            force: false,
            strict_drain: true,
            rollback: false,
        };
        let ordered = async {
            self.client(at(machine))
                .await?
                .upgrade(request)
                .await
                .map_err(told)
        };
        match within(ORDERED, ordered).await {
            Ok(_) => Answer::Accepted,
            Err(why) => Answer::NotNow(format!("the machine did not accept the upgrade request: {why}")),
        }
    }

    /// Cancels an operation on a machine. Fails if it is too late to cancel.
    pub async fn call_off(&self, machine: &Machine, order: String) -> Result<(), String> {
        let asked = async {
            self.client(at(machine))
                .await?
                .cancel_order(v1::CancelOrderRequest { order })
                .await
                .map_err(told)
        };
        within(ORDERED, asked).await.map(drop)
    }

    /// Downloads the release whose manifest has the digest `wanted` from another control plane
    /// machine into the cache.
    pub async fn fetch(
        &self,
        from: &Machine,
        wanted: &str,
        changing: &Changing,
    ) -> Result<(), String> {
        let begun = async {
            let request = v1::GetReleaseRequest {
                digest: wanted.to_owned(),
            };
            let mut client = RolloutServiceClient::new(self.connect(at(from)).await?);
            let mut parts = client
                .get_release(request)
                .await
                .map_err(told)?
                .into_inner();
            match parts
                .message()
                .await
                .map_err(told)?
                .and_then(|first| first.part)
            {
                Some(Part::Wish(head)) if digest(&head.manifest) == wanted => Ok((head, parts)),
                _ => Err("the control plane machine sent a different release than the one requested".to_owned()),
            }
        };
        let (head, parts) = within(ASKED, begun).await?;
        changing
            .receive(
                &head,
                parts.map(|part| part.map(crate::upgrade::release::blob)),
                drop,
            )
            .await
            .map_err(told)
    }
}

/// Returns a machine's preflight failures for a release. A machine that already runs the release is
/// checked too, because it verifies the signature first.
async fn against(
    client: &mut MachineServiceClient<Channel>,
    head: &v1::UpgradeWish,
    runs: bool,
) -> Result<Vec<String>, String> {
    let wish = v1::UpgradeWish {
        dry_run: true,
        ..head.clone()
    };
    let wish = v1::PrepareUpgradeRequest {
        part: Some(Part::Wish(wish)),
    };
    match client
        .prepare_upgrade(futures_util::stream::iter([wish]))
        .await
    {
        Ok(_) if runs => Ok(Vec::new()),
        Ok(answers) => Ok(answers
            .into_inner()
            .message()
            .await
            .map_err(told)?
            .unwrap_or_default()
            .refused),
        Err(status)
            if matches!(
                status.code(),
                Code::FailedPrecondition | Code::InvalidArgument
            ) =>
        {
            Ok(vec![told(status)])
        }
        Err(status) => Err(told(status)),
    }
}

async fn within<T>(
    time: Duration,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let done = tokio::time::timeout(time, Box::pin(work)).await;
    done.unwrap_or_else(|_| Err(format!("no response within {} s", time.as_secs())))
}

fn told(status: Status) -> String {
    match status.source() {
        // A status with a source is a local transport error, not a response from the machine.
        Some(_) => "the connection to the machine was lost".to_owned(),
        None => status.message().to_owned(),
    }
}

async fn ask(
    client: &mut MachineServiceClient<Channel>,
    (name, role, _): At<'_>,
) -> Result<Report, String> {
    let boot = client
        .version(v1::VersionRequest {})
        .await
        .map_err(told)?
        .into_inner()
        .boot_id;
    let status = client
        .status(v1::StatusRequest {})
        .await
        .map_err(told)?
        .into_inner();
    if status.hostname != name || status.role != role.as_str() {
        return Err(format!(
            "a different machine responded at that address: role {}, hostname {}",
            status.role, status.hostname
        ));
    }
    report(&boot, status)
}

fn report(boot: &str, status: v1::StatusResponse) -> Result<Report, String> {
    let system = status
        .system
        .ok_or("the machine's OS cannot be upgraded in place")?;
    let stage = |stage: Stage| status.stages.iter().find(|one| one.name == stage.word());
    let unsettled = |one: &&v1::Stage| one.verdict != StageVerdict::Settled;
    let mut lacks = NEEDED.into_iter().filter_map(stage).find(unsettled);
    // A held stage has no reason of its own, so report the stage that holds it.
    if lacks.is_some_and(|one| one.verdict == StageVerdict::Held) {
        lacks = status.stages.iter().find(unsettled);
    }
    Ok(Report {
        boot: clipped(boot, 64),
        generation: status.generation,
        running: system.running.parse()?,
        other: system.other.parse().ok(),
        trial: match (UpgradeState::parse(&system.state), system.tried.parse()) {
            (Some(UpgradeState::Trying), _) => Trial::Trying(system.message),
            (Some(UpgradeState::RolledBack), Ok(version)) => {
                Trial::WentBack(version, system.message)
            }
            _ => Trial::Over,
        },
        order: status.order.map(|order| Open {
            upgrade: order.verb == "upgrade",
            progress: stage(Stage::Order)
                .map(|stage| stage.message.replace(&format!(" ({})", order.id), ""))
                .unwrap_or_default(),
            id: order.id,
        }),
        called_off: None,
        minors: None,
        lacks: if status.looked_at == status.generation {
            lacks.map(|stage| format!("{}: {}", stage.name, stage.message))
        } else {
            Some("the machine's agent has not reconciled its config yet".to_owned())
        },
    })
}

async fn called_off(client: &mut MachineServiceClient<Channel>) -> Option<String> {
    let mut events = client
        .events(v1::EventsRequest::default())
        .await
        .ok()?
        .into_inner();
    let mut last = None;
    while let Ok(Some(event)) = events.message().await {
        if event.kind == "order" && matches!(event.object.as_str(), "upgrade" | "reboot") {
            last = operation_end_reason(&event.message).map(str::to_owned);
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacks(stages: &[(&str, &str)], looked_at: u64) -> Option<String> {
        let stage = |(name, verdict): &(&str, &str)| v1::Stage {
            name: (*name).to_owned(),
            verdict: (*verdict).to_owned(),
            message: "why".to_owned(),
            ..Default::default()
        };
        let status = v1::StatusResponse {
            generation: 2,
            looked_at,
            stages: stages.iter().map(stage).collect(),
            system: Some(v1::SystemVersions {
                running: "1.1.0".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        report("boot", status).unwrap().lacks
    }

    #[test]
    fn a_machine_lacks_what_the_others_count_on() {
        assert_eq!(
            lacks(&[("ready", "settled"), ("backup", "failed")], 2),
            None
        );
        assert_eq!(
            lacks(&[("ready", "settled"), ("turn", "blocked")], 2).unwrap(),
            "turn: why"
        );
        assert_eq!(
            lacks(&[("host", "failed"), ("etcd", "held")], 2).unwrap(),
            "host: why"
        );
        assert!(lacks(&[], 0).unwrap().contains("has not reconciled its config"));
    }
}
