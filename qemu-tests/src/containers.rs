//! A cluster from `machinectl cluster create --backend container`, with access to its machines.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::{
    Deadline, Image, LocalCluster, Machine, Spec, TestDir, add_network_config, create_seed_disk,
    kubectl, machinectl_fails, put, run, run_quietly, until, until_kubectl_prints,
};

const NAME: &str = "local";

/// A cluster of container machines, which is destroyed when this value is dropped.
pub struct ContainerCluster<'a>(LocalCluster<'a>);

impl<'a> Deref for ContainerCluster<'a> {
    type Target = LocalCluster<'a>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<'a> ContainerCluster<'a> {
    /// The host's address in the cluster's network.
    pub const GATEWAY: &'static str = "198.51.100.1";
    pub const VM_ADDRESS: &'static str = "198.51.100.100";

    /// Creates a cluster from the image under test. `args` is passed to `cluster create`.
    pub fn create(home: &'a Path, args: &[&str]) -> anyhow::Result<Self> {
        let cluster = Self(LocalCluster::new(home, NAME)?);
        let image = format!("--image={}", Image::from_env()?.folder().display());
        cluster
            .machinectl(&[&["cluster", "create", "--backend=container", &image], args].concat())?;
        Ok(cluster)
    }

    /// Runs a machinectl command that must fail, and returns its standard output and error.
    pub fn failure_of(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = machinectl_fails(self.home, args, 1800)?;
        Ok(output.stdout + &output.stderr)
    }

    /// Runs kubectl with the administrator's kubeconfig.
    pub fn kube(&self, args: &[&str]) -> anyhow::Result<String> {
        kubectl(&self.kubeconfig(), args, 300)
    }

    /// Replaces the first occurrence of `old` in `cluster.yaml`.
    pub fn edit_file(&self, old: &str, new: &str) -> anyhow::Result<()> {
        let text = std::fs::read_to_string(self.file())?;
        ensure!(
            text.contains(old),
            "the cluster file lacks {old:?}:\n{text}"
        );
        put(Path::new(&self.file()), &text.replacen(old, new, 1))
    }

    /// Adds the pool `burst` to `cluster.yaml`, with these settings in YAML flow style and the patch
    /// file `burst.yaml`. Applies the file, and returns the path of the pool's user data.
    pub fn add_pool(&self, settings: &str) -> anyhow::Result<String> {
        let machine = "certSANs: null, network: {firewall: {blockPodMetadataAccess: false}}";
        let config = format!("config: [{{machine: {{{machine}}}}}, burst.yaml]");
        let pool = format!(
            "\npools:\n  burst: {{subnets: [198.51.100.0/24], {config}, {settings}}}\nmachines:\n"
        );
        put(&self.folder().join("burst.yaml"), "{}")?;
        self.edit_file("\nmachines:\n", &pool)?;
        self.machinectl(&["apply", "--yes", "-f", &self.file()])?;
        self.new_user_data("burst.user-data")
    }

    /// Writes user data for the pool `burst` to a file with this name, and returns the file's path.
    pub fn new_user_data(&self, name: &str) -> anyhow::Result<String> {
        let path = self.folder().join(name).display().to_string();
        self.machinectl(&[
            "gen",
            "pool",
            "burst",
            "--force",
            "-f",
            &self.file(),
            "-o",
            &path,
        ])?;
        Ok(path)
    }

