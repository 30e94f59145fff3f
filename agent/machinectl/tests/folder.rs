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
    common::run_and_capture(common::at_home(home).args(line.split_whitespace()))
}

/// Runs machinectl, asserts that it succeeds, and returns its combined output.
fn run_ok(home: &Path, line: &str) -> String {
    let (code, out, err) = run(home, line);
    assert_eq!(code, 0, "{line}: {err}");
    out + &err
}

fn read(home: &Path, name: &str) -> String {
    std::fs::read_to_string(home.join(name)).unwrap()
}

const GEN_FIRST_CONTROL_PLANE: &str =
    "gen config --name demo --virtual-ip 10.0.0.100 --control-planes cp1=10.0.0.11 --no-context";

#[test]
fn gen_config_copies_cluster_settings_to_new_machines_and_locates_patch_errors() {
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
    let output = run_ok(home, &format!("{GEN_FIRST_CONTROL_PLANE} {more}"));
    assert!(
        output.contains("Kubernetes v1.36.2, API at 10.0.0.100:6443"),
        "{output}"
    );

    let output = run_ok(home, "gen config --name demo --workers w1 --no-context");
    assert!(
        output.contains("with cluster settings taken from the existing config demo/cp1.yaml"),
        "{output}"
    );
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
        run_ok(home, "validate demo/cp1.yaml demo/w1.yaml")
            .matches("valid")
            .count()
            == 2
    );

    std::fs::write(home.join("bad.yaml"), "machine:\n  sysctls: [1]\n").unwrap();
    let (code, _, output) = run(
        home,
        "gen config --name demo --workers w2 --patch w2=bad.yaml",
    );
    assert_eq!(code, 3, "{output}");
    assert!(
        output.contains("bad.yaml:2:12 machine.sysctls: must be a mapping"),
        "{output}"
    );
    std::fs::write(home.join("shared.yaml"), "cluster: {virtualIP: 10.0.2.9}\n").unwrap();
    let (_, _, output) = run(
        home,
        "gen config --name other --endpoint api.lan --control-planes cp1=10.0.2.9 --patch shared.yaml",
    );
    assert!(
        output.contains("cp1 has the same address as the virtual IP"),
        "{output}"
    );
    // A problem in a field's short form is also reported at its position in the patch.
    std::fs::write(home.join("short.yaml"), "machine:\n  swap: huge\n").unwrap();
    let (_, _, output) = run(
        home,
        "gen config --name demo --workers w2 --patch short.yaml",
    );
    assert!(
        output.contains("short.yaml:2:9 machine.swap.size: "),
        "{output}"
    );
    let (code, _, output) = run(
        home,
        "gen config --name demo --workers w2 --patch w9=bad.yaml",
    );
    assert!(
        code == 2 && output.contains("w9 is not a role or one of the listed machines"),
        "{output}"
    );
}

#[test]
fn gen_with_force_backs_up_replaced_files_but_refuses_to_replace_secrets_in_use() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run_ok(home, GEN_FIRST_CONTROL_PLANE);
    let edited = read(home, "demo/cp1.yaml").replace(
        "hostname: cp1\n",
        "hostname: cp1\n  kernelModules: [dm_thin_pool]\n",
    );
    std::fs::write(home.join("demo/cp1.yaml"), &edited).unwrap();
    let (code, _, output) = run(home, GEN_FIRST_CONTROL_PLANE);
    assert!(
        code == 2 && output.contains("list only the new machines"),
        "{output}"
    );
    let output = run_ok(home, &format!("{GEN_FIRST_CONTROL_PLANE} --force"));
    assert!(output.contains("demo/cp1.yaml.old1"), "{output}");
    assert_eq!(read(home, "demo/cp1.yaml.old1"), edited);

    let keys = read(home, "demo/secrets.yaml");
    let (code, _, output) = run(home, "gen secrets -o demo/secrets.yaml --force");
    assert!(
        code == 2 && output.contains("the cluster that demo/cp1.yaml belongs to"),
        "{output}"
    );
    assert_eq!(read(home, "demo/secrets.yaml"), keys);
    std::fs::write(home.join("alone.yaml"), &keys).unwrap();
    run_ok(home, "gen secrets -o alone.yaml --force");
    assert_eq!(read(home, "alone.yaml.old1"), keys);
}

#[test]
fn validate_reports_each_file_separately_and_render_skips_secrets() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run_ok(home, GEN_FIRST_CONTROL_PLANE);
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
    let output = run_ok(home, "render demo/cp1.yaml demo/secrets.yaml -o out");
    assert!(
        output.contains("skipping demo/secrets.yaml, which is not a machine config"),
        "{output}"
    );
    let (code, _, output) = run(home, "render demo/secrets.yaml");
    assert!(
        code == 3 && output.contains("contains only cluster secrets, not a machine config"),
        "{output}"
    );
}

