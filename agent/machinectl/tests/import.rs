//! Tests `machinectl import kubeadm` through the binary. No machine is needed.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;

use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;

const CLUSTER: &str = "apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
clusterName: lab
kubernetesVersion: v1.37.3
controlPlaneEndpoint: 10.0.0.10
apiServer:
  extraArgs:
    v: \"2\"
    secure-port: \"7443\"
";
const INIT: &str = "apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
nodeRegistration:
  name: cp1
";
const JOIN: &str = "apiVersion: kubeadm.k8s.io/v1beta3
kind: JoinConfiguration
nodeRegistration:
  name: w1
discovery:
  bootstrapToken:
    token: abcdef.0123456789abcdef
    apiServerEndpoint: 10.0.0.10:6443
";

fn home() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("cluster.yaml", CLUSTER),
        ("init.yaml", INIT),
        ("join.yaml", JOIN),
    ] {
        std::fs::write(home.path().join(name), text).unwrap();
    }
    home
}

/// Runs machinectl with `input` on standard input, and returns its exit code, standard output and
/// standard error.
fn run(home: &TempDir, args: &str, input: &str) -> (i32, String, String) {
    common::run_and_capture(
        common::at_home(home.path())
            .args(args.split_whitespace())
            .write_stdin(input),
    )
}

fn run_ok(home: &TempDir, args: &str) -> (String, String) {
    let (code, out, err) = run(home, args, "");
    assert_eq!(code, 0, "{args}: {err}");
    (out, err)
}

