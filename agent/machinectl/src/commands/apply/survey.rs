//! Observes the machines of a cluster file, the cluster's Nodes and its etcd members. A survey
//! changes nothing, and sends secrets only to machines that already have a config.

use futures_util::StreamExt;
use machine_cluster::chart_record::ChartRecord;
use machine_cluster::file::{MachineEntry, MachineState, field_changes, stored_kubernetes_version};
use machine_cluster::gitops::SourceRevision;
use machine_cluster::survey::{
    ConfigState, ConfiguredMachine, ErasedDisk, EtcdMember, Found, KubernetesNode, Survey,
    SurveyedMachine,
};
use machine_config::KubernetesVersion;
use machine_config::syntax::machine_config_as_json;
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::rollout::CONFIG_ROLLOUTS_FEATURE;
use machine_plan::upgrade::minor_versions::VersionedComponent;
use machined_proto::v1::{
    self, Disk, EtcdMembersRequest, GetMinorsRequest, GetMinorsResponse, GetRolloutRequest,
    ListNodesRequest, ResetRequest, ResetScope, StatusRequest, VersionRequest,
};

use super::{
    ManagedCluster, compare, config_rollout, erased_disks, extensions, installer, retired_keys,
    revision,
};
use crate::client::architecture;
use crate::client::connection::{self, ApiConnection};
use crate::client::target::Target;
use crate::failure::{Failure, FailureKind};
use crate::operations::bootstrap::query_bootstrap_state;
use crate::reports::rollout::changes_configs;
use crate::takeover;
use crate::wait::{self, ProgressPrinter};

/// How many machines are surveyed at once. An unreachable machine occupies a slot until it times out.
const CONCURRENT_MACHINES: usize = 64;

/// The common name of the self-signed certificate of a machine that shows an enrolment code.
const CODE_CERTIFICATE_NAME: &str = "machined-enrolment";

/// Surveys the cluster, and reports progress if that takes long.
pub(super) async fn survey(cluster: &ManagedCluster) -> Survey {
    let mut progress = ProgressPrinter::new(&cluster.file.definition.name);
    let work = Box::pin(survey_quietly(cluster));
    progress
        .run_with_still_waiting_messages("the machines to respond", work)
        .await
}