#[test]
fn gen_config_reports_a_change_of_the_current_context() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    for name in ["prod", "trial"] {
        let gen_output = run_ok(
            home,
            &format!(
                "gen config --name {name} --endpoint 10.0.0.11 --control-planes cp1=10.0.0.11"
            ),
        );
        let reported = gen_output.contains("the current context is now trial (was prod)");
        assert_eq!(reported, name == "trial", "{gen_output}");
    }
}

#[test]
fn failed_import_suggests_a_complete_command_that_works() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let text = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n---\n\
                apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
                kubernetesVersion: stable\ncontrolPlaneEndpoint: 192.168.10.100\n";
    std::fs::write(home.join("in.yaml"), text).unwrap();
    let (code, _, output) = run(home, "import kubeadm in.yaml -o lab");
    assert_eq!(code, 3);
    let (_, next) = output.split_once("next: machinectl ").unwrap();
    assert!(
        next.starts_with("import kubeadm in.yaml --hostname cp1 --kubernetes-version v1."),
        "{output}"
    );
    let output = run_ok(home, next.trim());
    assert!(
        output.contains("using the built-in pod network"),
        "{output}"
    );
    assert!(output.contains("--virtual-ip 192.168.10.100"), "{output}");
}

#[test]
fn encryption_key_rotates_in_three_resumable_and_revertible_steps() {
    const ROTATE: &str = "rotate encryption-key demo";
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run_ok(
        home,
        &GEN_FIRST_CONTROL_PLANE.replace("cp1=10.0.0.11", "cp1=10.0.0.11,cp2=10.0.0.12"),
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

    let output = run_ok(home, ROTATE);
    assert!(output.contains(apply), "{output}");
    let after_step_1 = keys();
    assert!(after_step_1[0] == first[0] && after_step_1[1].starts_with("nextEncryptionKey: "));
    // Simulate a power cut that prevented one config from being written.
    let text = read(home, "demo/cp2.yaml").replace(&format!("{}\n", after_step_1[1]), "");
    std::fs::write(home.join("demo/cp2.yaml"), text).unwrap();
    let output = run_ok(home, ROTATE);
    assert!(output.contains("wrote demo/cp2.yaml") && !output.contains("wrote demo/cp1.yaml"));
    assert_eq!(keys(), after_step_1);

    run_ok(home, ROTATE);
    let after_step_2 = keys();
    assert_eq!(value(&after_step_2[0]), value(&after_step_1[1]));
    assert_eq!(
        after_step_2[1],
        format!("previousEncryptionKey: {}", value(&first[0]))
    );
    run_ok(home, &format!("{ROTATE} --back"));
    assert_eq!(keys(), after_step_1);
    run_ok(home, ROTATE);

    let (code, _, output) = run(home, ROTATE);
    assert!(code == 2 && output.contains("kubectl replace"), "{output}");
    run_ok(home, &format!("{ROTATE} --rewritten"));
    assert_eq!(keys(), [after_step_2[0].clone()]);
    assert!(read(home, "demo/secrets.yaml.old1").contains(&first[0]));
    assert!(read(home, "demo/secrets.yaml.old5").contains(&after_step_2[1]));
    let (code, _, output) = run(home, &format!("{ROTATE} --back"));
    assert!(code == 2 && output.contains("secrets.yaml.old"), "{output}");

    // Restored etcd data needs the old key again.
    let again = format!("{ROTATE} --read-with demo/secrets.yaml.old1");
    let output = run_ok(home, &again);
    assert!(
        output.contains("machinectl apply-config -f demo/cp1.yaml"),
        "{output}"
    );
    assert_eq!(keys(), after_step_2);
    let (code, _, output) = run(home, &again);
    assert!(code == 2 && output.contains("already"), "{output}");
    run_ok(home, &format!("{ROTATE} --rewritten"));
    assert_eq!(keys(), [after_step_2[0].clone()]);

    // The secrets are stored only in secrets.yaml, not in the configs.
    for file in &files[1..] {
        let text = read(home, file);
        let config = text.split("\n---\n").next().unwrap();
        assert!(config.contains("kind: MachineConfig"));
        std::fs::write(home.join(file), format!("{config}\n")).unwrap();
    }
    let output = run_ok(home, ROTATE);
    let with_secrets = format!("{apply} --secrets demo/secrets.yaml");
    assert!(
        output.contains(&with_secrets) && !output.contains("wrote demo/cp1"),
        "{output}"
    );
    let saved = read(home, "demo/secrets.yaml");
    assert_eq!(saved.matches("ncryptionKey: ").count(), 2);

    std::fs::remove_file(home.join("demo/cp2.yaml")).unwrap();
    let (code, _, output) = run(home, ROTATE);
    assert!(
        code == 2 && output.contains("has 2 control planes"),
        "{output}"
    );
    assert_eq!(read(home, "demo/secrets.yaml"), saved);
}
