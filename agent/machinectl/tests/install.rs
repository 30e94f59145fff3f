//! Tests `machinectl install` and `machinectl media`, for machines that boot from an installer
//! image.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod fake;

use std::path::Path;

use assert_cmd::Command;
use fake::{FakeMode, start, start_as};
use machine_config::installer_data::{DATA_AREA_MARKERS, DATA_AREA_SIZE_BYTES, InstallerData};
use machine_pki::{CaKind, CertificateAuthority};
use sha2::{Digest, Sha256};

/// Runs machinectl and returns its exit code and combined output.
fn run(home: &Path, words: &str) -> (i32, String) {
    let mut command = Command::cargo_bin("machinectl").unwrap();
    command.env_clear().env("HOME", home).current_dir(home);
    let output = command.args(words.split_whitespace()).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code().unwrap(),
        String::from_utf8(text).unwrap(),
    )
}

fn run_ok(home: &Path, words: &str) -> String {
    let (code, text) = run(home, words);
    assert_eq!(code, 0, "{words}: {text}");
    text
}

/// Returns a home directory with the configs of a two-machine cluster.
fn home() -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    let words = "gen config --name demo --endpoint 10.0.2.15 --control-planes cp1 --workers w1";
    run_ok(home.path(), words);
    home
}

/// Returns the cluster's machine CA, with which machines and clients authenticate each other.
fn machine_ca(home: &Path) -> CertificateAuthority {
    let secrets = std::fs::read(home.join("demo/secrets.yaml")).unwrap();
    let secrets = machine_config::parse_secrets_file(&secrets).unwrap();
    secrets.signing_ca(CaKind::Machine).unwrap()
}

/// The certificate name of every machine that booted from a shared installer image.
const ANY_MACHINE_NAME: &str = "any-machine.machined.invalid";

#[test]
fn install_lists_disks_and_installs_to_the_selected_disk() {
    let home = home();
    let ca = machine_ca(home.path());
    let (port, state) = start_as(
        &ca,
        ANY_MACHINE_NAME,
        FakeMode::Credential,
        Default::default(),
    );
    let install = format!("install -n cp1=127.0.0.1:{port}");

    let listed = run_ok(home.path(), &install);
    assert!(
        listed.contains("/dev/sdb  Acme X1  S2      480.1 GB  ext4 \"photos\""),
        "{listed}"
    );
    let dry = run_ok(
        home.path(),
        &format!("{install} -f demo/cp1.yaml --dry-run"),
    );
    assert!(
        dry.lines()
            .any(|line| line.contains("/dev/sda") && line.contains("install target")),
        "{dry}"
    );
    assert!(
        state.documents.lock().unwrap().is_empty(),
        "a dry run must not install the config"
    );

    let done = run_ok(
        home.path(),
        &format!("{install} -f demo/cp1.yaml --disk serial=S2"),
    );
    assert!(done.contains("cp1: install: 40 %, copying"), "{done}");
    assert!(
        done.contains("cp1   /dev/sdb  installed, restarts from its disk"),
        "{done}"
    );
    let sent = std::fs::read(home.path().join("demo/cp1.yaml")).unwrap();
    assert_eq!(*state.documents.lock().unwrap(), [sent]);

    let (code, other) = run(home.path(), &format!("{install} -f demo/w1.yaml"));
    assert!(
        code == 3 && other.contains("is for machine w1, not for cp1"),
        "{other}"
    );
    let (port, _) = start(&ca, FakeMode::Configured);
    let (code, error_text) = run(
        home.path(),
        &format!("install -n cp1=127.0.0.1:{port} -f demo/cp1.yaml"),
    );
    assert!(
        code == 1 && error_text.contains("already has a config"),
        "{error_text}"
    );
}

