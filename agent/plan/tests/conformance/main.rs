//! Compares our rendered files and objects with kubeadm's output for the same cluster, in several
//! Kubernetes versions.
//!
//! Both sides are flattened into fields, each a path and a value. Every field that differs must be
//! listed with its reason in `differences`, and every listed difference must occur.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests read fixtures and may panic"
)]

mod differences;
mod fields;
mod objects;
#[path = "../support/mod.rs"]
mod support;

use std::path::{Path, PathBuf};

use differences::{ALL_VERSIONS, Difference, SINCE_1_35, UNTIL_1_35, V1_20, addons};
use fields::{Fields, fields_of, flags, yaml};
use machine_config::MachineConfig;

/// A kubeadm version whose output is recorded in the directory `kubeadm-<version>`.
struct Kubeadm {
    version: &'static str,
    /// The default image registry of this version.
    registry: &'static str,
    differences: &'static [&'static [Difference]],
}

const KUBEADMS: [Kubeadm; 4] = [
    Kubeadm {
        version: "1.20.2",
        registry: "k8s.gcr.io",
        differences: &[
            ALL_VERSIONS,
            V1_20,
            UNTIL_1_35,
            addons::ALL_VERSIONS,
            addons::UNTIL_1_36,
            addons::V1_20,
        ],
    },
    Kubeadm {
        version: "1.35.12",
        registry: "registry.k8s.io",
        differences: &[
            ALL_VERSIONS,
            UNTIL_1_35,
            SINCE_1_35,
            addons::ALL_VERSIONS,
            addons::UNTIL_1_36,
            addons::SINCE_1_35,
        ],
    },
    Kubeadm {
        version: "1.36.8",
        registry: "registry.k8s.io",
        differences: &[
            ALL_VERSIONS,
            SINCE_1_35,
            addons::ALL_VERSIONS,
            addons::UNTIL_1_36,
            addons::SINCE_1_35,
        ],
    },
    Kubeadm {
        version: "1.37.3",
        registry: "registry.k8s.io",
        differences: &[
            ALL_VERSIONS,
            SINCE_1_35,
            addons::ALL_VERSIONS,
            addons::SINCE_1_35,
        ],
    },
];

/// The same cluster as in `kubeadm.yaml`.
const CONFIG: &str = "\
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
cluster:
  name: demo
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: VERSION
  networking:
    podSubnet: 10.244.0.0/16
    serviceSubnet: 10.96.0.0/12
    dnsDomain: cluster.local
  image: IMAGE
";
const REGISTRY: &str = "registry.example.org";

/// The fields of one file or object, from kubeadm and from our renderer.
struct Comparison {
    name: String,
    kubeadm: Fields,
    ours: Fields,
}

