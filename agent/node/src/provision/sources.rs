//! Where a machine without a config looks for its first one, before somebody brings it: the first that has one wins.

pub mod fetch;
mod seed;
pub mod seed_network;

use std::path::Path;
use std::time::Duration;

use machine_config::medium::Medium;
use machine_pki::Secret;

use crate::provision::install::medium;

/// Between two tries of what has failed.
pub const RETRY: Duration = Duration::from_secs(60);

/// A document, and where it is from.
#[derive(Debug)]
pub struct Found {
    /// The stream.
    pub text: Secret,
    /// In words that the ledger keeps.
    pub by: &'static str,
}

/// Asks each source in its order. One that should have a config and cannot give it is an error: a later one may be
/// another machine's. `anchored`: whoever may configure this machine was given to it before boot, and a stick that somebody plugs in is
/// not asked.
pub async fn first(medium: &Medium, anchored: bool) -> anyhow::Result<Option<Found>> {
    let of_medium = medium
        .document(&medium::names())
        .map_err(anyhow::Error::msg)?;
    if let Some(text) = of_medium {
        let (text, by) = (text.clone(), "medium");
        return Ok(Some(Found { text, by }));
    }
    if let Some((text, _)) = credential("machined.config")? {
        let by = "credential";
        return Ok(Some(Found { text, by }));
    }
    let seed = seed::read(Path::new(seed::DEVICE)).await;
    let (user_data, network_config) = match seed {
        Ok(Some(seed)) => (Some(seed.user_data), seed.network_config),
        Ok(None) => (None, None),
        Err(error) => (Some(Err(error)), None),
    };
    // Also with an enrolment bundle: an address grants no access, just as one from DHCP does not.
    seed_network::update(network_config).await;
    if !anchored && let Some(text) = user_data {
        let by = "NoCloud seed";
        return Ok(Some(Found { text: text?, by }));
    }
    let cmdline = std::fs::read_to_string("/proc/cmdline").unwrap_or_default();
    let Some(asked) = fetch::asked(&cmdline)? else {
        anyhow::ensure!(
            !anchored || !Path::new(seed::DEVICE).exists(),
            "the NoCloud seed's user-data is ignored, because this machine has an enrolment bundle: send the config with machinectl, or \
             remove the bundle"
        );
        return Ok(None);
    };
    let (text, by) = (fetch::get(asked).await?, "URL");
    Ok(Some(Found { text, by }))
}

/// What systemd was given for this unit, and what to call it.
pub fn credential(name: &str) -> anyhow::Result<Option<(Secret, String)>> {
    use anyhow::Context;
    let Some(directory) = std::env::var_os("CREDENTIALS_DIRECTORY") else {
        return Ok(None);
    };
    let path = Path::new(&directory).join(name);
    let whose = format!("the credential {name}");
    match std::fs::read(&path) {
        Ok(bytes) => {
            let text = decode(bytes)
                .with_context(|| format!("{whose} is neither UTF-8 nor UTF-16 text"))?;
            Ok(Some((text, whose)))
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e).with_context(|| format!("cannot read {whose}")),
    }
}

/// Decodes a config file as `machinectl validate` does.
fn decode(bytes: Vec<u8>) -> Option<Secret> {
    String::from_utf8(machine_config::decoded(bytes))
        .ok()
        .map(Secret::new)
}
