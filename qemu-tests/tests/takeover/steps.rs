//! The steps of a takeover, as docs/operations/takeover.md describes them.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use qemu_tests::netns::{Kubeadm, VIRTUAL_IP};
use serde_json::{Value, json};

use crate::scenario::{Kills, Scenario};
use crate::writer::Writer;

pub const APPLY: &str = "apply --yes --timeout 10m --snapshot-dir ../snapshots";
pub const RETIRE: &str = "takeover retire --yes --removed-from-load-balancer --timeout 8m";

/// Returns the command that imports a copy of `/etc/kubernetes`.
pub fn import_command(copy: &str, output: &str) -> String {
    format!(
        "import kubeadm --takeover --pki {copy}/pki --manifests {copy}/manifests --kubeconfig {copy}/admin.conf -o {output}"
    )
}

pub fn remove_key(mapping: &mut Value, key: &str) {
    if let Some(mapping) = mapping.as_object_mut() {
        mapping.remove(key);
    }
}

impl Scenario {
    pub fn import_kubeadm(&mut self) -> anyhow::Result<()> {
        self.import(&import_command("../old", "."))?;
        self.check_imported_file();
        Ok(())
    }

    /// Imports the cluster, and adds the settings of the test's network to the cluster file.
    pub fn import(&mut self, command: &str) -> anyhow::Result<()> {
        self.step("import");
        self.machinectl(command)?;
        eprintln!("{}", self.read("cluster.yaml")?);
        self.edit("cluster.yaml", |file| {
            let (machine, registry) = (&mut file["config"]["machine"], Kubeadm::REGISTRY);
            machine["network"]["nameservers"] = json!(["192.0.2.1"]);
            machine["containerd"]["registryMirrors"] = json!({
                "registry.k8s.io": { "endpoints": [format!("{registry}/v2/k8s")], "overridePath": true },
                "ghcr.io": { "endpoints": [registry] },
            });
        })
    }

    pub fn check_imported_file(&mut self) {
        self.attempt("check the imported file", |test| {
            test.machinectl("validate cluster.yaml")?;
            test.machinectl("diff")?;
            let diff = test.machinectl_json("diff")?;
            ensure!(diff["blockers"] == json!([]), "{}", diff["blockers"]);
            let status = test.machinectl_json("takeover status")?;
            ensure!(status["readyToFinish"] == false, "{status}");
            Ok(())
        });
    }

    /// Returns the JSON output of a command that reads the cluster file, whatever its exit code is.
    pub fn machinectl_json(&self, command: &str) -> anyhow::Result<Value> {
        let file = self.path("cluster.yaml").display().to_string();
        let args: Vec<_> = command
            .split_whitespace()
            .chain(["-f", &file, "-o", "json"])
            .collect();
        let output = self.cluster.machinectl_output(&args, 180)?;
        serde_json::from_str(&output.stdout).context(output.stderr)
    }

    /// Boots a machine with the agent, and lists the machine in the cluster file.
    pub fn install(&mut self, name: &str, role: &str) -> anyhow::Result<()> {
        self.step(format!("install machined on {name}"));
        self.cluster.renew_enrolment_bundle(name)?;
        self.cluster.power_on(&[name])?;
        let node = self.cluster.node(name)?;
        node.console("machined: maintenance", 60)?;
        let entry = json!({ "role": role, "address": node.address });
        self.edit("cluster.yaml", |file| file["machines"][name] = entry)
    }

    pub fn apply(&mut self, flags: &str, kills: Kills) -> anyhow::Result<()> {
        self.expect_exit(&format!("{APPLY} {flags}"), 0, kills)
            .map(drop)
    }

    /// Joins an installed control plane.
    pub fn join(&mut self, name: &'static str, flags: &str, kills: Kills) -> anyhow::Result<()> {
        self.step(format!("join {name}"));
        self.apply(flags, kills)?;
        self.add_control_plane(name)?;
        self.machinectl("context add demo -f cluster.yaml --force")?;
        self.check_etcd_members()?;
        self.attempt("check the snapshots and the imported flags", |test| {
            test.sh(&format!(
                "for file in ../snapshots/*-before-{name}-*.db; do etcdutl snapshot status $file; \
                 done"
            ))?;
            let flag = "grep event-ttl=3h /etc/kubernetes/manifests/kube-apiserver.yaml";
            test.on(name, flag).map(drop)
        });
        self.wait_for_workload()
    }

    /// Cuts the power of a new control plane. A request that the machine is serving would always
    /// fail, so the machine leaves the load balancer first. The writer keeps running, and none of its
    /// requests may fail while the machine is off or after its return.
    pub fn cut_power_and_restart(&mut self, name: &str, writer: &Writer) -> anyhow::Result<()> {
        self.step(format!("cut the power of {name}"));
        self.cluster.set_load_balanced(name, false)?;
        writer.wait_for_rounds(3)?;
        self.cluster.cut_power(name)?;
        writer.wait_for_rounds(3)?;
        self.cluster.power_on(&[name])?;
        let server = self.server_flag(name);
        self.cluster
            .until_kubectl(&format!("{server} get --raw /readyz"))?;
        self.cluster.set_load_balanced(name, true)?;
        self.machinectl(&format!("status -n {name} --wait --timeout 3m"))?;
        writer.wait_for_rounds(4)
    }

