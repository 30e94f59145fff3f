use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::durable;

/// A fake clock that can be advanced and rebooted.
#[derive(Clone, Default)]
struct World(Arc<(AtomicU64, AtomicU64)>);

impl World {
    fn clock(&self) -> impl Fn() -> Now + Send + Sync + 'static {
        let world = self.0.clone();
        move || Now {
            boot_id: format!("boot-{}", world.0.load(Ordering::SeqCst)),
            boottime_ms: world.1.load(Ordering::SeqCst),
            wall_ms: 1_700_000_000_000,
        }
    }

    fn reboot(&self) {
        self.0.0.fetch_add(1, Ordering::SeqCst);
        self.0.1.store(0, Ordering::SeqCst);
    }

    fn pass(&self, ms: u64) {
        self.0.1.fetch_add(ms, Ordering::SeqCst);
    }
}

const DOCUMENT: &str =
    include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

/// Returns a request to accept the test config. The comment makes each config distinct.
fn acceptance(comment: &str, mode: Mode) -> Acceptance {
    let text = format!("{DOCUMENT}# {comment}\n");
    let bundle = machine_config::read(text.as_bytes()).unwrap();
    Acceptance {
        mode,
        ..Acceptance::new(text, bundle, "tester".to_owned())
    }
}

fn open(world: &World, directory: &Path) -> Ledger {
    Ledger::open(directory, world.clock()).unwrap()
}

fn in_force(ledger: &Ledger) -> Option<u64> {
    ledger.current().map(|e| e.generation.number)
}

const TRY: Mode = Mode::Try { timeout_ms: 60_000 };

#[test]
fn what_was_accepted_is_there_after_a_new_start() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    assert_eq!(in_force(&ledger), None);
    assert_eq!(ledger.accept(acceptance("one", Mode::Auto)).unwrap(), 1);
    let text = ledger.get(1).unwrap().text.expose().to_owned();
    let again = open(&world, directory.path());
    assert_eq!(in_force(&again), Some(1));
    assert_eq!(again.get(0).unwrap().text.expose(), text);
    assert!(again.unreadable().is_empty());
}

#[test]
fn a_stale_expectation_changes_nothing() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    ledger.accept(acceptance("one", Mode::Auto)).unwrap();
    let stale = Acceptance {
        expected: Some(7),
        ..acceptance("two", Mode::Auto)
    };
    let refused = ledger.accept(stale).unwrap_err();
    assert!(
        matches!(
            refused,
            LedgerError::Stale {
                expected: 7,
                newest: 1
            }
        ),
        "{refused}"
    );
    assert_eq!(ledger.list().len(), 1);
}

#[test]
fn a_try_ends_by_time_by_reboot_or_by_confirmation() {
    for (end, after) in [("time", 1), ("reboot", 1), ("confirmation", 2)] {
        let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
        let ledger = open(&world, directory.path());
        ledger.accept(acceptance("one", Mode::Auto)).unwrap();
        ledger.accept(acceptance("two", TRY)).unwrap();
        world.pass(59_999);
        // A killed agent restarts in the same boot and keeps the deadline.
        let ledger = open(&world, directory.path());
        assert_eq!(in_force(&ledger), Some(2));
        assert_eq!(ledger.pending_try(), Some((2, 1)));
        match end {
            "time" => world.pass(1),
            "reboot" => world.reboot(),
            _ => assert_eq!(ledger.confirm(None).unwrap(), 2),
        }
        assert_eq!(in_force(&ledger), Some(after), "{end}");
        world.reboot();
        assert_eq!(
            in_force(&open(&world, directory.path())),
            Some(after),
            "{end}, after a reboot"
        );
        if after == 1 {
            assert_eq!(ledger.sweep().unwrap(), [2]);
            assert_eq!(ledger.list()[1].1, State::Reverted);
            assert!(matches!(ledger.confirm(None), Err(LedgerError::NoTry)));
        }
    }
}

#[test]
fn a_staged_generation_waits_for_the_next_boot() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    ledger.accept(acceptance("one", Mode::Auto)).unwrap();
    ledger.accept(acceptance("two", Mode::Staged)).unwrap();
    assert_eq!(in_force(&ledger), Some(1));
    world.reboot();
    assert_eq!(in_force(&open(&world, directory.path())), Some(2));
}

