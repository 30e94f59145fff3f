//! Tests that an ordinary mistake neither loses the cluster's secrets nor reveals them.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failed test may panic, and test files need no atomic writes"
)]

mod common;
#[allow(dead_code, reason = "these tests only connect to the fake machine")]
mod fake;

use std::path::Path;
use std::time::SystemTime;

use age::secrecy::ExposeSecret;
use machine_config::generate::{
    generate_secrets_yaml, generate_successor_secrets, render_secrets_yaml,
};
use machine_config::{ClusterSecrets, RotationScope};
use machine_pki::CaKind;

const GEN_CONFIG: &str =
    "gen config --name demo --endpoint 192.0.2.11 --control-planes cp1=192.0.2.11";

/// Checks the exit code, and returns everything that the command printed.
fn run(home: &Path, line: &str, expected: i32) -> String {
    let mut command = common::at_home(home);
    command
        .env("MACHINECTL_IDENTITY", "key")
        .args(line.split(' '));
    let (code, out, err) = common::run_and_capture(&mut command);
    assert_eq!(code, expected, "{line}: {out}{err}");
    [out, err].concat()
}

/// Writes `secrets.age` and its key, and returns the encrypted bytes.
fn write_age_secrets(home: &Path) -> Vec<u8> {
    let key = age::pq::Identity::generate();
    std::fs::write(home.join("key"), key.to_string().expose_secret()).unwrap();
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let stored = age::encrypt(&key.to_public(), text.expose().as_bytes()).unwrap();
    std::fs::write(home.join("secrets.age"), &stored).unwrap();
    stored
}

fn read_secrets(home: &Path) -> ClusterSecrets {
    let bytes = std::fs::read(home.join("demo/secrets.yaml")).unwrap();
    machine_config::parse_secrets_file(&bytes).unwrap()
}

#[test]
fn gen_config_warns_that_it_writes_encrypted_secrets_in_clear_text() {
    let home = tempfile::tempdir().unwrap();
    write_age_secrets(home.path());
    let shown = run(
        home.path(),
        &format!("{GEN_CONFIG} --secrets secrets.age"),
        0,
    );
    assert!(shown.contains("private keys in clear text"), "{shown}");
}

#[test]
fn wrong_recipient_changes_nothing_and_a_write_keeps_the_previous_file() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let stored = write_age_secrets(home);
    run(home, &format!("{GEN_CONFIG} --secrets secrets.age"), 0);
    let rotate = "rotate encryption-key demo --secrets secrets.age";
    let stranger = age::pq::Identity::generate().to_public().to_string();
    run(home, &format!("{rotate} --recipient {stranger}"), 2);
    assert_eq!(std::fs::read(home.join("secrets.age")).unwrap(), stored);
    run(home, rotate, 0);
    assert_eq!(
        std::fs::read(home.join("secrets.age.old1")).unwrap(),
        stored
    );
}

#[test]
fn misplaced_private_key_is_not_printed() {
    let home = tempfile::tempdir().unwrap();
    write_age_secrets(home.path());
    let key = std::fs::read_to_string(home.path().join("key")).unwrap();
    for start in [
        "rotate encryption-key --secrets secrets.age --identity",
        "rotate encryption-key --secrets",
        "rotate encryption-key demo",
    ] {
        let shown = run(home.path(), &format!("{start} {key}"), 2);
        assert!(!shown.contains(&key), "{shown}");
    }
}

#[test]
fn recovery_secret_is_replaced_without_an_encrypted_machine() {
    let home = tempfile::tempdir().unwrap();
    run(home.path(), GEN_CONFIG, 0);
    let before = read_secrets(home.path()).disk_recovery;
    run(home.path(), "rotate recovery-key demo", 0);
    assert_ne!(read_secrets(home.path()).disk_recovery, before);
}

#[test]
fn holder_of_an_enrolment_bundle_receives_no_new_keys() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    run(home, GEN_CONFIG, 0);
    let secrets = read_secrets(home);
    let next = generate_successor_secrets(&secrets, &RotationScope::ALL, SystemTime::now());
    let next = render_secrets_yaml(&next.unwrap());
    std::fs::write(home.join("demo/secrets.next.yaml"), next.expose()).unwrap();
    let ca = secrets.signing_ca(CaKind::Machine).unwrap();
    let (port, _) = fake::start(&ca, fake::FakeMode::Credential);
    let line =
        format!("rotate advance demo --only kubernetes --pass trust -n cp1=127.0.0.1:{port}");
    let shown = run(home, &line, 3);
    assert!(shown.contains("that address has no config"), "{shown}");
}

#[test]
fn unchecked_encryption_to_standard_output_gives_a_warning() {
    let home = tempfile::tempdir().unwrap();
    run(home.path(), GEN_CONFIG, 0);
    let recipient = age::pq::Identity::generate().to_public().to_string();
    let line = format!("rotate encryption-key demo --secrets - --recipient {recipient}");
    let secrets = std::fs::File::open(home.path().join("demo/secrets.yaml")).unwrap();
    let mut command = common::at_home(home.path());
    command
        .args(line.split(' '))
        .write_stdin(std::io::read_to_string(secrets).unwrap());
    let (code, _, err) = common::run_and_capture(&mut command);
    assert!(code == 0 && err.contains("warning: cannot check"), "{err}");
}
