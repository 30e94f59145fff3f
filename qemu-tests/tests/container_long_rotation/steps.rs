//! The operator's commands and the checks that the rotation tests share.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use data_encoding::BASE64;
use qemu_tests::netns::{Cluster, LocalEtcdctl};
use qemu_tests::{CommandOutput, Deadline};
use serde_json::Value;

pub(crate) const PKI: &str = "/etc/kubernetes/pki";

pub(crate) fn file(cluster: &Cluster, name: &str) -> String {
    cluster.home().join(name).display().to_string()
}

/// Runs `machinectl rotate VERB DIR ARGS`.
pub(crate) fn rotate(
    cluster: &Cluster,
    verb: &str,
    args: &[&str],
) -> anyhow::Result<CommandOutput> {
    let folder = file(cluster, "demo");
    cluster.machinectl_output(&[&["rotate", verb, &folder], args].concat(), 1500)
}

pub(crate) fn succeeds(output: CommandOutput) -> anyhow::Result<CommandOutput> {
    ensure!(output.code == 0, "{}{}", output.stdout, output.stderr);
    let printed = [output.stdout.as_str(), &output.stderr].concat();
    ensure!(
        !printed.contains("PRIVATE KEY"),
        "a private key was printed"
    );
    Ok(output)
}

pub(crate) fn fails_with(output: &CommandOutput, expected: &str) -> anyhow::Result<()> {
    ensure!(
        output.code != 0 && output.stderr.contains(expected),
        "expected a failure with {expected:?}, got {}: {}{}",
        output.code,
        output.stdout,
        output.stderr
    );
    Ok(())
}

pub(crate) fn try_kubectl(cluster: &Cluster, args: &[&str]) -> anyhow::Result<CommandOutput> {
    cluster.kubectl(args, &Deadline::new(60, "a response from the API server"))
}

pub(crate) fn kubectl(cluster: &Cluster, args: &[&str]) -> anyhow::Result<String> {
    let output = try_kubectl(cluster, args)?;
    ensure!(output.code == 0, "kubectl {}: {}", args[0], output.stderr);
    Ok(output.stdout)
}

pub(crate) fn start_cluster(cluster: &mut Cluster, names: &[&str]) -> anyhow::Result<()> {
    cluster.power_on(names)?;
    cluster.enrol(names)?;
    cluster.bootstrap(names[0], 240)?;
    wait_until_settled(cluster)
}

pub(crate) fn wait_until_settled(cluster: &Cluster) -> anyhow::Result<()> {
    cluster
        .machinectl(&["status", "--wait", "--timeout", "10h"], 400)
        .map(drop)
}

