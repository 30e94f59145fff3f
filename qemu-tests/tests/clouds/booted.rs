//! Boots VMs with each vendor's SMBIOS strings. To save CPU time, all but one join a control plane
//! on a container machine, and the clusters have no add-ons.

use anyhow::ensure;
use qemu_tests::netns::{Cluster, ENDPOINT};
use qemu_tests::{
    CloudHardware, Image, Machine, Spec, TestDir, emulated, gen_enrolment, kubectl, machinectl,
    put, until, until_kubectl_prints,
};
use serde_json::{Value, json};

use crate::mock::{Availability, Mock, PUBLIC_ADDRESS, openstack};
use crate::network::{self, CANARY, GUEST, GUEST_IPV6, GUEST_NAME, SERVICE};
use crate::platform::{Dmi, HYPER_V, Platform};

/// Makes a node Ready. The built-in network would need its tunnel to reach the control plane's
/// subnet, and the host's kernel may lack WireGuard.
const WRITE_CNI_CONFIG: &str = r#"mkdir -p /etc/cni/net.d && echo '{"cniVersion": "1.0.0", "name": "test", "plugins": [{"type": "loopback"}]}' >/etc/cni/net.d/test.conflist"#;

#[test]
fn hetzner_worker_joins_and_reboots_without_metadata() -> anyhow::Result<()> {
    with_vm(Launch::Service(Platform::Hetzner), |vm| {
        vm.join_with_provider_id()?;
        vm.ensure_address(GUEST_IPV6, 64)?;

        step("reboot without the metadata service");
        vm.mock.set_availability(Availability::Unresponsive);
        let connections = vm.mock.connections();
        vm.machine
            .run_and_wait_for_reboot("systemctl reboot", 600)?;
        vm.machine.sh(WRITE_CNI_CONFIG, 120)?;
        vm.ready_node()?;
        // The Node would keep its provider ID even if the machine had lost it.
        let kubelet = "tr '\\0' ' ' </proc/$(systemctl show -P MainPID kubelet)/cmdline";
        let flags = vm.machine.sh(kubelet, 120)?;
        ensure!(flags.contains(vm.platform.provider_id()), "{flags}");
        vm.ensure_address(GUEST, 32)?;
        vm.ensure_address(GUEST_IPV6, 64)?;
        assert_eq!(vm.mock.connections(), connections);
        Ok(())
    })
}

#[test]
fn aws_control_plane_bootstraps() -> anyhow::Result<()> {
    with_vm(Launch::Service(Platform::Aws), |vm| {
        let mut file = cluster_file("controlplane", true)?;
        let cluster = &mut file["config"]["cluster"];
        cluster["controlPlaneEndpoint"] = GUEST.into();
        cluster["networkAddon"] = json!({"type": "bridge", "tunnel": "wireguard"});
        if emulated() {
            cluster["apiServer"]["extraArgs"]["enable-priority-and-fairness"] = false.into();
            cluster["controllerManager"]["extraArgs"]["leader-elect"] = false.into();
            cluster["scheduler"]["extraArgs"]["leader-elect"] = false.into();
        }
        vm.apply(&file, &format!("{GUEST_NAME}={GUEST}"))?;
        vm.ensure_provider_id()?;
        step("check that the API server's certificate has the public address");
        let args = ["--tls-server-name", PUBLIC_ADDRESS, "get", "--raw=/version"];
        kubectl(&vm.cluster.home().join("kubeconfig"), &args, 120).map(drop)
    })
}

#[test]
fn gcp_worker_joins() -> anyhow::Result<()> {
    with_vm(Launch::Service(Platform::Gcp), |vm| {
        vm.join_with_provider_id()
    })
}

#[test]
fn azure_worker_joins_and_reports_readiness_once() -> anyhow::Result<()> {
    with_vm(Launch::Service(Platform::Azure), |vm| {
        vm.join_with_provider_id()?;
        assert_eq!(vm.mock.responses_to("comp=health"), 1);
        Ok(())
    })
}

#[test]
fn openstack_worker_joins() -> anyhow::Result<()> {
    with_vm(Launch::Service(Platform::OpenStack), |vm| {
        vm.join_with_provider_id()?;
        vm.ensure_address(GUEST_IPV6, 64)
    })
}

/// Without `cloudProvider: external`, kubelet sets the zone label instead of the provider ID.
#[test]
fn config_drive_worker_joins_without_dhcp_and_has_a_zone_label() -> anyhow::Result<()> {
    with_vm(Launch::ConfigDrive, |vm| {
        vm.join(cluster_file("worker", false)?)?;
        let node = vm.ready_node()?;
        assert_eq!(
            node["metadata"]["labels"]["topology.kubernetes.io/zone"],
            vm.platform.zone()
        );
        assert_eq!(node["spec"]["providerID"], Value::Null);
        assert_eq!(vm.mock.connections(), 0);
        vm.ensure_address(GUEST, 24)?;
        vm.ensure_address(GUEST_IPV6, 64)
    })
}

