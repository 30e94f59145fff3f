//! Implements the API's access to the mirror and the encryption of the system disks.

use futures_util::future::BoxFuture;
use machine_node::NodeError;
use machine_node::storage::{encryption, mirror};
use machine_plan::storage::mirror::status::MirrorStatus;

use super::RealNodeControl;
use crate::api::control::SystemDiskControl;

impl SystemDiskControl for RealNodeControl {
    fn disk_key_failure(&self) -> Option<String> {
        encryption::disk_key_failure()
    }

    fn tang_outage(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(encryption::tang_outage())
    }

    fn mirror_status(&self) -> Option<MirrorStatus> {
        mirror::observe_mirror()
    }

    fn request_scrub(&self) -> Result<(), NodeError> {
        mirror::request_scrub()
    }

    fn request_disk_replacement(&self, serial_or_wwn: &str) -> Result<(), NodeError> {
        mirror::request_disk_replacement(serial_or_wwn)
    }
}
