//! Validates the flags, configuration files and volumes of kubelet, kube-proxy, etcd and the control
//! plane components.

mod api_server_files;
pub(super) mod arg_files;
pub(super) mod arg_values;
pub(super) mod args;
pub(super) mod component_files;
pub(super) mod control_plane;
pub(super) mod embedded;
mod fields;
mod flag_tables;
pub(super) mod known;
pub(super) mod kubelet;
pub(super) mod kubelet_fields;
pub(super) mod kubelet_flags;
mod kubelet_values;
pub(super) mod proxy;
mod proxy_values;
mod sections;
mod strict_flag_tables;
pub(super) mod volumes;
