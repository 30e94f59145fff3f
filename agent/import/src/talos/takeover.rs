//! Imports the keys and the cluster-wide settings of a running Talos cluster, from the config of
//! one control plane.

use std::time::SystemTime;

use data_encoding::BASE64;
use machine_config::ValueError;
use machine_config::generate::{ImportedCa, ImportedKeys, generate_secrets_from_imported};
use machine_config::syntax::{YamlNode, YamlWriter, parse_yaml11_scalar};
use machine_pki::{Secret, extract_public_key, join_pem};
use serde_json::{Value, json};

use super::documents::TalosDocuments;
use super::{convert, sources};
use crate::draft::field_path;
use crate::input::{InputValue, ValueOrigin};
use crate::state::ImportState;
use crate::takeover::{
    LiveCluster, explain_required_setting, import_live_cluster, is_control_plane, list_at, text_at,
};
use crate::{ImportError, ImportOptions, ImportedConfig, InputFile};

/// The kind of the main config, which has no `kind` field.
const MAIN: &str = "";
const SERVICE_ACCOUNT: &str = "KubeServiceAccountConfig";
const ENCRYPTION: &str = "KubeEtcdEncryptionConfig";
/// Each CA's document in the newer format, and its path in the main config of the older format.
const CAS: [(&str, &[&str]); 3] = [
    ("KubeAPIServerCAConfig", &["cluster", "ca"]),
    ("KubeAggregatorCAConfig", &["cluster", "aggregatorCA"]),
    ("EtcdCAConfig", &["cluster", "etcd", "ca"]),
];

/// The policy that Talos uses if the config has none.
const DEFAULT_AUDIT_POLICY: &str =
    "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Metadata\n";

/// Settings that describe one machine, and must not apply to all new machines.
const MACHINE_SETTINGS: &[&[&str]] = &[
    &["machine", "install"],
    &["machine", "encryption"],
    &["machine", "volumes"],
    &["machine", "swap"],
    &["machine", "certSANs"],
    &["machine", "extensions"],
    &["machine", "kernelArguments"],
    &["machine", "watchdog"],
    &["machine", "nodeAddress"],
    &["machine", "network", "interfaces"],
    &["machine", "network", "ethernet"],
    &["machine", "network", "firewall"],
    &["machine", "kubelet", "nodeIP"],
    &["machine", "kubelet", "nodeLabels"],
    &["machine", "kubelet", "nodeAnnotations"],
    &["machine", "kubelet", "taints"],
    &["machine", "kubelet", "extraConfig", "providerID"],
];

/// Returns a `ClusterSecrets` document with the keys of a Talos cluster and a new machine CA.
///
/// # Errors
///
/// Fails if a key is missing or unusable, or if the cluster uses KubeSpan.
pub fn import_talos_secrets(files: &[InputFile], now: SystemTime) -> Result<Secret, ImportError> {
    let mut state = ImportState::default();
    state.is_talos = true;
    let (config, mut documents, _) = sources::read_and_merge(files, &mut state);
    if state.problems.is_empty() {
        let keys = IdentityDocuments::take(config.as_ref(), &mut documents).keys();
        let secrets = keys.and_then(|keys| {
            generate_secrets_from_imported(&keys, now)
                .map_err(|error| ValueError::new(error.to_string()).with_hint(error.hint))
        });
        match secrets {
            Ok(secrets) => return Ok(secrets),
            Err(error) => state.record_error(&ValueOrigin::Implicit(""), error),
        }
    }
    let mut error = state.into_error();
    sources::resolve_locations(&mut error.problems, files);
    Err(error)
}

/// Converts the settings of a running Talos cluster into the config of a new control plane.
///
/// # Errors
///
/// Returns all problems that prevent a takeover with these settings.
pub fn import_talos_takeover(
    files: &[InputFile],
    live: &LiveCluster,
    options: &ImportOptions,
) -> Result<ImportedConfig, ImportError> {
    sources::resolve_finding_locations(convert(files, options, Some(live)), files)
}

/// The documents with the cluster's keys and token settings, by kind.
pub(super) struct IdentityDocuments(Vec<(String, YamlNode)>);

impl IdentityDocuments {
    /// Copies the documents, and removes those with keys so that they are not reported as skipped.
    pub(super) fn take(config: Option<&InputValue>, documents: &mut TalosDocuments) -> Self {
        let mut all = Vec::from_iter(config.map(|item| (MAIN.to_owned(), item.node.clone())));
        documents.0.retain(|(kind, item)| {
            all.push((kind.clone(), item.node.clone()));
            let kind = kind.as_str();
            kind != SERVICE_ACCOUNT && kind != ENCRYPTION && CAS.iter().all(|(ca, _)| *ca != kind)
        });
        Self(all)
    }

    fn document(&self, kind: &str) -> Option<&YamlNode> {
        self.0
            .iter()
            .find(|(found, _)| found == kind)
            .map(|(_, node)| node)
    }

