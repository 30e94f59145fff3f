//! Replaces one component's extra settings (arguments, volumes, files and extra config) in a
//! machine config.

use serde_json::{Map, Value};

use crate::machine::MachineConfig;
use crate::types::{ComponentKind, ComponentSettings};

impl MachineConfig {
    /// Returns this config with the component's extra settings taken from `other`, or removed if
    /// `other` is `None`. The component's remaining settings, such as certificate SANs and node
    /// labels, are unchanged.
    #[must_use]
    pub fn with_component_extra_settings_from(
        mut self,
        component: ComponentKind,
        other: Option<&Self>,
    ) -> Self {
        let mut other = other.cloned();
        if let Some(own) = self.component_mut(component) {
            let from = other
                .as_mut()
                .and_then(|other| other.component_mut(component));
            let from = from.map(std::mem::take).unwrap_or_default();
            own.extra_args = from.extra_args;
            own.extra_volumes = from.extra_volumes;
            own.files = from.files;
        } else if component == ComponentKind::Containerd {
            let from = other.map(|other| other.containerd).unwrap_or_default();
            self.containerd.extra_config = from.extra_config;
        } else {
            let from = other.map(|other| other.kubelet).unwrap_or_default();
            self.kubelet.extra_args = from.extra_args;
            self.kubelet.extra_config = from.extra_config;
        }
        self
    }

    /// Returns this config with defaults for the `extraConfig` of kubelet, containerd and kube-proxy.
    /// A value that the config sets is kept, even if it is `null`.
    #[must_use]
    pub fn with_extra_config_defaults(
        mut self,
        kubelet: &Value,
        containerd: &Value,
        kube_proxy: &Value,
    ) -> Self {
        fill_missing(&mut self.kubelet.extra_config, kubelet);
        fill_missing(&mut self.containerd.extra_config, containerd);
        fill_missing(&mut self.proxy.extra_config, kube_proxy);
        self
    }

    /// Returns the settings of a control plane component or etcd, or `None` for kubelet and
    /// containerd.
    fn component_mut(&mut self, component: ComponentKind) -> Option<&mut ComponentSettings> {
        match component {
            ComponentKind::Containerd | ComponentKind::Kubelet => None,
            ComponentKind::Etcd => Some(&mut self.etcd),
            ComponentKind::ApiServer => Some(&mut self.api_server),
            ComponentKind::ControllerManager => Some(&mut self.controller_manager),
            ComponentKind::Scheduler => Some(&mut self.scheduler),
        }
    }
}

fn fill_missing(settings: &mut Map<String, Value>, defaults: &Value) {
    for (key, default) in defaults.as_object().into_iter().flatten() {
        if let Value::Object(inner) = settings.entry(key).or_insert_with(|| default.clone()) {
            fill_missing(inner, default);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Arg;

    #[test]
    fn replacing_a_components_extra_args_keeps_all_other_settings() {
        let document = include_str!("../tests/documents/accepted/controlplane-with-secrets.yaml");
        let own = crate::parse_and_validate(document.as_bytes())
            .unwrap()
            .config;
        let arg = |value: &str| {
            vec![Arg {
                name: "v".to_owned(),
                value: value.to_owned(),
            }]
        };
        let with = |value: &str| {
            let mut config = own.clone();
            config.kubelet.extra_args = arg(value);
            let components = [
                &mut config.etcd,
                &mut config.api_server,
                &mut config.controller_manager,
                &mut config.scheduler,
            ];
            for component in components {
                component.extra_args = arg(value);
            }
            config
        };
        let takes_flags = |program: &ComponentKind| *program != ComponentKind::Containerd;
        for program in ComponentKind::ALL.into_iter().filter(takes_flags) {
            let mixed = with("2").with_component_extra_settings_from(program, Some(&with("9")));
            let args = |config: &MachineConfig, of| {
                let mut config = config.clone();
                let component = config.component_mut(of).map(std::mem::take);
                component.map_or(config.kubelet.extra_args, |component| component.extra_args)
            };
            for of in ComponentKind::ALL.into_iter().filter(takes_flags) {
                let expected = if of == program { "9" } else { "2" };
                assert_eq!(
                    args(&mixed, of),
                    arg(expected),
                    "arguments of {of} after replacing those of {program}"
                );
            }
            let bare = with("2").with_component_extra_settings_from(program, None);
            assert_eq!(args(&bare, program), []);
            assert_eq!(bare.api_server.cert_sans, own.api_server.cert_sans);
            assert_eq!(bare.kubelet.labels, own.kubelet.labels);
        }
    }
}
