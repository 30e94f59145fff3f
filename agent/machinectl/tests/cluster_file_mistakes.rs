//! Tests that ordinary mistakes in a cluster file are reported, and never ignored or passed on.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failed test may panic, and test files need no atomic writes"
)]

mod common;

use age::secrecy::ExposeSecret;
use common::{at_home, run_and_capture};

const CLUSTER: &str = "\
apiVersion: machined/v1
kind: Cluster
name: home
secrets: secrets.yaml
config:
  - cluster: {controlPlaneEndpoint: 192.0.2.11, kubernetesVersion: v1.37}
  - patch.yaml
machines:
  cp1: {role: controlplane, address: 192.0.2.11}
  w1: {role: worker, address: 192.0.2.21}
";

const INCLUDES: &str =
    "files: {cluster.apiServer.files.hook.conf: hook.conf}\nmanifests: [object.yaml]\n";
const NAMESPACE: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: apps}}";

struct Repository(tempfile::TempDir);

impl Repository {
    /// Appends `more` to the cluster file.
    fn new(more: &str) -> Self {
        let repo = Self(tempfile::tempdir().unwrap());
        repo.run("gen secrets", 0);
        repo.write("cluster.yaml", format!("{CLUSTER}{more}"));
        repo.write("patch.yaml", "machine: {sysctls: {vm.swappiness: 7}}");
        repo.write("hook.conf", "hook of ${USER}\n");
        repo.write("object.yaml", NAMESPACE);
        repo
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), bytes).unwrap();
    }

    /// Checks the exit code, and returns standard output followed by standard error.
    fn run(&self, args: &str, code: i32) -> String {
        let mut command = at_home(self.0.path());
        command.args(args.split(' '));
        let (actual, out, err) = run_and_capture(&mut command);
        assert_eq!(actual, code, "machinectl {args}\n{out}{err}");
        out + &err
    }

    fn assert_reports(&self, code: i32, expected: &str) {
        let output = self.run("validate cluster.yaml", code);
        assert!(output.contains(expected), "{expected}: {output}");
    }

    fn config_of(&self, name: &str) -> String {
        self.run(&format!("render cluster.yaml --machine-config {name}"), 0)
    }
}

#[test]
fn unused_groups_and_missing_references_are_reported() {
    for (more, code, expected) in [
        ("groups: {controlPlane: patch.yaml}", 3, "to controlplane"),
        ("groups: {workers: patch.yaml}", 3, "to worker"),
        ("groups: {worker-b: patch.yaml}", 0, "the group worker-b"),
        ("groups: {gpu: {machine: {typo: 1}}}", 0, "unknown field"),
        ("release: {version: 1.3.0, file: a}", 0, "release.file"),
        ("extensionFiles: [a]", 0, "extensionFiles: cannot read a"),
        (
            "rollout: {maintenanceWindows: [Sat,Sun 02:00-05:00]}",
            0,
            "Sat is a window of its own",
        ),
        ("rollout: {except: [w9]}", 0, "no machine named w9"),
    ] {
        Repository::new(more).assert_reports(code, expected);
    }
}

#[test]
fn addresses_versions_and_file_names_are_checked() {
    let repo = Repository::new("");
    let removed = ".11:50000, state: removed}\n  cp2: {role: controlplane, address: 192.0.2.12}";
    for (from, to, code, expected) in [
        (".11}", removed, 0, "points at cp1, which is removed"),
        (".11,", ".21,", 0, "points at w1"),
        (".11,", ".11:8443,", 0, "only on port 6443"),
        ("192.0.2.21", "10.100.0.1", 0, "the subnet for services"),
        ("192.0.2.21", "10.244.0.1:50000", 0, "the subnet for pods"),
        ("192.0.2.21", "192.0.2.11:50000", 3, "the same address"),
        ("192.0.2.21", "'${IP}'", 3, "envsubst"),
        ("v1.37", "v1.37.0", 0, "; write v1.37\n"),
        ("v1.37", "1.37", 3, "(write v1.37)"),
        ("patch.yaml", "'@./patch.yaml'", 3, "without @"),
        ("patch.yaml", "p*.yaml", 3, "globs"),
        ("patch.yaml", "https://a.example/p", 3, "URLs"),
        ("patch.yaml", "'machine: {}'", 3, "is YAML text"),
    ] {
        repo.write("cluster.yaml", CLUSTER.replace(from, to));
        repo.assert_reports(code, expected);
    }
}

