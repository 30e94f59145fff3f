use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// The image's own root for containers: its verified binaries and nothing else.
pub const EMBEDDED_IMAGE: &str = "localhost/machined/embedded:1";

/// What containerd gets beyond its defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Containerd {
    /// Where images of a registry are fetched instead, by registry host; `*` stands for any other.
    pub registry_mirrors: BTreeMap<String, Mirror>,
    /// How registries and mirrors are known, by host.
    pub registries: BTreeMap<String, Registry>,
    /// The image every pod's sandbox runs; [`EMBEDDED_IMAGE`] unless a document names another.
    pub sandbox_image: String,
    /// Whether containerd confines containers with AppArmor.
    pub app_armor: bool,
    /// Fields over the rendered configuration.
    pub extra_config: Map<String, Value>,
}

impl Default for Containerd {
    fn default() -> Self {
        Self {
            registry_mirrors: BTreeMap::new(),
            registries: BTreeMap::new(),
            sandbox_image: EMBEDDED_IMAGE.to_owned(),
            app_armor: false,
            extra_config: Map::new(),
        }
    }
}

/// How a registry is known.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Registry {
    /// The certificate of its authority, PEM.
    pub ca: Option<String>,
    /// Whether any certificate will do.
    pub skip_verify: bool,
}

/// Where requests to the outside go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingProxy {
    /// For `http://`.
    pub http: String,
    /// For `https://`.
    pub https: String,
    /// Who is asked directly beside the cluster's own.
    pub exceptions: Vec<String>,
}

/// Where images of one registry are fetched instead.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Mirror {
    /// `http://` or `https://` URLs, tried in order.
    pub endpoints: Vec<String>,
    /// Whether each URL's path is used exactly as written.
    pub override_path: bool,
}

/// Where the control plane's programs come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ComponentSource {
    /// The image's own verified binaries.
    Embedded,
    /// Container images below this prefix, for example `registry.example/k8s`.
    Registry(String),
}
