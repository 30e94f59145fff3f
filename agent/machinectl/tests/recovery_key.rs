//! Tests that each machine's disk recovery key can be derived from the cluster's secrets file, and
//! that only `rotate recovery-key` changes it.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;

use tempfile::TempDir;

const GEN_CONFIG: &str =
    "gen config --name demo --endpoint 10.0.0.11 --control-planes cp1=10.0.0.11 --no-context";

struct Workstation(TempDir);

impl Workstation {
    fn with_cluster(options: &str) -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        this.run_ok(&format!("{GEN_CONFIG} {options}"));
        this
    }

    fn run(&self, line: &str) -> (i32, String, String) {
        common::run_and_capture(common::at_home(self.0.path()).args(line.split_whitespace()))
    }

    /// Returns the standard output of a command that must succeed.
    fn run_ok(&self, line: &str) -> String {
        let (code, out, err) = self.run(line);
        assert_eq!(code, 0, "{line}: {err}");
        out
    }

    fn key(&self, hostname: &str, file: &str) -> String {
        let key = self.run_ok(&format!("recovery-key {hostname} --secrets demo/{file}"));
        key.trim().to_owned()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join("demo").join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join("demo").join(name), text).unwrap();
    }

    /// Gives the secrets file the form of a release without disk encryption.
    fn remove_recovery_secret(&self) {
        let text = self.read("secrets.yaml");
        let lines = text
            .split_inclusive('\n')
            .filter(|line| !line.starts_with("diskRecovery"));
        self.write("secrets.yaml", &lines.collect::<String>());
    }
}

#[test]
fn only_encrypted_machines_get_a_key_and_each_gets_only_its_own() {
    let plain = Workstation::with_cluster("--workers w1");
    for name in ["cp1.yaml", "w1.yaml"] {
        assert!(!plain.read(name).contains("diskRecovery"), "{name}");
    }
    let cluster = Workstation::with_cluster("--encrypt");
    cluster.run_ok("gen config --name demo --workers w1 --no-context");
    for (name, other) in [("cp1", "w1"), ("w1", "cp1")] {
        let config = cluster.read(&format!("{name}.yaml"));
        assert!(
            config.contains(&cluster.key(name, "secrets.yaml")),
            "{name}"
        );
        assert!(
            !config.contains(&cluster.key(other, "secrets.yaml")),
            "{name}"
        );
        assert!(!config.contains("diskRecoverySecret"), "{name}");
    }
    let rendered = cluster.run_ok("render demo/cp1.yaml");
    assert!(
        !rendered.contains(&cluster.key("cp1", "secrets.yaml")),
        "{rendered}"
    );
}

#[test]
fn secrets_file_of_an_earlier_release_works_unchanged() {
    let cluster = Workstation::with_cluster("");
    cluster.remove_recovery_secret();
    let (secrets, key) = (
        cluster.read("secrets.yaml"),
        cluster.key("cp1", "secrets.yaml"),
    );
    cluster.run_ok(&format!("{GEN_CONFIG} --encrypt --force"));
    assert_eq!(cluster.read("secrets.yaml"), secrets);
    let config = cluster.read("cp1.yaml");
    assert!(config.contains(&key));
    cluster.write("apart.yaml", config.split_once("---\n").unwrap().0);
    cluster.run_ok("validate demo/apart.yaml --secrets demo/secrets.yaml");
}

#[test]
fn config_edited_by_hand_is_refused_until_it_has_the_key_of_its_hostname() {
    let cluster = Workstation::with_cluster("");
    let config = cluster
        .read("cp1.yaml")
        .replacen("machine:\n", "machine:\n  encryption: {}\n", 1);
    let key = cluster.run_ok("recovery-key cp1 --secrets demo/secrets.yaml --yaml");
    for (text, expected) in [
        (
            config.clone(),
            "recovery-key cp1 --secrets secrets.yaml --yaml",
        ),
        (
            config.replace("hostname: cp1", "hostname: cp2") + &key,
            "belongs to another machine",
        ),
    ] {
        cluster.write("cp1.yaml", &text);
        let (code, out, err) = cluster.run("validate demo/cp1.yaml");
        assert!(
            code != 0 && format!("{out}{err}").contains(expected),
            "{out}{err}"
        );
    }
    cluster.write("cp1.yaml", &(config + &key));
    cluster.run_ok("validate demo/cp1.yaml");
}

#[test]
fn only_its_own_rotation_changes_a_key_and_the_old_file_still_gives_the_old_key() {
    for is_earlier_release in [false, true] {
        let cluster = Workstation::with_cluster("");
        if is_earlier_release {
            cluster.remove_recovery_secret();
        }
        cluster.run_ok(&format!("{GEN_CONFIG} --workers w1 --encrypt --force"));
        let old = cluster.key("w1", "secrets.yaml");
        for options in ["", "", "--rewritten"] {
            cluster.run_ok(&format!("rotate encryption-key demo {options}"));
        }
        assert_eq!(cluster.key("w1", "secrets.yaml"), old);

        // The worker's file is restored, as if the command had been interrupted before writing it.
        let worker = format!(
            "# a comment\r\n{}",
            cluster.read("w1.yaml").replace('\n', "\r\n")
        );
        cluster.run_ok("rotate recovery-key demo");
        let new = cluster.key("w1", "secrets.yaml");
        cluster.write("w1.yaml", &worker.replace("role:", "roll:"));
        assert!(
            cluster
                .run("rotate recovery-key demo")
                .2
                .contains("w1.yaml, because the config is not valid")
        );
        cluster.write("w1.yaml", &worker);
        cluster.run_ok("rotate recovery-key demo");
        assert!(new != old && cluster.key("w1", "secrets.yaml") == new);
        assert_eq!(cluster.read("w1.yaml"), worker.replace(&old, &new));
        assert!(
            cluster
                .read("cp1.yaml")
                .contains(&cluster.key("cp1", "secrets.yaml"))
        );
        assert_eq!(cluster.key("w1", "secrets.yaml.old4"), old);
    }
}
