//! Finds a kubeadm cluster's keys through the flags of its API server.

use std::path::Path;
use std::time::SystemTime;

use machine_config::generate::{ImportedCa, ImportedKeys, generate_secrets_from_imported};
use machine_config::{ExternalEtcdCredentials, ValueError};
use machine_pki::{
    CaKind, CertificateAuthority, PkiError, Secret, TrustBundle, inspect_certificate,
    is_within_validity_period, join_pem, split_certificates,
};

use super::etcd_placement::{EtcdPlacement, locate_etcd};
use super::manifest::{ControlPlanePods, StaticPod};
use super::{KubeadmCopy, LiveCluster};
use crate::ImportError;
use crate::input::ValueOrigin;
use crate::state::ImportState;

/// Returns a `ClusterSecrets` document with the keys of a kubeadm cluster and a new machine CA.
///
/// # Errors
///
/// Fails if a key is missing or unusable, or if the files come from different clusters.
pub fn import_kubeadm_secrets(
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    now: SystemTime,
) -> Result<Secret, ImportError> {
    import_secrets(copy, Some(live), now)
}

/// Returns temporary secrets with which to read the [`LiveCluster`]. Their etcd CA is a placeholder.
///
/// # Errors
///
/// Fails like [`import_kubeadm_secrets`], but does not read etcd's keys.
pub fn import_kubeadm_client_secrets(
    copy: &KubeadmCopy<'_>,
    now: SystemTime,
) -> Result<Secret, ImportError> {
    import_secrets(copy, None, now)
}

fn import_secrets(
    copy: &KubeadmCopy<'_>,
    live: Option<&LiveCluster>,
    now: SystemTime,
) -> Result<Secret, ImportError> {
    let mut state = ImportState::default();
    let Some(pods) = ControlPlanePods::parse(copy.manifests, &mut state) else {
        return Err(state.into_error());
    };
    let mut reader = KeyReader {
        copy,
        api_server: &pods.api_server,
        state,
    };
    let keys = reader.read_all(&pods, live, now);
    let mut state = reader.state;
    let Some(keys) = keys.filter(|_| state.problems.is_empty()) else {
        return Err(state.into_error());
    };
    generate_secrets_from_imported(&keys, now).map_err(|error| {
        let error = ValueError::new(error.to_string()).with_hint(error.hint);
        state.record_error(&ValueOrigin::Implicit(""), error);
        state.into_error()
    })
}

/// Reads key files. Each method records a problem before it returns `None`.
struct KeyReader<'a> {
    copy: &'a KubeadmCopy<'a>,
    api_server: &'a StaticPod,
    state: ImportState,
}

