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
        use machine_plan::render::files::RenderedFile;
        use serde_json::Value;

        use crate::support;

        fn program(name: &str) -> Command {
            let folder = PathBuf::from(std::env::var_os("KUBERNETES_BINARIES").unwrap());
            let path = folder.join(name);
            Command::new(if path.exists() { path } else { name.into() })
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
                let version_line = text
                    .lines()
                    .find(|line| line.starts_with("  kubernetesVersion: "));
                let now = format!("  kubernetesVersion: {version}");
                let text = version_line.map_or(text.clone(), |version_line| {
                    text.replacen(version_line, &now, 1)
                });
                // Some configs use settings that only other versions support.
                if let Ok(bundle) = machine_config::parse_and_validate(text.as_bytes()) {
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
        fn run_successfully(description: &str, mut command: Command) -> String {
            let result = command.stdin(Stdio::null()).output().unwrap();
            let Output {
                status,
                stdout,
                stderr,
            } = result;
            let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
            assert!(status.success(), "{description}: {output}");
            output
        }

        /// The components parse all their arguments before they handle `--version`.
        #[test]
        fn every_static_pod_binary_accepts_its_rendered_arguments() {
            let mut pods = 0;
            for (name, config) in configs() {
                let files = support::files(&config);
                for file in files
                    .iter()
                    .filter(|file| file.path.contains("/manifests/"))
                {
                    let pod: Value =
                        machine_plan::formats::yaml::parse_single_document(file.content.expose())
                            .unwrap();
                    let args = pod["spec"]["containers"][0]["command"].as_array().unwrap();
                    let mut args = args
                        .iter()
                        .map(|word| word.as_str().unwrap().replace("$$", "$"));
                    let path = args.next().unwrap();
                    let mut command = program(path.rsplit('/').next().unwrap());
                    command.args(args).arg("--version");
                    run_successfully(&format!("{name}: {path}"), command);
                    pods += 1;
                }
            }
            assert!(pods >= 12, "{pods}");
        }

        #[test]
        fn haproxy_keepalived_and_nftables_accept_their_rendered_configs() {
            let scratch = tempfile::tempdir().unwrap();
            let at = |name: &str| scratch.path().join(name);
            let now = std::time::SystemTime::now();
            let authority =
                machine_pki::CertificateAuthority::generate(machine_pki::CaKind::Kubernetes, now);
            std::fs::write(at("ca.crt"), authority.unwrap().certificate_pem()).unwrap();
            let ca = at("ca.crt").display().to_string();
            // keepalived requires an interface that exists.
            let interfaces = std::fs::read_dir("/sys/class/net").unwrap();
            let mut interfaces =
                interfaces.map(|interface| interface.unwrap().file_name().into_string().unwrap());
            let interface = interfaces.find(|interface| interface != "lo").unwrap();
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
                for (index, (file, program, args)) in checks.into_iter().enumerate() {
                    let Some(text) = find(&files, file) else {
                        continue;
                    };
                    let text = text.replace("/etc/kubernetes/pki/ca.crt", &ca);
                    let text = text.replace("eth0", &interface);
                    std::fs::write(at(file), text).unwrap();
                    let mut command = Command::new(program);
                    command.args(args).arg(at(file));
                    run_successfully(&format!("{name}: {program}"), command);
                    seen[index] += 1;
                }
            }
            assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
        }

        /// With `--write-config-to`, kube-proxy validates its configuration, writes it and exits.
        #[test]
        fn kube_proxy_accepts_its_rendered_config() {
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
                run_successfully(&format!("{name}: kube-proxy"), command);
                seen += 1;
            }
            assert!(seen >= 8, "{seen}");
        }

        /// The kubelet has accepted its configuration if it goes on to fail on the missing CA
        /// certificate.
        #[test]
        fn kubelet_accepts_its_rendered_config() {
            let scratch = tempfile::tempdir().unwrap();
            let at = |name: &str| scratch.path().join(name);
            for (name, config) in configs()
                .into_iter()
                .filter(|(_, config)| config.role().is_kubernetes_node())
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
                let result = command.stdin(Stdio::null()).output().unwrap();
                let output = String::from_utf8_lossy(&result.stderr).into_owned();
                let end = output.lines().rev().take(3).collect::<Vec<_>>().join("\n");
                assert!(end.contains("pki/ca.crt: no such file"), "{name}: {end}");
            }
        }
    }
}
