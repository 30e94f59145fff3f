//! Imports the `etcd` section of a `ClusterConfiguration`, for both local and external etcd.

use machine_config::syntax::YamlNode;
use machine_config::{ComponentKind, ValueError};

use super::args;
use super::cluster;
use super::draft::field_path;
use super::input::{InputSection, InputValue, is_empty_node};
use super::state::ImportState;

/// etcd arguments that machines already set to these values, and that need no import.
const ETCD_DEFAULT_ARGS: &[(&str, &str)] = &[
    ("data-dir", "/var/lib/etcd"),
    ("client-cert-auth", "true"),
    ("peer-client-cert-auth", "true"),
];

/// Whether any external etcd endpoint uses plain `http://`.
fn has_plaintext_endpoint(external: &InputValue) -> bool {
    let endpoints = external.node.get("endpoints").map(YamlNode::list_entries);
    let mut texts = endpoints.into_iter().flatten().filter_map(YamlNode::text);
    texts.any(|text| text.starts_with("http://"))
}

pub(super) fn import_etcd(section: &mut InputSection, state: &mut ImportState) {
    let to = field_path(&["cluster", "etcd"]);
    let external = section.take("external");
    // kubeadm uses `external` even without endpoints. Falling back to local members would create a
    // different etcd cluster.
    if let Some(item) = external.as_ref().filter(|item| !item.node.is_null())
        && item.node.get("endpoints").is_none_or(is_empty_node)
    {
        let error = ValueError::new("the external etcd has no endpoints");
        state.record_error(
            &item.origin,
            error.with_hint("add the endpoints, or remove etcd.external"),
        );
    }
    let external = external.filter(|item| !item.is_empty());
    if let Some(item) = external
        .as_ref()
        .filter(|item| has_plaintext_endpoint(item))
    {
        let error = ValueError::new(
            "the external etcd has an http:// endpoint, but machines connect to etcd only over TLS",
        );
        let hint = "enable TLS on the external etcd, or remove etcd.external so that the control planes run etcd";
        return state.record_error(&item.origin, error.with_hint(hint));
    }
    if external.is_some() {
        state.skip_unless_default(
            section.take("local"),
            &[],
            "etcd.local configures local etcd members, but etcd.external is also set",
            "remove either etcd.local or etcd.external",
        );
    }
    state.import_section_with(external, |state, section| {
        let endpoints = to.key("external").key("endpoints");
        state.copy_list(section.take("endpoints"), &endpoints);
        state.skip_unless_default(
            section.take("httpEndpoints"),
            &[],
            "the HTTP endpoints of the external etcd are not imported: machines connect to etcd \
             only over TLS",
            "use the etcd endpoints that require a client certificate",
        );
        for name in ["caFile", "certFile", "keyFile"] {
            state.skip_unless_default(
                section.take(name),
                &[],
                "refers to a file on the original machine; its content belongs in externalEtcd of \
                 the ClusterSecrets",
                "machinectl gen secrets --etcd-ca FILE --etcd-certificate FILE --etcd-key FILE",
            );
        }
    });
    let local = section.take("local");
    state.import_section_with(local, |state, section| {
        args::import_extra_args_volumes_envs(
            section,
            ComponentKind::Etcd,
            ETCD_DEFAULT_ARGS,
            &to,
            state,
        );
        for name in ["serverCertSANs", "peerCertSANs"] {
            state.copy_list(section.take(name), &to.key(name));
        }
        state.skip_unless_default(
            section.take("dataDir"),
            &["/var/lib/etcd"],
            "etcd's data is always in /var/lib/etcd, on its own partition",
            "remove this setting",
        );
        cluster::skip_image_overrides(
            section,
            "etcd always comes from the OS image, or from the registry in cluster.image",
            "pass --image to pull etcd from a registry",
            state,
        );
    });
}