#[test]
fn vm_with_other_smbios_strings_sends_no_request() -> anyhow::Result<()> {
    with_vm(Launch::HyperV, |vm| {
        vm.machine.console("machined: maintenance", 300)?;
        vm.ensure_address(GUEST, 32)?;
        let credential = "nsenter -m -t $(systemctl show -P MainPID machined) cat \
                          /run/credentials/machined.service/machined.metadata_url; echo";
        assert_eq!(vm.machine.sh(credential, 120)?.trim(), vm.mock.url());
        // Wait for longer than the agent's longest retry delay, by the guest's clock.
        vm.machine.sh("sleep 35", 300)?;
        assert_eq!(vm.mock.connections(), 0);

        step("check that the mock would have noticed a request");
        vm.connect(&SERVICE.to_string())?;
        until(30, "the mock to count the connection", || {
            Ok(vm.mock.connections() == 1)
        })
    })
}

#[derive(Clone, Copy)]
enum Launch {
    Service(Platform),
    /// OpenStack with a config drive, and without DHCP.
    ConfigDrive,
    /// A VM on no known platform, which could reach Azure's mock.
    HyperV,
}

struct CloudVm<'a> {
    platform: Platform,
    machine: Machine,
    mock: Mock,
    /// The cluster's secrets, and the control plane `cp1`, which is off until a worker joins.
    cluster: &'a mut Cluster,
}

/// Boots a VM whose user data is its enrolment bundle, runs `test`, and checks the VM's traffic.
fn with_vm(
    launch: Launch,
    test: impl FnOnce(&mut CloudVm<'_>) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    let (name, platform, dmi) = match launch {
        Launch::Service(platform) => (platform.name(), platform, platform.dmi()),
        Launch::ConfigDrive => ("drive", Platform::OpenStack, Platform::OpenStack.dmi()),
        Launch::HyperV => ("hyper-v", Platform::Azure, HYPER_V),
    };
    let (image, vm_dir) = (
        Image::from_env()?,
        TestDir::new(&format!("cloud-{name}-vm"))?,
    );
    let mut cluster = Cluster::new(&format!("cloud-{name}"), &["cp1"])?;
    network::isolated(|| {
        let home = vm_dir.path();
        let bundle = gen_enrolment(cluster.home(), cluster.config_dir(), GUEST_NAME)?;
        let mock = Mock::start(platform, Some(&bundle), home)?;
        network::create_tap()?;
        let mut spec = spec(dmi, &mock)?;
        let _dhcp = if matches!(launch, Launch::ConfigDrive) {
            spec.cdrom = Some(openstack::create_config_drive(
                home,
                std::str::from_utf8(&bundle)?,
            )?);
            None
        } else {
            Some(network::start_dhcp(platform, home)?)
        };
        step("boot");
        let machine = Machine::boot(&image, &vm_dir, &spec)?;
        let mut vm = CloudVm {
            platform,
            machine,
            mock,
            cluster: &mut cluster,
        };
        test(&mut vm)
            .and_then(|()| vm.check_traffic())
            .inspect_err(|_| vm.print_state())
    })?;
    cluster.done();
    vm_dir.done();
    Ok(())
}

fn spec(dmi: Dmi, mock: &Mock) -> anyhow::Result<Spec> {
    let smbios = dmi.iter().map(|((_, key), value)| format!("{key}={value}"));
    Ok(Spec {
        name: GUEST_NAME.to_owned(),
        tap: Some(GUEST_NAME.to_owned()),
        cloud: Some(CloudHardware::new(smbios.collect(), mock.address)?),
        // Go programs run much faster under emulation with coarse timers.
        append: if emulated() { "highres=off" } else { "" }.to_owned(),
        restarts: true,
        shell: true,
        ..Spec::default()
    })
}

/// Returns a cluster file with the VM as its only machine.
fn cluster_file(role: &str, external_cloud_provider: bool) -> anyhow::Result<Value> {
    let mut machine = json!({"role": role, "address": GUEST});
    if external_cloud_provider {
        machine["config"]["machine"]["cloudProvider"] = "external".into();
    }
    Ok(json!({
        "apiVersion": "machined/v1", "kind": "Cluster", "name": "demo", "secrets": "demo/secrets.yaml",
        "config": {
            "machine": {"nodeAddress": {"subnets": ["192.0.2.0/24", "198.51.100.0/24"]}},
            "cluster": {
                "controlPlaneEndpoint": ENDPOINT,
                "kubernetesVersion": std::env::var("KUBERNETES_VERSION")?,
                "networkAddon": {"type": "none"},
                "dns": {"enabled": false},
                "proxy": {"enabled": false},
            },
        },
        "machines": {GUEST_NAME: machine},
    }))
}

