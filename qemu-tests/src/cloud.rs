//! Makes a VM look like a cloud instance.

use std::net::SocketAddrV4;

use anyhow::ensure;

/// A cloud vendor's SMBIOS strings, together with the address of a mock metadata service.
///
/// An agent that finds the strings without the `machined.metadata_url` credential contacts the
/// vendor's real address. This type is the only way to set the strings, and it always sets both.
#[derive(Debug, Clone)]
pub struct CloudHardware {
    smbios: Vec<String>,
    mock: SocketAddrV4,
}

impl CloudHardware {
    /// `smbios` has values for QEMU's `-smbios`. Fails unless `mock` is an RFC 5737 example address.
    pub fn new(smbios: Vec<String>, mock: SocketAddrV4) -> anyhow::Result<Self> {
        ensure!(
            mock.ip().is_documentation(),
            "a mock metadata service needs an example address, not {mock}"
        );
        Ok(Self { smbios, mock })
    }

    /// Returns the arguments for QEMU.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let credential = format!(
            "type=11,value=io.systemd.credential:machined.metadata_url=http://{}",
            self.mock
        );
        let values = self.smbios.iter().cloned().chain([credential]);
        values
            .flat_map(|value| ["-smbios".to_owned(), value])
            .collect()
    }
}
