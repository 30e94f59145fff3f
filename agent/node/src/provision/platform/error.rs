//! The reasons why metadata cannot be used. No variant holds text from the metadata, so every message
//! is safe for the console and the log.

use std::net::SocketAddr;

const USE_BUNDLE: &str =
    "set the user data to the output of machinectl gen enrolment, or use the enrolment code";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MetadataError {
    #[error(
        "the metadata service at {0} is not responding; retrying. Check that the instance has a DHCP lease and that the service is enabled"
    )]
    Unreachable(SocketAddr),
    #[error("the metadata service is throttling requests; retrying less often")]
    Throttled,
    #[error(
        "the metadata service returned HTTP status {status} for /{path}; retrying. Check that the service is enabled for this instance"
    )]
    Status { status: u16, path: &'static str },
    #[error("a metadata document is larger than 1 MiB; remove keys or tags from the instance")]
    ResponseTooLarge,
    #[error(
        "the metadata has an invalid {0}, which is ignored; set the value in the machine config if the machine needs it"
    )]
    Invalid(&'static str),
    #[error(
        "the metadata describes a bond or a VLAN, so its network is ignored; set machine.network.interfaces"
    )]
    UnsupportedLink,
    #[error("cannot read the config drive: {0}; retrying")]
    ConfigDrive(String),
    #[error("the instance has no user data: {}", USE_BUNDLE)]
    NoUserData,
    #[error("the user data is empty: {}", USE_BUNDLE)]
    EmptyUserData,
    #[error("the user data is larger than 64 KiB: {}", USE_BUNDLE)]
    UserDataTooLarge,
    #[error(
        "the user data is in cloud-init format, which machined does not run: {}",
        USE_BUNDLE
    )]
    CloudInit,
    #[error(
        "the user data is refused because it contains a CA key, and pods can read user data: treat the key as leaked, and {}",
        USE_BUNDLE
    )]
    CaKey,
    #[error(
        "the user data is a machine config, which is refused because pods could read its secrets: {}",
        USE_BUNDLE
    )]
    MachineConfig,
    #[error("the user data is not an enrolment bundle: {}", USE_BUNDLE)]
    NotABundle,
    #[error("the enrolment bundle in the user data has expired: {}", USE_BUNDLE)]
    ExpiredBundle,
}