impl Kubeadm {
    fn folder(&self) -> PathBuf {
        let folder = format!("tests/conformance/kubeadm-{}", self.version);
        Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)
    }

    /// Reads a file that kubeadm wrote.
    fn read_file(&self, name: &str) -> String {
        let path = self.folder().join(name);
        let text = std::fs::read_to_string(&path);
        let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        text.replace(self.registry, "REGISTRY")
    }

    /// Reads all objects that kubeadm created in the cluster.
    fn read_objects(&self) -> String {
        let files = std::fs::read_dir(self.folder().join("objects")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names
            .map(|name| self.read_file(&format!("objects/{name}")))
            .collect()
    }

    /// The cluster's config in this version, with components from `image`.
    fn config(&self, image: &str) -> MachineConfig {
        let version = format!("v{}", self.version);
        support::config(&CONFIG.replace("VERSION", &version).replace("IMAGE", image))
    }

    fn comparisons(&self) -> Vec<Comparison> {
        let config = self.config("embedded");
        let from_registry = self.config(REGISTRY);
        let mut compared = Vec::new();
        for (suffix, config) in [("", &config), (" from a registry", &from_registry)] {
            for name in [
                "etcd",
                "kube-apiserver",
                "kube-controller-manager",
                "kube-scheduler",
            ] {
                let file = format!("{name}.yaml");
                let ours = rendered_file(config, &format!("/etc/kubernetes/manifests/{file}"));
                compared.push(Comparison {
                    name: format!("{name}{suffix}"),
                    kubeadm: fields_of(&yaml(&self.read_file(&file))),
                    ours: fields_of(&yaml(&ours)),
                });
            }
        }
        compared.push(Comparison {
            name: "kubelet".to_owned(),
            kubeadm: fields_of(&yaml(&self.read_file("kubelet-config.yaml"))),
            ours: fields_of(&yaml(&rendered_file(
                &config,
                "/var/lib/kubelet/config.yaml",
            ))),
        });
        compared.push(Comparison {
            name: "kubelet flags".to_owned(),
            kubeadm: flags(&self.read_file("kubeadm-flags.env")),
            ours: flags(&rendered_file(
                &config,
                "/var/lib/kubelet/kubeadm-flags.env",
            )),
        });
        compared.extend(objects::comparisons(&self.read_objects(), &from_registry));
        compared
    }

    /// Returns the errors in the list of differences: unlisted, duplicate and stale entries.
    fn errors(&self) -> Vec<String> {
        let version = self.version;
        let tables = self.differences.iter().copied().flatten();
        let rows: Vec<_> = tables.flat_map(|table| table.rows(version)).collect();
        let mut used = vec![false; rows.len()];
        let mut faults = Vec::new();
        for Comparison {
            name,
            kubeadm: kubeadms,
            ours,
        } in self.comparisons()
        {
            let only_ours = ours.keys().filter(|path| !kubeadms.contains_key(*path));
            for path in kubeadms.keys().chain(only_ours) {
                let values = [&kubeadms, &ours].map(|side| side.get(path).map(String::as_str));
                // Values that change with every kubeadm run are recorded as "omitted".
                let is_omitted = values[0] == Some("omitted") && values[1].is_some();
                if values[0] == values[1] || is_omitted {
                    continue;
                }
                let explains = |row: &usize| rows[*row].explains(&name, path, values);
                let reasons: Vec<usize> = (0..rows.len()).filter(explains).collect();
                if reasons.len() != 1 {
                    let [kubeadms, ours] = values;
                    let times = reasons.len();
                    faults.push(format!(
                        "{version} {name}: {path}: kubeadm {kubeadms:?}, ours {ours:?}: listed \
                         {times} times"
                    ));
                }
                reasons.into_iter().for_each(|row| used[row] = true);
            }
        }
        let stale = rows.iter().zip(used).filter(|(_, used)| !used);
        faults.extend(
            stale.map(|(row, _)| format!("{version}: listed difference does not occur: {row:?}")),
        );
        faults
    }
}

/// Returns the content of a file that we render.
fn rendered_file(config: &MachineConfig, path: &str) -> String {
    let files = support::files(config);
    let file = files.iter().find(|file| file.path == path);
    let file = file.unwrap_or_else(|| panic!("{path} is not rendered"));
    file.content.expose().replace(REGISTRY, "REGISTRY")
}

#[test]
fn listed_differences_from_kubeadm_match_the_actual_differences() {
    let errors: Vec<String> = KUBEADMS.iter().flat_map(Kubeadm::errors).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

#[test]
fn list_of_server_defaulted_object_fields_has_no_entry_unused_by_kubeadm_objects() {
    let texts = KUBEADMS.map(|kubeadm| kubeadm.read_objects());
    let unused = objects::unused_defaults(&texts);
    assert!(unused.is_empty(), "{unused:?}");
}

#[test]
fn comparison_covers_the_expected_number_of_flags_and_objects() {
    // The counts are hard-coded, because a comparison that lost its fields would always pass.
    let counted = [
        ("1.20.2", [28, 17, 6], 27),
        ("1.35.12", [27, 19, 5], 33),
        ("1.36.8", [27, 19, 5], 33),
        ("1.37.3", [27, 19, 5], 33),
    ];
    for (kubeadm, (version, flags, objects)) in KUBEADMS.iter().zip(counted) {
        assert_eq!(kubeadm.version, version);
        let compared = kubeadm.comparisons();
        let count = |name: &str| {
            let file = compared.iter().find(|file| file.name == name).unwrap();
            let is_flag = |path: &&String| path.contains(".command[") && !path.ends_with("[]");
            file.kubeadm.keys().filter(is_flag).count()
        };
        let found = ["kube-apiserver", "etcd", "kube-scheduler"].map(count);
        assert_eq!(found, flags, "{version}");
        let has_kubeadms = |file: &&Comparison| file.name.contains('/') && !file.kubeadm.is_empty();
        assert_eq!(
            compared.iter().filter(has_kubeadms).count(),
            objects,
            "{version}"
        );
    }
}
