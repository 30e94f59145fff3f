//! The data that an operator embeds in an installer image: an enrolment bundle and machine configs.
//!
//! The image reserves a fixed-size area for this data, so a tool can write the data without
//! understanding the image's file systems.

mod placeholder;

pub use placeholder::is_placeholder_id;

use machine_pki::Secret;
use serde::Deserialize;
use serde_json::json;

/// The markers at the start of the reserved area: one for disk images, and one for network boot
/// kernel images. Each includes the format version.
pub const DATA_AREA_MARKERS: [&str; 2] = ["machined medium 1 disk\n", "machined medium 1 boot\n"];

/// The size of the installer image's reserved area in bytes, including the marker.
pub const DATA_AREA_SIZE_BYTES: usize = 8 << 20;

/// The data that an operator has embedded in an installer image.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstallerData {
    /// The enrolment bundle, which authenticates machines that wait for their first config.
    pub enrolment: Option<Secret>,
    /// The embedded machine configs.
    #[serde(default)]
    pub machines: Vec<EmbeddedConfig>,
    /// Whether to reinstall the OS, keeping the data, on disks that have an older version.
    #[serde(default)]
    pub renew: bool,
    /// Whether the reinstall (`renew`) may also replace a newer OS version.
    #[serde(default)]
    pub downgrade: bool,
}

/// A config in an installer image, and the machine that it is for.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EmbeddedConfig {
    /// The machine's serial number, UUID or MAC address, or `None` for any machine. A
    /// [placeholder](is_placeholder_id) matches no machine.
    pub machine: Option<String>,
    /// The config, as a YAML document stream.
    pub document: Secret,
}

impl InstallerData {
    /// Returns the JSON to write after the marker, or `None` if it does not fit in the reserved
    /// area.
    #[must_use]
    pub fn to_json_if_it_fits(&self) -> Option<Secret> {
        let machines = self
            .machines
            .iter()
            .map(|one| json!({"machine": one.machine, "document": one.document.expose()}));
        let text = json!({
            "enrolment": self.enrolment.as_ref().map(Secret::expose),
            "machines": machines.collect::<Vec<_>>(),
            "renew": self.renew,
            "downgrade": self.downgrade,
        });
        let text = Secret::new(text.to_string());
        (text.expose().len() <= DATA_AREA_SIZE_BYTES - DATA_AREA_MARKERS[0].len()).then_some(text)
    }

    /// Parses the reserved area, including its marker. Most images have an empty area, which gives
    /// the default value.
    ///
    /// # Errors
    ///
    /// Fails if the marker is unknown or the JSON is invalid. The error never quotes the content,
    /// which has secrets.
    pub fn parse_data_area(area: &[u8]) -> Result<Self, InstallerDataError> {
        let marked = DATA_AREA_MARKERS
            .iter()
            .find_map(|marker| area.strip_prefix(marker.as_bytes()));
        let text = marked.ok_or(InstallerDataError::UnsupportedFormat)?;
        let end = text
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(text.len());
        match &text[..end] {
            [] => Ok(Self::default()),
            text => serde_json::from_slice(text).map_err(|error| {
                let (line, column) = (error.line(), error.column());
                InstallerDataError::Corrupt { line, column }
            }),
        }
    }

    /// Returns the config for a machine with these identifiers. A config for that specific machine
    /// takes precedence over a config for any machine.
    ///
    /// # Errors
    ///
    /// Fails if several configs match.
    pub fn config_for_machine_ids(
        &self,
        ids: &[String],
    ) -> Result<Option<&Secret>, InstallerDataError> {
        let matching = |specific: bool| {
            let fits = move |one: &&EmbeddedConfig| match &one.machine {
                Some(machine) => {
                    specific
                        && !is_placeholder_id(machine)
                        && ids.iter().any(|name| is_same_id(name, machine))
                }
                None => !specific,
            };
            self.machines.iter().filter(fits).collect::<Vec<_>>()
        };
        let (specific, any) = (matching(true), matching(false));
        match (specific.as_slice(), any.as_slice()) {
            ([one], _) | ([], [one]) => Ok(Some(&one.document)),
            ([], []) => Ok(None),
            _ => Err(InstallerDataError::AmbiguousConfig),
        }
    }
}