#[test]
fn variables_and_keys_without_a_value_give_warnings() {
    let repo = Repository::new(INCLUDES);
    for value in ["${A}", "a.${b:-c}", "$VALUE", "{{ a }}"] {
        repo.write(
            "patch.yaml",
            format!("machine: {{sysctls: {{vm.a: '{value}'}}}}"),
        );
        repo.assert_reports(0, "contains a template variable");
    }
    for (value, warns) in [("\n    # vm.b: 1", true), (" null", false), (" ~", false)] {
        let earlier = "machine: {sysctls: {vm.a: 1}}\n---\n";
        repo.write(
            "patch.yaml",
            format!("{earlier}machine:\n  sysctls:{value}\n"),
        );
        let output = repo.run("validate cluster.yaml", 0);
        assert_eq!(output.contains("warning"), warns, "{output}");
        assert_eq!(output.contains("patch.yaml:4: machine.sysctls"), warns);
        assert!(!repo.config_of("w1").contains("vm.a"));
    }
    let interface = "{name: eth0, addresses: [192.0.2.22/24]}";
    let config = format!("{{machine: {{network: {{interfaces: [{interface}]}}}}}}");
    let more = format!("  w2: {{role: worker, address: 192.0.2.22, config: {config}}}");
    Repository::new(&more).assert_reports(0, "w2: machine.network");
}

#[test]
fn pointers_conflict_markers_and_ciphertext_are_refused() {
    for file in ["patch.yaml", "hook.conf", "object.yaml", "secrets.yaml"] {
        let repo = Repository::new(INCLUDES);
        repo.write(file, "version https://git-lfs.github.com/spec/v1\nsize 9\n");
        repo.assert_reports(3, "Git LFS pointer");
        repo.write(file, "a: 1\n<<<<<<< HEAD\n=======\n>>>>>>> topic\n");
        repo.assert_reports(3, "conflict marker on line 2");
        if file != "secrets.yaml" {
            repo.write(file, "a: ENC[AES256_GCM,data:AA==,type:str]\n");
            repo.assert_reports(3, "SOPS ciphertext");
        }
    }
}

#[test]
fn manifests_may_have_aliases_and_lists_and_workers_get_no_api_server_files() {
    let repo = Repository::new(INCLUDES);
    let list = format!("apiVersion: v1\nkind: List\nitems: [&a {NAMESPACE}, *a]");
    repo.write("object.yaml", list);
    let config = repo.config_of("cp1");
    assert_eq!(config.matches("kind: Namespace").count(), 2, "{config}");
    assert!(config.contains("hook of") && !config.contains("PRIVATE KEY"));
    assert!(!repo.config_of("w1").contains("hook of"));
    repo.write("object.yaml", "kind: Namespace");
    repo.assert_reports(3, "object.yaml: the object on line 1");
}

#[test]
fn includes_are_relative_to_each_symlink() {
    let repo = Repository::new("groups: {controlplane: one/link, worker: two/link}");
    repo.write("shared", "- local");
    for name in ["one", "two"] {
        let folder = repo.0.path().join(name);
        std::fs::create_dir(&folder).unwrap();
        std::os::unix::fs::symlink("../shared", folder.join("link")).unwrap();
        repo.write(
            &format!("{name}/local"),
            format!("machine: {{sysctls: {{vm.a: {name}}}}}"),
        );
    }
    assert!(repo.config_of("w1").contains("vm.a: two"));
}

#[test]
fn limits_apply_after_aliases_are_expanded() {
    let (text, aliases) = ("a".repeat(500_000), "*a,".repeat(100));
    Repository::new(&format!("x-a: &a {text}\nx-b: [{aliases}]")).assert_reports(3, "32 MiB");
    let (open, close) = ("[".repeat(40), "]".repeat(40));
    let deep = format!("x-a: &a {open}{close}\nx-b: {open}*a{close}");
    Repository::new(&deep).assert_reports(3, "64 levels");
}

#[test]
fn encrypted_files_are_validated_with_the_key_and_skipped_without() {
    let (repo, key) = (Repository::new(INCLUDES), age::pq::Identity::generate());
    repo.write("key", key.to_string().expose_secret());
    for name in ["secrets.yaml", "patch.yaml", "hook.conf"] {
        let clear = std::fs::read(repo.0.path().join(name)).unwrap();
        repo.write(name, age::encrypt(&key.to_public(), &clear).unwrap());
    }
    repo.run("validate cluster.yaml secrets.yaml --identity key", 0);
    let output = repo.run("validate cluster.yaml --no-secrets", 0);
    assert!(output.contains("patch.yaml is encrypted"), "{output}");
    repo.run("render cluster.yaml --machine-config w1 --identity key", 2);
}

