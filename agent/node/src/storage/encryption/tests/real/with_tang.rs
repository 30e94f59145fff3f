//! Tests volumes that need both the TPM and Debian's Tang server.

use std::fs::File;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use machine_config::types::TangServer;
use machine_pki::Secret;
use machine_plan::storage::encryption::UnlockedBy;
use machine_plan::storage::encryption::tang::{NetworkFiles, TANG_SLOTS, TangSettings, TangStep};

use super::{DEVICE, ScriptedPrompt, locked, opens};
use crate::host::tpm;
use crate::storage::encryption::luks::{LuksDevice, has_luks_header};
use crate::storage::encryption::monitor::check_keys;
use crate::storage::encryption::tang::sealed_config::TangSealedText;
use crate::storage::encryption::tang::slots::TangSlots;
use crate::storage::encryption::tang::{NoTangServer, TangKeys};
use crate::storage::encryption::tests::key;
use crate::storage::encryption::{EncryptedVolume, KeyReport};
use crate::testing::tpm::TestTpm;

/// `tangd` behind a loopback port. While the server is stopped, the port stays reserved and closes
/// every connection.
struct TestTang {
    address: SocketAddr,
    directory: String,
    listener: Child,
}

impl TestTang {
    fn new() -> Self {
        let address = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let directory = format!("/tmp/tang-{}", address.port());
        std::fs::create_dir(&directory).unwrap();
        let listener = Command::new("socat")
            .arg(format!(
                "TCP4-LISTEN:{},bind=127.0.0.1,reuseaddr,fork",
                address.port()
            ))
            .arg(format!("EXEC:{directory}/tangd {directory}"))
            .spawn()
            .unwrap();
        let tang = Self {
            address,
            directory,
            listener,
        };
        tang.generate_keys();
        tang.start();
        crate::testing::tpm::wait_until("Tang listens", || TcpStream::connect(address).is_ok());
        tang
    }

    fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    fn start(&self) {
        std::os::unix::fs::symlink("/usr/libexec/tangd", self.file("tangd")).unwrap();
    }

    fn stop(&self) {
        std::fs::remove_file(self.file("tangd")).unwrap();
    }