#[test]
fn media_embeds_enrolment_credentials_and_configs_in_the_image() {
    let home = home();
    let at = |name: &str| home.path().join(name);
    let image = |marker: usize| {
        let mut image = vec![7; 5_000_001];
        image.extend_from_slice(DATA_AREA_MARKERS[marker].as_bytes());
        image.resize(5_000_001 + DATA_AREA_SIZE_BYTES, 0);
        image.extend_from_slice(&[9; 1000]);
        image
    };
    // A disk image contains both reserved areas. Only the disk's own area is written, not the area
    // inside the signed kernel image.
    std::fs::write(at("medium.iso"), [image(1), image(0)].concat()).unwrap();
    let text = run_ok(
        home.path(),
        "media --image medium.iso -o rack.iso --secrets demo/secrets.yaml --machine demo/cp1.yaml=S1 --machine demo/w1.yaml",
    );
    assert!(text.contains("keep it as safe as secrets.yaml"), "{text}");
    assert!(
        text.contains("any other machine that boots from this image becomes w1"),
        "{text}"
    );
    let written = std::fs::read(at("rack.iso")).unwrap();
    let (first, second) = written.split_at(image(1).len());
    assert!(first == image(1) && second.len() == image(0).len());
    let medium =
        InstallerData::parse_data_area(&second[5_000_001..][..DATA_AREA_SIZE_BYTES]).unwrap();
    assert!(medium.enrolment.is_some());
    let document = |name: &str| {
        medium
            .config_for_machine_ids(&[name.to_owned()])
            .unwrap()
            .unwrap()
            .expose()
            .to_owned()
    };
    assert_eq!(
        document("s1"),
        std::fs::read_to_string(at("demo/cp1.yaml")).unwrap()
    );
    assert_eq!(
        document("s2"),
        std::fs::read_to_string(at("demo/w1.yaml")).unwrap()
    );

    std::fs::write(at("medium.efi"), image(1)).unwrap();
    let text = run_ok(
        home.path(),
        "media --image medium.efi -o rack.efi --machine demo/w1.yaml --closed-network",
    );
    assert!(text.contains("sign the image now"), "{text}");
    for (words, why) in [
        (
            "--image demo/cp1.yaml -o x",
            "is not an installer image that this version supports",
        ),
        (
            "--image nothing -o x",
            "cannot read the installer image nothing",
        ),
        ("--image medium.iso -o rack.iso", "already exists"),
        (
            "--image medium.iso -o x --machine demo/cp1.yaml=",
            "has no machine identifier",
        ),
        (
            "--image medium.iso -o x --machine demo/cp1.yaml=03000200-0400-0500-0006-000700080009",
            "a placeholder that many mainboards report",
        ),
        (
            "--image medium.iso -o x --machine demo/cp1.yaml=52:54:00:AA:00:01 --machine demo/w1.yaml=52-54-00-aa-00-01",
            "more than one config is assigned to machine",
        ),
        (
            "--image medium.iso -o x --machine demo/cp1.yaml --machine demo/w1.yaml",
            "more than one config is not assigned to a specific machine",
        ),
    ] {
        let (code, text) = run(home.path(), &format!("media {words}"));
        assert!(code != 0 && text.contains(why), "{words}: {text}");
        assert!(!at("x").exists(), "{words}");
    }
}

#[test]
fn network_boot_image_gets_keys_only_with_closed_network_flag() {
    let home = home();
    let mut image = vec![7; 5000];
    image.extend_from_slice(DATA_AREA_MARKERS[1].as_bytes());
    image.resize(5000 + DATA_AREA_SIZE_BYTES, 0);
    std::fs::write(home.path().join("medium.efi"), image).unwrap();
    for secret in [
        "--secrets demo/secrets.yaml",
        "--machine demo/cp1.yaml",
        "--machine demo/w1.yaml",
    ] {
        let words = format!("media --image medium.efi -o own.efi {secret}");
        let (code, text) = run(home.path(), &words);
        assert!(code == 3 && text.contains("--closed-network"), "{text}");
        assert!(!home.path().join("own.efi").exists());
        run_ok(home.path(), &format!("{words} --closed-network --force"));
        std::fs::remove_file(home.path().join("own.efi")).unwrap();
    }
}