async fn survey_quietly(cluster: &ManagedCluster) -> Survey {
    let entries = &cluster.file.definition.machines;
    // The control planes come first, because they determine the Kubernetes version in force.
    let is_control_plane = |entry: &&MachineEntry| {
        entry.role.is_control_plane() && entry.state == MachineState::Present
    };
    let (first, rest): (Vec<_>, Vec<_>) = entries.iter().partition(is_control_plane);
    let (gone, rest): (Vec<_>, Vec<_>) =
        (rest.into_iter()).partition(|entry| entry.state == MachineState::Gone);
    let mut machines = survey_machines(cluster, first, false).await;
    let version_for_new_machines = version_for_new_machines(&machines);
    machines.extend(survey_machines(cluster, rest, version_for_new_machines.is_some()).await);

    let is_api_server = |machine: &SurveyedMachine| machine.role.is_control_plane();
    let nodes = query_any(cluster, &machines, is_api_server, async |link| {
        let mut client = link.machine_client();
        let call = client.list_nodes(ListNodesRequest {});
        let nodes = link.await_response("list the nodes", call).await?.nodes;
        // Without the members, the plan would treat their Nodes as unlisted.
        Ok((
            nodes.into_iter().map(convert_node).collect(),
            Box::pin(super::pools::query_members(link)).await?,
        ))
    });
    let rollout = query_any(cluster, &machines, is_api_server, async |link| {
        let mut client = link.rollout_client();
        let call = client.get_rollout(GetRolloutRequest {});
        link.await_response("rollout", call).await
    });
    let runs_etcd = |machine: &SurveyedMachine| {
        let config = cluster.file.configs.summary(&machine.name);
        config.is_some_and(|summary| summary.has_etcd_member)
    };
    let members = query_any(cluster, &machines, runs_etcd, async |link| {
        let mut client = link.machine_client();
        let call = client.etcd_members(EtcdMembersRequest {});
        let members = link.await_response("etcd members", call).await?.members;
        Ok(members.into_iter().map(convert_member).collect())
    });
    let (nodes, rollout, members) =
        Box::pin(futures_util::future::join3(nodes, rollout, members)).await;
    let rollout = rollout.ok();
    let (nodes, pool_members) = match nodes {
        Ok((nodes, pool_members)) => (Ok(nodes), pool_members),
        Err(why) => (Err(why), Vec::new()),
    };
    let upgrade = rollout
        .as_ref()
        .filter(|latest| !latest.rotates_keys && !changes_configs(latest));
    let config_rollout = Box::pin(config_rollout::observe(
        cluster,
        &machines,
        rollout.as_ref(),
    ))
    .await;
    let has_own_etcd = machines.iter().any(runs_etcd);
    let mut survey = Survey {
        machines,
        nodes,
        members: if has_own_etcd {
            members
        } else {
            Ok(Vec::new())
        },
        rollout: rollout
            .as_ref()
            .and_then(|latest| RolloutPhase::parse(&latest.state)),
        config_rollout,
        pool_members,
        finished_upgrade_start: upgrade
            .filter(|latest| latest.state == RolloutPhase::Done)
            .and_then(|latest| jiff::Timestamp::from_millisecond(latest.ordered_ms).ok()),
        upgrade_gates: upgrade
            .and_then(|latest| latest.options.clone())
            .map(|options| options.wait_for.into_iter().collect()),
        version_for_new_machines,
        takeover: None,
        core_dns_losses: Ok(Vec::new()),
        takeover_finish: Default::default(),
    };
    // A takeover's survey connects to addresses in the file.
    if cluster.gitops.is_none() {
        Box::pin(takeover::survey::extend_survey(
            &cluster.file,
            cluster.takeover.as_deref(),
            &cluster.session,
            |entry| {
                cluster
                    .target(entry)
                    .filter(|_| cluster.is_selected(&entry.name))
            },
            &mut survey,
        ))
        .await;
    }

    // A machine that is gone is contacted only to make sure that it does not respond.
    let is_listed = |entry: &&MachineEntry| {
        survey.node(&entry.name).is_some() || survey.member(&entry.name).is_some()
    };
    let (listed, forgotten): (Vec<_>, Vec<_>) = gone.into_iter().partition(is_listed);
    survey
        .machines
        .extend(survey_machines(cluster, listed, false).await);
    let forgotten = forgotten.into_iter();
    survey
        .machines
        .extend(forgotten.map(|entry| surveyed(cluster, entry, Found::NotContacted, None)));
    let order: std::collections::HashMap<_, _> = entries
        .iter()
        .map(|entry| &entry.name)
        .zip(0_usize..)
        .collect();
    survey
        .machines
        .sort_by_key(|machine| order.get(&machine.name).copied());
    survey
}

/// Returns the `kubernetesVersion` of the oldest API server among the control planes that have a
/// `held_version`. Returns `None` if no control plane is behind the cluster file's version.
fn version_for_new_machines(control_planes: &[SurveyedMachine]) -> Option<String> {
    let held = control_planes.iter().filter_map(|machine| {
        let machine = machine.configured()?;
        Some((machine.kubernetes_minors?.1, machine.held_version.as_ref()?))
    });
    let (minor, written) = held.min()?;
    // A config may still specify a version from before the last upgrade.
    let version = written.parse::<KubernetesVersion>();
    Some(if version.is_ok_and(|version| version.minor() == minor) {
        written.clone()
    } else {
        VersionedComponent::ApiServer.format_version(minor)
    })
}