    fn generate_keys(&self) {
        for algorithm in ["ES512", "ECMR"] {
            let (template, file) = (
                format!(r#"{{"alg":"{algorithm}"}}"#),
                self.file(&format!("{algorithm}.jwk")),
            );
            jose(&["jwk", "gen", "-i", &template, "-o", &file]);
        }
    }

    /// Tang still uses keys in hidden files, but no longer advertises them.
    fn rotate_keys(&self) {
        for name in ["ES512.jwk", "ECMR.jwk"] {
            std::fs::rename(self.file(name), self.file(&format!(".{name}"))).unwrap();
        }
        self.generate_keys();
    }

    fn server(&self) -> TangServer {
        TangServer {
            address: self.address,
            thumbprint: jose(&["jwk", "thp", "-a", "S256", "-i", &self.file("ES512.jwk")]),
        }
    }
}

impl Drop for TestTang {
    fn drop(&mut self) {
        let _ = self.listener.kill();
        let _ = self.listener.wait();
    }
}

fn jose(arguments: &[&str]) -> String {
    let output = Command::new("jose").args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn settings(servers: &[TestTang]) -> TangSettings {
    TangSettings {
        servers: servers.iter().map(TestTang::server).collect(),
        network: NetworkFiles::new(),
    }
}

async fn tang_volume() -> (TestTpm, [TestTang; 2], LuksDevice) {
    let mut tpm = TestTpm::enter_root();
    tpm.power_on();
    let servers = [TestTang::new(), TestTang::new()];
    File::create(DEVICE).unwrap().set_len(20 << 20).unwrap();
    let luks = LuksDevice::new(Path::new(DEVICE));
    Box::pin(luks.format_with_tang("test", &key("old"), &settings(&servers)))
        .await
        .unwrap();
    (tpm, servers, luks)
}

async fn check(settings: &TangSettings) -> KeyReport {
    let volumes = [(EncryptedVolume::ALL[0], DEVICE.into())];
    Box::pin(check_keys(&volumes, &key("old"), Some(settings))).await
}

async fn assert_unlocks(luks: &LuksDevice) {
    assert_eq!(
        luks.open_automatically(None, false).await.unwrap(),
        UnlockedBy::TpmAndTang
    );
}

async fn sealed_network(luks: &LuksDevice) -> NetworkFiles {
    let token = luks.tang_token().await.unwrap().unwrap();
    TangKeys::unseal(&token).await.unwrap().network().clone()
}

#[tokio::test]
async fn one_server_is_enough_and_a_locked_volume_opens_when_one_returns() {
    let (_tpm, servers, luks) = tang_volume().await;
    servers[0].stop();
    assert_unlocks(&luks).await;
    let report = check(&settings(&servers)).await;
    assert_eq!(
        (report.errors.len(), report.tang_errors.len()),
        (0, 1),
        "{report:?}"
    );
    servers[1].stop();
    let report = check(&settings(&servers)).await;
    assert!(
        report.errors["state"].contains("no Tang server"),
        "{report:?}"
    );
    let (volume, mut prompt, mut typed) = (locked(&luks), ScriptedPrompt::default(), None);
    let deadline = Instant::now() + Duration::from_secs(3);
    let error = volume.wait_for_tang_until(deadline).await.unwrap_err();
    assert!(
        error.is::<NoTangServer>() && Instant::now() >= deadline,
        "{error:#}"
    );
    let start_server = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        servers[0].start();
    };
    let unlock = volume.open_with_prompt("no server", &mut typed, &mut prompt);
    assert_eq!(
        tokio::join!(unlock, start_server).0.unwrap(),
        UnlockedBy::TpmAndTang
    );
}

#[tokio::test]
async fn tpm_alone_never_opens_the_volume() {
    let (_tpm, servers, luks) = tang_volume().await;
    assert!(luks.reconcile_tpm_key(&key("old").key).await.is_err());
    assert!(luks.open_with_tpm(None).await.is_err());
    // An operator enrols the TPM from a rescue system.
    let arguments = [&tpm::ENROL_OPTIONS[..], &[DEVICE]].concat();
    tpm::run(
        "systemd-cryptenroll",
        &arguments,
        key("old").key.passphrase().expose(),
    )
    .await
    .unwrap();
    luks.open_with_tpm(None).await.unwrap();
    check(&settings(&servers)).await;
    assert!(luks.open_with_tpm(None).await.is_err());
    // Servers with other keys at the same addresses do not help.
    servers.iter().for_each(TestTang::generate_keys);
    let error = luks.open_automatically(None, false).await.unwrap_err();
    assert!(
        error.to_string().contains("does not have the key"),
        "{error:#}"
    );
}

#[tokio::test]
async fn new_tpm_needs_the_recovery_key_once() {
    let (mut tpm, servers, luks) = tang_volume().await;
    tpm.cut_power();
    assert_eq!(check(&settings(&servers)).await.errors.len(), 1);
    tpm.power_on();
    assert_unlocks(&luks).await;
    tpm.clear();
    let (volume, mut prompt) = (locked(&luks), ScriptedPrompt::default());
    // A trial boot does not wait for the network if the TPM has failed.
    let error = volume
        .wait_for_tang_until(Instant::now() + Duration::from_secs(3600))
        .await
        .unwrap_err();
    assert!(
        format!("{error:#}").contains("cleared or replaced"),
        "{error:#}"
    );
    prompt
        .lines
        .push_back(key("old").key.passphrase().expose().to_owned());
    let unlocked_by = volume
        .open_with_prompt("cleared", &mut None, &mut prompt)
        .await;
    assert_eq!(unlocked_by.unwrap(), UnlockedBy::RecoveryKey);
    assert!(luks.open_with_tpm(None).await.is_err());
    while step_and_cut_power(&mut tpm, &luks, &settings(&servers))
        .await
        .is_some()
    {}
    assert_unlocks(&luks).await;
}

/// Runs one step with no memory of the previous steps, and checks that the recovery key still works.
async fn step_and_cut_power(
    tpm: &mut TestTpm,
    luks: &LuksDevice,
    settings: &TangSettings,
) -> Option<TangStep> {
    let recovery = key("old").key;
    let mut slots = TangSlots::load(luks, settings, &recovery).await.unwrap();
    let step = slots.run_next_step().await.unwrap();
    tpm.cut_power();
    tpm.power_on();
    assert!(opens(luks, "old").await, "after {step:?}");
    step
}

#[tokio::test]
async fn power_cut_after_any_step_of_a_key_change_leaves_the_volume_unlockable() {
    let (mut tpm, servers, luks) = tang_volume().await;
    let old = settings(&servers);
    servers.iter().for_each(TestTang::rotate_keys);
    let report = check(&old).await;
    let warnings = report
        .tang_errors
        .values()
        .filter(|why| why.contains("do not delete"));
    assert_eq!(
        (report.errors.len(), warnings.count()),
        (0, 2),
        "{report:?}"
    );

    let mut new = settings(&servers[..1]);
    new.network
        .insert("10-machined-00.network".to_owned(), "new".to_owned());
    let mut steps = Vec::new();
    while let Some(step) = step_and_cut_power(&mut tpm, &luks, &new).await {
        steps.push(step);
        assert_unlocks(&luks).await;
    }
    assert_eq!(
        steps,
        [
            TangStep::Bind(22),
            TangStep::AddKey(22),
            TangStep::StoreNetwork,
            TangStep::RemoveKey(20),
            TangStep::ForgetBinding(20),
            TangStep::RemoveKey(21),
            TangStep::ForgetBinding(21),
        ]
    );
    let metadata = luks.metadata().await.unwrap();
    assert_eq!(
        TANG_SLOTS.filter(|slot| metadata.has_slot(*slot)).count(),
        1
    );
    assert_eq!(sealed_network(&luks).await, new.network);
    std::fs::remove_file(servers[0].file(".ECMR.jwk")).unwrap();
    assert_eq!(
        check(&new).await.tang_thumbprints["state"],
        [servers[0].server().thumbprint]
    );

    while luks
        .run_next_recovery_key_step(&key("new"))
        .await
        .unwrap()
        .is_some()
    {
        tpm.cut_power();
        tpm.power_on();
        assert_unlocks(&luks).await;
        assert!(opens(&luks, "new").await);
    }
    assert!(!opens(&luks, "old").await);

    // A power cut during a write tears one copy of the header.
    File::options()
        .write(true)
        .open(DEVICE)
        .unwrap()
        .write_all(&[0; 8192])
        .unwrap();
    assert!(has_luks_header(luks.path()).unwrap());
    assert_unlocks(&luks).await;
}

#[tokio::test]
async fn wrong_thumbprint_keeps_the_earlier_servers_and_network() {
    let (_tpm, servers, luks) = tang_volume().await;
    let mut wrong = settings(&servers[..1]);
    wrong.servers[0].thumbprint = servers[1].server().thumbprint;
    wrong
        .network
        .insert("10-machined-00.network".to_owned(), "untested".to_owned());
    let report = check(&wrong).await;
    assert!(
        report.errors["state"].contains("does not advertise"),
        "{report:?}"
    );
    assert!(sealed_network(&luks).await.is_empty());
    assert_unlocks(&luks).await;
}

#[tokio::test]
async fn first_config_needs_both_the_tpm_and_a_server() {
    let (mut tpm, servers, _) = tang_volume().await;
    let config = Secret::new("a CA key".to_owned());
    let sealed = TangSealedText::seal(&config, &settings(&servers))
        .await
        .unwrap();
    let stored = serde_json::to_string(&sealed).unwrap();
    assert!(!stored.contains(config.expose()) && !stored.contains("127.0.0.1"));
    let sealed: TangSealedText = serde_json::from_str(&stored).unwrap();
    servers.iter().for_each(TestTang::stop);
    assert!(sealed.unseal().await.unwrap_err().is::<NoTangServer>());
    servers[1].start();
    assert_eq!(sealed.unseal().await.unwrap(), config);
    tpm.clear();
    assert!(!sealed.unseal().await.unwrap_err().is::<NoTangServer>());
}

#[tokio::test]
async fn retired_exchange_key_is_replaced_although_the_thumbprint_is_unchanged() {
    let (_tpm, servers, luks) = tang_volume().await;
    let (current, hidden) = (servers[0].file("ECMR.jwk"), servers[0].file(".ECMR.jwk"));
    std::fs::rename(&current, &hidden).unwrap();
    jose(&["jwk", "gen", "-i", r#"{"alg":"ECMR"}"#, "-o", &current]);
    let report = check(&settings(&servers)).await;
    assert!(
        report.errors.is_empty() && report.tang_errors.is_empty(),
        "{report:?}"
    );
    std::fs::remove_file(hidden).unwrap();
    servers[1].stop();
    assert_unlocks(&luks).await;
}

#[tokio::test]
async fn slots_of_the_previous_tpm_stay_while_no_server_responds() {
    let (mut tpm, servers, luks) = tang_volume().await;
    tpm.clear();
    servers.iter().for_each(TestTang::stop);
    assert_eq!(
        step_and_cut_power(&mut tpm, &luks, &settings(&servers)).await,
        None
    );
}

#[tokio::test]
async fn volume_without_its_token_gets_no_slot_for_the_tpm_alone() {
    let (_tpm, servers, luks) = tang_volume().await;
    tpm::run(
        "cryptsetup",
        &["token", "remove", "--token-id=29", DEVICE],
        "",
    )
    .await
    .unwrap();
    assert!(luks.reconcile_tpm_key(&key("old").key).await.is_err());
    check(&settings(&servers)).await;
    assert_unlocks(&luks).await;
}

#[tokio::test]
async fn check_before_a_reboot_needs_one_server_with_its_pinned_key() {
    let _tpm = TestTpm::enter_root();
    let servers = [TestTang::new(), TestTang::new()];
    let pinned = settings(&servers).servers;
    let check = || crate::storage::encryption::tang::require_a_responding_server(&pinned);
    servers[0].stop();
    check().await.unwrap();
    servers[1].rotate_keys();
    check().await.unwrap();
    std::fs::remove_file(servers[1].file(".ES512.jwk")).unwrap();
    let error = check().await.unwrap_err().to_string();
    assert!(error.contains("does not have the key"), "{error}");
}
