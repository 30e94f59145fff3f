//! A root module whose VMs are container machines.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Net};
use qemu_tests::{Repository, SecretsFormat, Tofu, private_lines, put};
use serde_json::{Map, Value, json};

pub const APPLY: &str = "apply -auto-approve";

pub struct Scenario {
    pub cluster: Cluster,
    /// The module's directory, with the encrypted secrets.
    pub repo: Repository,
    pub tofu: Tofu,
    machines: Map<String, Value>,
    /// The enrolment bundles, whose private keys are the only ones that the state may contain.
    bundles: String,
    secrets: Vec<String>,
    plans: usize,
    /// Failed checks after which the test can continue. `finish` reports them.
    mismatches: Vec<String>,
}

impl Scenario {
    /// Creates a module without machines. `provider` has the provider's configuration.
    pub fn new(cluster: Cluster, provider: &str) -> anyhow::Result<Self> {
        let repo = cluster.repository(SecretsFormat::Sops)?;
        std::fs::create_dir(repo.path("../boot"))?;
        let version = std::env::var("KUBERNETES_VERSION")?;
        let patch = json!({
            "machine": {"nodeAddress": {"subnets": ["192.0.2.0/24"]}},
            "cluster": {"controlPlaneEndpoint": "192.0.2.10", "kubernetesVersion": version},
        });
        put(&repo.path("patch.yaml"), &patch.to_string())?;
        let main = [provider, include_str!("main.tf")].concat();
        let mut tofu = Tofu::init(
            cluster.home(),
            &repo.path(""),
            &Net::operator_prefix(),
            &main,
        )?;
        let text = std::fs::read_to_string(cluster.config_dir().join("secrets.yaml"))?;
        let mut secrets = private_lines(&text);
        ensure!(secrets.len() >= 10, "the secrets were not recognized");
        let key = repo.run_while("recovery-key cp1 --secrets secrets.sops.yaml", 60, |_| {
            Ok(true)
        })?;
        ensure!(key.code == 0, "cannot derive the recovery key");
        secrets.push(key.stdout.trim().to_owned());
        tofu.env = vec![("TF_LOG", "trace".to_owned()), ("TF_VAR_secrets", text)];
        Ok(Self {
            cluster,
            repo,
            tofu,
            machines: Map::new(),
            bundles: String::new(),
            secrets,
            plans: 0,
            mismatches: Vec::new(),
        })
    }

    /// Declares machines. A new generation replaces their VMs, and `None` removes them.
    pub fn declare(&mut self, names: &[&str], generation: Option<u32>) -> anyhow::Result<()> {
        for &name in names {
            let role = if name.starts_with("cp") {
                "controlplane"
            } else {
                "worker"
            };
            let address = &self.cluster.node(name)?.address;
            let entry = json!({ "role": role, "address": address, "generation": generation });
            match generation {
                Some(_) => self.machines.insert(name.to_owned(), entry),
                None => self.machines.remove(name),
            };
        }
        let variables = json!({ "machines": self.machines }).to_string();
        put(&self.repo.path("terraform.tfvars.json"), &variables)
    }

    /// Runs `tofu`, boots the VMs that it creates, and interrupts it when its log has `marker`.
    /// Returns the exit code and the output without line wrapping.
    pub fn run_until(&mut self, args: &str, marker: Option<&str>) -> anyhow::Result<(i32, String)> {
        let output = self.tofu.run_while(args, 600, |log| {
            for request in std::fs::read_dir(self.repo.path("../boot"))? {
                let request = request?;
                let bundle = std::fs::read_to_string(request.path())?;
                boot_empty(
                    &mut self.cluster,
                    &request.file_name().to_string_lossy(),
                    &bundle,
                )?;
                self.bundles.push_str(&bundle);
                std::fs::remove_file(request.path())?;
            }
            marker.map_or(Ok(true), |marker| Ok(!read(log)?.contains(marker)))
        })?;
        let text = output.stdout + &output.stderr;
        Ok((
            output.code,
            text.split_whitespace().collect::<Vec<_>>().join(" "),
        ))
    }

    /// Runs a command that must succeed for the test to continue.
    pub fn succeed(&mut self, args: &str) -> anyhow::Result<String> {
        let (code, text) = self.run_until(args, None)?;
        ensure!(code == 0, "tofu {args} exited with {code}");
        Ok(text)
    }

