#![allow(
    deprecated,
    reason = "most users have X25519 keys, and Debian's age supports no other kind"
)]

use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use age::secrecy::ExposeSecret;
use machine_config::generate::generate_secrets_yaml;

use super::*;

struct Fixture {
    dir: tempfile::TempDir,
    text: Secret,
}

/// An age key pair, whose private key is in a file.
struct Key {
    args: SecretsKeyArgs,
    public: String,
}

impl Fixture {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            text: new_secrets(),
        }
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        files::write_atomically(&path, bytes.as_ref(), files::FilePermissions::Owner).unwrap();
        path
    }

    fn key(&self, name: &str) -> Key {
        let key = age::x25519::Identity::generate();
        let line = format!("# a comment\r\n{}\r\n", key.to_string().expose_secret());
        Key {
            args: SecretsKeyArgs {
                identity: Some(self.write(name, line)),
                ..SecretsKeyArgs::default()
            },
            public: key.to_public().to_string(),
        }
    }

    fn age_file(&self, recipients: &[&Key]) -> PathBuf {
        let args = SecretsKeyArgs {
            recipients: recipients.iter().map(|key| key.public.clone()).collect(),
            ..recipients[0].args.clone()
        };
        let stored = age_format::AgeEnvelope::armored().encrypt(Path::new("-"), &self.text, &args);
        self.write("secrets.age", stored.unwrap())
    }
}

fn new_secrets() -> Secret {
    generate_secrets_yaml(SystemTime::now()).unwrap()
}

#[test]
fn plain_file_stays_plain_and_refuses_recipients() {
    let fixture = Fixture::new();
    let mut key = fixture.key("key");
    let path = fixture.write("secrets.yaml", fixture.text.expose());
    let file = SecretsFile::read(&path, &key.args).unwrap();
    assert!(!file.is_encrypted() && !file.is_stdin());
    let stored = file.encode_like(&fixture.text, &key.args).unwrap();
    assert_eq!(stored, fixture.text.expose().as_bytes());
    key.args.recipients.push(key.public);
    let refused = file.encode_like(&fixture.text, &key.args).unwrap_err();
    assert!(refused.message.contains("--recipient applies only"));
}

#[test]
fn age_file_with_one_recipient_is_encrypted_again_only_for_that_recipient() {
    let fixture = Fixture::new();
    let (own, other) = (fixture.key("own"), fixture.key("other"));
    let both =
        [&other, &own].map(|key| std::fs::read(key.args.identity.as_ref().unwrap()).unwrap());
    let both = SecretsKeyArgs {
        identity: Some(fixture.write("both", both.concat())),
        ..SecretsKeyArgs::default()
    };
    let file = SecretsFile::read(&fixture.age_file(&[&own]), &both).unwrap();
    assert!(file.is_encrypted() && file.text == fixture.text);
    let new = new_secrets();
    let path = fixture.write("new", file.encode_like(&new, &both).unwrap());
    assert_eq!(SecretsFile::read(&path, &own.args).unwrap().text, new);
    let refused = SecretsFile::read(&path, &other.args).unwrap_err();
    assert!(refused.message.contains("no key in"), "{refused}");
}

#[test]
fn age_file_with_two_recipients_needs_their_public_keys() {
    let fixture = Fixture::new();
    let (mut own, other) = (fixture.key("own"), fixture.key("other"));
    let file = SecretsFile::read(&fixture.age_file(&[&own, &other]), &own.args).unwrap();
    let refused = file.encode_like(&fixture.text, &own.args).unwrap_err();
    assert!(refused.message.contains("has 2 recipients"), "{refused}");
    own.args.recipients = vec![own.public, other.public];
    let path = fixture.write("new", file.encode_like(&fixture.text, &own.args).unwrap());
    let read = SecretsFile::read(&path, &other.args).unwrap();
    assert_eq!(read.secrets, file.secrets);
}

#[test]
fn operator_is_never_locked_out_and_recipients_are_dropped_only_on_request() {
    let fixture = Fixture::new();
    let (own, other) = (fixture.key("own"), fixture.key("other"));
    let file = SecretsFile::read(&fixture.age_file(&[&own, &other]), &own.args).unwrap();
    let refusal = |recipients: &[&Key], drop_recipients: bool| {
        let args = SecretsKeyArgs {
            identity: own.args.identity.clone(),
            recipients: recipients.iter().map(|key| key.public.clone()).collect(),
            drop_recipients,
        };
        let write = SecretsWrite::like(&file, &file.path, &file.text, &args);
        write.err().map(|failure| failure.message)
    };
    assert!(
        refusal(&[&other], true)
            .unwrap()
            .contains("could not decrypt")
    );
    assert!(
        refusal(&[&own, &own], false)
            .unwrap()
            .contains("names only 1")
    );
    assert_eq!(refusal(&[&own], true), None);
}

