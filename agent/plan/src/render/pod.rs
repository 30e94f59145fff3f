//! Builds the static pod manifest of a control plane component, in the same form as kubeadm.

use std::collections::BTreeMap;
use std::time::Duration;

use machine_config::{HostVolume, MachineConfig};
use machine_pki::Secret;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::gates;
use super::images::ImageAndBinary;
use super::to_yaml;
use crate::render::files::{FileContent, RenderedFile};

/// The directory from which kubelet reads static pod manifests.
pub const STATIC_POD_DIR: &str = "/etc/kubernetes/manifests";
/// The name of the container port that probes refer to from Kubernetes 1.34.
const PROBE_PORT: &str = "probe-port";
/// The numeric value of the `system-node-critical` priority class.
const SYSTEM_NODE_CRITICAL: u32 = 2_000_001_000;

/// The host paths of a pod. Each becomes one volume and one mount, sorted by name as in kubeadm.
#[derive(Debug, Clone, Default)]
pub(super) struct HostMounts(BTreeMap<String, HostVolume>);

impl HostMounts {
    /// Mounts a host path at the same path inside the container.
    pub(super) fn mount_at_same_path(
        &mut self,
        name: &str,
        path: &str,
        read_only: bool,
        kind: machine_config::PathType,
    ) {
        self.insert(HostVolume {
            name: name.to_owned(),
            host_path: path.to_owned(),
            mount_path: path.to_owned(),
            read_only,
            path_type: Some(kind),
        });
    }

    /// Adds the user's volumes. A volume replaces a default volume with the same name.
    pub(super) fn add_or_replace_volumes(&mut self, volumes: &[HostVolume]) {
        for volume in volumes {
            self.insert(volume.clone());
        }
    }

    fn insert(&mut self, volume: HostVolume) {
        self.0.insert(volume.name.clone(), volume);
    }

    fn mounts(&self) -> Vec<Value> {
        let mount = |volume: &HostVolume| {
            let mut mount = json!({ "name": volume.name, "mountPath": volume.mount_path });
            if volume.read_only {
                mount["readOnly"] = true.into();
            }
            mount
        };
        self.0.values().map(mount).collect()
    }

    fn volumes(&self) -> Vec<Value> {
        let volume = |volume: &HostVolume| {
            let mut path = json!({ "path": volume.host_path });
            if let Some(kind) = volume.path_type {
                path["type"] = kind.as_str().into();
            }
            json!({ "name": volume.name, "hostPath": path })
        };
        self.0.values().map(volume).collect()
    }
}

/// The HTTP endpoints of a component's liveness, readiness and startup probes.
#[derive(Debug, Clone)]
pub(super) struct Probes {
    /// The address to probe, or `None` for the pod's IP.
    pub(super) host: Option<String>,
    pub(super) port: u16,
    /// The probes' URL scheme: `HTTP` or `HTTPS`.
    pub(super) scheme: &'static str,
    /// The URL path of the liveness probe.
    pub(super) live: &'static str,
    /// The URL path of the readiness probe, if there is one.
    pub(super) ready: Option<&'static str>,
    /// The URL path of the startup probe.
    pub(super) startup: &'static str,
}

/// The specification of one control plane component's static pod.
#[derive(Debug, Clone)]
pub(super) struct StaticPodSpec {
    /// The name of the pod, its container and its manifest file.
    pub(super) name: &'static str,
    /// The image and the binary that the container runs.
    pub(super) program: ImageAndBinary,
    /// The binary's command-line arguments.
    pub(super) args: Vec<String>,
    /// The host paths to mount into the container.
    pub(super) mounts: HostMounts,
    pub(super) probes: Probes,
    /// The container's environment variables.
    pub(super) environment: Vec<(&'static str, Secret)>,
    /// The container's resource requests, as resource name and quantity.
    pub(super) requests: Vec<(&'static str, &'static str)>,
    /// The pod's annotations.
    pub(super) annotations: Vec<(&'static str, String)>,
}

impl StaticPodSpec {
    /// Renders the static pod manifest. The cluster ID and the hostname go into the pod's UID,
    /// which makes it unique to this node.
    #[must_use]
    pub(super) fn into_manifest(mut self, config: &MachineConfig) -> RenderedFile {
        let owner = (config.cluster_id(), config.hostname().as_str());
        if self.program.from_host {
            let kind = machine_config::PathType::Directory;
            self.mounts.mount_at_same_path("usr", "/usr", true, kind);
        }
        let path = format!("{STATIC_POD_DIR}/{}.yaml", self.name);
        let mut pod = self.pod(config);
        let uid = pod_uid(&pod, owner, self.name);
        pod["metadata"]["uid"] = uid.into();
        RenderedFile::root_only(path, to_yaml(&pod))
    }

    fn pod(&self, config: &MachineConfig) -> Value {
        let version = *config.effective_kubernetes_version();
        let mut metadata = json!({
            "name": self.name,
            "namespace": "kube-system",
            "uid": "",
            "labels": { "component": self.name, "tier": "control-plane" },
        });
        if !self.annotations.is_empty() {
            let annotations = self.annotations.iter();
            metadata["annotations"] = annotations
                .map(|(key, value)| ((*key).to_owned(), Value::from(value.as_str())))
                .collect::<Map<_, _>>()
                .into();
        }
        let mut spec = json!({ "containers": [self.container(config)], "hostNetwork": true });
        if gates::STATIC_POD_NUMERIC_PRIORITY.applies_to(version) {
            spec["priority"] = SYSTEM_NODE_CRITICAL.into();
        }
        spec["priorityClassName"] = "system-node-critical".into();
        if gates::SECCOMP_DEFAULT.applies_to(version) {
            spec["securityContext"] = json!({ "seccompProfile": { "type": "RuntimeDefault" } });
        }
        spec["volumes"] = self.mounts.volumes().into();
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec })
    }