#[test]
fn kubeadm_init_and_join_imports_yield_valid_configs_from_one_secrets_file() {
    let home = home();
    let (_, stderr) = run_ok(&home, "import kubeadm init.yaml cluster.yaml");
    assert!(stderr.contains("1 setting has no equivalent"), "{stderr}");
    let place = "cluster.yaml:9:5 ClusterConfiguration.apiServer.extraArgs.secure-port: ";
    assert!(stderr.contains(place), "{stderr}");
    assert!(
        stderr.contains("wrote lab/cp1.yaml (controlplane)"),
        "{stderr}"
    );
    let next = stderr.lines().last().unwrap();
    let next = next.strip_prefix("next: machinectl ").unwrap();
    run_ok(&home, &next.replace("ADDRESS", "127.0.0.1"));
    for file in ["secrets.yaml", "cp1.yaml"] {
        let path = home.path().join("lab").join(file);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    let (_, stderr) = run_ok(&home, "import kubeadm join.yaml cluster.yaml");
    assert!(
        stderr.contains("using the existing secrets in lab/secrets.yaml"),
        "{stderr}"
    );
    assert!(!stderr.contains("abcdef.0123"), "{stderr}");
    let (valid, _) = run_ok(&home, "validate lab/cp1.yaml lab/w1.yaml");
    // The import keeps only the minor version, because the image determines the patch version.
    let version = machine_config::KubernetesVersion::NEWEST;
    for machine in ["controlplane cp1", "worker w1"] {
        let expected = format!("{machine} of cluster lab, Kubernetes {version}, with secrets");
        assert!(valid.contains(&expected), "{valid}");
    }
    let text = |file: &str| std::fs::read_to_string(home.path().join("lab").join(file)).unwrap();
    let worker = text("w1.yaml");
    let keys = worker.matches("BEGIN PRIVATE").count();
    assert_eq!(
        keys, 1,
        "a worker's config must contain only its own private key"
    );
    let id = |text: &str| {
        let line = text.lines().find(|line| line.starts_with("  id: "));
        line.unwrap().to_owned()
    };
    assert_eq!(id(&worker), id(&text("cp1.yaml")));
    let (rendered, _) = run_ok(&home, "render lab/cp1.yaml --node-ip 10.0.0.11");
    assert!(rendered.contains("--v=2"), "{rendered}");

    let (code, _, err) = run(&home, "import kubeadm init.yaml cluster.yaml", "");
    assert!(
        code == 2 && err.contains("lab/cp1.yaml already exists"),
        "{err}"
    );
    run_ok(&home, "import kubeadm init.yaml cluster.yaml --force");
    assert_eq!(
        id(&worker),
        id(&text("cp1.yaml")),
        "secrets are never replaced"
    );
}

#[test]
fn import_refuses_an_endpoint_that_differs_from_the_existing_cluster_directory() {
    let home = home();
    run_ok(&home, "import kubeadm init.yaml cluster.yaml");
    let other = CLUSTER.replace("10.0.0.10", "10.7.0.10");
    std::fs::write(home.path().join("other.yaml"), other).unwrap();
    let args = "import kubeadm init.yaml other.yaml --hostname cp9";
    let (code, _, err) = run(&home, args, "");
    assert!(
        code == 2
            && err.contains("cluster.controlPlaneEndpoint: 10.0.0.10:6443 in the existing config"),
        "{err}"
    );
    assert!(!home.path().join("lab/cp9.yaml").exists());
}

#[test]
fn import_to_stdout_requires_secrets_but_does_not_print_them() {
    let home = home();
    let (code, _, err) = run(&home, "import kubeadm init.yaml cluster.yaml -o -", "");
    assert!(code == 2 && err.contains("--secrets FILE"), "{err}");
    run_ok(&home, "gen secrets");
    let both = format!("{INIT}---\n{CLUSTER}");
    let (code, out, err) = run(&home, "import kubeadm - --secrets secrets.yaml -o -", &both);
    assert_eq!(code, 0, "{err}");
    assert!(err.contains("-:14:5 ClusterConfiguration"), "{err}");
    assert!(!out.contains("PRIVATE"), "{out}");
    std::fs::write(home.path().join("cp1.yaml"), out).unwrap();
    run_ok(&home, "validate cp1.yaml");
    run_ok(&home, "validate cp1.yaml --secrets secrets.yaml");
}

#[test]
fn failed_import_writes_no_files() {
    let home = home();
    let (code, _, err) = run(&home, "import kubeadm cluster.yaml", "");
    assert!(
        code == 3 && err.contains("--hostname") && err.contains("--role"),
        "{err}"
    );
    let (code, _, err) = run(&home, "import kubeadm join.yaml cluster.yaml", "");
    assert!(
        code == 2 && err.contains("needs a control plane machine"),
        "{err}"
    );
    // A joining control plane also needs the secrets of an existing cluster.
    let joins = format!("{JOIN}controlPlane: {{}}\n");
    let (code, _, err) = run(&home, "import kubeadm cluster.yaml -", &joins);
    assert!(
        code == 2 && err.contains("joins an existing cluster"),
        "{err}"
    );
    let broken = CLUSTER.replace("10.0.0.10", "https://10.0.0.10");
    let (code, _, err) = run(&home, "import kubeadm init.yaml -", &broken);
    assert!(
        code == 3 && err.contains("-:5:1 ClusterConfiguration.controlPlaneEndpoint"),
        "{err}"
    );
    let (code, _, err) = run(&home, "import kubeadm nowhere.yaml", "");
    assert!(
        code == 2 && err.contains("nowhere.yaml: no such file"),
        "{err}"
    );
    let (code, _, err) = run(
        &home,
        "import kubeadm init.yaml cluster.yaml --hostname secrets",
        "",
    );
    assert!(code == 2 && err.contains("secrets.yaml"), "{err}");
    let left: Vec<_> = std::fs::read_dir(home.path()).unwrap().collect();
    assert_eq!(left.len(), 3, "{left:?}");
}

#[test]
fn forced_reimport_keeps_the_role_of_the_machine() {
    let home = home();
    let unnamed =
        |text: &str, name: &str| text.replace(&format!("nodeRegistration:\n  name: {name}\n"), "");
    let all = [&unnamed(INIT, "cp1"), &unnamed(JOIN, "w1"), CLUSTER].map(String::from);
    std::fs::write(home.path().join("all.yaml"), all.join("---\n")).unwrap();
    for (name, more, role) in [
        ("cp1", "", "controlplane"),
        ("w1", "", "worker"),
        ("cp1", " --force", "controlplane"),
        ("w1", " --force", "worker"),
    ] {
        let args = format!("import kubeadm all.yaml --hostname {name}{more}");
        let (_, stderr) = run_ok(&home, &args);
        assert!(
            stderr.contains(&format!("wrote lab/{name}.yaml ({role})")),
            "{args}: {stderr}"
        );
    }
}

/// Runs an import that must fail, and returns the command that the error suggests.
#[track_caller]
fn suggested_command(home: &TempDir, args: &str, input: &str) -> String {
    let (code, _, stderr) = run(home, args, input);
    assert_eq!(code, 3, "{args}: {stderr}");
    let next = |line: &str| Some(line.strip_prefix("  next: machinectl ")?.to_owned());
    stderr
        .lines()
        .find_map(next)
        .unwrap_or_else(|| panic!("{stderr}"))
}

#[test]
fn pod_subnet_overlapping_services_or_machines_gets_a_working_pod_subnet_suggestion() {
    let home = home();
    let endpoint = "controlPlaneEndpoint: 10.0.0.10";
    let both = "networking: {podSubnet: '10.1.0.0/16,fd00:5::/56', serviceSubnet: '10.1.0.0/16,fd00:6::/112'}";
    for (cluster, range) in [
        (
            "networking: {podSubnet: 10.244.0.0/16, serviceSubnet: 10.244.0.0/16}",
            "10.243.0.0/16",
        ),
        (
            "networking: {serviceSubnet: 10.240.0.0/12}",
            "10.239.0.0/16",
        ),
        (
            "networking: {podSubnet: 'fd00:10:244::/112', serviceSubnet: 'fd00:10:244::/112'}",
            "fd00:10:243::/56",
        ),
        // In a dual-stack pair, the valid subnet is kept.
        (both, "10.244.0.0/16,fd00:5::/56"),
        // The machines' addresses are in the default pod subnet.
        ("controlPlaneEndpoint: 10.244.0.10", "10.243.0.0/16"),
    ] {
        let text = CLUSTER.replace(endpoint, &format!("{endpoint}\n{cluster}"));
        let text = if cluster.starts_with("control") {
            CLUSTER.replace(endpoint, cluster)
        } else {
            text
        };
        std::fs::write(home.path().join("wrong.yaml"), text).unwrap();
        let next = suggested_command(&home, "import kubeadm init.yaml wrong.yaml -o wrong", "");
        assert!(next.contains(&format!(" --pod-subnet {range} ")), "{next}");
        run_ok(&home, &next);
        std::fs::remove_dir_all(home.path().join("wrong")).unwrap();
    }
}

#[test]
fn invalid_cluster_name_suggests_the_existing_sanitized_or_output_directory_name() {
    let home = home();
    let name = |written: &str, args: &str| {
        let text = CLUSTER.replace("clusterName: lab", &format!("clusterName: {written}"));
        let next = suggested_command(&home, &format!("import kubeadm init.yaml - {args}"), &text);
        let (_, name) = next.split_once("--name ").unwrap();
        name.split(' ').next().unwrap().to_owned()
    };
    assert_eq!(name("K8s.Main", ""), "k8s-main");
    assert_eq!(name("K8s.Main", "-o lab"), "k8s-main");
    assert_eq!(name("<yours>", "-o lab"), "lab");
    assert_eq!(name("<yours>", ""), "NAME");
    run_ok(&home, "import kubeadm init.yaml cluster.yaml -o there");
    assert_eq!(name("K8s.Main", "-o there"), "lab");
}

#[test]
fn later_imports_reuse_the_endpoint_and_secrets_of_the_existing_cluster_directory() {
    let home = home();
    let text = CLUSTER.replace("controlPlaneEndpoint: 10.0.0.10\n", "");
    std::fs::write(home.path().join("bare.yaml"), text).unwrap();
    let first = "import kubeadm init.yaml bare.yaml";
    let next = suggested_command(&home, first, "");
    run_ok(&home, &next.replace("ADDRESS", "10.0.0.10"));
    run_ok(&home, &format!("{first} --hostname w1 --role worker"));
    run_ok(&home, &format!("{first} --hostname cp2"));
    let (valid, _) = run_ok(&home, "validate lab/cp2.yaml lab/w1.yaml");
    assert!(valid.contains("worker w1 of cluster lab"), "{valid}");
    // The existing cluster's endpoint is also suggested if the file's endpoint is a loopback
    // address.
    let local = CLUSTER.replace("10.0.0.10", "127.0.0.1:5443");
    let next = suggested_command(&home, "import kubeadm init.yaml - --hostname cp3", &local);
    assert!(next.ends_with("--endpoint 10.0.0.10:6443"), "{next}");

    // A control plane's JoinConfiguration is not applied to a worker.
    let joins = JOIN.replace(
        "name: w1",
        "name: cp3\n  kubeletExtraArgs: {node-ip: 10.0.0.13}",
    );
    std::fs::write(
        home.path().join("cp3.yaml"),
        format!("{joins}controlPlane: {{}}\n"),
    )
    .unwrap();
    for (documents, name) in [
        ("cp3.yaml", "w2"),
        ("cp3.yaml bare.yaml", "w3"),
        ("cp3.yaml init.yaml bare.yaml", "w4"),
    ] {
        let args = format!("import kubeadm {documents} -o lab --role worker");
        let next = suggested_command(&home, &args, "");
        assert!(next.contains(&format!("--hostname {name}")), "{next}");
        let (_, stderr) = run_ok(&home, &next);
        assert!(
            stderr.contains(
                "JoinConfiguration: the document is for a control plane, but the imported machine \
                 is a worker"
            ),
            "{stderr}"
        );
        assert!(
            stderr.contains(&format!("wrote lab/{name}.yaml (worker)")),
            "{stderr}"
        );
        let generated =
            std::fs::read_to_string(home.path().join(format!("lab/{name}.yaml"))).unwrap();
        assert!(!generated.contains("10.0.0.13"), "{generated}");
    }
    // New secrets must not be generated, because they would create a different cluster.
    std::fs::remove_file(home.path().join("lab/secrets.yaml")).unwrap();
    let (code, _, stderr) = run(&home, &format!("{first} --hostname cp4"), "");
    assert!(
        code == 2 && stderr.contains("but no secrets.yaml") && stderr.contains("--secrets FILE"),
        "{stderr}"
    );
}

#[test]
fn suggested_commands_fix_a_missing_hostname_and_an_old_version() {
    let home = home();
    run_ok(&home, "import kubeadm init.yaml cluster.yaml");
    let worker = JOIN.replace("nodeRegistration:\n  name: w1\n", "");
    std::fs::write(home.path().join("worker.yaml"), worker).unwrap();
    let next = suggested_command(&home, "import kubeadm worker.yaml cluster.yaml", "");
    assert_eq!(
        next,
        "import kubeadm worker.yaml cluster.yaml --hostname w1"
    );
    let (_, stderr) = run_ok(&home, &next);
    assert!(stderr.contains("wrote lab/w1.yaml (worker)"), "{stderr}");

    let old = CLUSTER
        .replace("v1.37.3", "v1.29.1")
        .replace("10.0.0.10", "127.0.0.1");
    std::fs::write(home.path().join("old.yaml"), old).unwrap();
    let (_, stderr) = run_ok(&home, "import kubeadm init.yaml old.yaml -o old");
    assert!(!stderr.contains("--virtual-ip"), "{stderr}");
    let again = stderr.lines().find_map(|line| {
        line.strip_prefix(
            "note: to use a Kubernetes version that the OS images include: machinectl ",
        )
    });
    let (_, stderr) = run_ok(&home, again.unwrap());
    assert!(
        !stderr.contains("not in any supported OS image"),
        "{stderr}"
    );
}