/// Whether a machine's name is written like a MAC address, but has the wrong number of digits or groups.
#[must_use]
pub fn is_malformed_mac(name: &str) -> bool {
    let shapes = [(':', 6, 2), ('-', 6, 2), ('.', 3, 4)];
    shapes.into_iter().any(|(separator, count, width)| {
        let groups: Vec<_> = name.trim().split(separator).collect();
        let complete = |group: &&&str| {
            group.len() == width && group.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let complete = groups.iter().filter(complete).count();
        // Serial numbers have dashes and dots too, and InfiniBand addresses have 8 or 20 groups.
        let resembles = match separator {
            ':' => (5..=7).contains(&groups.len()) && complete >= 3,
            _ => {
                groups.len() == count
                    && complete + 1 >= count
                    && groups.iter().all(|group| group.len() <= width)
            }
        };
        resembles && (groups.len(), complete) != (count, count)
    })
}

/// Compares two machine identifiers, ignoring case and separators.
fn is_same_id(left: &str, right: &str) -> bool {
    let normalize = |text: &str| -> String {
        let kept = text.chars().filter(|c| !matches!(c, ' ' | '-' | ':' | '.'));
        kept.flat_map(char::to_lowercase).collect()
    };
    normalize(left) == normalize(right)
}

/// The data embedded in an installer image cannot be used. No variant quotes the data, because it
/// contains secrets.
#[derive(Debug, thiserror::Error)]
pub enum InstallerDataError {
    #[error("the embedded JSON settings have an unsupported format version")]
    UnsupportedFormat,
    #[error("the embedded JSON settings are corrupt at line {line}, column {column}")]
    Corrupt { line: usize, column: usize },
    #[error("cannot choose a config: several configs on the installer image match this machine")]
    AmbiguousConfig,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn embedded_config(machine: Option<&str>, text: &str) -> EmbeddedConfig {
        EmbeddedConfig {
            machine: machine.map(str::to_owned),
            document: Secret::new(text.to_owned()),
        }
    }

    fn data_area(text: &str) -> Vec<u8> {
        let mut place = [DATA_AREA_MARKERS[1], text].concat().into_bytes();
        place.resize(DATA_AREA_SIZE_BYTES, 0);
        place
    }

    #[test]
    fn embedded_config_is_selected_by_mac_or_serial_number_or_else_the_default_is_used() {
        let medium = InstallerData {
            enrolment: Some(Secret::new("bundle\n".to_owned())),
            machines: vec![
                embedded_config(Some("52:54:00:12:34:56"), "a"),
                embedded_config(None, "any \u{1F600}"),
                embedded_config(Some("S-1"), "b"),
            ],
            renew: true,
            downgrade: true,
        };
        let text = medium.to_json_if_it_fits().unwrap();
        let medium = InstallerData::parse_data_area(&data_area(text.expose())).unwrap();
        assert_eq!(medium.enrolment.as_ref().unwrap().expose(), "bundle\n");
        assert!(
            medium.renew
                && medium.downgrade
                && !InstallerData::parse_data_area(&data_area("{}"))
                    .unwrap()
                    .renew
        );
        let of = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            medium
                .config_for_machine_ids(&names)
                .map(|found| found.unwrap().expose().to_owned())
        };
        assert_eq!(of(&["X", "52-54-00-12-34-56"]).unwrap(), "a");
        assert_eq!(of(&["5254.0012.3456"]).unwrap(), "a");
        assert_eq!(of(&["s1"]).unwrap(), "b");
        assert_eq!(of(&["other"]).unwrap(), "any \u{1F600}");
        assert!(of(&["s1", "525400123456"]).is_err());
        let none = InstallerData::parse_data_area(&data_area("")).unwrap();
        assert!(none.enrolment.is_none() && none.config_for_machine_ids(&[]).unwrap().is_none());
    }

    #[test]
    fn mistyped_mac_addresses_are_recognized() {
        for name in [
            "52:54:00:ab:cd:0",
            "52:54:00:ab:cd",
            "52:54:0:ab:cd:1",
            "52:54:00:ab:cd:O1",
            "52-54-00-AB-CD-1",
            "5254.00ab.cd0",
        ] {
            assert!(is_malformed_mac(name), "{name}");
        }
        for name in [
            "52:54:00:ab:cd:01",
            "52-54-00-AB-CD-01",
            "5254.00ab.cd01",
            "525400abcd01",
            "S-1",
            "4c4c4544-0042-3510-8052-b4c04f4d4d32",
            "0000-0014-1234-5678-9012-3456-78",
        ] {
            assert!(!is_malformed_mac(name), "{name}");
        }
    }

    #[test]
    fn placeholder_serial_number_does_not_select_an_embedded_config() {
        let placeholder = "To Be Filled By O.E.M.";
        let mut medium = InstallerData {
            machines: vec![embedded_config(Some(placeholder), "a")],
            ..InstallerData::default()
        };
        let names = ["to be filled by o.e.m.".to_owned(), "S-1".to_owned()];
        assert!(medium.config_for_machine_ids(&names).unwrap().is_none());
        medium.machines.push(embedded_config(None, "any"));
        assert_eq!(
            medium
                .config_for_machine_ids(&names)
                .unwrap()
                .unwrap()
                .expose(),
            "any"
        );
    }

    #[test]
    fn rejects_corrupt_or_oversized_installer_data_without_leaking_secrets() {
        for text in ["{\"enrolment\":\"secret", "[]", "secret"] {
            let error = InstallerData::parse_data_area(&data_area(text))
                .unwrap_err()
                .to_string();
            assert!(
                error.starts_with("the embedded JSON settings are corrupt")
                    && !error.contains("secret"),
                "{error}"
            );
        }
        assert!(InstallerData::parse_data_area(b"").is_err());
        let large = InstallerData {
            machines: vec![embedded_config(None, &"x".repeat(DATA_AREA_SIZE_BYTES))],
            ..InstallerData::default()
        };
        assert!(large.to_json_if_it_fits().is_none());
    }
}
