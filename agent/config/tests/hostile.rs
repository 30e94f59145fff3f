//! Checks that no input makes the parser panic, take too long, or include a secret in its output.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

#[path = "../fuzz/fuzz_targets/parsers.rs"]
mod fuzz_target;

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use machine_config::{MAX_CONFIG_SIZE, parse_and_validate, parse_secrets_file};
use proptest::prelude::*;

fn document(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/documents");
    std::fs::read_to_string(folder.join(name)).unwrap()
}

static ACCEPTED: LazyLock<Vec<String>> = LazyLock::new(|| {
    let names = [
        "least",
        "everything",
        "odd-but-valid",
        "controlplane-with-secrets",
    ];
    names
        .iter()
        .map(|name| document(&format!("accepted/{name}.yaml")))
        .collect()
});

/// The secrets of the corpus: every line of each private key, the bootstrap token and the
/// encryption key.
static SECRETS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let secrets = parse_secrets_file(document("secrets.yaml").as_bytes()).unwrap();
    let cas = [&secrets.machine_ca].into_iter();
    let cas = cas
        .chain(&secrets.kubernetes_ca)
        .chain(&secrets.etcd_ca)
        .chain(&secrets.front_proxy_ca);
    let keys = cas.filter_map(|ca| ca.key.clone());
    let signing = secrets
        .service_account
        .iter()
        .filter_map(|pair| pair.key.clone());
    let single = secrets
        .bootstrap_token
        .clone()
        .into_iter()
        .chain(secrets.encryption.all_decryption_keys().cloned());
    keys.chain(signing)
        .chain(single)
        .flat_map(|secret| {
            let lines = secret.expose().lines().map(str::to_owned);
            lines
                .filter(|line| !line.starts_with("-----"))
                .collect::<Vec<_>>()
        })
        .collect()
});

fn assert_no_secrets(text: &str) {
    for secret in SECRETS.iter() {
        // Eight consecutive characters of a secret count as a leak.
        for start in (0..secret.len().saturating_sub(8)).step_by(4) {
            let part = &secret[start..start + 8];
            // All of these PEM keys start with the same header bytes, which are not secret.
            if !secret.starts_with("MIGH") || start > 40 {
                assert!(
                    !text.contains(part),
                    "the secret fragment {part} appears in\n{text}"
                );
            }
        }
    }
}

/// A mutation that corrupts a config.
#[derive(Debug, Clone)]
enum Damage {
    Remove(usize, usize),
    Insert(usize, String),
    DuplicateLine(usize),
    DropLine(usize),
    Indent(usize, usize),
}

fn damage() -> impl Strategy<Value = Damage> {
    let piece = prop_oneof![
        "[ -~\\n\\t]{0,6}",
        prop::sample::select(vec![
            "&a ",
            "*a",
            "!!str ",
            "? ",
            "- ",
            ": ",
            "{",
            "}",
            "[",
            "]",
            "|",
            ">",
            "'",
            "\"",
            "#",
            "---\n",
            "...\n",
            "<<: ",
            "~",
            "\u{feff}",
            "\u{0}",
            "\u{85}",
            "é",
            "\r\n",
            "1e999",
            ".nan",
            "0x",
            "%YAML 1.1\n",
        ])
        .prop_map(str::to_owned),
    ];
    prop_oneof![
        (any::<usize>(), 1..30_usize).prop_map(|(at, length)| Damage::Remove(at, length)),
        (any::<usize>(), piece).prop_map(|(at, piece)| Damage::Insert(at, piece)),
        any::<usize>().prop_map(Damage::DuplicateLine),
        any::<usize>().prop_map(Damage::DropLine),
        (any::<usize>(), 0..8_usize).prop_map(|(line, by)| Damage::Indent(line, by)),
    ]
}

fn apply(text: &str, damage: &Damage) -> String {
    let floor = |at: usize| {
        let at = at % (text.len() + 1);
        (0..=at)
            .rev()
            .find(|at| text.is_char_boundary(*at))
            .unwrap()
    };
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let count = lines.len().max(1);
    match damage {
        Damage::Remove(at, length) => {
            let from = floor(*at);
            let to = floor((from + length).min(text.len()));
            format!("{}{}", &text[..from], &text[to.max(from)..])
        }
        Damage::Insert(at, piece) => {
            let at = floor(*at);
            format!("{}{piece}{}", &text[..at], &text[at..])
        }
        Damage::DuplicateLine(line) | Damage::DropLine(line) | Damage::Indent(line, _) => {
            let chosen = line % count;
            let each = lines.iter().enumerate().map(|(index, line)| match damage {
                _ if index != chosen => (*line).to_owned(),
                Damage::DuplicateLine(_) => format!("{line}{line}"),
                Damage::Indent(_, by) => {
                    format!("{}{}", " ".repeat(*by), line.trim_start_matches(' '))
                }
                _ => String::new(),
            });
            each.collect()
        }
    }
}

