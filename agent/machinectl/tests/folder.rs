//! Tests commands that work on an existing cluster directory: they reuse its settings and never
//! lose its files or keys.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;

use std::path::Path;

/// Runs machinectl in `home` and returns its exit code, standard output and standard error.
fn run(home: &Path, line: &str) -> (i32, String, String) {
    common::ran(common::at_home(home).args(line.split_whitespace()))
}

/// Runs machinectl, asserts that it succeeds, and returns its combined output.
fn good(home: &Path, line: &str) -> String {
    let (code, out, err) = run(home, line);
    assert_eq!(code, 0, "{line}: {err}");
    out + &err
}

fn read(home: &Path, name: &str) -> String {
    std::fs::read_to_string(home.join(name)).unwrap()
}

const FIRST: &str =
    "gen config --name demo --virtual-ip 10.0.0.100 --control-planes cp1=10.0.0.11 --no-context";

#[test]
fn further_machines_are_like_those_that_there_are() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    std::fs::write(
        home.join("mirrors.yaml"),
        "machine: {containerd: {registryMirrors: {docker.io: {endpoints: [\"https://m.lan\"]}}}}\n\
         cluster: {apiServer: {extraArgs: [{name: v, value: 3}]}}\n",
    )
    .unwrap();
    std::fs::write(
        home.join("cp1.net.yaml"),
        "machine: {network: {interfaces: [{name: eth0, addresses: [10.0.0.11/24]}]}}\n",
    )
    .unwrap();
    let more = "--kubernetes-version v1.36.2 --image registry.lan/k8s --patch mirrors.yaml --patch cp1=cp1.net.yaml";
    let said = good(home, &format!("{FIRST} {more}"));
    assert!(
        said.contains("Kubernetes v1.36.2, API at 10.0.0.100:6443"),
        "{said}"
    );

    let said = good(home, "gen config --name demo --workers w1 --no-context");
    assert!(said.contains("with settings taken from demo/cp1.yaml"), "{said}");
    let worker = read(home, "demo/w1.yaml");
    for part in [
        "v1.36.2",
        "registry.lan/k8s",
        "10.0.0.100",
        "https://m.lan",
        "extraArgs",
    ] {
        assert!(worker.contains(part), "{part}: {worker}");
    }
    assert!(
        !worker.contains("10.0.0.11/24"),
        "a machine's address must not be copied to other machines"
    );
    assert!(
        good(home, "validate demo/cp1.yaml demo/w1.yaml")
            .matches("valid")
            .count()
            == 2
    );

    std::fs::write(home.join("bad.yaml"), "machine:\n  sysctls: [1]\n").unwrap();
    let (code, _, said) = run(
        home,
        "gen config --name demo --workers w2 --patch w2=bad.yaml",
    );
    assert_eq!(code, 3, "{said}");
    assert!(
        said.contains("bad.yaml:2:12 machine.sysctls: must be a mapping"),
        "{said}"
    );
    std::fs::write(home.join("shared.yaml"), "cluster: {virtualIP: 10.0.2.9}\n").unwrap();
    let (_, _, said) = run(
        home,
        "gen config --name other --endpoint api.lan --control-planes cp1=10.0.2.9 --patch shared.yaml",
    );
    assert!(said.contains("cp1 has the same address as the virtual IP"), "{said}");
    // A problem in a field's short form is also reported at its position in the patch.
    std::fs::write(home.join("short.yaml"), "machine:\n  swap: huge\n").unwrap();
    let (_, _, said) = run(
        home,
        "gen config --name demo --workers w2 --patch short.yaml",
    );
    assert!(
        said.contains("short.yaml:2:9 machine.swap.size: "),
        "{said}"
    );
    let (code, _, said) = run(
        home,
        "gen config --name demo --workers w2 --patch w9=bad.yaml",
    );
    assert!(
        code == 2 && said.contains("w9 is not a role or one of the listed machines"),
        "{said}"
    );
}

