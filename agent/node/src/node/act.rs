//! Executes planned actions. Each does exactly what the action specifies; the decisions are made by
//! the planner.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use machine_plan::kube::drain::DrainLimits;
use machine_plan::reconcile::action::Action;
use machine_plan::render::{BOOTSTRAP_KUBECONFIG_PATH, STATIC_POD_DIR, addon_objects};

use crate::host::image;
use crate::kube::{
    KUBELET_KUBECONFIG, api_server_stop, drain, kubelet, kubelet_rotation, manifest_changes,
    pod_verification,
};
use crate::ledger::ConfigEntry;
use crate::network::{links, routes};
use crate::paths::{per_boot_note_path, unit_note_path};
use crate::pki::certs;
use crate::time::now_ms;
use crate::upgrade::trial;
use crate::{Node, NodeError, facts, files};

impl Node {
    fn record_restart(&self) {
        self.last_restart.store(now_ms() / 1000, Ordering::Relaxed);
    }

    /// Records a restart if `path`, which is about to change, is an existing static pod manifest.
    fn record_restart_if_static_pod(&self, path: &str) {
        // etcd's manifest is excluded, because the maintenance lock covers its restart.
        let pod = path.starts_with(STATIC_POD_DIR) && !path.ends_with("/etcd.yaml");
        if pod && files::probe_digest_and_mode(path).seen().is_some() {
            self.record_restart();
        }
    }

