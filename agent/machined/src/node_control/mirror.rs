//! Implements the API's access to the mirror of the system disk.

use machine_node::NodeError;
use machine_node::storage::mirror;
use machine_plan::mirror::status::MirrorStatus;

use super::RealNodeControl;
use crate::api::control::DiskMirrorControl;

impl DiskMirrorControl for RealNodeControl {
    fn mirror_status(&self) -> Option<MirrorStatus> {
        mirror::observe_mirror()
    }

    fn request_disk_replacement(&self, serial_or_wwn: &str) -> Result<(), NodeError> {
        mirror::request_disk_replacement(serial_or_wwn)
    }
}
