//! The gRPC handlers that report a mirror's state and request a scrub or the replacement of a disk.

use machine_plan::storage::mirror::status::{
    MirrorDiskStatus, MirrorStatus, ObservedArray, RaidMemberState,
};
use machined_proto::v1;
use machined_proto::v1::raid_scrub_service_server::RaidScrubService;
use machined_proto::v1::raid_service_server::RaidService;
use tonic::{Request, Response, Status};

use super::audit::AuditRecord;
use super::{ApiContext, peer_of, run_to_completion};

pub(super) struct RaidApi(pub ApiContext);

#[tonic::async_trait]
impl RaidService for RaidApi {
    async fn get_raid_status(
        &self,
        _: Request<v1::GetRaidStatusRequest>,
    ) -> Result<Response<v1::GetRaidStatusResponse>, Status> {
        let MirrorStatus { arrays, disks, .. } = self.0.control.mirror_status().unwrap_or_default();
        Ok(Response::new(v1::GetRaidStatusResponse {
            arrays: arrays.iter().map(array_to_proto).collect(),
            disks: disks.iter().map(disk_to_proto).collect(),
        }))
    }

    async fn replace_raid_disk(
        &self,
        request: Request<v1::ReplaceRaidDiskRequest>,
    ) -> Result<Response<v1::ReplaceRaidDiskResponse>, Status> {
        let (context, peer) = (self.0.clone(), peer_of(&request)?);
        let request = request.into_inner();
        let record = AuditRecord::new(&peer, "ReplaceRaidDisk");
        run_to_completion(async move {
            let result = replace(&context, &request);
            match &result {
                _ if request.dry_run => {}
                Ok(disk) => {
                    let object = format!("disk {} ({})", request.disk.trim(), disk.device);
                    context.audit.log_change(record.with_object(object)).await?;
                }
                Err(status) => {
                    context
                        .audit
                        .log_best_effort(record.with_error(status))
                        .await
                }
            }
            let disk = Some(result?);
            Ok(Response::new(v1::ReplaceRaidDiskResponse { disk }))
        })
        .await
    }
}

#[tonic::async_trait]
impl RaidScrubService for RaidApi {
    async fn get_raid_scrub(
        &self,
        _: Request<v1::GetRaidScrubRequest>,
    ) -> Result<Response<v1::GetRaidScrubResponse>, Status> {
        let scrub = self.0.control.mirror_status().as_ref().map(scrub_to_proto);
        Ok(Response::new(v1::GetRaidScrubResponse { scrub }))
    }

    async fn start_raid_scrub(
        &self,
        request: Request<v1::StartRaidScrubRequest>,
    ) -> Result<Response<v1::StartRaidScrubResponse>, Status> {
        let (context, peer) = (self.0.clone(), peer_of(&request)?);
        let record = AuditRecord::new(&peer, "StartRaidScrub");
        run_to_completion(async move {
            if let Err(status) = start_scrub(&context) {
                context
                    .audit
                    .log_best_effort(record.with_error(&status))
                    .await;
                return Err(status);
            }
            context.audit.log_change(record).await?;
            let scrub = context.control.mirror_status().as_ref().map(scrub_to_proto);
            Ok(Response::new(v1::StartRaidScrubResponse { scrub }))
        })
        .await
    }
}

fn require_mirror(context: &ApiContext) -> Result<MirrorStatus, Status> {
    context.control.mirror_status().ok_or_else(|| {
        Status::failed_precondition(
            "this machine has a single system disk: to get a mirror, reset the machine and apply \
             a config with machine.install.mirror",
        )
    })
}

fn start_scrub(context: &ApiContext) -> Result<(), Status> {
    if let Some(why) = require_mirror(context)?.scrub_refusal() {
        return Err(Status::failed_precondition(format!(
            "a scrub needs a healthy mirror, but {why}: see machinectl raid status"
        )));
    }
    let requested = context.control.request_scrub();
    requested.map_err(|error| Status::internal(format!("cannot request the scrub: {error}")))
}

fn replace(
    context: &ApiContext,
    request: &v1::ReplaceRaidDiskRequest,
) -> Result<v1::RaidDisk, Status> {
    let status = require_mirror(context)?;
    let disk = status
        .validate_replacement_disk(&request.disk)
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    if !request.dry_run {
        let requested = context
            .control
            .request_disk_replacement(request.disk.trim());
        requested
            .map_err(|error| Status::internal(format!("cannot request the rebuild: {error}")))?;
    }
    Ok(disk_to_proto(disk))
}

fn scrub_to_proto(mirror: &MirrorStatus) -> v1::RaidScrub {
    let record = &mirror.scrub.record;
    let in_progress = record.position.is_some();
    let errors = mirror
        .read_errors()
        .map(|(disk, errors)| v1::RaidReadErrors {
            disk: disk.id().to_owned(),
            count: errors.total,
            unrepaired: errors.recent.unrepaired.iter().cloned().collect(),
        });
    v1::RaidScrub {
        in_progress,
        percent: mirror.scrub.percent,
        pause_reason: mirror.scrub.paused.clone().unwrap_or_default(),
        finished_at: record.finished_ms,
        next_at: if in_progress { 0 } else { record.next_ms },
        read_errors: errors.collect(),
    }
}

fn array_to_proto(array: &ObservedArray) -> v1::RaidArray {
    v1::RaidArray {
        name: array.volume.name().to_owned(),
        state: array.state().as_str().to_owned(),
        disks_in_sync: u32::try_from(array.count(RaidMemberState::InSync)).unwrap_or(u32::MAX),
        percent: array.sync_percent.unwrap_or(0),
    }
}

fn disk_to_proto(disk: &MirrorDiskStatus) -> v1::RaidDisk {
    let MirrorDiskStatus {
        device,
        model,
        serial,
        wwn,
        bytes,
        state,
        contents,
        replacement_refusal,
        rebuild_error,
    } = disk.clone();
    v1::RaidDisk {
        device,
        model,
        serial,
        wwn,
        bytes,
        state: state.as_str().to_owned(),
        contents,
        replacement_refusal: replacement_refusal.unwrap_or_default(),
        rebuild_error: rebuild_error.unwrap_or_default(),
    }
}
