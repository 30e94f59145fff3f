//! Warns about data that `machine.encryption` does not cover.

use std::path::Path;

use crate::machine::MachineConfig;

/// Warns if a data volume moves containerd's files off the encrypted state volume.
pub(super) fn unencrypted_container_data(config: &MachineConfig) -> Option<String> {
    let mut volumes = config.data_volumes().iter();
    let volume =
        volumes.find(|volume| Path::new(&volume.mount_path).starts_with("/var/lib/containerd"))?;
    config.encrypts_disks().then(|| {
        format!(
            "machine.encryption does not cover the volume {} at {}, so container images, files \
             and environment variables are stored in clear text: remove the volume from \
             machine.volumes to keep them encrypted",
            volume.name, volume.mount_path
        )
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn warns_about_a_containerd_volume_only_on_an_encrypted_machine() {
        for (encryption, path, is_warned) in [
            ("encryption: {}", "/var/lib/containerd", true),
            ("encryption: {}", "/var/lib/longhorn", false),
            ("", "/var/lib/containerd", false),
        ] {
            let fields = format!(
                "machine:\n  {encryption}\n  volumes: [{{name: data, disk: {{serial: a}}, mountPath: {path}}}]\n"
            );
            let text = include_str!("../../tests/documents/accepted/least.yaml").replacen(
                "machine:\n",
                &fields,
                1,
            );
            let config = crate::parse_and_validate(text.as_bytes()).unwrap().config;
            let found = crate::warnings(&config).join("\n");
            assert_eq!(found.contains("clear text"), is_warned, "{text}");
        }
    }
}
