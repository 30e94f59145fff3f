//! Passes the files rendered from valid configs to the real programs that read them. Run with `just
//! adapters`.

#![allow(clippy::unwrap_used, reason = "tests may panic")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests write files for programs and run them"
)]

mod support;

mod programs {
    mod real {
        mod containerd;
        mod registries;

        use std::path::{Path, PathBuf};
        use std::process::{Command, Output, Stdio};

        use machine_config::MachineConfig;
        use machine_plan::files::RenderedFile;
        use serde_json::Value;

        use crate::support;

        fn program(name: &str) -> Command {
            let folder = PathBuf::from(std::env::var_os("KUBERNETES_BINARIES").unwrap());
            let there = folder.join(name);
            Command::new(if there.exists() { there } else { name.into() })
        }

        /// Returns every accepted config that is valid for the Kubernetes version of the test
        /// binaries.
        fn configs() -> Vec<(String, MachineConfig)> {
            let version = std::env::var("KUBERNETES_VERSION").unwrap();
            let root = Path::new(env!("CARGO_MANIFEST_DIR"));
            let documents = root.join("../config/tests/documents");
            let list = |folder: PathBuf| {
                std::fs::read_dir(folder)
                    .unwrap()
                    .map(|file| file.unwrap().path())
            };
            let files = list(documents.join("accepted")).chain(list(documents.join("frozen/v1")));
            let goldens = list(root.join("tests/golden")).map(|golden| golden.join("config.yaml"));
            let mut configs = Vec::new();
            for path in files
                .filter(|path| path.extension().is_some_and(|end| end == "yaml"))
                .chain(goldens)
            {
                let text = std::fs::read_to_string(&path).unwrap();
                let said = text
                    .lines()
                    .find(|line| line.starts_with("  kubernetesVersion: "));
                let now = format!("  kubernetesVersion: {version}");
                let text = said.map_or(text.clone(), |said| text.replacen(said, &now, 1));
                // Some configs use settings that only other versions support.
                if let Ok(bundle) = machine_config::read(text.as_bytes()) {
                    configs.push((path.display().to_string(), bundle.config));
                }
            }
            assert!(
                configs.len() >= 16,
                "{:?}",
                configs.iter().map(|(name, _)| name).collect::<Vec<_>>()
            );
            configs
        }