    /// Retires an old machine, doing the operator's part when the command asks for it.
    pub fn retire(&mut self, name: &str, flags: &str, kills: Kills) -> anyhow::Result<()> {
        self.step(format!("retire {name}"));
        let command = format!("{RETIRE} {name} {flags}");
        let run_until = |test: &mut Self, request: &str| {
            let output = test.expect_exit(&format!("{command} --no-wait"), 4, kills)?;
            ensure!(
                output.contains(&format!("{request} {name}")),
                "no request to {request} {name}: {output}"
            );
            Ok(())
        };
        if self.control_planes.remove(name) {
            self.cluster.set_load_balanced(name, false)?;
            run_until(self, "stop the API server on")?;
            let node = self.cluster.node(name)?;
            node.sh("mv /etc/kubernetes/manifests/kube-apiserver.yaml /tmp", 30)?;
            node.sh(
                "while ss -Hltn sport 6443 | grep -q .; do sleep 0.5; done",
                90,
            )?;
        }
        run_until(self, "power off")?;
        self.check_etcd_members()?;
        let pods = self.get(&format!(
            "pods -A -l k8s-app=kube-dns --field-selector spec.nodeName={name}"
        ))?;
        self.check(pods["items"] == json!([]), "CoreDNS was not evicted");
        let pending = self.sh("kubectl get pods -A --field-selector status.phase=Pending")?;
        self.check(pending.is_empty(), format!("pods are pending: {pending}"));
        self.power_off_and_wipe(name)?;
        self.expect_exit(&command, 0, kills)?;
        let node = self.sh(&format!("kubectl get node {name} --ignore-not-found"))?;
        self.check(node.is_empty(), "the Node still exists");
        self.attempt("repeat the retirement", |test| {
            test.machinectl(&command).map(drop)
        });
        Ok(())
    }

    /// Removes the only new control plane again.
    pub fn undo(&mut self, name: &str) -> anyhow::Result<()> {
        self.step(format!("undo the join of {name}"));
        self.edit("cluster.yaml", |file| {
            file["machines"][name]["state"] = "removed".into()
        })?;
        self.apply("", Kills::None)?;
        self.cluster.wait_until_down_for_reboot(name, 60)?;
        self.control_planes.remove(name);
        self.power_off_and_wipe(name)?;
        self.check_etcd_members()?;
        let left = self.sh(&format!("kubectl delete node {name} --ignore-not-found"))?;
        self.check(left.is_empty(), "the undo left the Node behind");
        Ok(())
    }

    pub fn hand_over_virtual_ip(&mut self, from: &str, to: &str) -> anyhow::Result<()> {
        self.step("hand over the virtual IP");
        let holders = self.cluster.holders()?;
        self.check(
            holders == [from],
            format!("{holders:?} hold the address before its release"),
        );
        self.edit("cluster.yaml", |file| {
            file["config"]["cluster"]["takeover"]["virtualIPReleased"] = true.into()
        })?;
        self.with_fault(|test| {
            let release = format!(
                "ip address del {VIRTUAL_IP}/32 dev eth0; sed -i /{VIRTUAL_IP}/d /etc/rc.local"
            );
            test.on(from, &release)?;
            test.apply("", Kills::None)
        })?;
        let holders = self.cluster.holders()?;
        ensure!(holders == [to], "{holders:?} hold the address");
        Ok(())
    }

    pub fn remove_takeover_section(&mut self) -> anyhow::Result<()> {
        self.step("finish");
        let status = self.machinectl_json("takeover status")?;
        self.check(status["readyToFinish"] == true, status);
        self.edit("cluster.yaml", |file| {
            remove_key(&mut file["config"]["cluster"], "takeover")
        })
    }

    /// Applies the file without its takeover section.
    pub fn finish(&mut self, kills: Kills) -> anyhow::Result<()> {
        self.apply("", kills)?;
        self.attempt("check that the cluster is settled", |test| {
            test.machinectl("status --wait --timeout 3m")?;
            test.machinectl("diff --exit-code").map(drop)
        });
        self.check_etcd_members()
    }

    pub fn power_off_and_wipe(&mut self, name: &str) -> anyhow::Result<()> {
        self.cluster.cut_power(name)?;
        self.cluster.node(name)?.wipe_disk()
    }

    /// Checks that etcd has exactly the expected voters, and that they all run the old version.
    pub fn check_etcd_members(&mut self) -> anyhow::Result<()> {
        let expected = self
            .external_etcd
            .map_or_else(|| self.control_planes.clone(), |name| [name].into());
        let url = |name: &&str| format!("https://{}:2380", self.address(name));
        let expected: BTreeSet<_> = expected.iter().map(url).collect();
        let list = self.etcdctl("member list")?;
        let voters = list.lines().filter(|line| line.ends_with(", false"));
        let voters = voters.filter_map(|line| Some(line.split(", ").nth(3)?.to_owned()));
        ensure!(
            voters.collect::<BTreeSet<_>>() == expected && list.lines().count() == expected.len(),
            "expected the etcd voters {expected:?}:\n{list}"
        );
        // The test's own etcd is the old cluster's.
        let old = self.sh("etcd --version | sed -n 's/^etcd Version: //p'")?;
        let status = self.etcdctl("endpoint status --cluster -w json")?;
        let version = format!(r#""version":"{}""#, old.trim());
        self.check(
            status.matches(&version).count() == expected.len(),
            format!("not all members run etcd {old}: {status}"),
        );
        Ok(())
    }

    pub fn check_nodes(&mut self, expected: &[&str]) -> anyhow::Result<()> {
        self.step("check the Nodes");
        let nodes = self.sh("kubectl get nodes --no-headers")?;
        let found = nodes
            .lines()
            .flat_map(|line| line.split_whitespace().take(2));
        ensure!(
            found.eq(expected.iter().flat_map(|name| [*name, "Ready"])),
            "expected {expected:?} to be Ready:\n{nodes}"
        );
        Ok(())
    }
}