#[test]
fn encrypted_file_is_not_replaced_with_clear_text() {
    let fixture = Fixture::new();
    let path = fixture.age_file(&[&fixture.key("key")]);
    assert!(SecretsWrite::plain(&path, &fixture.text).is_err());
}

#[test]
fn clear_secrets_are_found_and_certificates_are_not() {
    let text = new_secrets();
    let bytes = text.expose().as_bytes();
    let fields = clear_fields::find(bytes, bytes).join(" ");
    for field in [
        "machineCA.key",
        "bootstrapToken",
        "encryptionKey",
        "diskRecoverySecret",
    ] {
        assert!(fields.contains(field), "{field}: {fields}");
    }
    assert!(!fields.contains("certificate"), "{fields}");
}

#[test]
fn armored_file_is_read_with_crlf_and_refused_if_truncated() {
    let fixture = Fixture::new();
    let key = fixture.key("key");
    let stored = std::fs::read_to_string(fixture.age_file(&[&key])).unwrap();
    let crlf = fixture.write("crlf", format!("\u{feff}{}", stored.replace('\n', "\r\n")));
    let read = SecretsFile::read(&crlf, &key.args).unwrap();
    assert_eq!(read.text, fixture.text);
    let truncated = fixture.write("truncated", &stored[..stored.len() / 2]);
    let refused = SecretsFile::read(&truncated, &key.args).unwrap_err();
    assert!(refused.message.contains("is damaged"), "{refused}");
}

#[test]
fn oversized_file_is_refused() {
    let refused = SecretsFile::read(Path::new("/dev/zero"), &SecretsKeyArgs::default());
    assert!(refused.unwrap_err().message.contains("too large"));
}

#[test]
fn hanging_sops_is_killed_at_the_deadline() {
    let mut command = Command::new("sleep");
    command.arg("60");
    let started = Instant::now();
    let failure = sops::run(command, b"", Duration::from_millis(100)).unwrap_err();
    assert!(failure.message.contains("did not finish"), "{failure}");
    assert!(started.elapsed() < Duration::from_secs(30));
}

/// Tests with the real `sops` and `age`.
mod real {
    use super::*;

