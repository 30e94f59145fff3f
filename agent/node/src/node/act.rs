//! Executes planned actions. Each does exactly what the action specifies; the decisions are made by
//! the planner.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use machine_plan::action::Action;
use machine_plan::drain::DrainLimits;
use machine_plan::render::MANIFESTS;

use crate::host::image;
use crate::kube::{drain, kubelet};
use crate::ledger::Entry;
use crate::network::{links, routes};
use crate::paths::{note, unit_note};
use crate::pki::certs;
use crate::time::now_ms;
use crate::upgrade::trial;
use crate::{Node, NodeError, facts, files};

impl Node {
    fn renews(&self) {
        self.renewed.store(now_ms() / 1000, Ordering::Relaxed);
    }

    /// Executes one action. Succeeds if the machine is already in the state that the action
    /// produces.
    pub async fn execute(&self, entry: &Entry, action: &Action) -> Result<(), NodeError> {
        match action {
            Action::WriteFile { file } => {
                // etcd's manifest is excluded, because the maintenance lock covers its restart.
                let pod = file.path.starts_with(MANIFESTS) && !file.path.ends_with("/etcd.yaml");
                if pod && files::look(&file.path).seen().is_some() {
                    self.renews();
                }
                files::write(file)
            }
            Action::RemoveFile { path } => files::remove(path),
            Action::SetHostname { name } => facts::set_hostname(name),
            Action::RemoveLink { name } => links::remove(&self.systemd, name).await,
            Action::IssueLeaf { leaf, .. } => {
                let now = SystemTime::now();
                certs::issue(leaf, &entry.bundle, now)?;
                // kubelet has copied the previous certificate and would keep using that copy.
                let misled = || kubelet::is_misled(Path::new(kubelet::PKI), node(entry), now);
                if leaf.name == "kubelet.conf" && misled() {
                    kubelet::starts_again()
                } else {
                    Ok(())
                }
            }
            Action::ReloadManager => self.systemd.reload_manager().await,
            // Invalidate the unit's note before acting, here and below. Otherwise, after an
            // interruption, the old note could match the inputs again although the unit runs with
            // others.
            Action::RestartUnit { unit, inputs } => {
                if unit == kubelet::UNIT && files::note(&unit_note(unit)).is_some() {
                    self.renews();
                }
                files::doubt_note(&unit_note(unit))?;
                prepare(unit, entry)?;
                let restarted = self.systemd.restart(unit).await;
                // If systemd is about to restart the unit, it has the new inputs. Restarting it
                // again would reset its restart count and hide that it crashes with them.
                if restarted.is_err() && !self.systemd.starts_again(unit).await {
                    return restarted;
                }
                files::set_note(&unit_note(unit), inputs)
            }
            Action::ReloadUnit { unit, inputs } => {
                files::doubt_note(&unit_note(unit))?;
                self.systemd.reload(unit).await?;
                files::set_note(&unit_note(unit), inputs)
            }
            Action::StartUnit { unit, inputs } => {
                files::doubt_note(&unit_note(unit))?;
                prepare(unit, entry)?;
                self.systemd.start(unit).await?;
                files::set_note(&unit_note(unit), inputs)
            }
            Action::StopUnit { unit } => {
                self.systemd.stop(unit).await?;
                files::forget_note(&unit_note(unit))
            }
            Action::KeepControlPlanes { addresses } => {
                Ok(self.ledger.keep_control_planes(addresses)?)
            }
            Action::ApplyObjects {
                objects,
                kept,
                unwanted,
                left_out,
                digest,
            } => {
                files::doubt_note(&note("applied"))?;
                let access = self.access(entry);
                // Record no release during a trial boot: its objects would stay in the cluster
                // after a rollback.
                let release = (!trial::goes_on()).then(image::os_version);
                self.kube.apply(&access, objects, kept, release).await?;
                self.kube.take_away(&access, unwanted).await?;
                self.kube.take_left_out(&access, left_out).await?;
                files::set_note(&note("applied"), digest)
            }
            Action::MarkNode { name, change } => {
                let (kube, at) = self.api_access(entry);
                kube.mark(&at, name, change).await
            }
            Action::UntaintNode { name, key } => {
                let (kube, at) = self.api_access(entry);
                kube.untaint(&at, name, key).await
            }
            Action::AssignPodCidrs { name, cidrs } => {
                let by = entry.bundle.config.hostname().as_str();
                let access = self.access(entry);
                self.kube
                    .assign_pod_cidrs(&access, name.as_str(), cidrs.as_slice(), by)
                    .await
            }
            Action::ApproveServing { .. } | Action::TellServing { .. } => {
                self.execute_serving(entry, action).await
            }
            Action::SetRoutes { add, remove } => routes::set(add, remove).await,
            Action::DrainNode { name } => {
                let (kube, at) = self.api_access(entry);
                let tell = |message: String| tracing::info!("drain of {name}: {message}");
                // No user requested this drain, so it must never block the restart.
                drain::drain(
                    kube.client(&at),
                    name,
                    DrainLimits::BEFORE_KUBELET_RESTART,
                    &tell,
                )
                .await;
                Ok(())
            }
            // This action was planned before a shutdown was requested.
            Action::UncordonNode { .. } if self.orders.in_progress() => Ok(()),
            Action::UncordonNode { name } => {
                let (kube, at) = self.api_access(entry);
                drain::uncordon(kube.client(&at), name).await
            }
            Action::BackUpEtcd { id, take, over } => {
                self.begin_backup(entry, *id, *take, *over).await
            }
            Action::JoinEtcd { .. }
            | Action::PromoteMember { .. }
            | Action::UpdateMember { .. }
            | Action::AcquireLock { .. }
            | Action::ReleaseLock { .. }
            | Action::DisarmAlarm { .. }
            | Action::DefragmentEtcd { .. }
            | Action::ForfeitLeadership { .. }
            | Action::RemoveMember { .. } => self.execute_on_etcd(entry, action).await,
            Action::LeaveEtcd { .. }
            | Action::RestoreEtcd { .. }
            | Action::PlaceEtcd { .. }
            | Action::SetEtcdAside { .. }
            | Action::FinishEtcdOrder { .. } => self.execute_order(entry, action).await,
            Action::ReleaseVirtualIp { order } => self.release_virtual_ip(entry, order).await,
            Action::EvictPods { order, .. } => Box::pin(self.evict_pods(entry, order)).await,
            Action::StopPods {
                order,
                pods,
                manifests,
            } => Box::pin(self.stop_pods(entry, order, *pods, manifests)).await,
            Action::GoDown { order } => Box::pin(self.go_down(entry, order)).await,
            Action::CallOff { order, why } => self.call_off(order, why).await,
            Action::KeepMembership { membership } => Ok(self.ledger.keep_membership(membership)?),
            Action::FinishBootstrap => Ok(self.ledger.finish_bootstrap()?),
        }
    }
}

/// Removes files that would prevent the unit from starting.
fn prepare(unit: &str, entry: &Entry) -> Result<(), NodeError> {
    match unit {
        kubelet::UNIT => {
            kubelet::drop_lost(Path::new(kubelet::PKI), node(entry), SystemTime::now())
        }
        _ => Ok(()),
    }
}

fn node(entry: &Entry) -> &str {
    entry.bundle.config.hostname().as_str()
}