    fn text(&self, kind: &str, keys: &[&str]) -> Option<&str> {
        text_at(self.document(kind)?, keys)
    }

    fn list(&self, kind: &str, keys: &[&str]) -> std::slice::Iter<'_, YamlNode> {
        self.document(kind)
            .map(|node| list_at(node, keys))
            .unwrap_or_default()
            .iter()
    }

    /// Returns the entries of a list in the `accepted` section of the service account settings.
    fn accepted(&self, field: &str) -> Vec<&str> {
        self.list(SERVICE_ACCOUNT, &["accepted", field])
            .filter_map(YamlNode::text)
            .collect()
    }

    /// Returns PEM text from the document `kind` if that exists, or else from the main config.
    fn pem(&self, kind: &str, keys: &[&str], older: &[&str]) -> Result<Secret, ValueError> {
        let (text, name) = match self.document(kind) {
            Some(node) => (text_at(node, keys), format!("{kind}.{}", keys.join("."))),
            None => (self.text(MAIN, older), older.join(".")),
        };
        text.and_then(decode_pem).ok_or_else(|| {
            ValueError::new(format!("{name} is missing, redacted or not in PEM format")).with_hint(
                "pass the complete config of a control plane, as printed by: talosctl get \
                 machineconfig v1alpha1 -o yaml",
            )
        })
    }

    fn ca(&self, kind: &str, older: &[&str]) -> Result<ImportedCa, ValueError> {
        let part = |field: &str, older_field: &str| {
            let mut path = older.to_vec();
            path.push(older_field);
            self.pem(kind, &["issuingCA", field], &path)
        };
        let mut bundle = vec![part("cert", "crt")?];
        bundle.extend(
            self.list(kind, &["acceptedCAs"])
                .filter_map(|ca| decode_pem(ca.text()?)),
        );
        if kind == CAS[0].0 {
            bundle.extend(
                self.list(MAIN, &["cluster", "acceptedCAs"])
                    .filter_map(|ca| decode_pem(text_at(ca, &["crt"])?)),
            );
        }
        Ok(ImportedCa {
            certificate: join_pem(bundle.iter().map(Secret::expose)),
            key: Some(part("key", "key")?),
        })
    }

    fn keys(&self) -> Result<ImportedKeys, ValueError> {
        let kube_span = self
            .text("KubeSpanConfig", &["enabled"])
            .or(self.text(MAIN, &["machine", "network", "kubespan", "enabled"]));
        if kube_span.and_then(parse_yaml11_scalar) == Some(Value::Bool(true)) {
            return Err(ValueError::new(
                "the cluster uses KubeSpan, which new machines cannot join",
            )
            .with_hint("connect the machines directly and turn KubeSpan off before the takeover"));
        }
        let [kubernetes, front_proxy, etcd] = CAS.map(|(kind, older)| self.ca(kind, older));
        let (kubernetes_ca, front_proxy_ca, etcd_ca) = (kubernetes?, front_proxy?, etcd?);
        let service_account_key = self.pem(
            SERVICE_ACCOUNT,
            &["issuer", "privateKey"],
            &["cluster", "serviceAccount", "key"],
        )?;
        // Talos always trusts its signing key, in addition to the accepted keys.
        let own = extract_public_key(&service_account_key);
        let trusted = own
            .as_deref()
            .into_iter()
            .chain(self.accepted("publicKeys"));
        Ok(ImportedKeys {
            kubernetes_ca,
            front_proxy_ca,
            etcd_ca: Some(etcd_ca),
            external_etcd: None,
            service_account_key,
            service_account_public: Some(join_pem(trusted)),
            encryption_config: Some(self.encryption_config()),
        })
    }

    /// Returns the `EncryptionConfiguration` that Talos gives to its API servers.
    fn encryption_config(&self) -> Secret {
        let mut text =
            "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n".to_owned();
        if let Some(document) = self.document(ENCRYPTION) {
            let mut out = YamlWriter::empty();
            if let Some(resources) = document.get_path(&field_path(&["config", "resources"])) {
                out.write_node("resources", resources);
            }
            return Secret::new(text + &out.finish());
        }
        text.push_str("resources:\n- resources: [secrets]\n  providers:\n");
        for (provider, name) in [("secretbox", "key2"), ("aescbc", "key1")] {
            let field = format!("{provider}EncryptionSecret");
            if let Some(key) = self.text(MAIN, &["cluster", field.as_str()]) {
                text.push_str(&format!(
                    "  - {provider}: {{keys: [{{name: {name}, secret: {key:?}}}]}}\n"
                ));
            }
        }
        Secret::new(text + "  - identity: {}\n")
    }

    /// Turns the imported config of one Talos machine into the settings for all new machines.
    pub(super) fn adapt_draft(&self, live: &LiveCluster, state: &mut ImportState) {
        self.add_api_server_flags(live, state);
        self.refuse_extra_authorizers(state);
        let audit_policy = field_path(&["cluster", "apiServer", "auditPolicy"]);
        if !state.draft.has(&audit_policy) {
            let origin = ValueOrigin::Implicit("the default audit policy of Talos");
            state.draft.set(audit_policy, DEFAULT_AUDIT_POLICY, origin);
        }
        let proxy_mode = field_path(&["cluster", "proxy", "mode"]);
        if live.has_kube_proxy && !state.draft.has(&proxy_mode) {
            let origin = ValueOrigin::Implicit("the default kube-proxy mode of Talos");
            state.draft.set(proxy_mode, "nftables", origin);
        }
        for keys in MACHINE_SETTINGS {
            let why = "describes one Talos machine, so it is not applied to all new machines";
            remove_setting(
                keys,
                why,
                "set this for each new machine; an import without --takeover converts it",
                state,
            );
        }
        let why = "is not imported, because the objects already exist and may have changed since Talos created them";
        remove_setting(
            &["cluster", "extraManifests"],
            why,
            "after the takeover, add the manifests that machined should maintain",
            state,
        );
        import_live_cluster("talos", live, state);
    }

    fn refuse_extra_authorizers(&self, state: &mut ImportState) {
        let documents = self
            .0
            .iter()
            .filter(|(kind, _)| kind == "KubeAuthorizerConfig");
        let listed = self.list(MAIN, &["cluster", "apiServer", "authorizationConfig"]);
        for authorizer in listed.chain(documents.map(|(_, node)| node)) {
            if !matches!(text_at(authorizer, &["type"]), Some("Node" | "RBAC")) {
                let name = text_at(authorizer, &["name"]).unwrap_or_default();
                let error = ValueError::new(format!("the authorizer {name:?} cannot be imported"))
                    .with_hint("the equivalent is cluster.apiServer.authorizationConfiguration");
                state.record_error(&ValueOrigin::Implicit(""), explain_required_setting(error));
            }
        }
    }

    /// Adds the security flags that Talos sets implicitly, unless the config overrides them.
    fn add_api_server_flags(&self, live: &LiveCluster, state: &mut ImportState) {
        const EXTRA_ARGS: [&str; 3] = ["cluster", "apiServer", "extraArgs"];
        let origin = ValueOrigin::Implicit("the API server flags of Talos");
        let issuer = self
            .text(SERVICE_ACCOUNT, &["issuer", "issuerURL"])
            .or(self.text("KubeClusterConfig", &["endpoint"]))
            .or(self.text(MAIN, &["cluster", "controlPlane", "endpoint"]));
        let mut audiences = self.accepted("audiences");
        if audiences.is_empty() {
            audiences.extend(issuer);
        }
        let audiences = audiences.join(",");
        let issuers = issuer.into_iter().chain(self.accepted("issuers"));
        let mut flags: Vec<_> = issuers.map(|url| ("service-account-issuer", url)).collect();
        flags.push(("api-audiences", audiences.as_str()));
        let names = state
            .draft
            .values_at(&EXTRA_ARGS)
            .filter_map(|arg| arg["name"].as_str());
        let names: Vec<String> = names.map(str::to_owned).collect();
        if !live.nodes.iter().any(accepts_tls_1_2) {
            flags.push(("tls-min-version", "VersionTLS13"));
        }
        if self.document("KubeAuthenticationConfig").is_none() {
            flags.push(("anonymous-auth", "false"));
        }
        for (name, value) in flags {
            if names.iter().all(|other| other != name) {
                state.draft.append(
                    field_path(&EXTRA_ARGS),
                    json!({ "name": name, "value": value }),
                    origin.clone(),
                );
            }
        }
    }
}

