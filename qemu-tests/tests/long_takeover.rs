//! Tests that DNS and Services work on an old and a new machine during the takeover of a kubeadm
//! cluster, and after machined has replaced kube-proxy and CoreDNS. Needs root.

#[path = "long_takeover/old_machine.rs"]
mod old_machine;

use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Registry, RoutedNode, Spec, TestDir, emulated, enter_routed_network,
    machinectl, machinectl_fails, put, until, until_kubectl_prints,
};
use serde_json::{Value, json};

const OLD: RoutedNode = RoutedNode {
    name: "old1",
    role: "controlplane",
    address: "192.0.2.11",
};
const NEW: RoutedNode = RoutedNode {
    name: "cp1",
    role: "controlplane",
    address: "192.0.2.12",
};

/// The test's own address. The test is the router, the registry and the load balancer.
const HOST: &str = "192.0.2.1";
const MIRROR: &str = "http://192.0.2.1:5000/v2/k8s";

static FORWARD_TO_NEW_MACHINE: AtomicBool = AtomicBool::new(false);

const APPLY: &str = "apply --yes --wait-for-machines=20m --timeout=40m --allow-two-voters";

#[test]
fn dns_and_services_work_during_and_after_a_takeover() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("takeover")?);
    let operator = Operator(test_dir.path());
    enter_routed_network(&[OLD, NEW])?;
    let _registry = Registry::with_node_binaries_at(
        (Ipv4Addr::UNSPECIFIED, 5000).into(),
        test_dir.path(),
        &image,
    )?;
    start_load_balancer()?;

    step("kubeadm init");
    let mut old = old_machine::boot_and_init(&image, &test_dir)?;
    old_machine::copy_files(&mut old, &test_dir.path().join("old"))?;
    operator.create(include_str!("long_takeover/network.yaml"))?;
    for node in [OLD, NEW] {
        operator.create(&include_str!("long_takeover/web.yaml").replace("NODE", node.name))?;
    }

    step("import");
    operator.import()?;
    let seed = Spec {
        extra_disk: Some(operator.path("seed.iso").into()),
        ..spec(NEW)
    };
    let _new = Machine::boot(&image, &test_dir, &seed)?;
    operator.connect(OLD, OLD.name, OLD)?;

    step("join");
    operator.run(APPLY)?;
    operator.connect(OLD, NEW.name, NEW)?;
    operator.connect(NEW, OLD.name, OLD)?;

    step("retire");
    FORWARD_TO_NEW_MACHINE.store(true, Ordering::Relaxed);
    operator.retire(old)?;
    operator.connect(NEW, NEW.name, NEW)?;

    step("finish");
    operator.edit(|file| {
        if let Some(cluster) = file["config"]["cluster"].as_object_mut() {
            cluster.remove("takeover");
        }
    })?;
    operator.run(APPLY)?;
    for addon in ["kube-proxy", "kube-dns"] {
        let images = format!(
            "-n kube-system get pods -l k8s-app={addon} -o jsonpath={{.items[*].spec.containers[0].image}}"
        );
        until(900, &format!("the old pods of {addon} to be gone"), || {
            Ok(!operator
                .kubectl(&images, "localhost/machined/embedded")?
                .contains("registry.k8s.io"))
        })?;
    }
    operator.connect(NEW, NEW.name, NEW)?;
    // The old kube-proxy's rules outlive its pod, so only a new Service tests the new kube-proxy.
    operator.kubectl(
        "expose deployment cp1 --name later --port 80 --target-port 8080",
        "exposed",
    )?;
    operator.connect(NEW, "later", NEW)?;
    test_dir.done();
    Ok(())
}

fn step(name: &str) {
    eprintln!("[{}] STEP {name}", jiff::Timestamp::now().strftime("%T"));
}

fn spec(node: RoutedNode) -> Spec {
    Spec {
        name: node.name.to_owned(),
        tap: Some(node.name.to_owned()),
        // Go programs run much faster under emulation with coarse timers.
        append: if emulated() { "highres=off" } else { "" }.to_owned(),
        shell: true,
        ..Spec::default()
    }
}

/// Forwards the endpoint to one machine. Health checks would slow the emulated machines down.
fn start_load_balancer() -> anyhow::Result<()> {
    let listener = TcpListener::bind((HOST, 6443))?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    };
    let forward = move |client: TcpStream| {
        let node = if FORWARD_TO_NEW_MACHINE.load(Ordering::Relaxed) {
            NEW
        } else {
            OLD
        };
        if let Ok(server) = TcpStream::connect((node.address, 6443)) {
            std::thread::scope(|scope| {
                scope.spawn(|| copy(&client, &server));
                copy(&server, &client);
            });
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || forward(client));
        }
    });
    Ok(())
}