    /// Runs a command, and records a mismatch unless it has this exit code and output.
    pub fn expect(&mut self, args: &str, code: i32, parts: &[&str]) -> anyhow::Result<()> {
        let (actual, text) = self.run_until(args, None)?;
        self.check(
            actual == code,
            &format!("tofu {args} exited with {actual}, not {code}"),
        );
        for part in parts {
            self.check(
                text.contains(part),
                &format!("tofu {args} did not print {part:?}"),
            );
        }
        Ok(())
    }

    /// Checks and saves a plan, and returns the arguments that apply it.
    pub fn plan(&mut self, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        self.plans += 1;
        let file = format!("{}.tfplan", self.plans);
        self.expect(&format!("plan -detailed-exitcode -out={file}"), code, parts)?;
        Ok(format!("apply {file}"))
    }

    pub fn check(&mut self, holds: bool, mismatch: &str) {
        if !holds {
            eprintln!("MISMATCH: {mismatch}");
            self.mismatches.push(mismatch.to_owned());
        }
    }

    /// Checks that exactly these Nodes exist, and that they are Ready.
    pub fn check_ready(&mut self, names: &[&str]) -> anyhow::Result<()> {
        let table = self.cluster.until_kubectl("get nodes --no-headers")?;
        let rows = table.lines().flat_map(|row| row.split_whitespace().take(2));
        let holds = rows.eq(names.iter().flat_map(|name| [*name, "Ready"]));
        self.check(holds, &format!("expected {names:?} to be Ready:\n{table}"));
        Ok(())
    }

    /// Searches the states, plans, logs and outputs for keys, and reports all mismatches.
    pub fn finish(mut self) -> anyhow::Result<()> {
        let tofu = self.cluster.home().join("tofu");
        let mut bundle_keys = 0;
        for entry in
            std::fs::read_dir(tofu.join("logs"))?.chain(std::fs::read_dir(self.repo.path(""))?)
        {
            let path = entry?.path();
            if path.is_file() {
                bundle_keys += self.check_no_key_in(&path)?;
            }
        }
        self.check(
            bundle_keys > 0,
            "the search missed the bundles in the state",
        );
        // OpenTofu creates this directory. If it is not empty, it stays and is reported below.
        let _ = std::fs::remove_dir(tofu.join("home/.terraform.d"));
        for name in ["home", "tmp"] {
            let left = std::fs::read_dir(tofu.join(name))?.next();
            self.check(left.is_none(), &format!("{name} is not empty: {left:?}"));
        }
        ensure!(self.mismatches.is_empty(), "{}", self.mismatches.join("\n"));
        self.cluster.done();
        Ok(())
    }

    /// Returns the number of enrolment bundle keys in the file. Any other key is a mismatch.
    fn check_no_key_in(&mut self, path: &Path) -> anyhow::Result<usize> {
        let (text, name) = (read(path)?.replace("\\n", "\n"), path.display());
        // A kubeconfig has PEM in base64, which starts with the first marker.
        let markers = ["LS0tLS1CRUdJTi", "AGE-SECRET-KEY"].iter().copied();
        let mut secrets = self.secrets.iter().map(String::as_str).chain(markers);
        let leaked = secrets
            .find(|secret| text.contains(secret))
            .map(str::to_owned);
        self.check(leaked.is_none(), &format!("{name} contains {leaked:?}"));
        let blocks = text
            .split("-----BEGIN")
            .skip(1)
            .filter_map(|block| block.split_once("-----"));
        let (known, unknown): (Vec<_>, Vec<_>) = blocks
            .filter(|(label, _)| label.ends_with("PRIVATE KEY"))
            .filter_map(|(_, body)| body.split_whitespace().find(|word| word.len() >= 64))
            .partition(|line| self.bundles.contains(line));
        self.check(
            unknown.is_empty(),
            &format!("{name} contains the private keys {unknown:?}"),
        );
        Ok(known.len())
    }
}

/// Boots a machine with an empty disk and this enrolment bundle.
pub fn boot_empty(cluster: &mut Cluster, name: &str, bundle: &str) -> anyhow::Result<()> {
    cluster.cut_power(name)?;
    cluster.node(name)?.wipe_disk()?;
    cluster.set_enrolment_bundle(name, bundle)?;
    cluster.power_on(&[name])
}

/// Reads a file, or all members of a saved plan, which is a ZIP archive.
fn read(path: &Path) -> anyhow::Result<String> {
    let mut bytes = std::fs::read(path)?;
    if bytes.starts_with(b"PK") {
        let output = Command::new("unzip")
            .arg("-p")
            .arg(path)
            .output()
            .context("run unzip")?;
        ensure!(output.status.success(), "cannot unpack {}", path.display());
        bytes = output.stdout;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