/// Polls the rollout until `is_reached` accepts its status. Fails at once if the rollout stops.
pub(crate) fn until_rollout(
    cluster: &mut Cluster,
    what: &str,
    mut is_reached: impl FnMut(&mut Cluster, &Value) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let deadline = Deadline::new(1500, what);
    let mut last = String::new();
    loop {
        let output = cluster.machinectl_quietly(&["rollout", "status", "-o", "json"], &deadline)?;
        if let Ok(status) = serde_json::from_str::<Value>(&output.stdout) {
            let line = format!(
                "step {}, {}: {}",
                status["step"], status["state"], status["message"]
            );
            if line != last {
                eprintln!("{} {line}", jiff::Timestamp::now().strftime("%T"));
                last = line;
            }
            ensure!(status["state"] != "stopped", "{status:#}");
            if is_reached(cluster, &status)? {
                return Ok(());
            }
        }
        deadline
            .left()
            .with_context(|| format!("{last} {}", output.stderr))?;
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
}

pub(crate) fn until_done(cluster: &mut Cluster) -> anyhow::Result<()> {
    until_rollout(cluster, "the rollout to be done", |_, status| {
        Ok(status["state"] == "done")
    })
}

pub(crate) fn until_held_by(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    until_rollout(cluster, "the pass to be held", |_, status| {
        ensure!(
            status["state"] != "done",
            "the rollout ended without {name}"
        );
        let message = status["message"].as_str().unwrap_or_default();
        Ok(status["state"] == "held" && message.contains(name))
    })
}

pub(crate) fn read_on(cluster: &mut Cluster, name: &str, path: &str) -> anyhow::Result<String> {
    Ok(std::fs::read_to_string(cluster.node(name)?.path(path)?)?)
}

/// Runs `kubectl auth whoami` with nothing but a token.
pub(crate) fn use_token(
    cluster: &Cluster,
    token: &str,
    server: &str,
) -> anyhow::Result<CommandOutput> {
    let (token, server) = (
        format!("--token={token}"),
        format!("--server=https://{server}:6443"),
    );
    let only_token = ["--kubeconfig=/dev/null", "--insecure-skip-tls-verify"];
    try_kubectl(
        cluster,
        &[&["auth", "whoami", &token, &server], &only_token[..]].concat(),
    )
}

/// Copies of the credentials and CAs that a rotation retires.
pub(crate) struct OldCredentials {
    folder: PathBuf,
    pub(crate) token: String,
    /// The Kubernetes CA, then the front-proxy and etcd CAs.
    cas: Vec<String>,
    service_account_key: String,
}

impl OldCredentials {
    /// Saves the credentials in `folder`. `etcd` names a machine that runs etcd.
    pub(crate) fn save(cluster: &mut Cluster, folder: &str, etcd: &str) -> anyhow::Result<Self> {
        let folder = cluster.home().join(folder);
        std::fs::create_dir(&folder)?;
        for name in ["kubeconfig", "contexts.yaml"] {
            std::fs::copy(cluster.home().join(name), folder.join(name))?;
        }
        for name in ["ca.crt", "healthcheck-client.crt", "healthcheck-client.key"] {
            let text = read_on(cluster, etcd, &format!("{PKI}/etcd/{name}"))?;
            qemu_tests::put(&folder.join(name), &text)?;
        }
        let mut cas = Vec::new();
        for name in ["ca.crt", "front-proxy-ca.crt", "etcd/ca.crt"] {
            cas.push(read_on(cluster, "cp1", &format!("{PKI}/{name}"))?);
        }
        qemu_tests::put(&folder.join("kubernetes-ca.crt"), &cas[0])?;
        cluster.until(120, "the default service account", |this, _| {
            kubectl(this, &["get", "serviceaccount", "default"]).map(drop)
        })?;
        let token = kubectl(cluster, &["create", "token", "default", "--duration=240h"])?;
        let saved = Self {
            folder,
            token: token.trim().to_owned(),
            cas,
            service_account_key: read_on(cluster, "cp1", &format!("{PKI}/sa.pub"))?,
        };
        saved.check_accepted(cluster, etcd)?;
        Ok(saved)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    pub(crate) fn machinectl(
        &self,
        cluster: &Cluster,
        args: &[&str],
    ) -> anyhow::Result<CommandOutput> {
        let mut command = cluster.operator_command("machinectl")?;
        command.env("MACHINECTL_CONFIG", self.folder.join("contexts.yaml"));
        let output = command.args(args).output()?;
        Ok(CommandOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }

    fn kubectl(&self, cluster: &Cluster, server: &str) -> anyhow::Result<CommandOutput> {
        let server = format!("--server=https://{server}:6443");
        let kubeconfig = format!("--kubeconfig={}", self.path("kubeconfig"));
        try_kubectl(
            cluster,
            &["get", "--raw", "/api/v1/nodes", &kubeconfig, &server],
        )
    }

    fn etcd_accepts(&self, cluster: &mut Cluster, name: &str) -> anyhow::Result<bool> {
        LocalEtcdctl(cluster.node(name)?).accepts(&self.folder, &Deadline::new(60, "etcdctl"))
    }

    pub(crate) fn check_accepted(&self, cluster: &mut Cluster, etcd: &str) -> anyhow::Result<()> {
        let address = cluster.node("cp1")?.address.clone();
        succeeds(self.kubectl(cluster, &address)?)?;
        succeeds(use_token(cluster, &self.token, &address)?)?;
        succeeds(self.machinectl(cluster, &["version", "-n", "cp1"])?)?;
        ensure!(
            self.etcd_accepts(cluster, etcd)?,
            "etcd refuses the old certificate too early"
        );
        Ok(())
    }

    /// Checks that each machine refuses the credentials. The messages show that the old clients still
    /// verify the servers, through the cross certificates.
    pub(crate) fn check_refused(
        &self,
        cluster: &mut Cluster,
        names: &[&str],
    ) -> anyhow::Result<()> {
        for name in names {
            let status = self.machinectl(cluster, &["status", "-n", name])?;
            fails_with(&status, "rejected your client certificate")?;
            if name.starts_with("cp") {
                let address = cluster.node(name)?.address.clone();
                fails_with(&self.kubectl(cluster, &address)?, "You must be logged in")?;
                fails_with(&use_token(cluster, &self.token, &address)?, "Unauthorized")?;
            }
        }
        Ok(())
    }

    pub(crate) fn check_etcd_refuses(
        &self,
        cluster: &mut Cluster,
        names: &[&str],
    ) -> anyhow::Result<()> {
        for name in names {
            let etcd = LocalEtcdctl(cluster.node(name)?);
            etcd.status(&Deadline::new(60, "etcd to accept the new certificate"))?;
            ensure!(
                !self.etcd_accepts(cluster, name)?,
                "etcd on {name} accepts the old certificate"
            );
        }
        Ok(())
    }

    /// Waits until no rendered file and no ConfigMap or Secret has a retired CA or public key, as text
    /// or in base64.
    pub(crate) fn check_nowhere_trusted(
        &self,
        cluster: &mut Cluster,
        names: &[&str],
    ) -> anyhow::Result<()> {
        let mut needles = Vec::new();
        for pem in self.cas.iter().chain([&self.service_account_key]) {
            needles.push(
                pem.lines()
                    .nth(1)
                    .context("the PEM text is empty")?
                    .to_owned(),
            );
            // A bundle may have the certificate at any offset within a group of three bytes.
            needles.extend((0..3).map(|skip| BASE64.encode(&pem.as_bytes()[27 + skip..90 + skip])));
        }
        let has_needle = |text: &str| needles.iter().any(|needle| text.contains(needle));
        ensure!(
            has_needle(&std::fs::read_to_string(self.path("kubeconfig"))?),
            "the search finds nothing"
        );
        // kubelet updates the CA in the volumes of running pods within two minutes.
        cluster.until(180, "the retired CAs to disappear", |this, _| {
            for name in names {
                for folder in [
                    "/etc/kubernetes",
                    "/etc/haproxy",
                    "/etc/etcd",
                    "/var/lib/kubelet",
                ] {
                    for path in files_below(&this.node(name)?.path(folder)?) {
                        let text = std::fs::read_to_string(&path).unwrap_or_default();
                        ensure!(
                            !has_needle(&text),
                            "{name} has a retired CA in {}",
                            path.display()
                        );
                    }
                }
            }
            let objects = kubectl(this, &["get", "configmaps,secrets", "-A", "-o", "json"])?;
            let objects: Value = serde_json::from_str(&objects)?;
            for object in objects["items"]
                .as_array()
                .context("kubectl printed no list")?
            {
                ensure!(
                    !has_needle(&object.to_string()),
                    "{} has a retired CA",
                    object["metadata"]["name"]
                );
            }
            Ok(())
        })
    }
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Has the controller manager sign a certificate signing request.
pub(crate) fn check_csr_is_signed(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    let request = BASE64.encode(machine_pki::CsrWithKey::generate(name)?.csr_pem.as_bytes());
    let manifest = format!(
        "{{apiVersion: certificates.k8s.io/v1, kind: CertificateSigningRequest, metadata: {{name: {name}}}, \
         spec: {{request: {request}, signerName: kubernetes.io/kube-apiserver-client, usages: [client auth]}}}}"
    );
    let path = file(cluster, "csr.yaml");
    qemu_tests::put(Path::new(&path), &manifest)?;
    cluster.until(180, "the controller manager to sign a CSR", |this, _| {
        kubectl(this, &["apply", "-f", &path])?;
        kubectl(this, &["certificate", "approve", name])?;
        let signed = kubectl(
            this,
            &["get", "csr", name, "-o", "jsonpath={.status.certificate}"],
        )?;
        ensure!(!signed.is_empty(), "the CSR is not signed");
        Ok(())
    })
}
