//! Restarts the components that read their CAs or keys only at startup, whenever a rotation changes
//! those CAs or keys.

use machine_config::{CaCertAndOptionalKey, ClusterSecrets, RotationScope};

use super::{DesiredState, DesiredUnit};
use crate::formats::digest::digest;
use crate::pki::key_rotation::keys_in_use_digest;
use crate::render::files::RenderedFile;
use crate::render::with_new_uid_to_force_restart;

impl DesiredState {
    /// Adds a digest of the relevant keys to the inputs of each such component. Nothing changes in a
    /// cluster that has never been rotated and has no additional service account keys.
    ///
    /// The controller manager and the scheduler need no digest: they restart whenever their
    /// kubeconfigs are reissued, which happens in every pass.
    pub(super) fn with_restarts_for_rotated_keys(mut self, secrets: &ClusterSecrets) -> Self {
        let rotated_bundle = |ca: &Option<CaCertAndOptionalKey>| {
            let ca = ca.as_ref().filter(|ca| ca.is_rotating_or_rotated())?;
            Some(digest(ca.trust_bundle().as_pem().as_bytes()))
        };
        // etcd reads its own certificates at each handshake, so the issue pass does not restart it.
        if let Some(bundle) = rotated_bundle(&secrets.etcd_ca) {
            for file in self.etcd.start.iter_mut().chain(&mut self.etcd.begun) {
                *file = if self.etcd.is_unit {
                    let text = format!("{}# trusted CAs: {bundle}\n", file.content.expose());
                    RenderedFile::root_only(&file.path, text)
                } else {
                    with_new_uid_to_force_restart(file, &bundle)
                };
            }
        }
        if let (Some(manifest), Some(pair)) = (&mut self.api_server, &secrets.service_account)
            && !pair.additional_public_keys.is_empty()
        {
            let keys = digest(pair.additional_public_keys.concat().as_bytes());
            *manifest = with_new_uid_to_force_restart(manifest, &keys);
        }
        if let Some(bundle) = rotated_bundle(&secrets.kubernetes_ca) {
            let all_keys = keys_in_use_digest(secrets, RotationScope::Kubernetes);
            if let Some(manifest) = &mut self.api_server {
                *manifest = with_new_uid_to_force_restart(manifest, &all_keys);
            }
            add_input(self.kubelet.as_mut(), &all_keys);
            add_input(self.load_balancer.as_mut(), &bundle);
        }
        self
    }
}

fn add_input(unit: Option<&mut DesiredUnit>, input: &str) {
    if let Some(unit) = unit {
        unit.inputs = digest(format!("{} {input}", unit.inputs).as_bytes());
    }
}