impl CloudVm<'_> {
    fn join_with_provider_id(&mut self) -> anyhow::Result<()> {
        self.join(cluster_file("worker", true)?)?;
        self.ensure_provider_id()
    }

    /// Adds the control plane `cp1` to the cluster file, and applies the file.
    fn join(&mut self, mut file: Value) -> anyhow::Result<()> {
        self.cluster.power_on(&["cp1"])?;
        let control_plane = self.cluster.node("cp1")?;
        control_plane.console("machined: maintenance", 60)?;
        control_plane.sh(WRITE_CNI_CONFIG, 30)?;
        file["machines"]["cp1"] = json!({"role": "controlplane", "address": control_plane.address});
        self.machine.console("machined: maintenance", 300)?;
        self.machine.sh(WRITE_CNI_CONFIG, 120)?;
        self.apply(&file, &self.cluster.node_argument("cp1")?)
    }

    /// Bootstraps the cluster, and fetches a kubeconfig from `control_plane`.
    fn apply(&self, file: &Value, control_plane: &str) -> anyhow::Result<()> {
        step("read the metadata");
        self.platform
            .check_console(|text| self.machine.console(text, 300))?;
        step("apply");
        let home = self.cluster.home();
        put(
            &home.join("cluster.yaml"),
            &serde_json::to_string_pretty(file)?,
        )?;
        let [file, kubeconfig] =
            ["cluster.yaml", "kubeconfig"].map(|name| home.join(name).display().to_string());
        machinectl(
            home,
            &[
                "apply",
                "-f",
                &file,
                "--bootstrap",
                "--yes",
                "--wait-for-machines=5m",
            ],
            1200,
        )?;
        machinectl(
            home,
            &["kubeconfig", "-n", control_plane, "-o", &kubeconfig],
            120,
        )
        .map(drop)
    }

    /// Waits until the kubelet of the current boot reports Ready, and returns the Node.
    fn ready_node(&mut self) -> anyhow::Result<Value> {
        step("wait for Ready");
        let boot = self
            .machine
            .sh("cat /proc/sys/kernel/random/boot_id", 120)?;
        let kubeconfig = self.cluster.home().join("kubeconfig");
        let state = r#"-o=jsonpath={.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status}"#;
        until_kubectl_prints(
            &kubeconfig,
            &["get", "node", GUEST_NAME, state],
            &format!("{} True", boot.trim()),
            600,
        )?;
        let node = kubectl(&kubeconfig, &["get", "node", GUEST_NAME, "-o=json"], 120)?;
        Ok(serde_json::from_str(&node)?)
    }

    /// Checks that the Node is Ready with its provider ID, and that the VM has kept its /32 lease.
    fn ensure_provider_id(&mut self) -> anyhow::Result<()> {
        let actual = &self.ready_node()?["spec"]["providerID"];
        ensure!(
            actual == self.platform.provider_id(),
            "wrong provider ID {actual}"
        );
        self.ensure_address(GUEST, 32)
    }

    fn ensure_address(&mut self, address: &str, prefix: u8) -> anyhow::Result<()> {
        let address = format!("{address}/{prefix}");
        until(120, &address, || {
            Ok(self
                .machine
                .sh("ip -color=never -o address", 60)?
                .contains(&address))
        })
    }

    /// Tries to connect from the VM to the mock's port, at one of the test's addresses.
    fn connect(&mut self, address: &str) -> anyhow::Result<()> {
        let port = self.mock.address.port();
        self.machine
            .sh(
                &format!("socat -u /dev/null TCP:{address}:{port},connect-timeout=2 || true"),
                120,
            )
            .map(drop)
    }

    fn check_traffic(&mut self) -> anyhow::Result<()> {
        step("check the VM's traffic");
        let packets = network::forbidden_packets()?;
        ensure!(
            packets == 0,
            "the VM sent {packets} packets to link-local or vendor addresses"
        );
        self.connect(CANARY)?;
        ensure!(
            network::forbidden_packets()? > 0,
            "the packet counter does not work"
        );
        self.mock.ensure_no_request_was_rejected()
    }

    fn print_state(&mut self) {
        eprintln!("forbidden packets: {:?}", network::forbidden_packets());
        let state = "ip address; ip route; for unit in machined kubelet systemd-networkd; do journalctl --no-pager -b -n 40 -u $unit; done";
        // The shell logs the output.
        let _ = self.machine.sh(state, 120);
    }
}

fn step(name: &str) {
    eprintln!("[{}] STEP {name}", jiff::Timestamp::now().strftime("%T"));
}