#[test]
fn what_is_replaced_is_kept_beside_it() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    good(home, FIRST);
    let edited = read(home, "demo/cp1.yaml").replace(
        "hostname: cp1\n",
        "hostname: cp1\n  kernelModules: [dm_thin_pool]\n",
    );
    std::fs::write(home.join("demo/cp1.yaml"), &edited).unwrap();
    let (code, _, said) = run(home, FIRST);
    assert!(
        code == 2 && said.contains("list only the new machines"),
        "{said}"
    );
    let said = good(home, &format!("{FIRST} --force"));
    assert!(said.contains("demo/cp1.yaml.old1"), "{said}");
    assert_eq!(read(home, "demo/cp1.yaml.old1"), edited);

    let keys = read(home, "demo/secrets.yaml");
    let (code, _, said) = run(home, "gen secrets -o demo/secrets.yaml --force");
    assert!(code == 2 && said.contains("the cluster that demo/cp1.yaml belongs to"), "{said}");
    assert_eq!(read(home, "demo/secrets.yaml"), keys);
    std::fs::write(home.join("alone.yaml"), &keys).unwrap();
    good(home, "gen secrets -o alone.yaml --force");
    assert_eq!(read(home, "alone.yaml.old1"), keys);
}

#[test]
fn all_files_of_a_folder_are_judged_each_by_itself() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    good(home, FIRST);
    std::fs::write(
        home.join("demo/bad.yaml"),
        "version: v1alpha1\nmachine: {}\n",
    )
    .unwrap();
    let files = "demo/bad.yaml demo/cp1.yaml demo/secrets.yaml";
    let (code, out, err) = run(home, &format!("validate {files}"));
    assert_eq!(code, 3, "{err}");
    assert!(
        out.contains("cp1.yaml: valid") && out.contains("secrets.yaml: valid"),
        "{out}"
    );
    assert!(err.contains("is a Talos machine config"), "{err}");
    let (code, out, _) = run(home, &format!("validate -o json {files}"));
    let each: Vec<serde_json::Value> = serde_json::from_str(&out).unwrap();
    assert_eq!(code, 3);
    assert_eq!(
        each.iter()
            .map(|one| one["valid"] == true)
            .collect::<Vec<_>>(),
        [false, true, true]
    );
    assert_eq!(each[0]["problems"][0]["line"], 1);
    assert_eq!(each[1]["hostname"], "cp1");
    // If all files of a directory are given, only the machine configs are rendered.
    let said = good(home, "render demo/cp1.yaml demo/secrets.yaml -o out");
    assert!(said.contains("skipping demo/secrets.yaml, which is not a machine config"), "{said}");
    let (code, _, said) = run(home, "render demo/secrets.yaml");
    assert!(code == 3 && said.contains("contains only cluster secrets, not a machine config"), "{said}");
}

#[test]
fn a_context_that_changes_is_told() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    for name in ["prod", "trial"] {
        let made = good(
            home,
            &format!(
                "gen config --name {name} --endpoint 10.0.0.11 --control-planes cp1=10.0.0.11"
            ),
        );
        let told = made.contains("the current context is now trial (was prod)");
        assert_eq!(told, name == "trial", "{made}");
    }
}

#[test]
fn an_import_ends_with_the_whole_command() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let text = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n---\n\
                apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
                kubernetesVersion: stable\ncontrolPlaneEndpoint: 192.168.10.100\n";
    std::fs::write(home.join("in.yaml"), text).unwrap();
    let (code, _, said) = run(home, "import kubeadm in.yaml -o lab");
    assert_eq!(code, 3);
    let (_, next) = said.split_once("next: machinectl ").unwrap();
    assert!(
        next.starts_with("import kubeadm in.yaml --hostname cp1 --kubernetes-version v1."),
        "{said}"
    );
    let said = good(home, next.trim());
    assert!(said.contains("using the built-in pod network"), "{said}");
    assert!(said.contains("--virtual-ip 192.168.10.100"), "{said}");
}