    fn container(&self, config: &MachineConfig) -> Value {
        let mut command = vec![self.program.path.clone()];
        // kubelet expands `$(NAME)` in a pod's command, so escape each `$` as `$$`.
        command.extend(self.args.iter().map(|arg| arg.replace('$', "$$")));
        let requests: Map<String, Value> = self
            .requests
            .iter()
            .map(|(name, amount)| ((*name).to_owned(), Value::from(*amount)))
            .collect();
        let mut container = json!({
            "name": self.name,
            "image": self.program.image,
            "imagePullPolicy": self.program.pull_policy,
            "command": command,
        });
        let named_port = gates::NAMED_PROBE_PORT.applies_to(*config.effective_kubernetes_version());
        if named_port {
            let port = self.probes.port;
            container["ports"] =
                json!([{ "name": PROBE_PORT, "containerPort": port, "protocol": "TCP" }]);
        }
        if !self.environment.is_empty() {
            let variables = self.environment.iter();
            let variables =
                variables.map(|(name, value)| json!({ "name": name, "value": value.expose() }));
            container["env"] = variables.collect::<Vec<_>>().into();
        }
        container["resources"] = json!({ "requests": requests });
        for (name, probe) in self
            .probes
            .to_probe_specs(named_port, config.control_plane_start_timeout())
        {
            container[name] = probe;
        }
        container["volumeMounts"] = self.mounts.mounts().into();
        container
    }
}

impl Probes {
    /// Returns the probes with kubeadm's timings. As in kubeadm, the startup probe's failure
    /// threshold is derived from the control plane's start timeout.
    fn to_probe_specs(
        &self,
        named_port: bool,
        start_timeout: Duration,
    ) -> Vec<(&'static str, Value)> {
        let mut probes = vec![(
            "livenessProbe",
            self.probe(self.live, named_port, 10, 8, 10),
        )];
        if let Some(ready) = self.ready {
            probes.push(("readinessProbe", self.probe(ready, named_port, 0, 3, 1)));
        }
        let failures = u32::try_from(start_timeout.as_secs().div_ceil(10)).unwrap_or(u32::MAX);
        probes.push((
            "startupProbe",
            self.probe(self.startup, named_port, 10, failures, 10),
        ));
        probes
    }

    fn probe(&self, path: &str, named_port: bool, delay: u32, failures: u32, period: u32) -> Value {
        let mut get = Map::new();
        if let Some(host) = &self.host {
            get.insert("host".to_owned(), host.as_str().into());
        }
        get.insert("path".to_owned(), path.into());
        let port = if named_port {
            PROBE_PORT.into()
        } else {
            self.port.into()
        };
        get.insert("port".to_owned(), port);
        get.insert("scheme".to_owned(), self.scheme.into());
        let mut probe = json!({ "httpGet": get });
        if delay > 0 {
            probe["initialDelaySeconds"] = delay.into();
        }
        probe["timeoutSeconds"] = 15.into();
        probe["failureThreshold"] = failures.into();
        probe["periodSeconds"] = period.into();
        probe
    }
}

/// Returns the host to probe for a bind address. Returns `None` for a wildcard address, which
/// cannot be connected to, so that kubelet uses the pod's IP.
#[must_use]
pub(super) fn probe_host_for_bind_address(bind: &str) -> Option<String> {
    (!matches!(bind, "0.0.0.0" | "::")).then(|| bind.to_owned())
}

/// Returns a copy of a static pod manifest whose UID also depends on `salt`, so that kubelet
/// restarts the pod.
#[must_use]
pub fn with_new_uid_to_force_restart(manifest: &RenderedFile, salt: &str) -> RenderedFile {
    let uid = |line: &str| line.trim_start().starts_with("uid: ");
    let lines = manifest.content.expose().lines().map(|line| {
        if !uid(line) {
            return format!("{line}\n");
        }
        let salted = Sha256::digest(format!("{line}\0{salt}"));
        let salted = data_encoding::HEXLOWER.encode(&salted[..16]);
        let indent = line.len() - line.trim_start().len();
        format!("{:indent$}uid: \"{salted}\"\n", "")
    });
    RenderedFile {
        content: FileContent::Plain(lines.collect::<String>().into()),
        ..manifest.clone()
    }
}

/// Computes the pod's UID from its content, as 32 hex digits like the UIDs that kubelet generates.
///
/// kubelet's own UID is a hash of its Go structs, so an upgraded kubelet treats an unchanged
/// manifest as a new pod and restarts the control plane. A constant UID does not work either:
/// kubelet then never refreshes the mirror pod, and from 1.31 does not restart the container if
/// only its arguments changed. Therefore the same content always gets the same UID, and different
/// content gets a different UID.
fn pod_uid(pod: &Value, owner: (&str, &str), component: &str) -> String {
    let mut hash = Sha256::new();
    for part in [owner.0, owner.1, component, &to_yaml(pod)] {
        hash.update(part.as_bytes());
        hash.update([0]);
    }
    data_encoding::HEXLOWER.encode(&hash.finalize()[..16])
}
