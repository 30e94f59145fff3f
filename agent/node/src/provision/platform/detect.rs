//! Detects the platform from DMI strings and systemd credentials, without using the network.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Context;

use super::http_client::BaseUrl;
use super::source::{MetadataSource, Platform};

const PLATFORM_CREDENTIAL: &str = "machined.platform";
const NO_TIME_SERVERS: &[&str] = &[];
const URL_CREDENTIAL: &str = "machined.metadata_url";

/// The DMI file and the exact value that identify each platform.
#[rustfmt::skip]
const DMI_SIGNATURES: [(&str, &str, Platform); 13] = [
    ("sys_vendor", "Hetzner", Platform::Hetzner),
    ("bios_vendor", "Amazon EC2", Platform::Aws),
    ("sys_vendor", "Amazon EC2", Platform::Aws),
    ("product_name", "Google Compute Engine", Platform::Gcp),
    ("chassis_asset_tag", "7783-7084-3265-9085-8269-3286-77", Platform::Azure),
    ("product_name", "OpenStack Nova", Platform::OpenStack),
    ("product_name", "OpenStack Compute", Platform::OpenStack),
    ("chassis_asset_tag", "OpenStack Nova", Platform::OpenStack),
    ("chassis_asset_tag", "OpenStack Compute", Platform::OpenStack),
    ("chassis_asset_tag", "HUAWEICLOUD", Platform::OpenStack),
    ("chassis_asset_tag", "OpenTelekomCloud", Platform::OpenStack),
    ("chassis_asset_tag", "SAP CCloud VM", Platform::OpenStack),
    ("chassis_asset_tag", "Samsung Cloud Platform", Platform::OpenStack),
];

/// The inputs that determine whether and where metadata is requested. The type deliberately has no
/// defaults.
pub struct PlatformEnvironment {
    pub dmi_dir: PathBuf,
    /// The directory of the unit's systemd credentials, if the unit has any.
    pub credentials_dir: Option<PathBuf>,
    /// The device path of an OpenStack config drive, which need not exist.
    pub config_drive: PathBuf,
    /// The addresses to use if the credential `machined.metadata_url` is not set.
    pub vendor_addresses: Option<VendorAddresses>,
}

/// The well-known addresses of the clouds' services.
#[derive(Clone, Copy)]
pub struct VendorAddresses {
    pub metadata_url: &'static str,
    pub azure_wire_server_url: &'static str,
    /// Every `IP:PORT` at which a platform serves metadata, for the firewall.
    pub metadata_endpoints: &'static [&'static str],
    pub time_servers: fn(Platform) -> &'static [&'static str],
}

impl PlatformEnvironment {
    /// Returns `None` if the machine is on no known platform.
    pub(super) fn detect(&self) -> anyhow::Result<Option<MetadataSource>> {
        let custom_url = self.custom_url()?;
        let Some(platform) = self.platform()? else {
            return Ok(None);
        };
        let (url, wire_server, time_servers) = match custom_url {
            Some(url) => (url.clone(), url, NO_TIME_SERVERS),
            None => {
                let vendor = self
                    .vendor_addresses
                    .with_context(|| format!("the credential {URL_CREDENTIAL} is not set"))?;
                let parse =
                    |url: &str| BaseUrl::parse(url).context("a built-in metadata URL is invalid");
                (
                    parse(vendor.metadata_url)?,
                    parse(vendor.azure_wire_server_url)?,
                    (vendor.time_servers)(platform),
                )
            }
        };
        Ok(Some(MetadataSource {
            platform,
            url,
            wire_server: (platform == Platform::Azure).then_some(wire_server),
            config_drive: self.config_drive.clone(),
            time_servers,
        }))
    }

    /// Returns the endpoints that the firewall can block. They do not depend on the platform, because
    /// unsupported clouds use the same addresses.
    pub(super) fn metadata_endpoints(&self) -> Vec<SocketAddr> {
        match (self.custom_url(), self.vendor_addresses) {
            (Ok(Some(url)), _) => vec![url.address],
            (Ok(None), Some(vendor)) => vendor
                .metadata_endpoints
                .iter()
                .filter_map(|text| text.parse().ok())
                .collect(),
            (Ok(None), None) | (Err(_), _) => Vec::new(),
        }
    }

    pub(super) fn machine_uuid(&self) -> Option<String> {
        self.dmi_value("product_uuid")
            .map(|uuid| uuid.to_ascii_lowercase())
    }

    fn platform(&self) -> anyhow::Result<Option<Platform>> {
        match self.credential(PLATFORM_CREDENTIAL)?.as_deref() {
            None => Ok(DMI_SIGNATURES
                .into_iter()
                .find(|(file, value, _)| self.dmi_value(file).as_deref() == Some(*value))
                .map(|(_, _, platform)| platform)),
            Some("none") => Ok(None),
            Some(name) => {
                let named = Platform::ALL
                    .into_iter()
                    .find(|platform| platform.name() == name);
                let names = Platform::ALL.map(Platform::name).join(", ");
                named.map(Some).with_context(|| {
                    format!("the credential {PLATFORM_CREDENTIAL} must be {names} or none")
                })
            }
        }
    }

    fn custom_url(&self) -> anyhow::Result<Option<BaseUrl>> {
        let Some(text) = self.credential(URL_CREDENTIAL)? else {
            return Ok(None);
        };
        BaseUrl::parse(&text).map(Some).with_context(|| {
            format!("the credential {URL_CREDENTIAL} must have the form http://IP[:PORT][/PATH]")
        })
    }

    /// Returns `None` only if the credential is not set. An unreadable credential is an error, so that
    /// it never selects a vendor's address.
    fn credential(&self, name: &str) -> anyhow::Result<Option<String>> {
        let Some(directory) = &self.credentials_dir else {
            return Ok(None);
        };
        let path = directory.join(name);
        match std::fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text.trim().to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read the credential {name}")),
        }
    }

    fn dmi_value(&self, file: &str) -> Option<String> {
        let text = std::fs::read_to_string(self.dmi_dir.join(file)).ok()?;
        Some(text.trim().to_owned())
    }
}