#[test]
fn staged_generations_do_not_pile_up() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    for number in 1..=100 {
        // A machine's first config is active immediately.
        let mode = if number == 1 {
            Mode::Auto
        } else {
            Mode::Staged
        };
        let accepted = ledger.accept(acceptance(&number.to_string(), mode));
        assert_eq!(accepted.unwrap(), number);
        world.reboot();
    }
    let ledger = open(&world, directory.path());
    assert_eq!((ledger.list().len(), in_force(&ledger)), (KEPT, Some(100)));
}

#[test]
fn who_hears_an_error_does_not_find_the_config_in_force_later() {
    use crate::durable::steps;
    for failing in 0.. {
        let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
        let ledger = open(&world, directory.path());
        ledger.accept(acceptance("one", Mode::Auto)).unwrap();
        steps::fail(failing);
        let accepted = ledger.accept(acceptance("two", Mode::Auto)).is_ok();
        let taken = steps::recorded().len();
        let expected = if accepted { 2 } else { 1 };
        assert_eq!(in_force(&ledger), Some(expected), "step {failing} failed");
        let later = open(&world, directory.path());
        assert_eq!(
            in_force(&later),
            Some(expected),
            "step {failing} failed, after reopening the ledger"
        );
        if taken <= failing {
            assert!(accepted && failing > 3, "accepting a config must take more than three steps");
            break;
        }
    }
}

#[test]
fn a_damaged_newest_generation_falls_back_and_is_named() {
    for damage in ["cut", "flip", "empty"] {
        let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
        let ledger = open(&world, directory.path());
        ledger.accept(acceptance("one", Mode::Auto)).unwrap();
        ledger.accept(acceptance("two", Mode::Auto)).unwrap();
        let path = directory.path().join("0000000002.generation");
        let mut bytes = std::fs::read(&path).unwrap();
        match damage {
            "cut" => bytes.truncate(bytes.len() / 2),
            "flip" => *bytes.last_mut().unwrap() ^= 1,
            _ => bytes.clear(),
        }
        durable::replace(&path, &bytes, 0o600).unwrap();
        let ledger = open(&world, directory.path());
        assert_eq!(in_force(&ledger), Some(1), "{damage}");
        assert_eq!(ledger.unreadable().len(), 1, "{damage}");
        // The damaged generation's number is never reused, and a newer generation clears the
        // report.
        assert_eq!(ledger.accept(acceptance("three", Mode::Auto)).unwrap(), 3);
        assert_eq!(ledger.unreadable().len(), 0, "{damage}");
    }
}

#[test]
fn leftovers_of_a_power_cut_are_ignored() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    open(&world, directory.path())
        .accept(acceptance("one", Mode::Auto))
        .unwrap();
    let leftover = directory.path().join(".0000000002.generation.new");
    durable::replace(&leftover, b"half a file", 0o600).unwrap();
    let ledger = open(&world, directory.path());
    assert_eq!(in_force(&ledger), Some(1));
    assert_eq!(ledger.accept(acceptance("two", Mode::Auto)).unwrap(), 2);
    assert!(!leftover.exists());
}

#[test]
fn an_order_to_bootstrap_can_be_called_off_until_it_is_done() {
    let scratch = crate::testing::Scratch::new();
    let ledger = crate::testing::cluster::ledger(scratch.path());
    // Runs twice, because a request whose response was lost is retried.
    for _ in 0..2 {
        ledger.forget_bootstrap().unwrap();
        assert_eq!(ledger.bootstrap_order().unwrap(), None);
    }
    for _ in 0..2 {
        ledger.order_bootstrap("tester").unwrap();
        assert!(ledger.bootstrapping());
        ledger.forget_bootstrap().unwrap();
        assert!(!ledger.bootstrapping());
    }
    ledger.order_bootstrap("tester").unwrap();
    ledger.finish_bootstrap().unwrap();
    ledger.forget_bootstrap().unwrap();
    assert!(
        ledger.bootstrap_order().unwrap().is_some(),
        "a finished bootstrap must stay recorded, to prevent a second cluster"
    );
}