/// Whether a Node is a control plane with Talos before v1.14, whose API server accepts TLS 1.2.
fn accepts_tls_1_2(node: &Value) -> bool {
    let os = node["status"]["nodeInfo"]["osImage"].as_str();
    let minor = os.and_then(|os| {
        let (minor, _) = os.strip_prefix("Talos (v1.")?.split_once('.')?;
        minor.parse::<u16>().ok()
    });
    is_control_plane(node) && minor.is_some_and(|minor| minor < 14)
}

/// Accepts PEM text, or PEM text in base64 as in the older format.
fn decode_pem(text: &str) -> Option<Secret> {
    let decoded = BASE64.decode(text.trim().as_bytes()).ok();
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let pem = Secret::new(decoded.unwrap_or_else(|| text.to_owned()));
    pem.expose().contains("-----BEGIN ").then_some(pem)
}

/// Removes a setting from the draft, and reports it once.
fn remove_setting(keys: &[&str], why: &str, instead: &str, state: &mut ImportState) {
    let path = field_path(keys);
    let mut origin = None;
    state.draft.0.retain(|entry| {
        let is_inside = entry.path.ancestors_and_self().any(|prefix| prefix == path);
        if is_inside && origin.is_none() {
            origin = Some(entry.origin.clone());
        }
        !is_inside
    });
    if let Some(origin) = origin {
        state.record_skipped(&origin, &format!("{path} {why}"), instead);
    }
}