#[test]
fn the_key_of_secrets_changes_in_steps_and_nothing_else_does() {
    const ROTATE: &str = "rotate encryption-key demo";
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    good(
        home,
        &FIRST.replace("cp1=10.0.0.11", "cp1=10.0.0.11,cp2=10.0.0.12"),
    );
    let files = ["demo/secrets.yaml", "demo/cp1.yaml", "demo/cp2.yaml"];
    // Returns the encryption key lines, after asserting that all files have the same lines.
    let keys = || {
        let held = files.map(|file| {
            let text = read(home, file);
            let lines = text.lines().filter(|line| line.contains("ncryptionKey:"));
            lines.map(str::to_owned).collect::<Vec<_>>()
        });
        assert!(held.iter().all(|other| *other == held[0]));
        let [held, ..] = held;
        held
    };
    let first = keys();
    let value = |line: &str| line.split_once(' ').unwrap().1.to_owned();
    let apply = "machinectl apply-config --wait -f demo/cp1.yaml -f demo/cp2.yaml";

    let said = good(home, ROTATE);
    assert!(said.contains(apply), "{said}");
    let learns = keys();
    assert!(learns[0] == first[0] && learns[1].starts_with("nextEncryptionKey: "));
    // Simulate a power cut that prevented one config from being written.
    let text = read(home, "demo/cp2.yaml").replace(&format!("{}\n", learns[1]), "");
    std::fs::write(home.join("demo/cp2.yaml"), text).unwrap();
    let said = good(home, ROTATE);
    assert!(said.contains("wrote demo/cp2.yaml") && !said.contains("wrote demo/cp1.yaml"));
    assert_eq!(keys(), learns);

    good(home, ROTATE);
    let uses = keys();
    assert_eq!(value(&uses[0]), value(&learns[1]));
    assert_eq!(
        uses[1],
        format!("previousEncryptionKey: {}", value(&first[0]))
    );
    good(home, &format!("{ROTATE} --back"));
    assert_eq!(keys(), learns);
    good(home, ROTATE);

    let (code, _, said) = run(home, ROTATE);
    assert!(code == 2 && said.contains("kubectl replace"), "{said}");
    good(home, &format!("{ROTATE} --rewritten"));
    assert_eq!(keys(), [uses[0].clone()]);
    assert!(read(home, "demo/secrets.yaml.old1").contains(&uses[1]));
    let (code, _, said) = run(home, &format!("{ROTATE} --back"));
    assert!(code == 2 && said.contains("secrets.yaml.old"), "{said}");

    // Restored etcd data needs the old key again.
    let again = format!("{ROTATE} --read-with demo/secrets.yaml.old1");
    let said = good(home, &again);
    assert!(
        said.contains("machinectl apply-config -f demo/cp1.yaml"),
        "{said}"
    );
    assert_eq!(keys(), uses);
    let (code, _, said) = run(home, &again);
    assert!(code == 2 && said.contains("already"), "{said}");
    good(home, &format!("{ROTATE} --rewritten"));
    assert_eq!(keys(), [uses[0].clone()]);

    // The secrets are stored only in secrets.yaml, not in the configs.
    for file in &files[1..] {
        let text = read(home, file);
        let config = text.split("\n---\n").next().unwrap();
        assert!(config.contains("kind: MachineConfig"));
        std::fs::write(home.join(file), format!("{config}\n")).unwrap();
    }
    let said = good(home, ROTATE);
    let apart = format!("{apply} --secrets demo/secrets.yaml");
    assert!(
        said.contains(&apart) && !said.contains("wrote demo/cp1"),
        "{said}"
    );
    let kept = read(home, "demo/secrets.yaml");
    assert_eq!(kept.matches("ncryptionKey: ").count(), 2);

    std::fs::remove_file(home.join("demo/cp2.yaml")).unwrap();
    let (code, _, said) = run(home, ROTATE);
    assert!(code == 2 && said.contains("has 2 control planes"), "{said}");
    assert_eq!(read(home, "demo/secrets.yaml"), kept);
}
