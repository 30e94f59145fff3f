//! Settings for containerd, container registries and the outgoing HTTP proxy.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// The name of the container image that is embedded in the OS image. It contains only the OS
/// image's verified binaries.
pub const EMBEDDED_CONTAINER_IMAGE_NAME: &str = "localhost/machined/embedded:1";

/// The containerd settings from the config, which are applied on top of the defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerdSettings {
    /// The registry mirrors, by registry host. The key `*` matches all other registries.
    pub registry_mirrors: BTreeMap<String, RegistryMirror>,
    /// The TLS verification settings of registries and mirrors, by host.
    pub registries: BTreeMap<String, RegistryTlsSettings>,
    /// The pod sandbox (pause) image. Defaults to [`EMBEDDED_CONTAINER_IMAGE_NAME`].
    pub sandbox_image: String,
    /// Whether containerd confines containers with AppArmor.
    pub app_armor: bool,
    /// Fields that override the generated containerd config.
    pub extra_config: Map<String, Value>,
}

impl Default for ContainerdSettings {
    fn default() -> Self {
        Self {
            registry_mirrors: BTreeMap::new(),
            registries: BTreeMap::new(),
            sandbox_image: EMBEDDED_CONTAINER_IMAGE_NAME.to_owned(),
            app_armor: false,
            extra_config: Map::new(),
        }
    }
}

/// How the TLS certificate of a container registry is verified.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegistryTlsSettings {
    /// The CA certificate that verifies the registry, in PEM format.
    pub ca: Option<String>,
    /// Whether to skip verification of the registry's TLS certificate.
    pub skip_verify: bool,
}

/// The HTTP proxy for requests that leave the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingProxy {
    /// The proxy URL for `http://` requests.
    pub http: String,
    /// The proxy URL for `https://` requests.
    pub https: String,
    /// The `NO_PROXY` entries: hosts that bypass the proxy, in addition to the cluster's own
    /// addresses.
    pub exceptions: Vec<String>,
}

/// The mirrors from which the images of one container registry are pulled.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegistryMirror {
    /// The `http://` or `https://` URLs of the mirrors, which are tried in order.
    pub endpoints: Vec<String>,
    /// Whether each URL's path is used exactly as written.
    pub override_path: bool,
}

/// The source of the control plane components' binaries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComponentImageSource {
    /// The verified binaries in the OS image.
    Embedded,
    /// Container images under this repository prefix, for example `registry.example/k8s`.
    Registry(String),
}
