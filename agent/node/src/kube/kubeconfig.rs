//! Parses the two kinds of kubeconfig on a machine: the agent's, which embeds its credentials, and
//! kubelet's, which refers to a file with the certificate and key.

use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use machine_pki::Secret;
use machine_plan::formats::yaml;
use serde_json::Value;

use super::KubeError;
use super::connector::ClientIdentity;

/// The server, CA and client credentials of a kubeconfig's current context.
pub struct Kubeconfig {
    /// The API server's URL.
    pub server: String,
    /// The CA certificate, in PEM format.
    pub ca_pem: String,
    pub identity: ClientIdentity,
}

/// The reason why the content of a kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    #[error("the file is not a valid kubeconfig")]
    Malformed,
    #[error("the kubeconfig has no current context")]
    NoCurrentContext,
    #[error("the kubeconfig has no {kind} for its current context")]
    IncompleteContext { kind: String },
    #[error("the kubeconfig's cluster has no server")]
    NoServer,
    #[error("{field}-data is not base64-encoded text")]
    InvalidBase64 { field: String },
    #[error("the kubeconfig has no {field}")]
    MissingField { field: String },
    #[error("cannot read {}: {error}", .file.display())]
    ReadFile {
        file: PathBuf,
        error: std::io::Error,
    },
}

/// Parses a kubeconfig and reads the files that it refers to. Errors contain paths but never file
/// contents.
pub fn parse_kubeconfig(path: &str, text: &Secret) -> Result<Kubeconfig, KubeError> {
    let invalid = |error| KubeError::InvalidKubeconfig {
        path: path.to_owned(),
        error,
    };
    let config = yaml::parse_single_document(text.expose())
        .map_err(|_| invalid(KubeconfigError::Malformed))?;
    let current = config["current-context"].as_str().unwrap_or_default();
    let context = find_by_name(&config["contexts"], current).map(|entry| &entry["context"]);
    let context = context.ok_or_else(|| invalid(KubeconfigError::NoCurrentContext))?;
    let find = |list: &str, kind: &str| {
        let name = context[kind].as_str().unwrap_or_default();
        let entry = find_by_name(&config[list], name).map(|entry| &entry[kind]);
        entry.ok_or_else(|| {
            invalid(KubeconfigError::IncompleteContext {
                kind: kind.to_owned(),
            })
        })
    };
    let (cluster, user) = (find("clusters", "cluster")?, find("users", "user")?);
    let server = cluster["server"].as_str();
    // Relative paths are resolved against the kubeconfig's directory.
    let folder = Path::new(path).parent().unwrap_or(Path::new("/"));
    let pem = |of: &Value, field: &str| read_pem(folder, of, field).map_err(invalid);
    Ok(Kubeconfig {
        server: server
            .ok_or_else(|| invalid(KubeconfigError::NoServer))?
            .to_owned(),
        ca_pem: pem(cluster, "certificate-authority")?.expose().to_owned(),
        identity: ClientIdentity {
            certificate: pem(user, "client-certificate")?.expose().to_owned(),
            key: pem(user, "client-key")?,
        },
    })
}

fn find_by_name<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    let mut entries = list.as_array()?.iter();
    entries.find(|entry| entry["name"].as_str() == Some(name))
}

fn read_pem(folder: &Path, entry: &Value, field: &str) -> Result<Secret, KubeconfigError> {
    if let Some(data) = entry[format!("{field}-data")].as_str() {
        let bytes = BASE64.decode(data.as_bytes()).ok();
        let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        let text = text.ok_or_else(|| KubeconfigError::InvalidBase64 {
            field: field.to_owned(),
        })?;
        return Ok(Secret::new(text));
    }
    let file = entry[field]
        .as_str()
        .ok_or_else(|| KubeconfigError::MissingField {
            field: field.to_owned(),
        })?;
    let file = folder.join(file);
    let text = std::fs::read_to_string(&file)
        .map_err(|error| KubeconfigError::ReadFile { file, error })?;
    Ok(Secret::new(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "apiVersion: v1\nkind: Config\ncurrent-context: own\n\
        clusters:\n- name: other\n  cluster: {server: https://other:1}\n\
        - name: demo\n  cluster:\n    certificate-authority-data: Y2E=\n    server: https://a:6443\n\
        contexts:\n- name: own\n  context: {cluster: demo, user: kubelet}\n\
        users:\n- name: kubelet\n  user:\n    client-certificate: pki/own.pem\n    \
        client-key: pki/own.pem\n";

    fn read_error(path: &str, text: &str) -> String {
        match parse_kubeconfig(path, &Secret::new(text.to_owned())) {
            Ok(_) => panic!("the kubeconfig was accepted: {text}"),
            Err(why) => why.to_string(),
        }
    }

    #[test]
    fn reads_client_certificate_from_a_path_relative_to_the_kubeconfig() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("pki")).unwrap();
        let pem = folder.path().join("pki/own.pem");
        crate::durable::write_atomically(&pem, b"both", 0o600).unwrap();
        let path = folder.path().join("kubelet.conf").display().to_string();
        let read = parse_kubeconfig(&path, &Secret::new(TEXT.to_owned()))
            .ok()
            .unwrap();
        assert_eq!(read.server, "https://a:6443");
        assert_eq!(read.ca_pem, "ca");
        assert_eq!(read.identity.certificate, "both");
        assert_eq!(read.identity.key.expose(), "both");
    }

    #[test]
    fn rendered_kubeconfig_can_be_parsed() {
        let key = Secret::new("key".to_owned());
        let text = machine_plan::render::client_cert_kubeconfig(
            "demo",
            "https://b:1",
            "ca",
            "me",
            "own",
            &key,
        );
        let read = parse_kubeconfig("admin.conf", &text).ok().unwrap();
        assert_eq!(read.server, "https://b:1");
        assert_eq!(read.identity.certificate, "own");
        assert_eq!(read.identity.key, key);
    }

    #[test]
    fn kubeconfig_errors_name_the_problem_without_leaking_secrets() {
        let gone = read_error("/etc/kubernetes/kubelet.conf", TEXT);
        assert!(
            gone.starts_with(
                "/etc/kubernetes/kubelet.conf: cannot read /etc/kubernetes/pki/own.pem: "
            ),
            "{gone}"
        );
        assert_eq!(
            read_error("a", "{"),
            "a: the file is not a valid kubeconfig"
        );
        let other = TEXT.replace("current-context: own", "current-context: none");
        assert_eq!(
            read_error("a", &other),
            "a: the kubeconfig has no current context"
        );
        let other = TEXT.replace("user: kubelet", "user: other");
        assert_eq!(
            read_error("a", &other),
            "a: the kubeconfig has no user for its current context"
        );
        let other = TEXT.replace("Y2E=", "secret!");
        assert_eq!(
            read_error("a", &other),
            "a: certificate-authority-data is not base64-encoded text"
        );
    }
}
