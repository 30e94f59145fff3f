//! Reads and builds the disk recovery fields of a secrets file.

use machine_config::{ClusterSecrets, DiskRecoverySecrets, MachineRecoveryKey};
use machine_pki::Secret;

use crate::failure::Failure;

pub(crate) fn machine_fields(key: MachineRecoveryKey) -> DiskRecoverySecrets {
    DiskRecoverySecrets {
        cluster_secret: None,
        machine_key: Some(key),
    }
}

pub(crate) fn cluster_fields(secret: Secret) -> DiskRecoverySecrets {
    DiskRecoverySecrets {
        cluster_secret: Some(secret),
        machine_key: None,
    }
}

pub(crate) fn cluster_recovery_secret(secrets: &ClusterSecrets) -> Result<Secret, Failure> {
    secrets.effective_disk_recovery_secret().ok_or_else(|| {
        Failure::refused("the secrets file has neither diskRecoverySecret nor the key of machineCA")
    })
}