/// Runs commands on the files in the test's directory.
struct Operator<'a>(&'a Path);

impl Operator<'_> {
    fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Imports the cluster, adds the new machine to the cluster file, and writes the machine's seed.
    fn import(&self) -> anyhow::Result<()> {
        let [old, demo, seed] = ["old", "demo", "seed.iso"].map(|name| self.path(name));
        let import = format!(
            "import kubeadm --takeover --pki {old}/pki --manifests {old}/manifests --kubeconfig {old}/admin.conf -o {demo}"
        );
        machinectl(self.0, &words(&import), 600)?;
        let machine = json!({
            "network": {
                "interfaces": [{
                    "hardwareAddress": spec(NEW).mac(),
                    "addresses": [format!("{}/24", NEW.address)],
                    "routes": [{ "to": "default", "via": HOST }],
                }],
                "nameservers": [HOST],
            },
            "containerd": { "registryMirrors": { "registry.k8s.io": { "endpoints": [MIRROR], "overridePath": true } } },
        });
        self.edit(|file| {
            file["config"]["cluster"]["apiServer"]["timeoutForControlPlane"] = "30m".into();
            file["machines"][NEW.name] = json!({ "role": NEW.role, "address": NEW.address, "config": { "machine": machine } });
        })?;
        self.run(&format!("gen seed {} -o {seed}", NEW.name))
    }

    fn retire(&self, mut old: Machine) -> anyhow::Result<()> {
        // The controller manager's lease and grace period pass slowly on an emulated machine's clock.
        let retire = "takeover retire old1 --yes --removed-from-load-balancer --timeout 40m";
        let run_until = |request: &str| {
            let command = self.with_file(&format!("{retire} --no-wait"));
            let output = machinectl_fails(self.0, &words(&command), 1200)?;
            ensure!(
                output.code == 4 && output.stderr.contains(request),
                "no request to {request}: {}",
                output.stderr
            );
            Ok(())
        };
        run_until("stop the API server on old1")?;
        old.sh(
            "mv /etc/kubernetes/manifests/kube-apiserver.yaml /etc/kubernetes/",
            60,
        )?;
        until(300, "the old API server to stop", || {
            Ok(TcpStream::connect((OLD.address, 6443)).is_err())
        })?;
        run_until("power off old1")?;
        old.cut_power();
        self.run(retire)
    }

    fn with_file(&self, command: &str) -> String {
        format!(
            "{command} -f {} --request-timeout 3m",
            self.path("demo/cluster.yaml")
        )
    }

    fn run(&self, command: &str) -> anyhow::Result<()> {
        machinectl(self.0, &words(&self.with_file(command)), 2400).map(drop)
    }

    fn edit(&self, edit: impl FnOnce(&mut Value)) -> anyhow::Result<()> {
        let path = self.0.join("demo/cluster.yaml");
        let mut file = serde_saphyr::from_str(&std::fs::read_to_string(&path)?)?;
        edit(&mut file);
        put(&path, &serde_json::to_string_pretty(&file)?)
    }

    /// Repeats kubectl, with kubeadm's kubeconfig, until it prints `expected`.
    fn kubectl(&self, args: &str, expected: &str) -> anyhow::Result<String> {
        until_kubectl_prints(&self.0.join("old/admin.conf"), &words(args), expected, 900)
    }

    fn create(&self, manifest: &str) -> anyhow::Result<()> {
        put(&self.0.join("objects.yaml"), manifest)?;
        let apply = format!(
            "apply --server-side --validate=false -f {}",
            self.path("objects.yaml")
        );
        self.kubectl(&apply, "applied").map(drop)
    }

    /// Waits until the pod on `client` reaches the pod on `server` by the Service's DNS name.
    fn connect(&self, client: RoutedNode, service: &str, server: RoutedNode) -> anyhow::Result<()> {
        step(&format!(
            "connect from {} to the Service {service}",
            client.name
        ));
        self.kubectl("get pods -A -o wide", "")?;
        let connect = format!(
            "exec deployment/{} -- /usr/bin/busybox nc -w 20 {service}.default.svc.cluster.local. 80",
            client.name
        );
        self.kubectl(&connect, &format!("from {}", server.name))
            .map(drop)
    }
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}