/// Returns the first successful response of the configured machines that `is_candidate` selects.
pub(super) async fn query_any<T>(
    cluster: &ManagedCluster,
    machines: &[SurveyedMachine],
    is_candidate: impl Fn(&SurveyedMachine) -> bool,
    query: impl AsyncFn(&ApiConnection) -> Result<T, Failure>,
) -> Result<T, String> {
    let mut reason = "no machine that could report this has a config and responds".to_owned();
    for target in cluster.configured_targets(machines, is_candidate) {
        let attempt = async { query(&cluster.session.connect_configured(&target).await?).await };
        match Box::pin(attempt).await {
            Ok(response) => return Ok(response),
            Err(failure) => reason = failure.message,
        }
    }
    Err(reason)
}

impl ManagedCluster {
    /// Returns the addresses of the present, configured machines that `is_candidate` selects.
    pub(super) fn configured_targets(
        &self,
        machines: &[SurveyedMachine],
        is_candidate: impl Fn(&SurveyedMachine) -> bool,
    ) -> Vec<Target> {
        let candidates = machines.iter().filter(|machine| {
            machine.is_present() && machine.configured().is_some() && is_candidate(machine)
        });
        let entries =
            candidates.filter_map(|machine| self.file.present_machine(&machine.name).ok());
        entries
            .filter_map(|(entry, _)| self.target(entry))
            .collect()
    }

    /// Whether a machine's node can become Ready without a network add-on that the user installs.
    pub(super) fn expects_ready(&self, name: &str) -> bool {
        self.file
            .configs
            .summary(name)
            .is_some_and(|summary| summary.expects_ready)
    }

    /// Returns the problems that a healthy machine may have. If the cluster file has no pod network,
    /// the user installs one after `apply`.
    pub(super) fn tolerance_of(&self, name: &str) -> wait::Tolerance {
        wait::Tolerance {
            missing_pod_network: !self.expects_ready(name),
            refused_objects: false,
            observation: true,
        }
    }
}

async fn survey_machines(
    cluster: &ManagedCluster,
    entries: Vec<&MachineEntry>,
    upgrade_is_pending: bool,
) -> Vec<SurveyedMachine> {
    let pending = entries.into_iter().map(async |entry| {
        let (found, disks) = match cluster.target(entry) {
            Some(target) => Box::pin(identify(cluster, entry, &target, upgrade_is_pending)).await,
            None if entry.state == MachineState::Present => {
                let reason = format!("the Node {} has no address", entry.name);
                (Found::Unreachable { reason }, None)
            }
            None => (Found::NotContacted, None),
        };
        surveyed(cluster, entry, found, disks.as_deref())
    });
    let pending = futures_util::stream::iter(pending);
    pending
        .buffer_unordered(CONCURRENT_MACHINES)
        .collect()
        .await
}

fn surveyed(
    cluster: &ManagedCluster,
    entry: &MachineEntry,
    found: Found,
    installer_disks: Option<&[Disk]>,
) -> SurveyedMachine {
    let mut erases = disks_to_erase(cluster, entry, &found, installer_disks);
    for erased in &mut erases {
        for text in [&mut erased.disk, &mut erased.contents] {
            *text = cluster.file.definition.scrub(std::mem::take(text));
        }
    }
    SurveyedMachine {
        name: entry.name.clone(),
        role: entry.role,
        state: entry.state,
        wanted_extensions: extensions::wanted_by(cluster, entry),
        found,
        erases,
    }
}

fn disks_to_erase(
    cluster: &ManagedCluster,
    entry: &MachineEntry,
    found: &Found,
    installer_disks: Option<&[Disk]>,
) -> Vec<ErasedDisk> {
    match found {
        _ if !cluster.is_selected(&entry.name) => Vec::new(),
        Found::Configured(machine) => match &machine.config {
            ConfigState::Differs(difference) => difference.erases.clone(),
            _ if entry.state == MachineState::Removed => {
                vec![erased_disks::by_reset(&machine.lost_in_reset)]
            }
            _ => Vec::new(),
        },
        Found::AwaitingWithBundle
        | Found::InstalledInInstaller { .. }
        | Found::AwaitingWithCode => {
            let Some(rendered) = cluster.file.configs.render(&entry.name) else {
                return Vec::new();
            };
            let (mut erases, disks) = (Vec::new(), installer_disks.unwrap_or_default());
            // A machine that shows a code may run from an installer image.
            if installer_disks.is_some() || matches!(found, Found::AwaitingWithCode) {
                erases.extend(erased_disks::by_install(&rendered.config, disks));
            }
            erases.extend(erased_disks::by_volumes(None, &rendered.config, disks));
            erases
        }
        Found::Untrusted { .. } | Found::Unreachable { .. } | Found::NotContacted => Vec::new(),
    }
}

