//! Observes the etcd cluster during a takeover. Old members are queried directly. New members are
//! queried through an agent, because their firewall may not admit the workstation to etcd.

use futures_util::future::join_all;
use machine_cluster::survey::takeover::{LiveEtcd, LiveNode, MemberSettings, TakeoverSettings};
use machine_cluster::survey::{EtcdMember, Survey};
use machine_cluster::urls::is_on_loopback;
use machine_config::Endpoint;
use machine_plan::render::ETCD_CLIENT_PORT;

use super::pods::parse_etcd_command;
use super::{other_keys, stored_data};
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::takeover::live::{self, EtcdClient};

pub(super) async fn observe(
    file: &ClusterFile,
    settings: &TakeoverSettings,
    survey: &Survey,
    nodes: &[LiveNode],
) -> Result<LiveEtcd, Failure> {
    let client = EtcdClient::from_secrets(&file.secrets)?;
    let urls: Vec<String> = match settings.config.external_etcd_endpoints() {
        Some(endpoints) => endpoints.iter().map(Endpoint::url).collect(),
        None => {
            // An old member may listen on another network than its Node's.
            let advertised = nodes.iter().flat_map(|node| {
                let mut lists = node.flag_values("etcd", "advertise-client-urls");
                lists.extend(node.flag_values("kube-apiserver", "etcd-servers"));
                lists
            });
            let mut urls = live::control_plane_urls(file, &settings.config, ETCD_CLIENT_PORT);
            urls.extend(
                advertised
                    .flat_map(|list| list.split(','))
                    .filter(|url| !is_on_loopback(url))
                    .map(str::to_owned),
            );
            urls.sort();
            urls.dedup();
            urls
        }
    };
    let from_agent = survey.members.clone().unwrap_or_default();
    let are_all_new = !from_agent.is_empty()
        && from_agent
            .iter()
            .all(|member| survey.runs_machined(&member.name));
    let (url, members) = match client.members_from_any(&urls).await {
        Ok(found) => found,
        Err(_) if are_all_new => {
            return Ok(LiveEtcd {
                members: from_agent,
                ..LiveEtcd::default()
            });
        }
        Err(failure) => return Err(failure),
    };
    let is_stacked = settings.has_stacked_etcd();
    let pending = members.iter().map(async |member| {
        match from_agent
            .iter()
            .find(|known| known.id == member.id && survey.is_configured(&known.name))
        {
            Some(known) => (known.clone(), None),
            None => Box::pin(query_member(&client, member, is_stacked)).await,
        }
    });
    let has_authentication = is_stacked && Box::pin(client.denies_reads(&url)).await?;
    let alarms = client.alarms(&url).await?;
    // etcd refuses reads during a CORRUPT alarm. Any alarm, or etcd's authentication, blocks joins.
    let reads_data = alarms.is_empty()
        && !has_authentication
        && nodes
            .iter()
            .any(|node| node.is_old && node.summary.control_plane);
    let other_keys = if reads_data && is_stacked {
        let prefix = stored_data::api_prefix(&settings.config);
        Box::pin(other_keys::find(&client, &url, prefix)).await?
    } else {
        Vec::new()
    };
    let key_mismatch = if reads_data {
        let rules = file.secrets.encryption.api_server_rules(true);
        Box::pin(stored_data::find_key_mismatch(
            &client,
            &url,
            &settings.config,
            &rules,
        ))
        .await?
    } else {
        None
    };
    let mut etcd = LiveEtcd {
        key_mismatch,
        url: Some(url),
        alarms,
        has_authentication,
        other_keys,
        ..LiveEtcd::default()
    };
    for (member, status) in join_all(pending).await {
        if let Some((status, own_settings)) = status {
            etcd.member_settings
                .extend(own_settings.map(|found| (member.name.clone(), found)));
            etcd.database_bytes = etcd.database_bytes.max(status.database_bytes);
            etcd.versions.insert(member.name.clone(), status.version);
        }
        etcd.members.push(member);
    }
    Ok(etcd)
}

/// Returns a member's state and, if the member responds, its status and a stacked member's settings.
async fn query_member(
    client: &EtcdClient,
    member: &live::EtcdMember,
    is_stacked: bool,
) -> (
    EtcdMember,
    Option<(live::EtcdStatus, Option<MemberSettings>)>,
) {
    let mut found = EtcdMember {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        learner: member.is_learner,
        silent: "the member advertises no client URL that other machines can use".to_owned(),
    };
    for url in member.client_urls.iter().filter(|url| !is_on_loopback(url)) {
        match client.status(url).await {
            Ok(status) if status.leader == 0 => {
                found.silent = "the member has no leader".to_owned()
            }
            Ok(status) => {
                found.silent.clear();
                let settings = if is_stacked {
                    Some(Box::pin(query_settings(client, url, &status)).await)
                } else {
                    None
                };
                return (found, Some((status, settings)));
            }
            Err(failure) => found.silent = failure.message,
        }
    }
    (found, None)
}

async fn query_settings(
    client: &EtcdClient,
    url: &str,
    status: &live::EtcdStatus,
) -> MemberSettings {
    // A member that has --listen-client-http-urls serves only gRPC at its client URL.
    let command = client.command_line(url).await.unwrap_or_default();
    MemberSettings {
        quota_bytes: Some(status.quota_bytes).filter(|bytes| *bytes != 0),
        flags: parse_etcd_command(command.iter().map(String::as_str)),
    }
}