    fn output(command: &mut Command) -> Vec<u8> {
        let output = command.output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?}: {stderr}");
        output.stdout
    }

    #[test]
    fn sops_file_keeps_its_format_recipients_and_settings() {
        let fixture = Fixture::new();
        let [own, other, stranger] = ["own", "other", "stranger"].map(|name| fixture.key(name));
        let recipients = format!("{},{}", own.public, other.public);
        let selective = ["--unencrypted-regex", "^(apiVersion|kind)$"];
        for (name, options) in [
            ("a.yaml", &selective[..]),
            ("b.yaml", &["--output-type", "json"]),
            ("c.opaque", &[]),
        ] {
            let plain = fixture.write(name, fixture.text.expose());
            let mut sops = Command::new("sops");
            sops.args(["--encrypt", "--age", &recipients]).args(options);
            let path = fixture.write("encrypted", output(sops.arg(plain)));
            let file = SecretsFile::read(&path, &own.args).unwrap();
            let expected = machine_config::parse_secrets_file(fixture.text.expose().as_bytes());
            assert!(file.is_encrypted() && file.secrets == expected.unwrap());

            let new = new_secrets();
            let stored = String::from_utf8(file.encode_like(&new, &own.args).unwrap()).unwrap();
            assert!(!stored.contains("PRIVATE KEY"));
            assert_eq!(stored.contains("kind: ClusterSecrets"), name == "a.yaml");
            let path = fixture.write("new", stored);
            let expected = machine_config::parse_secrets_file(new.expose().as_bytes()).unwrap();
            let read = SecretsFile::read(&path, &other.args).unwrap();
            assert_eq!(read.secrets, expected);
            let refused = SecretsFile::read(&path, &stranger.args).unwrap_err();
            assert!(refused.message.contains("sops failed"), "{refused}");
        }
    }

    #[test]
    fn sops_rule_that_leaves_a_secret_in_clear_text_blocks_writing() {
        let fixture = Fixture::new();
        let key = fixture.key("key");
        let plain = fixture.write("a.yaml", fixture.text.expose());
        for rule in ["^(data|stringData)$", "^key$"] {
            let mut sops = Command::new("sops");
            sops.args(["--encrypt", "--age", &key.public, "--encrypted-regex", rule]);
            let path = fixture.write("encrypted", output(sops.arg(&plain)));
            let file = SecretsFile::read(&path, &key.args).unwrap();
            let refused = file.encode_like(&file.text, &key.args).unwrap_err();
            assert!(refused.message.contains("encryptionKey"), "{refused}");
        }
    }

    #[test]
    fn suggested_command_encrypts_every_key_whatever_the_sops_rules_are() {
        let fixture = Fixture::new();
        let key = fixture.key("key");
        fixture.write("plain", fixture.text.expose());
        let rules = "creation_rules: [{path_regex: sops.yaml$, encrypted_regex: ^data$}]";
        fixture.write(".sops.yaml", rules);
        for name in ["secrets.sops.yaml", "other.yaml", "secrets.age"] {
            let line = encrypt_command(Path::new(name)).replace("AGE_PUBLIC_KEY", &key.public);
            let mut shell = Command::new("sh");
            shell.arg("-c").arg(format!("cat plain | {line}"));
            output(shell.current_dir(fixture.dir.path()));
            let path = fixture.dir.path().join(name);
            assert!(SecretsFile::read(&path, &key.args).unwrap().is_encrypted());
            assert!(
                !std::fs::read_to_string(path)
                    .unwrap()
                    .contains("PRIVATE KEY")
            );
        }
    }

    #[test]
    fn sops_file_keeps_its_key_groups() {
        let fixture = Fixture::new();
        let keys = ["a", "b", "c"].map(|name| fixture.key(name));
        let groups = keys
            .each_ref()
            .map(|key| serde_json::json!({"age": [key.public]}));
        let rules =
            serde_json::json!({"creation_rules": [{"shamir_threshold": 2, "key_groups": groups}]});
        let mut sops = Command::new("sops");
        sops.arg("--config")
            .arg(fixture.write("rules", rules.to_string()));
        sops.arg("--encrypt")
            .arg(fixture.write("a.yaml", fixture.text.expose()));
        let path = fixture.write("encrypted", output(&mut sops));
        let pair = |first: usize| {
            let read = |key: &Key| std::fs::read(key.args.identity.as_ref().unwrap()).unwrap();
            let both = [read(&keys[first]), read(&keys[first + 1])].concat();
            SecretsKeyArgs {
                identity: Some(fixture.write(&format!("pair{first}"), both)),
                ..SecretsKeyArgs::default()
            }
        };
        let file = SecretsFile::read(&path, &pair(0)).unwrap();
        let path = fixture.write("new", file.encode_like(&file.text, &pair(0)).unwrap());
        let read = SecretsFile::read(&path, &pair(1)).unwrap();
        assert_eq!(read.secrets, file.secrets);
        assert!(SecretsFile::read(&path, &keys[0].args).is_err());
    }

    #[test]
    fn age_program_and_machinectl_read_each_others_files() {
        let fixture = Fixture::new();
        let key = fixture.key("key");
        let plain = fixture.write("plain", fixture.text.expose());
        for options in [&[][..], &["--armor"]] {
            let mut age = Command::new("age");
            let stored = output(age.args(["-r", &key.public]).args(options).arg(&plain));
            let file = SecretsFile::read(&fixture.write("a", &stored), &key.args).unwrap();
            assert_eq!(file.text, fixture.text);
            let new = new_secrets();
            let rewritten = file.encode_like(&new, &key.args).unwrap();
            assert_eq!(rewritten[..20], stored[..20]);
            let mut age = Command::new("age");
            age.args(["-d", "-i"]).args(&key.args.identity);
            let decrypted = output(age.arg(fixture.write("b", rewritten)));
            assert_eq!(decrypted, new.expose().as_bytes());
        }
    }
}

#[test]
fn printed_command_keeps_an_existing_secrets_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1).unwrap();
    let line = create_command("true", file.path());
    let status = std::process::Command::new("sh")
        .arg("-c")
        .arg(line)
        .status();
    assert!(!status.unwrap().success());
    assert_eq!(std::fs::read(file.path()).unwrap(), [0]);
}