impl KeyReader<'_> {
    fn read_all(
        &mut self,
        pods: &ControlPlanePods,
        live: Option<&LiveCluster>,
        now: SystemTime,
    ) -> Option<ImportedKeys> {
        let signing_key = pods
            .controller_manager
            .flag_file("cluster-signing-key-file");
        let kubernetes_ca = self.ca(
            CaKind::Kubernetes,
            "client-ca-file",
            "tls-cert-file",
            signing_key,
        );
        if let Some(ca) = &kubernetes_ca {
            self.check_published_cas(&pods.controller_manager, ca, now);
        }
        let front_proxy_ca = self.ca(
            CaKind::FrontProxy,
            "requestheader-client-ca-file",
            "proxy-client-cert-file",
            None,
        );
        let (etcd_ca, external_etcd) = match live {
            None => (placeholder_etcd_ca(now), None),
            Some(live) => match locate_etcd(pods, self.copy, live, &mut self.state)? {
                EtcdPlacement::StaticPod => (
                    self.ca(CaKind::Etcd, "etcd-cafile", "etcd-certfile", None),
                    None,
                ),
                EtcdPlacement::HostService { ca_key_path } => {
                    let key_path = Some(ca_key_path);
                    (
                        self.ca(CaKind::Etcd, "etcd-cafile", "etcd-certfile", key_path),
                        None,
                    )
                }
                EtcdPlacement::External => (None, self.external_etcd()),
            },
        };
        let service_account_key = self.read_flag("service-account-signing-key-file");
        let mut public_keys = Vec::new();
        for flag in pods.api_server.flags() {
            if flag.name == "service-account-key-file" {
                public_keys.extend(self.read(&pods.api_server.host_path(&flag.value)));
            }
        }
        let encryption = pods.api_server.flag_file("encryption-provider-config");
        let encryption_config = encryption.and_then(|path| self.read(&path));
        Some(ImportedKeys {
            kubernetes_ca: kubernetes_ca?,
            front_proxy_ca: front_proxy_ca?,
            etcd_ca,
            external_etcd,
            service_account_key: service_account_key?,
            service_account_public: Some(join_pem(public_keys.iter().map(Secret::expose))),
            encryption_config,
        })
    }

    /// Reads the CA that `flag` names, and checks that it has issued the certificate that
    /// `leaf_flag` names. By default, the CA's key is next to its certificate.
    fn ca(
        &mut self,
        kind: CaKind,
        flag: &str,
        leaf_flag: &str,
        key_path: Option<String>,
    ) -> Option<ImportedCa> {
        let path = self.path_of(flag)?;
        let certificate = self.read(&path)?.expose().to_owned();
        let key_path = key_path
            .unwrap_or_else(|| Path::new(&path).with_extension("key").display().to_string());
        let key = self.read(&key_path);
        if let Some(leaf_path) = self.api_server.flag_file(leaf_flag)
            && let Ok(leaf) = (self.copy.read)(&leaf_path)
            && !TrustBundle::from_pem([certificate.as_str()]).is_root_of_chain(leaf.expose())
        {
            // A signature also fails verification if its algorithm is not supported.
            let unsupported = key
                .as_ref()
                .and_then(|key| unsupported_key(kind, &certificate, key));
            let error = if let Some(cause) = unsupported {
                ValueError::new(format!("the CA {path} cannot be used: {cause}")).with_hint(
                    "a CA needs an unencrypted RSA, ECDSA P-256, ECDSA P-384 or Ed25519 key; \
                     replace any other CA, such as one with a P-521 key, in the old cluster first",
                )
            } else {
                ValueError::new(format!(
                    "the CA {path} has not issued {leaf_path}, so one of these files is damaged \
                     or belongs to another cluster"
                ))
                .with_hint("copy all certificates and keys again, from one working control plane")
            };
            self.state.record_error(&ValueOrigin::Flag("--pki"), error);
        }
        Some(ImportedCa {
            certificate,
            key: Some(key?),
        })
    }

    /// Refuses a `--root-ca-file` with a CA that new control planes would not publish to pods.
    fn check_published_cas(
        &mut self,
        controller_manager: &StaticPod,
        ca: &ImportedCa,
        now: SystemTime,
    ) {
        let Some(path) = controller_manager.flag_file("root-ca-file") else {
            return;
        };
        let Some(published) = self.read(&path) else {
            return;
        };
        let imported = TrustBundle::from_pem([ca.certificate.as_str()]).fingerprints();
        let lost = split_certificates(published.expose())
            .filter(|pem| is_within_validity_period(pem, now))
            .filter_map(|pem| inspect_certificate(pem).ok())
            .filter(|facts| !imported.contains(&facts.spki_sha256));
        for facts in lost {
            let error = ValueError::new(format!(
                "--root-ca-file {path} contains the CA {:?}, but new control planes would publish \
                 only the Kubernetes CA in kube-root-ca.crt",
                facts.common_name
            ));
            let hint = "pods that use OpenSSL need the root of an intermediate CA, so give them \
                        their own copy of the root. When no pod needs that CA in \
                        kube-root-ca.crt, remove --root-ca-file from your copy of the manifest";
            self.state
                .record_error(&controller_manager.origin(), error.with_hint(hint));
        }
    }

    fn external_etcd(&mut self) -> Option<ExternalEtcdCredentials> {
        let [ca, certificate, key] =
            ["etcd-cafile", "etcd-certfile", "etcd-keyfile"].map(|flag| self.read_flag(flag));
        Some(ExternalEtcdCredentials {
            ca: ca?.expose().to_owned(),
            certificate: certificate?.expose().to_owned(),
            key: key?,
        })
    }

    fn read_flag(&mut self, flag: &str) -> Option<Secret> {
        let path = self.path_of(flag)?;
        self.read(&path)
    }

    fn path_of(&mut self, flag: &str) -> Option<String> {
        let path = self.api_server.flag_file(flag);
        if path.is_none() {
            let error = ValueError::new(format!("the API server has no flag --{flag}"));
            let hint = "a takeover needs this file; set the flag on the old control planes first";
            self.state
                .record_error(&self.api_server.origin(), error.with_hint(hint));
        }
        path
    }

    fn read(&mut self, path: &str) -> Option<Secret> {
        let result = (self.copy.read)(path);
        if let Err(why) = &result {
            let error = ValueError::new(format!("the new control planes need {path}: {why}"));
            let hint = self.missing_file_hint(path);
            self.state
                .record_error(&ValueOrigin::Implicit(""), error.with_hint(hint));
        }
        result.ok()
    }

    fn missing_file_hint(&self, path: &str) -> String {
        let etcd_ca = self.api_server.flag_file("etcd-cafile").unwrap_or_default();
        let etcd_dir = Path::new(&etcd_ca).parent();
        let etcd_dir = etcd_dir.filter(|dir| Path::new(path).starts_with(dir));
        let alternative = match etcd_dir {
            _ if Path::new(path).starts_with("/etc/kubernetes") => {
                "add the file to your copy, or ".to_owned()
            }
            Some(_) if self.copy.has_etcd_dir => "add the file to --etcd-dir, or ".to_owned(),
            Some(dir) => format!("pass a copy of {} to --etcd-dir, or ", dir.display()),
            None => String::new(),
        };
        format!("{alternative}pass --file {path}=FILE")
    }
}

/// Returns the reason why a CA's key or algorithm cannot be used, if there is one.
fn unsupported_key(kind: CaKind, bundle: &str, key: &Secret) -> Option<PkiError> {
    split_certificates(bundle)
        .filter_map(|pem| CertificateAuthority::from_pem(kind, pem, key).err())
        .find(|error| matches!(error, PkiError::Key { .. } | PkiError::UnsupportedCa { .. }))
}

fn placeholder_etcd_ca(now: SystemTime) -> Option<ImportedCa> {
    let ca = CertificateAuthority::generate(CaKind::Etcd, now).ok()?;
    Some(ImportedCa {
        certificate: ca.certificate_pem().to_owned(),
        key: Some(ca.key_pem().clone()),
    })
}