    /// Executes one action. Succeeds if the machine is already in the state that the action
    /// produces.
    pub async fn execute(&self, entry: &ConfigEntry, action: &Action) -> Result<(), NodeError> {
        match action {
            Action::WriteFile { file } => {
                self.record_restart_if_static_pod(&file.path);
                manifest_changes::record_if_manifest(&file.path, Some(file.content.expose()))?;
                files::write_atomically(file)
            }
            Action::RemoveFile { path } => {
                self.record_restart_if_static_pod(path);
                api_server_stop::record_if_api_server_manifest(path)?;
                manifest_changes::record_if_manifest(path, None)?;
                files::remove_if_present(path)
            }
            Action::SetHostname { name } => facts::set_hostname(name),
            Action::RemoveLink { name } => links::remove_interface(&self.systemd, name).await,
            Action::IssueLeaf { leaf, .. } => {
                let now = SystemTime::now();
                certs::issue_and_write_leaf(leaf, &entry.bundle, now)?;
                // kubelet has copied the previous certificate and would keep using that copy.
                let has_unusable = || {
                    kubelet::has_unusable_certificate(
                        Path::new(kubelet::KUBELET_PKI_DIR),
                        node_name(entry),
                        now,
                    )
                };
                if leaf.name == "kubelet.conf" && has_unusable() {
                    kubelet::schedule_restart()
                } else {
                    Ok(())
                }
            }
            Action::ReloadManager => self.systemd.reload_manager().await,
            // Invalidate the unit's note before acting, here and below. Otherwise, after an
            // interruption, the old note could match the inputs again although the unit runs with
            // others.
            Action::RestartUnit { unit, inputs } => {
                if unit == kubelet::KUBELET_UNIT
                    && files::read_per_boot_note(&unit_note_path(unit)).is_some()
                {
                    self.record_restart();
                }
                files::truncate_per_boot_note(&unit_note_path(unit))?;
                prepare_unit_start(unit, entry)?;
                let restarted = self.systemd.restart(unit).await;
                // If systemd is about to restart the unit, it has the new inputs. Restarting it
                // again would reset its restart count and hide that it crashes with them.
                if restarted.is_err() && !self.systemd.is_restart_pending(unit).await {
                    return restarted;
                }
                files::write_per_boot_note(&unit_note_path(unit), inputs)
            }
            Action::ReloadUnit { unit, inputs } => {
                files::truncate_per_boot_note(&unit_note_path(unit))?;
                self.systemd.reload_or_start_unit(unit).await?;
                files::write_per_boot_note(&unit_note_path(unit), inputs)
            }
            Action::StartUnit { unit, inputs } => {
                files::truncate_per_boot_note(&unit_note_path(unit))?;
                prepare_unit_start(unit, entry)?;
                self.systemd.start(unit).await?;
                files::write_per_boot_note(&unit_note_path(unit), inputs)
            }
            Action::StopUnit { unit } => {
                self.systemd.stop(unit).await?;
                files::remove_per_boot_note(&unit_note_path(unit))
            }
            Action::StopOutdatedPod { name, sandboxes } => {
                pod_verification::stop_outdated_pod(name, sandboxes).await
            }
            Action::KeepControlPlanes { addresses } => {
                Ok(self.ledger.store_control_plane_addresses(addresses)?)
            }
            Action::StorePeerAddresses { addresses } => {
                self.ledger.store_peer_addresses(addresses);
                Ok(())
            }
            Action::ApplyObjects {
                objects,
                kept,
                unwanted,
                left_out,
                create_only,
                digest,
            } => {
                files::truncate_per_boot_note(&per_boot_note_path("applied"))?;
                let access = self.default_cluster_access(entry);
                // Record no release during a trial boot: its objects would stay in the cluster
                // after a rollback.
                let release = (!trial::trial_in_progress()).then(image::os_version);
                if *create_only {
                    Box::pin(self.kube.create_missing_objects(&access, objects)).await?;
                } else {
                    let addons = addon_objects(&entry.bundle.config);
                    let applied = Box::pin(
                        self.kube
                            .apply_and_finish_takeover(&access, objects, kept, &addons, release),
                    )
                    .await;
                    // The webhook that refuses an object may be among the removed objects.
                    if !matches!(applied, Ok(()) | Err(NodeError::ObjectRefused { .. })) {
                        return applied;
                    }
                    let deleted = self.kube.delete_managed(&access, unwanted).await;
                    let pruned = self.kube.prune_removed_objects(&access, left_out).await;
                    applied.and(deleted).and(pruned)?;
                }
                files::write_per_boot_note(&per_boot_note_path("applied"), digest)
            }
            Action::MarkNode { name, change } => {
                let (kube, at) = self.client_and_access_for_own_node(entry);
                kube.update_node(&at, name, change).await
            }
            Action::UntaintNode { name, key } => {
                let (kube, at) = self.client_and_access_for_own_node(entry);
                kube.untaint(&at, name, key).await
            }
            Action::AssignPodCidrs { name, cidrs } => {
                let by = entry.bundle.config.hostname().as_str();
                let access = self.default_cluster_access(entry);
                self.kube
                    .assign_pod_cidrs(&access, name.as_str(), cidrs.as_slice(), by)
                    .await
            }
            Action::ApproveServing { .. } | Action::TellServing { .. } => {
                self.execute_serving_csr_decision(entry, action).await
            }
            Action::SetRoutes { add, remove } => routes::update_pod_routes(add, remove).await,
            Action::SetTunnel { device } => self.tunnel.configure(device).await,
            Action::SetTunnelPeers { set, remove } => self.tunnel.update_peers(set, remove).await,
            Action::RemoveTunnel => self.tunnel.remove().await,
            Action::DrainNode { name } => {
                let (kube, at) = self.client_and_access_for_own_node(entry);
                let report = |message: String| tracing::info!("drain of {name}: {message}");
                // No user requested this drain, so it must never block the restart.
                drain::drain(
                    kube.client(&at),
                    name,
                    DrainLimits::BEFORE_KUBELET_RESTART,
                    &report,
                )
                .await;
                Ok(())
            }
            // This action was planned before a shutdown was requested.
            Action::UncordonNode { .. } if self.operations.has_open_or_pending_operation() => {
                Ok(())
            }
            Action::UncordonNode { name } => {
                let (kube, at) = self.client_and_access_for_own_node(entry);
                drain::uncordon(kube.client(&at), name).await
            }
            Action::BackUpEtcd {
                id,
                take,
                over: expected,
            } => {
                self.start_backup_or_upload(entry, *id, *take, *expected)
                    .await
            }
            Action::JoinEtcd { .. }
            | Action::PromoteMember { .. }
            | Action::UpdateMember { .. }
            | Action::AcquireLock { .. }
            | Action::ReleaseLock { .. }
            | Action::DisarmAlarm { .. }
            | Action::DefragmentEtcd { .. }
            | Action::ForfeitLeadership { .. }
            | Action::RemoveMember { .. } => self.execute_etcd_cluster_action(entry, action).await,
            Action::PlaceEtcd { .. } => {
                // The restored data has the built-in objects of its time, such as `cluster-info`
                // with a retired CA, so they must be applied again.
                files::remove_per_boot_note(&per_boot_note_path("applied"))?;
                self.execute_etcd_action(entry, action).await
            }
            Action::LeaveEtcd { .. }
            | Action::RestoreEtcd { .. }
            | Action::SetEtcdAside { .. }
            | Action::FinishEtcdOrder { .. } => self.execute_etcd_action(entry, action).await,
            Action::ReleaseVirtualIp {
                order: operation_id,
            } => self.release_virtual_ip(entry, operation_id).await,
            Action::EvictPods {
                order: operation_id,
                ..
            } => Box::pin(self.evict_pods(entry, operation_id)).await,
            Action::StopPods {
                order: operation_id,
                pods,
                manifests,
            } => {
                Box::pin(self.stop_control_plane_pods(entry, operation_id, *pods, manifests)).await
            }
            Action::GoDown {
                order: operation_id,
            } => Box::pin(self.reboot_or_power_off(entry, operation_id)).await,
            Action::CallOff {
                order: operation_id,
                why,
            } => self.cancel_operation(operation_id, why).await,
            Action::KeepMembership { membership } => {
                Ok(self.ledger.store_etcd_membership(membership)?)
            }
            Action::FinishBootstrap => Ok(self.ledger.finish_bootstrap()?),
            Action::RecordSettings { history } => {
                self.ledger.store_extra_settings_history(history);
                Ok(())
            }
            Action::PinVersions {
                expected, updated, ..
            } => Ok(self.ledger.compare_and_swap_pins(expected, updated)?),
        }
    }
}

/// Records a start of kubelet, and removes or replaces files that would prevent kubelet from working.
fn prepare_unit_start(unit: &str, entry: &ConfigEntry) -> Result<(), NodeError> {
    if unit != kubelet::KUBELET_UNIT {
        return Ok(());
    }
    manifest_changes::record_kubelet_start()?;
    let (folder, now) = (Path::new(kubelet::KUBELET_PKI_DIR), SystemTime::now());
    kubelet::remove_unusable_certificates(folder, node_name(entry), now)?;
    let Some(secrets) = &entry.bundle.secrets else {
        return Ok(());
    };
    if Path::new(BOOTSTRAP_KUBECONFIG_PATH).exists() {
        kubelet_rotation::remove_outdated_kubeconfig(KUBELET_KUBECONFIG, secrets)?;
    }
    kubelet_rotation::replace_outdated_certificates(folder, secrets, now)
}

fn node_name(entry: &ConfigEntry) -> &str {
    entry.bundle.config.hostname().as_str()
}