#[test]
fn a_bootstrap_order_is_one_shot() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    assert_eq!(ledger.bootstrap_order().unwrap(), None);
    let id = ledger.order_bootstrap("tester").unwrap();
    assert_eq!(
        open(&world, directory.path())
            .order_bootstrap("again")
            .unwrap(),
        id
    );
    ledger.finish_bootstrap().unwrap();
    let refused = open(&world, directory.path())
        .order_bootstrap("again")
        .unwrap_err();
    assert!(
        matches!(refused, LedgerError::Bootstrapped { .. }),
        "{refused}"
    );
}

/// Writes a generation file in the format that every release has used.
fn store(path: &Path, body: &str) {
    use sha2::{Digest, Sha256};
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(body.as_bytes()));
    let whole = format!("machined-ledger/v1 sha256:{digest}\n{body}");
    durable::replace(path, whole.as_bytes(), 0o600).unwrap();
}

#[test]
fn version_1_on_disk_is_read_for_ever() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let meta = r#"{"number":5,"accepted_ms":1,"by":"x","mode":{"try":{"timeout_ms":1}},"boot_id":"b","boottime_ms":2}"#;
    let path = directory.path().join("0000000005.generation");
    store(&path, &format!("{meta}\n{DOCUMENT}"));
    durable::replace(&path.with_extension("confirmed"), b"", 0o600).unwrap();
    assert_eq!(in_force(&open(&world, directory.path())), Some(5));
}

#[test]
fn a_membership_is_kept_and_read_for_ever() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    assert_eq!(ledger.membership().unwrap(), None);
    let text = r#"{"version":1,"id":"8e9e05c52164694d","initial_cluster":[["cp1","https://192.0.2.1:2380"],["cp2","https://192.0.2.2:2380"]],"voter":false}"#;
    let path = directory.path().join("etcd.membership");
    durable::replace(&path, text.as_bytes(), 0o600).unwrap();
    let kept = ledger.membership().unwrap().unwrap();
    assert_eq!(
        kept.id,
        machine_plan::membership::MemberId(0x8e9e_05c5_2164_694d)
    );
    ledger.keep_membership(&kept).unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
    assert_eq!(
        open(&world, directory.path()).membership().unwrap(),
        Some(kept)
    );
    for damaged in ["", "{}", &text.replace("\"version\":1", "\"version\":2")] {
        durable::replace(&path, damaged.as_bytes(), 0o600).unwrap();
        assert!(ledger.membership().is_err(), "{damaged}");
    }
}

const ON_TMPFS: &str = "MACHINED_TEST_TMPFS";

