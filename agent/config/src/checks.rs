//! Individual validation rules of [`crate::read`]. Importers use them to check single values before
//! they have a complete config.

use crate::document::NetworkingSection;
pub use crate::rules::{
    OWN_VOLUMES, is_owned, is_pair, is_start_timeout, is_there, reads_missing, registry_host,
    unknown_to_kubelet, unknown_to_proxy, without_spaces,
};
pub use crate::types::{check_label, is_link_local};

/// Returns the service subnet that is used if the config sets none.
pub fn default_service_subnet() -> String {
    NetworkingSection::default().service_subnet
}
