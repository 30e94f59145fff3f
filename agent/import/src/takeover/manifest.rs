//! Parses the static pod manifests of a kubeadm control plane.

use std::path::Path;

use machine_config::ValueError;
use machine_config::syntax::{DocumentPath, YamlNode};

use super::{list_at, text_at};
use crate::args::InputArg;
use crate::input::{InputValue, ValueOrigin};
use crate::state::ImportState;
use crate::{InputFile, documents};

/// The static pods of one control plane.
pub(super) struct ControlPlanePods {
    pub(super) api_server: StaticPod,
    pub(super) controller_manager: StaticPod,
    pub(super) scheduler: StaticPod,
    /// `None` if etcd is external or runs as a service.
    pub(super) etcd: Option<StaticPod>,
    pub(super) others: Vec<StaticPod>,
}

impl ControlPlanePods {
    /// Returns `None` after recording the problems if a manifest is invalid, duplicated or missing.
    pub(super) fn parse(files: &[InputFile], state: &mut ImportState) -> Option<Self> {
        let mut pods: Vec<StaticPod> = Vec::new();
        for file in files {
            let roots = documents::parse_file(file, state);
            let Some(pod) = roots
                .first()
                .and_then(|root| StaticPod::new(&file.name, root))
            else {
                continue;
            };
            if let Some(other) = pods.iter().find(|other| other.name == pod.name) {
                let error =
                    ValueError::new(format!("{} also defines the pod {}", other.file, pod.name));
                let hint = "kubelet also reads backup files in this directory; keep only the manifest that is in use";
                state.record_error(&pod.origin(), error.with_hint(hint));
            }
            pods.push(pod);
        }
        let [api_server, controller_manager, scheduler, etcd] = [
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
            "etcd",
        ]
        .map(|name| {
            let index = pods.iter().position(|pod| pod.name == name);
            if index.is_none() && name != "etcd" {
                let error = ValueError::new(format!("the directory has no manifest for {name}"));
                let hint = "copy /etc/kubernetes/manifests from a control plane, not from a worker";
                state.record_error(&ValueOrigin::Flag("--manifests"), error.with_hint(hint));
            }
            index.map(|index| pods.remove(index))
        });
        state.problems.is_empty().then_some(Self {
            api_server: api_server?,
            controller_manager: controller_manager?,
            scheduler: scheduler?,
            etcd,
            others: pods,
        })
    }
}

/// A static pod and its first container.
pub(super) struct StaticPod {
    pub(super) name: String,
    pub(super) spec: YamlNode,
    pub(super) container: YamlNode,
    file: String,
}

/// A host path that is mounted into a static pod.
pub(super) struct HostMount<'a> {
    /// The entry of `volumeMounts`.
    pub(super) node: &'a YamlNode,
    pub(super) name: &'a str,
    pub(super) host_path: &'a str,
    pub(super) mount_path: &'a str,
    pub(super) path_type: &'a str,
}

impl StaticPod {
    fn new(file: &str, root: &YamlNode) -> Option<Self> {
        Some(Self {
            name: text_at(root, &["metadata", "name"])?.to_owned(),
            spec: root.get("spec")?.clone(),
            container: list_at(root, &["spec", "containers"]).first()?.clone(),
            file: file.to_owned(),
        })
    }

    pub(super) fn origin(&self) -> ValueOrigin {
        self.origin_of(&self.name, &self.container)
    }

    /// Returns the position of `node`, which findings show with `label`.
    pub(super) fn origin_of(&self, label: &str, node: &YamlNode) -> ValueOrigin {
        documents::file_origin(&self.file, "", DocumentPath::root().key(label), node.place)
    }

    /// Returns the flags in `command` and `args`.
    pub(super) fn flags(&self) -> Vec<InputArg> {
        let nodes = list_at(&self.container, &["command"])
            .iter()
            .chain(list_at(&self.container, &["args"]));
        parse_flags(nodes.filter_map(|node| Some((node.text()?, node))))
            .into_iter()
            .map(|(name, value, node)| InputArg {
                name: name.replace('_', "-"),
                value: value.to_owned(),
                item: InputValue {
                    origin: self.origin_of(name, node),
                    node: node.clone(),
                },
            })
            .collect()
    }

    /// Returns the last value of a flag, unless that value is empty.
    pub(super) fn flag(&self, name: &str) -> Option<String> {
        let last = self.flags().into_iter().rfind(|flag| flag.name == name)?;
        Some(last.value).filter(|value| !value.is_empty())
    }

    /// Returns the value of an environment variable.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        let mut all = list_at(&self.container, &["env"]).iter();
        text_at(
            all.find(|entry| text_at(entry, &["name"]) == Some(name))?,
            &["value"],
        )
    }

    pub(super) fn host_mounts(&self) -> impl Iterator<Item = HostMount<'_>> {
        list_at(&self.container, &["volumeMounts"])
            .iter()
            .filter_map(move |node| {
                let name = text_at(node, &["name"])?;
                let mut volumes = list_at(&self.spec, &["volumes"]).iter();
                let volume = volumes.find(|volume| text_at(volume, &["name"]) == Some(name))?;
                Some(HostMount {
                    node,
                    name,
                    host_path: text_at(volume, &["hostPath", "path"])?,
                    mount_path: text_at(node, &["mountPath"])?,
                    path_type: text_at(volume, &["hostPath", "type"]).unwrap_or_default(),
                })
            })
    }

    /// Translates a path in the container into the path on the old machine.
    pub(super) fn host_path(&self, path: &str) -> String {
        let translated = self.host_mounts().filter_map(|mount| {
            let below = Path::new(path).strip_prefix(mount.mount_path).ok()?;
            let sub_path = text_at(mount.node, &["subPath"]).unwrap_or_default();
            Some((
                mount.mount_path.len(),
                Path::new(mount.host_path).join(sub_path).join(below),
            ))
        });
        match translated.max() {
            Some((_, host)) => host.to_string_lossy().trim_end_matches('/').to_owned(),
            None => path.to_owned(),
        }
    }

    /// Returns the path on the old machine of the file that a flag names.
    pub(super) fn flag_file(&self, name: &str) -> Option<String> {
        Some(self.host_path(&self.flag(name)?))
    }
}

/// Returns the name, the value and the position of each flag in a command line. Accepts
/// `--name=value`, `--name value` and `--name`.
pub(super) fn parse_flags<'a, P>(
    words: impl Iterator<Item = (&'a str, P)>,
) -> Vec<(&'a str, &'a str, P)> {
    let mut words = words.peekable();
    let mut flags = Vec::new();
    while let Some((word, position)) = words.next() {
        if !word.starts_with('-') {
            continue;
        }
        let word = word.trim_start_matches('-');
        let (name, value) = word.split_once('=').unwrap_or_else(|| {
            let next = words.next_if(|(next, _)| *next == "-" || !next.starts_with('-'));
            (word, next.map_or("true", |(value, _)| value))
        });
        flags.push((name, value, position));
    }
    flags
}