/// Needs a file system that can fill up, so the test reruns itself in a mount namespace with a
/// small tmpfs. If that is not permitted, the test passes without checking anything.
#[test]
fn a_full_disk_refuses_what_is_new_and_loses_nothing() {
    if let Some(directory) = std::env::var_os(ON_TMPFS) {
        return full_disk(Path::new(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    let script = "mount -t tmpfs -o size=128k none \"$1\" || exit 77
        exec \"$2\" --exact ledger::tests::a_full_disk_refuses_what_is_new_and_loses_nothing";
    let ran = std::process::Command::new("unshare")
        .args(["--mount", "sh", "-c", script, "sh"])
        .arg(directory.path())
        .arg(std::env::current_exe().unwrap())
        .env(ON_TMPFS, directory.path())
        .output();
    match ran {
        Ok(ran) if ran.status.success() => {
            let said = String::from_utf8_lossy(&ran.stdout);
            assert!(said.contains("1 passed"), "{said}");
        }
        Ok(ran) if String::from_utf8_lossy(&ran.stdout).contains("running 1 test") => {
            panic!("{}", String::from_utf8_lossy(&ran.stdout));
        }
        not_permitted => eprintln!("skipped: cannot create a mount namespace: {not_permitted:?}"),
    }
}

fn full_disk(directory: &Path) {
    let world = World::default();
    let ledger = open(&world, directory);
    ledger.accept(acceptance("one", Mode::Auto)).unwrap();
    assert_eq!(ledger.unwritable(), None);
    let filler = directory.join("filler");
    durable::replace(&filler, &[0; 64 << 10], 0o600).unwrap();
    let mut more = 0;
    while durable::replace(&directory.join(format!("more{more}")), &[0; 4096], 0o600).is_ok() {
        more += 1;
    }
    let refused = ledger.accept(acceptance("two", Mode::Auto)).unwrap_err();
    let full = std::io::ErrorKind::StorageFull;
    assert!(
        matches!(&refused, LedgerError::Io { source, .. } if source.kind() == full),
        "{refused:?}"
    );
    assert_eq!(in_force(&ledger), Some(1));
    let failure = ledger.unwritable().unwrap();
    assert!(failure.message.contains("os error 28"), "{failure:?}");
    assert_eq!(failure.kind, std::io::ErrorKind::StorageFull);
    let again = open(&world, directory);
    assert_eq!((in_force(&again), again.unreadable().len()), (Some(1), 0));

    std::fs::remove_file(&filler).unwrap();
    assert_eq!(ledger.unwritable(), None, "the ledger must notice the freed space");
    assert_eq!(ledger.accept(acceptance("two", Mode::Auto)).unwrap(), 2);
    assert_eq!(in_force(&open(&world, directory)), Some(2));
}

#[test]
fn with_every_generation_damaged_nothing_is_in_force_and_nothing_is_overwritten() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    for comment in ["one", "two"] {
        ledger.accept(acceptance(comment, Mode::Auto)).unwrap();
    }
    for number in [1, 2] {
        let path = directory.path().join(format!("{number:010}.generation"));
        durable::replace(&path, b"ruin", 0o600).unwrap();
    }
    let ledger = open(&world, directory.path());
    assert_eq!((in_force(&ledger), ledger.unreadable().len()), (None, 2));
    // After enrolling again, the config gets a new number, and the damaged files are kept for
    // inspection.
    assert_eq!(ledger.accept(acceptance("again", Mode::Auto)).unwrap(), 3);
    assert_eq!(in_force(&ledger), Some(3));
    let ruin = std::fs::read(directory.path().join("0000000002.generation")).unwrap();
    assert_eq!(ruin, b"ruin");
}

#[test]
fn what_was_in_force_before_is_known_with_its_end() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    let earlier = |ledger: &Ledger| -> Vec<(u64, i64, bool)> {
        let all = ledger.earlier().into_iter();
        let since = |one: Earlier| one.until_ms - 1_700_000_000_000;
        all.map(|one| {
            (
                one.entry.generation.number,
                since(one.clone()),
                one.this_boot,
            )
        })
        .collect()
    };
    ledger.accept(acceptance("one", Mode::Auto)).unwrap();
    assert_eq!(earlier(&ledger), []);
    ledger.accept(acceptance("two", Mode::Auto)).unwrap();
    assert_eq!(earlier(&ledger), [(1, 0, true)]);
    world.reboot();
    ledger.accept(acceptance("tried", TRY)).unwrap();
    assert_eq!(earlier(&ledger), [(1, 0, false), (2, 0, true)]);
    world.pass(60_000);
    assert_eq!(in_force(&ledger), Some(2));
    let tried = [(1, 0, false), (2, 0, true), (3, 60_000, true)];
    assert_eq!(earlier(&ledger), tried);
    ledger.accept(acceptance("staged", Mode::Staged)).unwrap();
    assert_eq!(earlier(&ledger), tried, "a staged config is not active yet");
    world.reboot();
    assert_eq!(in_force(&ledger), Some(4));
    assert_eq!(earlier(&ledger).last(), Some(&(2, 0, false)));
    assert!(ledger.earlier().iter().all(|one| one.takes_objects_back));
}

/// Users may depend on objects that an earlier release left in the cluster. Objects are deleted
/// only if a config accepted by this release drops them.
#[test]
fn objects_that_went_out_of_a_config_with_an_earlier_release_stay() {
    let (world, directory) = (World::default(), tempfile::tempdir().unwrap());
    let ledger = open(&world, directory.path());
    for comment in ["one", "two"] {
        ledger.accept(acceptance(comment, Mode::Auto)).unwrap();
    }
    for number in [1, 2] {
        let path = directory.path().join(format!("{number:010}.generation"));
        let text = std::fs::read_to_string(&path).unwrap();
        let (_, body) = text.split_once('\n').unwrap();
        let before = body.replacen(r#","takes_objects_back":true"#, "", 1);
        assert_ne!(before, body);
        store(&path, &before);
    }
    let ledger = open(&world, directory.path());
    ledger.accept(acceptance("three", Mode::Auto)).unwrap();
    let earlier = ledger.earlier().into_iter();
    let earlier: Vec<_> = earlier.map(|one| one.takes_objects_back).collect();
    assert_eq!(earlier, [false, true]);
}