proptest! {
    // Add a failing input to the corpus instead of saving its seed.
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn config_parser_never_panics_on_random_bytes(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        fuzz_target::check(&bytes);
    }

    #[test]
    fn config_parser_never_panics_on_random_yaml_syntax(text in "[-a-c:?|>&*!%'\"{}\\[\\],# \\n\\t0-9~.é]{0,200}") {
        fuzz_target::check(text.as_bytes());
    }

    #[test]
    fn corrupted_configs_never_leak_secrets_in_output(
        which in 0..4_usize,
        damages in prop::collection::vec(damage(), 1..5),
    ) {
        let damaged = damages.iter().fold(ACCEPTED[which].clone(), |text, damage| apply(&text, damage));
        let answer = match parse_and_validate(damaged.as_bytes()) {
            Ok(bundle) => bundle.redacted_yaml(),
            Err(problems) => {
                prop_assert!(problems.len() > 0);
                problems.to_string()
            }
        };
        assert_no_secrets(&answer);
    }
}

#[test]
fn redaction_hides_secrets_and_leaves_other_text_unchanged() {
    let text = document("accepted/everything.yaml");
    let shown = parse_and_validate(text.as_bytes()).unwrap().redacted_yaml();
    assert!(!shown.contains("do-not-show-this"), "{shown}");
    assert!(shown.contains("# a number is taken as written"));
    let from = text.find("apiVersion: v1\n      kind: Secret").unwrap();
    let until = text.find("\n    - \"{apiVersion").unwrap();
    assert_eq!(
        shown,
        format!("{}<redacted>{}", &text[..from], &text[until..])
    );

    let text = document("accepted/controlplane-with-secrets.yaml");
    let bundle = parse_and_validate(text.as_bytes()).unwrap();
    assert_no_secrets(&bundle.redacted_yaml());
    assert_no_secrets(&format!("{bundle:?}"));
    assert_eq!(bundle.redacted_yaml().matches("<redacted>").count(), 7);
}

#[test]
fn redaction_finds_secrets_in_comments_and_folded_yaml_scalars() {
    let secrets = document("secrets.yaml");
    let token = secrets
        .lines()
        .find_map(|line| line.strip_prefix("bootstrapToken: "))
        .unwrap();
    let folded = secrets
        .replace(token, &format!(">-\n  {token}\n\n# the token is {token}"))
        .replace("encryptionKey: \"", "encryptionKey: \"\\u")
        .replace("\\u", "");
    let text = format!("{}---\n{folded}", document("accepted/least.yaml"))
        .replace("role: worker", "role: controlplane");
    let shown = parse_and_validate(text.as_bytes())
        .unwrap_or_else(|p| panic!("{p}"))
        .redacted_yaml();
    assert_no_secrets(&shown);
    assert!(shown.contains("# the token is <redacted>"), "{shown}");
}

/// Returns the CPU time of this process, which does not grow when the machine is busy.
fn cpu_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.try_into().unwrap()
}

#[test]
fn huge_or_deeply_nested_configs_are_rejected_quickly() {
    let head = "apiVersion: machined/v1\nkind: MachineConfig\n";
    let fill = |piece: &str| piece.repeat((MAX_CONFIG_SIZE - 2000) / piece.len());
    let floods = [
        " ".repeat(MAX_CONFIG_SIZE + 1),
        fill("["),
        fill("- "),
        fill("{"),
        fill("? "),
        fill("---\n"),
        fill("---\na: b\n"),
        fill("---\nkind: MachineConfig\n"),
        fill("a: &a b\n"),
        format!("{head}a: [{}]", fill("*a,")),
        format!("{head}machine: {{kernelModules: [{}]}}", fill("a,")),
        format!(
            "{head}machine: {{network: {{interfaces: [{}]}}}}",
            fill("{},")
        ),
        format!("{head}cluster: {{extraManifests: [{}]}}", fill("'{}',")),
        format!(
            "{head}machine:\n  kubelet:\n    extraConfig: [{}]",
            fill("1,")
        ),
        head.to_owned()
            + &(0..40_000)
                .map(|n| format!("machina{n}: 1\n"))
                .collect::<String>(),
        format!(
            "{head}machine:\n  sysctls:\n{}",
            (0..40_000)
                .map(|n| format!("    a{n}: 1\n"))
                .collect::<String>()
        ),
        format!("{head}cluster:\n  name: {}", fill("x")),
        format!("{head}cluster:\n  name: \"{}\"", fill("\\n")),
    ];
    for flood in floods {
        let before = cpu_time();
        let problems = parse_and_validate(flood.as_bytes()).unwrap_err();
        let took = cpu_time() - before;
        assert!(problems.len() <= machine_config::ConfigValidationErrors::MAX_LISTED_PROBLEMS + 1);
        assert!(problems.to_string().len() < 100_000);
        // The limit allows for a debug build; its purpose is to catch quadratic run time.
        assert!(
            took.as_secs() < 20,
            "{took:?} for {:?}",
            &flood[..200.min(flood.len())]
        );
    }
}

#[test]
fn accepts_crlf_line_endings_and_a_byte_order_mark() {
    let text = ACCEPTED[0].replace('\n', "\r\n");
    parse_and_validate(text.as_bytes()).unwrap_or_else(|p| panic!("{p}"));
    let text = format!("\u{feff}{}", ACCEPTED[0]);
    parse_and_validate(text.as_bytes()).unwrap_or_else(|p| panic!("{p}"));
}
