//! Individual validation rules of [`crate::parse_data_area`]. Importers use them to check single values before
//! they have a complete config.

use crate::document::NetworkingSection;
pub use crate::rules::{
    RESERVED_POD_VOLUME_NAMES, check_registry_host, is_etcd_flag, is_managed_flag,
    is_os_provided_or_generated_path, is_pem_certificate_and_key, is_valid_start_timeout,
    normalized_list_value, refers_to_missing_file, unknown_kube_proxy_field_error,
    unknown_kubelet_field_error,
};
pub use crate::types::{check_dns_label, is_link_local};

/// Returns the service subnet that is used if the config sets none.
pub fn default_service_subnet() -> String {
    NetworkingSection::default().service_subnet
}