    /// Powers on a machine with a blank disk and this user data, and returns the name that it asks for.
    pub fn boot_pool_machine(&self, machine: &str, user_data: &str) -> anyhow::Result<String> {
        const PREFIX: &str = "asking to join as ";
        let count = || {
            self.console(machine)
                .unwrap_or_default()
                .matches(PREFIX)
                .count()
        };
        let (earlier, deadline) = (
            count(),
            Deadline::new(120, format!("{machine} to ask to join")),
        );
        self.machinectl(&["cluster", "add", NAME, machine, "--user-data", user_data])?;
        while count() == earlier {
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(200));
        }
        let console = self.console(machine)?;
        let name = console
            .rsplit(PREFIX)
            .next()
            .and_then(|rest| rest.split_whitespace().next());
        Ok(name.context("the console has no name")?.to_owned())
    }

    /// Waits until the Node exists and is Ready.
    pub fn until_node_is_ready(&self, node: &str) -> anyhow::Result<()> {
        let (node, timeout) = (format!("node/{node}"), "--timeout=280s");
        self.kube(&["wait", "--for=create", &node, timeout])?;
        self.kube(&["wait", "--for=condition=Ready", &node, timeout])
            .map(drop)
    }

    /// Cuts a machine's power, and deletes its disk.
    pub fn erase_machine(&self, machine: &str) -> anyhow::Result<()> {
        self.machinectl(&["cluster", "stop", NAME, machine])?;
        let disk = self.folder().join(format!("{machine}.container"));
        if disk.exists() {
            std::fs::remove_dir_all(disk)?;
        }
        Ok(())
    }

    /// Destroys a pool's machine with its disk, and deletes its Node as a cloud controller manager would.
    pub fn destroy_pool_machine(&self, machine: &str, node: &str) -> anyhow::Result<()> {
        self.erase_machine(machine)?;
        until(300, "the Node's deletion", || {
            self.kube(&["delete", "node", node, "--ignore-not-found"])
                .map(|_| true)
        })
    }

    /// Repeats kubectl, with space-separated arguments, until it succeeds and prints `expected`.
    pub fn until_prints(&self, args: &str, expected: &str) -> anyhow::Result<String> {
        let args: Vec<_> = args.split(' ').collect();
        until_kubectl_prints(&self.kubeconfig(), &args, expected, 600)
    }

    /// Applies Kubernetes objects. Errors are retried, because a webhook may still be starting.
    pub fn apply_objects(&self, manifest: &str) -> anyhow::Result<()> {
        let path = self.home.join("objects.yaml");
        put(&path, manifest)?;
        self.until_prints(
            &format!("apply --server-side -f {}", path.display()),
            "applied",
        )
        .map(drop)
    }

    /// Replaces the kubeconfig's credentials with new ones from a control plane.
    pub fn renew_kubeconfig(&self, control_plane: &str) -> anyhow::Result<()> {
        let (path, server) = (
            self.kubeconfig(),
            self.kubeconfig_field("/clusters/0/cluster/server")?,
        );
        let path = path.display().to_string();
        self.machinectl(&[
            "kubeconfig",
            "-n",
            control_plane,
            "--server",
            &server,
            "--force",
            "-o",
            &path,
        ])
        .map(drop)
    }

    /// Returns the string at a JSON pointer in the administrator's kubeconfig.
    pub fn kubeconfig_field(&self, pointer: &str) -> anyhow::Result<String> {
        let config: serde_json::Value =
            serde_saphyr::from_str(&std::fs::read_to_string(self.kubeconfig())?)?;
        let text = config.pointer(pointer).and_then(|value| value.as_str());
        Ok(text
            .with_context(|| format!("the kubeconfig has no {pointer}"))?
            .to_owned())
    }

    /// Returns a command that runs `program` in the cluster's network, next to the machines.
    pub fn in_network(&self, program: &str) -> anyhow::Result<Command> {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--target", &self.pid_in("network/pid")?, program]);
        Ok(command)
    }

    /// Runs a shell script in the cluster's network, in the test's directory.
    pub fn network_shell(&self, script: &str) -> anyhow::Result<()> {
        let mut command = self.in_network("sh")?;
        let status = command
            .args(["-ec", script])
            .current_dir(self.home)
            .status()?;
        ensure!(status.success(), "{script} failed");
        Ok(())
    }

    /// Boots a VM in the cluster's network. Its seed has the file `user_data`, and the address [`Self::VM_ADDRESS`].
    pub fn boot_vm(
        &self,
        image: &Image,
        test_dir: &TestDir,
        user_data: &Path,
    ) -> anyhow::Result<Machine> {
        let seed = self.home.join("seed.img");
        let spec = Spec {
            name: "vm".to_owned(),
            tap: Some("vm".to_owned()),
            extra_disk: Some(seed.clone()),
            ..Spec::default()
        };
        create_seed_disk(&seed, user_data)?;
        let network = format!(
            "version: 2
ethernets:
  uplink:
    match: {{macaddress: '{}'}}
    addresses: [{}/24]
    routes: [{{to: default, via: {}}}]
",
            spec.mac(),
            Self::VM_ADDRESS,
            Self::GATEWAY
        );
        add_network_config(&seed, &network)?;
        self.network_shell("ip tuntap add vm mode tap; ip link set vm master bridge0 up")?;
        self.with_network(|| Machine::boot(image, test_dir, &spec))
    }

    /// Moves the calling thread into the cluster's network while `work` runs.
    pub fn with_network<T>(&self, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let network = format!("/proc/{}/ns/net", self.pid_in("network/pid")?);
        crate::netns::in_namespace(&network, work)
    }

    /// Returns the PID in a file of the cluster's directory, such as `cp1.pid` or `network/pid`.
    pub fn pid_in(&self, file: &str) -> anyhow::Result<String> {
        let text = std::fs::read_to_string(self.folder().join(file));
        Ok(text
            .with_context(|| format!("cannot read {file}"))?
            .trim()
            .to_owned())
    }

    /// Kills the process in a PID file with SIGKILL.
    pub fn kill(&self, file: &str) -> anyhow::Result<()> {
        let pid = nix::unistd::Pid::from_raw(self.pid_in(file)?.parse()?);
        Ok(nix::sys::signal::kill(pid, nix::sys::signal::SIGKILL)?)
    }

    /// Runs a shell script as a machine's root, and returns its output.
    pub fn shell(&self, machine: &str, script: &str) -> anyhow::Result<String> {
        let pid = self.pid_in(&format!("{machine}.container/init.pid"))?;
        let enter = [
            "--all",
            "--target",
            &pid,
            "/usr/bin/env",
            "-i",
            "PATH=/usr/sbin:/usr/bin",
        ];
        let args = [&enter[..], &["sh", "-ec", script]].concat();
        let output = run(Path::new("nsenter"), &args, &[], 120)?;
        ensure!(
            output.code == 0,
            "{script} failed on {machine}: {}",
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Returns a machine's console log, over all its boots.
    pub fn console(&self, machine: &str) -> anyhow::Result<String> {
        let log = std::fs::read(self.folder().join(format!("{machine}.console.log")))?;
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    /// Returns a function that sends one API request to the kubeconfig's server, without a retry.
    /// The function's arguments are a path and further options for curl.
    pub fn api_client(
        &self,
    ) -> anyhow::Result<impl Fn(&str, &[&str]) -> anyhow::Result<String> + Sync + use<>> {
        let field = |pointer| self.kubeconfig_field(pointer);
        let mut options = ["-sS", "--fail", "--noproxy", "*", "-m", "20"]
            .map(String::from)
            .to_vec();
        for (option, pointer) in [
            ("cacert", "/clusters/0/cluster/certificate-authority-data"),
            ("cert", "/users/0/user/client-certificate-data"),
            ("key", "/users/0/user/client-key-data"),
        ] {
            let pem = data_encoding::BASE64.decode(field(pointer)?.as_bytes())?;
            let path = self.home.join(format!("{option}.pem"));
            put(&path, &String::from_utf8(pem)?)?;
            options.extend([format!("--{option}"), path.display().to_string()]);
        }
        let server = field("/clusters/0/cluster/server")?;
        Ok(move |path: &str, more: &[&str]| {
            let url = format!("{server}{path}");
            let mut args: Vec<_> = options.iter().map(String::as_str).collect();
            args.extend([more, &[&url]].concat());
            let output = run_quietly(Path::new("curl"), &args, &[], &Deadline::quiet(30, "curl"))?;
            ensure!(output.code == 0, "{}", output.stderr.trim());
            Ok(output.stdout)
        })
    }

    /// Destroys the cluster, and checks that the host has nothing left of it.
    pub fn destroy_without_leftovers(self) -> anyhow::Result<()> {
        let folder = self.folder();
        let state: serde_json::Value =
            serde_json::from_slice(&std::fs::read(folder.join("cluster.json"))?)?;
        let machines = state["machines"].as_array().context("no machines")?;
        let traces = || {
            let of_machines = machines.iter().flat_map(traces_of_machine);
            of_machines
                .chain(traces_of_directory(&folder))
                .collect::<Vec<_>>()
        };
        // Otherwise the search could be broken without anyone noticing.
        for kind in ["cgroup", "process", "loop device"] {
            let found = traces();
            ensure!(
                found.iter().any(|trace| trace.starts_with(kind)),
                "no {kind} in {found:?}"
            );
        }
        self.machinectl(&["cluster", "destroy", NAME])?;
        ensure!(!folder.exists(), "{} still exists", folder.display());
        // slirp4netns exits a moment after the network process.
        let deadline = Deadline::new(5, "the cluster's last process to exit");
        while !traces().is_empty() {
            deadline.left().with_context(|| format!("{:?}", traces()))?;
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }
}

fn entries(directory: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn text_of(path: PathBuf) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Lists the processes with a machine's user IDs, and the cgroups with its ID.
fn traces_of_machine(machine: &serde_json::Value) -> Vec<String> {
    let first_id = machine["firstHostId"].to_string();
    let mut traces: Vec<_> = entries("/proc")
        .filter(|process| text_of(process.join("uid_map")).contains(&first_id))
        .map(|process| format!("process {}", process.display()))
        .collect();
    let prefix = format!("machined-{:.8}", machine["id"].as_str().unwrap_or_default());
    let mut directories = vec![PathBuf::from("/sys/fs/cgroup")];
    while let Some(directory) = directories.pop() {
        if directory.to_string_lossy().contains(&prefix) {
            traces.push(format!("cgroup {}", directory.display()));
        } else {
            directories
                .extend(entries(directory).filter(|path| path.is_dir() && !path.is_symlink()));
        }
    }
    traces
}

/// Lists the processes, mounts and loop devices that name a cluster's directory, and the cluster's
/// links if they are on the host.
fn traces_of_directory(folder: &Path) -> Vec<String> {
    let folder = folder.to_string_lossy();
    let mut traces = Vec::new();
    for (kind, directory, file) in [
        ("process", "/proc", "cmdline"),
        ("mount", "/proc", "mountinfo"),
        ("loop device", "/sys/block", "loop/backing_file"),
    ] {
        let found = entries(directory).filter(|path| text_of(path.join(file)).contains(&*folder));
        traces.extend(found.map(|path| format!("{kind} {}", path.display())));
    }
    let links = text_of("/proc/thread-self/net/dev".into());
    let links = links.lines().map(str::trim_start);
    let links = links.filter(|line| {
        ["machine", "bridge0", "uplink0"]
            .iter()
            .any(|name| line.starts_with(name))
    });
    traces.extend(links.map(|line| format!("link {line}")));
    traces
}