        fn find<'a>(files: &'a [RenderedFile], end: &str) -> Option<&'a str> {
            let file = files.iter().find(|file| file.path.ends_with(end));
            file.map(|file| file.content.expose())
        }

        /// Runs the command, asserts that it succeeds, and returns its stdout and stderr.
        fn takes(what: &str, mut command: Command) -> String {
            let ran = command.stdin(Stdio::null()).output().unwrap();
            let Output {
                status,
                stdout,
                stderr,
            } = ran;
            let said = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
            assert!(status.success(), "{what}: {said}");
            said
        }

        /// The components parse all their arguments before they handle `--version`.
        #[test]
        fn every_static_pod_starts_with_its_arguments() {
            let mut pods = 0;
            for (name, config) in configs() {
                let files = support::files(&config);
                for file in files
                    .iter()
                    .filter(|file| file.path.contains("/manifests/"))
                {
                    let pod: Value = machine_plan::yaml::read_one(file.content.expose()).unwrap();
                    let words = pod["spec"]["containers"][0]["command"].as_array().unwrap();
                    let mut words = words
                        .iter()
                        .map(|word| word.as_str().unwrap().replace("$$", "$"));
                    let path = words.next().unwrap();
                    let mut command = program(path.rsplit('/').next().unwrap());
                    command.args(words).arg("--version");
                    takes(&format!("{name}: {path}"), command);
                    pods += 1;
                }
            }
            assert!(pods >= 12, "{pods}");
        }

        #[test]
        fn haproxy_keepalived_and_nftables_take_their_files() {
            let scratch = tempfile::tempdir().unwrap();
            let at = |name: &str| scratch.path().join(name);
            let now = std::time::SystemTime::now();
            let authority =
                machine_pki::Authority::generate(machine_pki::AuthorityKind::Kubernetes, now);
            std::fs::write(at("ca.crt"), authority.unwrap().certificate_pem()).unwrap();
            let ca = at("ca.crt").display().to_string();
            // keepalived requires an interface that exists.
            let cards = std::fs::read_dir("/sys/class/net").unwrap();
            let mut cards = cards.map(|card| card.unwrap().file_name().into_string().unwrap());
            let card = cards.find(|card| card != "lo").unwrap();
            let mut seen = [0; 3];
            for (name, config) in configs() {
                let files = support::files(&config);
                let checks: [(&str, &str, &[&str]); 3] = [
                    ("haproxy.cfg", "haproxy", &["-c", "-f"]),
                    (
                        "keepalived.conf",
                        "keepalived",
                        &["--config-test", "--use-file"],
                    ),
                    ("machined.nft", "nft", &["--check", "--file"]),
                ];
                for (index, (file, program, words)) in checks.into_iter().enumerate() {
                    let Some(text) = find(&files, file) else {
                        continue;
                    };
                    let text = text.replace("/etc/kubernetes/pki/ca.crt", &ca);
                    let text = text.replace("eth0", &card);
                    std::fs::write(at(file), text).unwrap();
                    let mut command = Command::new(program);
                    command.args(words).arg(at(file));
                    takes(&format!("{name}: {program}"), command);
                    seen[index] += 1;
                }
            }
            assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
        }

        /// With `--write-config-to`, kube-proxy validates its configuration, writes it and exits.
        #[test]
        fn kube_proxy_takes_its_configuration() {
            let scratch = tempfile::tempdir().unwrap();
            let at = |name: &str| scratch.path().join(name);
            let mut seen = 0;
            for (name, config) in configs() {
                let objects = support::objects(&config);
                let configured = objects.iter().find(|object| {
                    object["kind"] == "ConfigMap" && object["metadata"]["name"] == "kube-proxy"
                });
                let Some(text) = configured.and_then(|map| map["data"]["config.conf"].as_str())
                else {
                    continue;
                };
                std::fs::write(at("config.conf"), text).unwrap();
                let mut command = program("kube-proxy");
                command.arg("--config").arg(at("config.conf"));
                command.arg("--write-config-to").arg(at("out"));
                takes(&format!("{name}: kube-proxy"), command);
                seen += 1;
            }
            assert!(seen >= 8, "{seen}");
        }

        /// The kubelet has accepted its configuration if it goes on to fail on the missing CA
        /// certificate.
        #[test]
        fn kubelet_takes_its_configuration() {
            let scratch = tempfile::tempdir().unwrap();
            let at = |name: &str| scratch.path().join(name);
            for (name, config) in configs()
                .into_iter()
                .filter(|(_, config)| config.role().has_node())
            {
                let files = support::files(&config);
                // The test must not depend on the host's cgroup version.
                let text = find(&files, "kubelet/config.yaml").unwrap();
                let text = text.replace("failCgroupV1: true", "failCgroupV1: false");
                std::fs::write(at("config.yaml"), text).unwrap();
                let flags = find(&files, "kubeadm-flags.env").unwrap();
                let flags = flags
                    .trim()
                    .trim_start_matches("KUBELET_KUBEADM_ARGS=")
                    .trim_matches('"');
                let mut command = Command::new("timeout");
                command.arg("10").arg(program("kubelet").get_program());
                command.args(flags.split_whitespace());
                command
                    .arg("--config")
                    .arg(at("config.yaml"))
                    .arg("--root-dir")
                    .arg(at("root"));
                let ran = command.stdin(Stdio::null()).output().unwrap();
                let said = String::from_utf8_lossy(&ran.stderr).into_owned();
                let end = said.lines().rev().take(3).collect::<Vec<_>>().join("\n");
                assert!(end.contains("pki/ca.crt: no such file"), "{name}: {end}");
            }
        }
    }
}