/// Returns what responds at the address and, for an installer image, the machine's disks.
async fn identify(
    cluster: &ManagedCluster,
    entry: &MachineEntry,
    target: &Target,
    upgrade_is_pending: bool,
) -> (Found, Option<Vec<Disk>>) {
    let failure = match cluster.session.connect_allow_unconfigured(target).await {
        Ok(link) if link.awaits_enrolment() => match installer::list_disks(&link).await {
            Ok(all) => {
                let disks = installer::installed_disks(all.as_deref().unwrap_or_default());
                if disks.is_empty() {
                    return (Found::AwaitingWithBundle, all);
                }
                return (Found::InstalledInInstaller { disks }, all);
            }
            Err(failure) => failure,
        },
        Ok(link) if link.is_configured() => {
            match Box::pin(observe(cluster, entry, &link, upgrade_is_pending)).await {
                Ok(machine) => return (Found::Configured(Box::new(machine)), None),
                Err(failure) => failure,
            }
        }
        Ok(_) => Failure::not_permitted(format!("{target}: the certificate is not a machine's")),
        Err(failure) => failure,
    };
    let reason = cluster.scrub(failure.clone()).message;
    if failure.kind != FailureKind::NotPermitted {
        return (Found::Unreachable { reason }, None);
    }
    // The name is unverified. Enrolment still requires the machine to prove that it knows the code.
    let link = connection::connect_unverified(target, cluster.session.limits).await;
    match link.ok().and_then(|link| link.peer) {
        Some(peer) if peer.common_name == CODE_CERTIFICATE_NAME => (Found::AwaitingWithCode, None),
        _ => (Found::Untrusted { reason }, None),
    }
}

