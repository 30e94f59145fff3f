//! Finds the first config of an unconfigured machine in the installer image, a systemd credential,
//! a NoCloud seed or a URL. The first source that has a config is used.

pub mod fetch;
mod seed;
pub mod seed_network;

use std::path::Path;
use std::time::Duration;

use machine_config::installer_data::InstallerData;
use machine_pki::Secret;

use crate::provision::install::installer_image;
use crate::storage::disks::SEED_DEVICE;
pub(super) use seed::is_enrolment_bundle;

/// The delay before a failed config source is tried again.
pub const SOURCE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// How often a machine that shows an enrolment code checks whether a seed has been attached.
const SEED_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A config found at boot, and the source that provided it.
#[derive(Debug)]
pub struct DiscoveredConfig {
    /// The config's YAML text.
    pub text: Secret,
    /// The name of the source, as recorded in the ledger.
    pub source: &'static str,
}

/// Returns the config from the first source that has one.
///
/// A source that should have a config but cannot provide it is an error, because a later source may
/// hold another machine's config. If `has_enrolment` is set, access to this machine was fixed
/// before boot, so a NoCloud seed that someone plugs in is ignored.
pub async fn find_initial_config(
    installer_data: &InstallerData,
    has_enrolment: bool,
) -> anyhow::Result<Option<DiscoveredConfig>> {
    let embedded = installer_data.config_for_machine_ids(&installer_image::hardware_ids())?;
    if let Some(text) = embedded {
        let (text, source) = (text.clone(), "medium");
        return Ok(Some(DiscoveredConfig { text, source }));
    }
    if let Some((text, _)) = read_credential("machined.config")? {
        let source = "credential";
        return Ok(Some(DiscoveredConfig { text, source }));
    }
    let seed = seed::read_nocloud_seed(Path::new(SEED_DEVICE)).await;
    let (user_data, network_config) = match seed {
        Ok(Some(seed)) => (Some(seed.user_data), seed.network_config),
        Ok(None) => (None, None),
        Err(error) => (Some(Err(error)), None),
    };
    // Apply the seed's network even with an enrolment bundle: like a DHCP lease, an address grants
    // no access.
    seed_network::store_and_apply_seed_network(network_config).await;
    // `wait_for_seed_bundle` handles user-data that is an enrolment bundle.
    let user_data = user_data.filter(|text| !text.as_ref().is_ok_and(seed::is_enrolment_bundle));
    let has_seed_config = user_data.is_some();
    if !has_enrolment && let Some(text) = user_data {
        let source = "NoCloud seed";
        return Ok(Some(DiscoveredConfig {
            text: text?,
            source,
        }));
    }
    let cmdline = std::fs::read_to_string("/proc/cmdline").unwrap_or_default();
    let Some(config_url) = fetch::parse_config_url(&cmdline)? else {
        anyhow::ensure!(
            !has_seed_config,
            "the NoCloud seed's user-data is ignored, because this machine has an enrolment bundle: send the config with machinectl, or \
             remove the bundle"
        );
        return Ok(None);
    };
    let (text, source) = (fetch::download_config(config_url).await?, "URL");
    Ok(Some(DiscoveredConfig { text, source }))
}

/// Waits until a NoCloud seed is attached whose `user-data` is an enrolment bundle, and returns the
/// bundle. [`find_initial_config`] reports a seed that cannot be read.
pub async fn wait_for_seed_bundle() -> Secret {
    loop {
        let pause = match seed::read_nocloud_seed(Path::new(SEED_DEVICE)).await {
            Ok(None) => SEED_POLL_INTERVAL,
            Ok(Some(seed::NoCloudSeed {
                user_data: Ok(text),
                ..
            })) if seed::is_enrolment_bundle(&text) => return text,
            Ok(Some(_)) | Err(_) => SOURCE_RETRY_DELAY,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Whether a NoCloud seed is attached.
pub fn has_seed() -> bool {
    Path::new(SEED_DEVICE).exists()
}

/// Reads a systemd credential of this unit. Returns its text and a description for messages, or
/// `None` if it is not set.
pub fn read_credential(name: &str) -> anyhow::Result<Option<(Secret, String)>> {
    use anyhow::Context;
    let Some(directory) = std::env::var_os("CREDENTIALS_DIRECTORY") else {
        return Ok(None);
    };
    let path = Path::new(&directory).join(name);
    let description = format!("systemd credential {name}");
    match std::fs::read(&path) {
        Ok(bytes) => {
            let text = decode(bytes)
                .with_context(|| format!("{description} is neither UTF-8 nor UTF-16 text"))?;
            Ok(Some((text, description)))
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e).with_context(|| format!("cannot read {description}")),
    }
}

/// Decodes a config file as `machinectl validate` does.
fn decode(bytes: Vec<u8>) -> Option<Secret> {
    String::from_utf8(machine_config::decode_to_utf8(bytes))
        .ok()
        .map(Secret::new)
}