#[test]
fn sops_files_are_decrypted_to_their_own_format() {
    use std::os::unix::fs::PermissionsExt;

    let repo = Repository::new(INCLUDES);
    repo.write("sops", "#!/bin/sh\necho called with \"$@\"\n");
    let executable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(repo.0.path().join("sops"), executable).unwrap();
    for (format, stored) in [
        ("dotenv", "a=ENC[x]\nsops_mac=ENC[x]\n"),
        ("ini", "[sops]\nmac = ENC[x]\n"),
        ("json", r#"{"a": "ENC[x]", "sops": {"mac": "ENC[x]"}}"#),
    ] {
        repo.write("hook.conf", stored);
        let config = repo.config_of("cp1 --show-secrets");
        assert!(
            config.contains(&format!("--output-type {format}")),
            "{config}"
        );
    }
}

#[test]
fn only_sops_ciphertext_in_a_manifest_is_an_error() {
    let repo = Repository::new(INCLUDES);
    let object = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, namespace: b}";
    for (value, code) in [
        ("-----BEGIN PGP MESSAGE-----", 0),
        ("-----BEGIN AGE ENCRYPTED FILE-----", 0),
        ("$ANSIBLE_VAULT;1.1", 0),
        ("ENC[AES256_GCM,data:a]", 3),
    ] {
        repo.write("object.yaml", format!("{object}\ndata:\n  a: '{value}'\n"));
        repo.assert_reports(code, "ciphertext");
    }
}

#[test]
fn exposed_empty_and_locked_secrets_files_are_named() {
    let repo = Repository::new("");
    let secrets = std::fs::read_to_string(repo.0.path().join("secrets.yaml")).unwrap();
    let with_metadata = format!("{secrets}\nsops: {{mac: x, encrypted_regex: ^data$}}\n");
    repo.write(
        "cluster.yaml",
        CLUSTER.replace("secrets.yaml", "secrets.sops.yaml"),
    );
    for (content, flag, code, expected) in [
        (secrets.as_str(), "", 0, "is in clear text"),
        (&secrets, " --no-secrets", 0, "is in clear text"),
        (&with_metadata, " --no-secrets", 0, "machineCA.key"),
        ("", "", 3, "gen secrets"),
        ("\0GITCRYPT\0", "", 3, "git-crypt unlock"),
    ] {
        repo.write("secrets.sops.yaml", content);
        let output = repo.run(&format!("validate cluster.yaml{flag}"), code);
        assert!(output.contains(expected), "{expected}: {output}");
    }
}

#[test]
fn age_text_after_a_comment_is_refused() {
    for file in ["patch.yaml", "hook.conf", "object.yaml"] {
        let repo = Repository::new(INCLUDES);
        repo.write(file, "# note\n\n-----BEGIN AGE ENCRYPTED FILE-----\nYWdl\n");
        repo.assert_reports(3, &format!("{file} contains age ciphertext"));
    }
}

#[test]
fn empty_included_file_gives_a_warning() {
    for file in ["patch.yaml", "hook.conf"] {
        let repo = Repository::new(INCLUDES);
        repo.write(file, "");
        repo.assert_reports(0, &format!("{file} is empty"));
    }
}

#[test]
fn secret_references_give_warnings() {
    let repo = Repository::new("");
    for (value, warns) in [
        ("op://home/registry/password", true),
        ("vault:secret/data/a#b", true),
        ("ref+vault://secret/a", true),
        ("<path:secret/data/a#b>", true),
        ("vault:8200/v1", false),
    ] {
        repo.write(
            "patch.yaml",
            format!("machine: {{sysctls: {{vm.a: '{value}'}}}}"),
        );
        let output = repo.run("validate cluster.yaml", 0);
        assert_eq!(output.contains("a secret reference"), warns, "{output}");
    }
    let secrets = std::fs::read_to_string(repo.0.path().join("secrets.yaml")).unwrap();
    let login = "registries: {a.example: {username: ann, password: 'op://a/b/c'}}";
    repo.write("secrets.yaml", format!("{secrets}\n{login}\n"));
    repo.assert_reports(0, "secrets file contains a secret reference");
}