async fn observe(
    cluster: &ManagedCluster,
    entry: &MachineEntry,
    link: &ApiConnection,
    upgrade_is_pending: bool,
) -> Result<ConfiguredMachine, Failure> {
    let mut client = link.machine_client();
    let status = link
        .await_response("status", client.status(StatusRequest {}))
        .await?;
    let minors = match link
        .await_response("versions", client.get_minors(GetMinorsRequest {}))
        .await
    {
        Err(failure) if failure.unimplemented => GetMinorsResponse::default(),
        minors => minors?,
    };
    let minors_of = |etcd: bool| {
        let parts = minors.parts.iter();
        let parts =
            parts.filter(move |part| (part.part == VersionedComponent::Etcd.as_str()) == etcd);
        parts.filter_map(|part| u16::try_from(part.desired).ok())
    };
    let has_joined = if status.node_ready {
        Some(true)
    } else {
        minors.has_joined
    };
    let is_bootstrapped = if entry.role.holds_ca_keys() && has_joined != Some(true) {
        let query = async { Ok(query_bootstrap_state(link).await) };
        let state = link.with_call_timeout("inspect", query).await?;
        state.map(|(_, bootstrapped)| bootstrapped)
    } else {
        has_joined
    };
    let not_applied = status
        .conditions
        .iter()
        .filter(|condition| wait::is_not_applied(condition));
    let not_applied: Vec<_> = not_applied
        .map(|condition| {
            format!(
                "{} {}: {}",
                condition.name, condition.object, condition.message
            )
        })
        .map(|text| cluster.file.definition.scrub(text))
        .collect();
    let works_with = |tolerance: wait::Tolerance| {
        let status = tolerance.apply_to(&status);
        let is_ready = status.node_ready || !cluster.expects_ready(&entry.name);
        status.settled && is_ready && not_applied.is_empty()
    };
    let is_healthy = works_with(cluster.tolerance_of(&entry.name));
    let allows_enrolments = works_with(wait::Tolerance::BEFORE_ENROLMENT);
    let scrub = |text: &String| cluster.file.definition.scrub(text.clone());
    let stored = Box::pin(compare::StoredConfig::fetch(link)).await?;
    let version = link.await_response("version", client.version(VersionRequest {}));
    let features = Box::pin(version).await?.features;
    let mut machine = ConfiguredMachine {
        architecture: architecture::support_from_features(&features),
        supports_config_rollouts: features.iter().any(|name| name == CONFIG_ROLLOUTS_FEATURE),
        generation: status.generation,
        newest_generation: stored.newest().map_or(0, |newest| newest.number),
        charts: ChartRecord::all_in(&stored.text),
        revision: revision::recorded_in(&stored.text),
        source_revision: SourceRevision::recorded_in(&stored.text),
        applied_by_operator: stored.applied_by_operator(),
        has_open_operation: status.order.is_some(),
        os_version: status
            .system
            .as_ref()
            .and_then(|system| system.running.parse().ok()),
        kubernetes_minors: minors_of(false).min().zip(minors_of(false).max()),
        etcd_minor: minors_of(true).next(),
        is_bootstrapped,
        has_joined,
        is_in_takeover: machine_config_as_json(&stored.text)
            .is_some_and(|config| config["cluster"]["takeover"].is_object()),
        is_healthy,
        allows_enrolments,
        is_node_ready: status.node_ready,
        not_applied,
        pending_reboot: status.next_boot.iter().map(scrub).collect(),
        reset_operation: status
            .order
            .filter(|order| order.verb == "reset")
            .map(|order| order.id),
        ..ConfiguredMachine::default()
    };
    if entry.role.holds_ca_keys() && cluster.gitops.is_none() {
        machine.outdated_secrets =
            Box::pin(retired_keys::query(link, &cluster.file.secrets)).await?;
    }
    if entry.state == MachineState::Removed
        && cluster.is_selected(&entry.name)
        && machine.reset_operation.is_none()
    {
        let request = ResetRequest {
            dry_run: true,
            scope: ResetScope::Etcd.into(),
            ..ResetRequest::default()
        };
        // The reset step repeats the preflight checks, which an earlier step may yet satisfy.
        match Box::pin(link.await_response("reset preview", client.reset(request))).await {
            Ok(preview) => {
                machine.lost_in_reset = preview.lost;
                machine.reset_warnings = preview.warnings.iter().map(scrub).collect();
            }
            Err(failure) => machine.reset_warnings.push(scrub(&failure.message)),
        }
    }
    if entry.state != MachineState::Present {
        return Ok(machine);
    }
    if !machine.is_healthy {
        machine.suspect_fields = field_changes("", &stored.text);
    }
    machine.removed_endpoint = stored.removed_endpoint(cluster, entry);
    machine.extensions = extensions::observe(cluster, entry, link).await?;
    let is_behind = |(lowest, _)| lowest < cluster.file.kubernetes_minor;
    if machine
        .kubernetes_minors
        .map_or(upgrade_is_pending, is_behind)
    {
        machine.held_version = stored_kubernetes_version(&stored.text);
    }
    if cluster.is_selected(&entry.name) && cluster.has_rendered_charts() {
        let held = machine.held_version.as_deref();
        machine.config =
            Box::pin(compare::compare_config(cluster, entry, link, held, &stored)).await?;
    }
    Ok(machine)
}

fn convert_node(node: v1::KubernetesNode) -> KubernetesNode {
    KubernetesNode {
        name: node.name,
        ready: node.ready,
        control_plane: node.control_plane,
        runs_machined: node.runs_machined,
        is_kept: false,
        reset_operation: node.reset_operation,
    }
}

fn convert_member(member: v1::EtcdMember) -> EtcdMember {
    EtcdMember {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_urls,
        learner: member.learner,
        silent: member.silent,
    }
}
