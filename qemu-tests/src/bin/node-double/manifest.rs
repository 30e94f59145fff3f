//! Parses the fields of a static pod manifest that the mock kubelet supports.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use sha2::{Digest, Sha256};

const LOGS: &str = "/var/log/pods";

/// The directory at which a real kubelet mounts a component's extra files.
const COMPONENT_FILES: &str = "/etc/kubernetes/files";

/// The termination grace period, in seconds, if the manifest sets none.
const DEFAULT_GRACE_SECONDS: u64 = 30;

#[derive(Clone)]
pub(crate) struct PodSpec {
    /// The name in the manifest, which is also the name of the only container.
    pub(crate) name: String,
    /// The name with the node's name appended, as kubelet reports it.
    pub(crate) full_name: String,
    pub(crate) uid: String,
    pub(crate) command: Vec<String>,
    pub(crate) grace: Duration,
    /// Each volume's path, and whether kubelet creates the directory.
    host_paths: Vec<(String, bool)>,
}

impl PodSpec {
    pub(crate) fn parse(manifest: &str) -> anyhow::Result<Self> {
        let pod: Value = serde_saphyr::from_str(manifest)?;
        let text = |at: &str| pod.pointer(at).and_then(Value::as_str);
        let list = |at: &str| {
            pod.pointer(at)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
        };
        let host_network = pod.pointer("/spec/hostNetwork") == Some(&Value::Bool(true));
        ensure!(host_network, "only pods with hostNetwork are supported");
        let mut host_paths = Vec::new();
        for volume in list("/spec/volumes") {
            let path = volume["hostPath"]["path"].as_str();
            let path = path.context("only hostPath volumes are supported")?;
            host_paths.push((
                path.to_owned(),
                volume["hostPath"]["type"] == "DirectoryOrCreate",
            ));
        }
        let name = text("/metadata/name").context("the pod has no name")?;
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
        let hash = || data_encoding::HEXLOWER.encode(&Sha256::digest(manifest)[..16]);
        // Pods have no mount namespace here, so flags must name the host's copy of the extra files.
        let files = list("/spec/volumes").find(|volume| volume["name"] == "machined-files");
        let files = files.and_then(|volume| volume["hostPath"]["path"].as_str());
        let words = list("/spec/containers/0/command")
            .filter_map(Value::as_str)
            .map(|word| word.replace(COMPONENT_FILES, files.unwrap_or(COMPONENT_FILES)));
        let grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64();
        Ok(Self {
            name: name.to_owned(),
            full_name: format!("{name}-{}", host.trim()),
            uid: text("/metadata/uid").map_or_else(hash, str::to_owned),
            command: words.map(|word| word.replace("$$", "$")).collect(),
            grace: Duration::from_secs(grace.unwrap_or(DEFAULT_GRACE_SECONDS)),
            host_paths,
        })
    }

    /// Creates or checks the pod's host paths. kubelet does this before it creates the sandbox.
    pub(crate) fn prepare_volumes(&self) -> anyhow::Result<()> {
        for (path, create) in &self.host_paths {
            if *create {
                std::fs::create_dir_all(path)?;
            }
            ensure!(Path::new(path).exists(), "{path} is missing");
        }
        Ok(())
    }

    pub(crate) fn log_directory(&self) -> PathBuf {
        let pod = format!("kube-system_{}_{}", self.full_name, self.uid);
        Path::new(LOGS).join(pod).join(&self.name)
    }
}
