//! Imports Talos's `EthernetConfig` documents: NIC offloads and ring sizes.

use serde_json::json;

use super::super::draft::field_path;
use super::super::input::InputSection;
use super::super::state::ImportState;
use super::documents::CrossDocumentSettings;
use super::link::positive_integer;
use super::network_documents::take_name_with_origin;

const UNSUPPORTED_RING_FIELDS: [&str; 8] = [
    "rx-mini",
    "rx-jumbo",
    "rx-buf-len",
    "cqe-size",
    "tx-push",
    "rx-push",
    "tx-push-buf-len",
    "tcp-data-split",
];

pub(super) fn import_ethernet(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let Some((name, item)) = take_name_with_origin(section, state) else {
        return;
    };
    let selection = collected.links.selection_for(&name);
    let mut entry = match &selection {
        Ok((field, text)) => json!({ *field: text }),
        Err(_) => json!({}),
    };
    if let Some(features) = section.take("features") {
        for (feature, value) in state.expect_mapping(features) {
            if let Some(enabled) = state.expect_boolean(&value) {
                entry["offloads"][feature] = enabled.into();
            }
        }
    }
    state.import_section_with(section.take("rings"), |state, rings| {
        for ring in ["rx", "tx"] {
            if let Some(size) = positive_integer(rings.take(ring), state) {
                entry["rings"][ring] = size.into();
            }
        }
        skip_unsupported(rings, &UNSUPPORTED_RING_FIELDS, state);
    });
    skip_unsupported(section, &["channels", "wakeOnLan"], state);
    if let Err(error) = selection {
        state.skip_invalid(&item, error);
    } else if entry.get("offloads").or(entry.get("rings")).is_some() {
        let to = field_path(&["machine", "network", "ethernet"]);
        state.draft.append_if_valid(to, entry, item.origin);
    }
}

fn skip_unsupported(section: &mut InputSection, fields: &[&'static str], state: &mut ImportState) {
    for field in fields {
        state.skip_unless_default(
            section.take(field),
            &[],
            "only a NIC's offloads and its rx and tx ring sizes can be configured",
            "run ethtool from a privileged pod",
        );
    }
}
