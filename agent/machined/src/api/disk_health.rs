//! The gRPC `DiskHealthService`, which returns the result of the last disk health check.

use machine_node::storage::disks::health::read_disk_health;
use machine_plan::storage::disk_health::DiskHealth;
use machined_proto::v1;
use machined_proto::v1::disk_health_service_server::DiskHealthService;
use tonic::{Request, Response, Status};

pub(super) struct DiskHealthApi;

#[tonic::async_trait]
impl DiskHealthService for DiskHealthApi {
    async fn get_disk_health(
        &self,
        _: Request<v1::GetDiskHealthRequest>,
    ) -> Result<Response<v1::GetDiskHealthResponse>, Status> {
        let disks = read_disk_health().iter().map(to_proto).collect();
        Ok(Response::new(v1::GetDiskHealthResponse { disks }))
    }
}

fn to_proto(disk: &DiskHealth) -> v1::HostDiskHealth {
    v1::HostDiskHealth {
        device: disk.device.clone(),
        serial: disk.serial.clone(),
        state: disk.state().as_str().to_owned(),
        message: disk.message(),
        read_at_ms: disk.read_at_ms,
        temperature_celsius: disk.reading.temperature_celsius,
        wear_percent: disk.reading.wear_percent,
        media_errors: disk.reading.media_errors,
        reallocated_sectors: disk.reading.reallocated_sectors,
        pending_sectors: disk.reading.pending_sectors,
    }
}
