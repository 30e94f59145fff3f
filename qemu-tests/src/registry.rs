//! A container registry on the host's loopback interface, filled with images that a script builds.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

use crate::deadline::Deadline;
use crate::{Image, put, run};

/// A process of Debian's docker-registry that stores its data in the test's directory. It stops
/// when the test ends.
pub struct Registry {
    child: Child,
    /// The port on 127.0.0.1.
    pub port: u16,
    images: Vec<PushedImage>,
}

/// An image in the registry.
#[derive(Debug, Clone)]
pub struct PushedImage {
    /// The repository name, without the host.
    pub name: String,
    /// The image tag.
    pub tag: String,
    /// The manifest digest.
    pub digest: String,
}

/// Returns the path of a script in `image/peer`. These scripts build the things that users supply
/// in addition to the node image.
pub fn peer_script(script: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../image/peer")
        .join(script)
}

impl Registry {
    /// Starts a registry with container images built from the node image's binaries.
    pub fn with_node_binaries(home: &Path, image: &Image) -> anyhow::Result<Self> {
        let address = (Ipv4Addr::LOCALHOST, crate::vm::free_port()?);
        Self::with_node_binaries_at(address.into(), home, image)
    }

    /// Like [`Self::with_node_binaries`], on an address that includes the loopback interface.
    pub fn with_node_binaries_at(
        address: SocketAddr,
        home: &Path,
        image: &Image,
    ) -> anyhow::Result<Self> {
        let kubernetes = std::env::var("KUBERNETES_BINARIES")
            .context("KUBERNETES_BINARIES is not set: run the tests with `just`")?;
        let folder = image.folder().display().to_string();
        let store = home.join("registry").display().to_string();
        Self::filled_at(address, home, "images.sh", &[&folder, &kubernetes, &store])
    }

    /// Starts a registry with the images of real add-ons, and writes their manifests to `home`.
    pub fn with_addons(home: &Path, image: &Image) -> anyhow::Result<Self> {
        let [image, folder] = [image.folder(), home].map(|path| path.display().to_string());
        Self::filled_by(home, "addons.sh", &[&image, &folder])
    }

    /// Starts a registry with add-ons that `cluster-addons.sh` has built, and copies their charts to `home`.
    pub fn with_cluster_addons_at(
        address: SocketAddr,
        home: &Path,
        addons: &[&str],
    ) -> anyhow::Result<Self> {
        let folder = home.display().to_string();
        Self::filled_at(
            address,
            home,
            "cluster-addons.sh",
            &[&["push", &folder], addons].concat(),
        )
    }

    /// Starts a registry, and [fills](Self::fill) it.
    pub(crate) fn filled_by(home: &Path, script: &str, words: &[&str]) -> anyhow::Result<Self> {
        let address = (Ipv4Addr::LOCALHOST, crate::vm::free_port()?);
        Self::filled_at(address.into(), home, script, words)
    }

    /// Like [`Self::filled_by`], on an address that includes the loopback interface.
    pub(crate) fn filled_at(
        address: SocketAddr,
        home: &Path,
        script: &str,
        words: &[&str],
    ) -> anyhow::Result<Self> {
        let port = address.port();
        std::fs::create_dir_all(home.join("registry"))?;
        let mut registry = Self {
            child: serve(home, address, "")?,
            port,
            images: Vec::new(),
        };
        registry.wait_until_listening()?;
        registry.fill(script, words)?;
        Ok(registry)
    }

    /// Adds images with a script, which gets the registry's URL as its last argument.
    pub fn fill(&mut self, script: &str, words: &[&str]) -> anyhow::Result<()> {
        let at = format!("http://127.0.0.1:{}", self.port);
        let output = run(&peer_script(script), &[words, &[&at]].concat(), &[], 300)?;
        ensure!(output.code == 0, "{script} failed: {}", output.stderr);
        let pushed = output.stdout.lines().filter_map(parse_pushed_image);
        self.images.extend(pushed);
        Ok(())
    }

    /// Restarts the registry as a private registry that uses this TLS certificate and requires
    /// authentication.
    pub fn make_private(
        &mut self,
        home: &Path,
        certificate: &str,
        key: &str,
    ) -> anyhow::Result<()> {
        let files = [
            ("tls.crt", certificate),
            ("tls.key", key),
            ("htpasswd", HTPASSWD),
        ];
        let [certificate, key, users] =
            files.map(|(name, _)| home.join(name).display().to_string());
        for (name, text) in files {
            put(&home.join(name), text)?;
        }
        self.child.kill()?;
        self.child.wait()?;
        let extra_config = format!(
            ", tls: {{certificate: {certificate}, key: {key}}}}}\n\
             auth: {{htpasswd: {{realm: company, path: {users}}}"
        );
        self.child = serve(home, (Ipv4Addr::LOCALHOST, self.port).into(), &extra_config)?;
        self.wait_until_listening()
    }

    fn wait_until_listening(&mut self) -> anyhow::Result<()> {
        let deadline = Deadline::new(20, "docker-registry to listen");
        while std::net::TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            let ended = self.child.try_wait()?;
            ensure!(ended.is_none(), "docker-registry exited: {ended:?}");
            deadline.left()?;
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Returns the image whose name ends with `name`.
    pub fn image(&self, name: &str) -> anyhow::Result<&PushedImage> {
        let found = self.images.iter().find(|image| image.name.ends_with(name));
        found.with_context(|| format!("no {name} among {:?}", self.images))
    }
}

/// The htpasswd entry for a private registry. The password is `example-password`.
const HTPASSWD: &str = "puller:$2b$05$abcdefghijklmnopqrstuutctEcn9jLJdOiC0zNE0sKf5GrTF.I0C\n";

fn serve(home: &Path, address: SocketAddr, extra_config: &str) -> anyhow::Result<Child> {
    let (config, store) = (home.join("registry.yml"), home.join("registry"));
    put(
        &config,
        &format!(
            "version: 0.1\nlog: {{level: warn}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             http: {{addr: \"{address}\"{extra_config}}}\n",
            store.display()
        ),
    )?;
    let log = std::fs::File::create(home.join("registry.log"))?;
    let child = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "docker-registry", "serve"])
        .arg(&config)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn();
    child.context("start docker-registry")
}

fn parse_pushed_image(line: &str) -> Option<PushedImage> {
    let mut words = line.split_whitespace().map(str::to_owned);
    Some(PushedImage {
        name: words.next()?,
        tag: words.next()?,
        digest: words.next()?,
    })
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