#[test]
fn time_zone_hint_has_no_command_substitution() {
    let repo = Repository::new("rollout: {maintenanceWindows: [Sat 02:00-05:00 Europe/Berlin]}");
    let output = repo.run("validate cluster.yaml", 3);
    assert!(
        output.contains("TZ=Europe/Berlin") && !output.contains("$("),
        "{output}"
    );
}

#[test]
fn sops_mac_mismatch_is_not_blamed_on_the_key() {
    use std::os::unix::fs::PermissionsExt;

    let repo = Repository::new("");
    repo.write("patch.yaml", "machine: {}\nsops: {mac: x}\n");
    for (code, expected) in [(51, "merged without sops"), (128, "SOPS_AGE_KEY_FILE")] {
        repo.write("sops", format!("#!/bin/sh\nexit {code}\n"));
        let executable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(repo.0.path().join("sops"), executable).unwrap();
        repo.assert_reports(3, expected);
    }
}

#[test]
fn short_form_that_drops_settings_gives_the_same_warning_in_gen_config() {
    let firewall = "machine: {network: {firewall: {blockPodMetadataAccess: true}}}";
    for (first, second, expected) in [
        (
            firewall,
            "machine: {network: {firewall: true}}",
            "removes blockPodMetadataAccess",
        ),
        (
            "cluster: {proxy: false}",
            "cluster: {proxy: {mode: ipvs}}",
            "enabled gets its default",
        ),
    ] {
        let repo = Repository::new("groups: {controlplane: second.yaml}");
        repo.write("patch.yaml", first);
        repo.write("second.yaml", second);
        repo.assert_reports(0, expected);
        let output = repo.run(
            &format!("{GEN_CONFIG} --patch patch.yaml --patch second.yaml"),
            0,
        );
        assert!(output.contains(expected), "{output}");
    }
}

const GEN_CONFIG: &str =
    "gen config --name home --endpoint 192.0.2.11 --control-planes cp1 --workers w1 --no-context";

#[test]
fn gen_config_checks_a_patch_like_the_cluster_file() {
    let nic =
        "machine: {network: {interfaces: [{hardwareAddress: '52:54:00:00:00:01', dhcp: true}]}}";
    for (patch, code, expected) in [
        (
            "machine: {sysctls: {vm.a: 'op://home/a/b'}}",
            0,
            "a secret reference",
        ),
        (nic, 0, "is in the configs of both cp1 and w1"),
    ] {
        let repo = Repository::new("");
        repo.write("patch.yaml", patch);
        repo.assert_reports(code, expected);
        let output = repo.run(&format!("{GEN_CONFIG} --patch patch.yaml"), code);
        assert!(output.contains(expected), "{output}");
    }
}

#[test]
fn partial_eviction_thresholds_give_a_warning_unless_the_defaults_are_merged() {
    let repo = Repository::new("");
    let one = "evictionHard: {memory.available: 500Mi}";
    for (kubelet, warns) in [
        (format!("extraConfig: {{{one}}}"), true),
        (
            "extraArgs: {eviction-hard: memory.available<500Mi}".to_owned(),
            true,
        ),
        (
            format!("extraConfig: {{{one}, mergeDefaultEvictionSettings: true}}"),
            false,
        ),
        ("extraConfig: {evictionHard: {}}".to_owned(), false),
    ] {
        repo.write("patch.yaml", format!("machine: {{kubelet: {{{kubelet}}}}}"));
        let output = repo.run("validate cluster.yaml", 0);
        assert_eq!(
            output.contains("thresholds for nodefs.available"),
            warns,
            "{output}"
        );
    }
}

#[test]
fn endpoint_is_checked_at_the_address_that_a_hosts_entry_gives_it() {
    let repo = Repository::new("");
    let patch = "machine: {network: {hosts: [{ip: 192.0.2.21, names: [api.example]}]}}\n\
                 cluster: {controlPlaneEndpoint: api.example}";
    repo.write("patch.yaml", patch);
    repo.assert_reports(0, "endpoint points at w1");
}

#[test]
fn chart_files_that_cannot_be_read_are_explained() {
    let pointer = format!(
        "version https://git-lfs.github.com/spec/v1\noid sha256:{:064}\nsize 9000\n",
        1
    );
    for (values, expected) in [
        ("{}", "Git LFS"),
        ("'@./values.yaml'", "without @"),
        ("'https://example.com/values.yaml'", "download the file"),
    ] {
        let repo = Repository::new(&format!(
            "charts: {{a: {{chart: ./a.tgz, values: {values}}}}}"
        ));
        repo.write("a.tgz", &pointer);
        repo.assert_reports(3, expected);
    }
}