/// Anyone with the installer image has its certificate, and can respond at any address.
#[test]
fn non_install_commands_refuse_a_machine_with_the_installer_image_certificate() {
    let home = home();
    let ca = machine_ca(home.path());
    let (port, state) = start_as(
        &ca,
        ANY_MACHINE_NAME,
        FakeMode::Credential,
        Default::default(),
    );
    let data = vec![7; 100_000];
    let whole = [&data[..], &Sha256::digest(&data)[..]].concat();
    std::fs::write(home.path().join("etcd.db"), whole).unwrap();
    for command in [
        "apply-config -f demo/cp1.yaml",
        "etcd recover --from etcd.db",
        "kubeconfig",
        "status",
    ] {
        let (code, text) = run(home.path(), &format!("{command} -n cp1=127.0.0.1:{port}"));
        assert!(
            code != 0 && text.contains("booted from an installer image"),
            "{command}: {text}"
        );
    }
    assert!(state.documents.lock().unwrap().is_empty());
}

#[test]
fn install_reads_addresses_and_codes_from_console_logs() {
    let home = home();
    let (consoles, mut all) = (home.path().join("consoles"), Vec::new());
    std::fs::create_dir(&consoles).unwrap();
    for name in ["cp1", "w1"] {
        let code = machine_pki::code::EnrolmentCode::generate()
            .unwrap()
            .to_string();
        let mode = FakeMode::Code(code.clone());
        let (port, state) = start_as(&fake::generate_ca(), name, mode, Default::default());
        let text = format!(
            "login: \r\nmachined: maintenance, waiting for a config at 127.0.0.1:{port}\r\n\
             machined: enrolment code {code}\r\n"
        );
        std::fs::write(consoles.join(format!("{name}.log")), text).unwrap();
        all.push(state);
    }
    let install = "install --consoles consoles -f demo/cp1.yaml demo/w1.yaml";
    let done = run_ok(home.path(), install);
    assert_eq!(done.matches("  installed,").count(), 2, "{done}");
    for (state, name) in all.iter().zip(["cp1", "w1"]) {
        let sent = std::fs::read(home.path().join(format!("demo/{name}.yaml"))).unwrap();
        assert_eq!(*state.documents.lock().unwrap(), [sent]);
    }
    std::fs::remove_file(consoles.join("w1.log")).unwrap();
    let (code, text) = run(home.path(), install);
    assert!(
        code == 2 && text.contains("no console log for machine w1"),
        "{text}"
    );
}

/// Simulates a row of racks that booted from the same installer image.
#[test]
fn two_hundred_machines_are_enrolled_by_one_command() {
    let home = tempfile::tempdir().unwrap();
    let names: Vec<String> = (1..=200).map(|number| format!("w{number}")).collect();
    let workers = names.join(",");
    let words = "gen config --name demo --endpoint 10.0.2.15 --control-planes cp1 --workers";
    run_ok(home.path(), &format!("{words} {workers}"));
    let ca = machine_ca(home.path());
    let state = fake::FakeState::default();
    let ports = names.iter().map(|name| {
        let (port, _) = start_as(&ca, ANY_MACHINE_NAME, FakeMode::Credential, state.clone());
        format!("{name}=127.0.0.1:{port}")
    });
    let nodes = ports.collect::<Vec<_>>().join(",");
    let files: Vec<String> = names
        .iter()
        .map(|name| format!("demo/{name}.yaml"))
        .collect();
    let started = std::time::Instant::now();
    let done = run_ok(
        home.path(),
        &format!("install -n {nodes} -f {}", files.join(" ")),
    );
    eprintln!("200 machines in {:.1} s", started.elapsed().as_secs_f64());
    assert_eq!(done.matches("  installed,").count(), 200, "{done}");
    assert_eq!(state.documents.lock().unwrap().len(), 200);
}
