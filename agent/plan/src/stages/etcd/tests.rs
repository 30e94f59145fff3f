use std::time::Duration;

use super::*;
use crate::desired::Desired;
use crate::facts::HostFacts;
use crate::membership::MemberId;
use crate::observed::Observed;
use crate::stages::etcd_bootstrap::OLD;
use crate::stages::etcd_order::LISTENS;
use crate::stages::{Stage, verdict};

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const OWN: &str = "https://192.0.2.9:2380";

fn desired(joined: Option<&Membership>) -> Desired {
    desired_at("192.0.2.9", joined)
}

pub(in crate::stages) fn desired_at(address: &str, joined: Option<&Membership>) -> Desired {
    let document = DOCUMENT.replace("hostname: w1", "hostname: own");
    let bundle = machine_config::read(document.as_bytes()).unwrap();
    let address = address.parse().unwrap();
    let facts = HostFacts::at(address);
    Desired::new(
        &bundle.config,
        &bundle.secrets.unwrap(),
        &facts,
        None,
        joined,
    )
}

/// "id name url state": `state` is how far its log is, `-` for silence, and `l` before it for a
/// learner.
pub(in crate::stages) fn members(rows: &[&str]) -> Vec<Member> {
    let member = |row: &&str| {
        let words: Vec<_> = row.split(' ').collect();
        let state = words[3].trim_start_matches('l');
        Member {
            id: words[0].parse().unwrap(),
            name: words[1].trim_matches('_').to_owned(),
            peer_urls: vec![match words[2] {
                "own" => OWN.to_owned(),
                host => format!("https://{host}:2380"),
            }],
            learner: words[3].starts_with('l'),
            leader: false,
            applied: match state.parse() {
                Ok(index) => Probe::Seen(index),
                Err(_) => Probe::Unreadable("silent".to_owned()),
            },
        }
    };
    rows.iter().map(member).collect()
}

pub(in crate::stages) fn said(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Act { actions } => actions
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", "),
        Verdict::Blocked {
            reason, next_step, ..
        } => {
            format!("{reason} / {}", next_step.as_deref().unwrap_or_default())
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn a_machine_without_data_finds_its_place() {
    for (rows, expected) in [
        (&["a cp1 a 100"][..], "add etcd member own as a learner"),
        // One after the other.
        (
            &["a cp1 a 100", "b _ b l-"],
            "waits until https://b:2380 has its vote",
        ),
        (
            &["a cp1 a 100", "b cp2 b l9"],
            "waits until cp2 has its vote",
        ),
        // Cut short between the cluster's answer and the ledger, or begun and lost before its name was
        // heard: it is never begun again.
        (
            &["a cp1 a 100", "b _ own l-"],
            "remove etcd member https://192.0.2.9:2380 (b): this machine does not remember it",
        ),
        // It was a member, and its data is gone.
        (
            &["a cp1 a 100", "b cp2 b 100", "c own own -"],
            "remove etcd member own (c): its data is gone",
        ),
        (
            &["a cp1 a 100", "c own own l-"],
            "remove etcd member own (c): its data is gone",
        ),
        // By another address, or another machine: nobody is taken out by a guess.
        (
            &["a cp1 a 100", "b cp2 b 100", "c own c -"],
            "a machine of the name own at https://c:2380 is a member and does not answer / \
             if that was this machine: machinectl etcd remove c",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c own c 100"],
            "a machine of the name own at https://c:2380 is a member and answers / \
             give this machine another hostname",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c cp3 own -"],
            "this machine's address https://192.0.2.9:2380 is that of member cp3 / \
             if cp3 is gone: machinectl etcd remove c",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c own own 100"],
            "etcd answers here though its data directory is empty / reboot",
        ),
        // Nothing that could cost the quorum, with the numbers.
        (
            &["a cp1 a 100", "b cp2 b -", "c own own -"],
            "this machine's former member cannot be removed: of 3 voters 1 answer, and without 2 \
             nothing can be changed / bring",
        ),
        (
            &["c own own -"],
            "this machine's former member cannot be removed: of 1 voters 0 answer",
        ),
        (
            &["a cp1 a 100", "b cp2 b -", "c cp3 c -"],
            "joins when more members answer: only 1 of 3 voters answer, and with one more 3",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c cp3 c -"],
            "joins when more members answer: only 2 of 3 voters answer, and with one more 3",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100"],
            "add etcd member own as a learner",
        ),
    ] {
        let mut observed = Observed::default();
        observed.etcd.members = Probe::Seen(members(rows));
        let verdict = verdict(Stage::Etcd, &desired(None), &observed, 0).unwrap();
        let said = said(&verdict);
        assert!(said.starts_with(expected), "{rows:?}: {said}");
    }
}

#[test]
fn an_old_order_to_bootstrap_begins_no_second_cluster() {
    let desired = desired(None);
    let manifest = desired.etcd.start.as_ref().unwrap();
    let mut observed = Observed::default();
    observed.orders.bootstrap_ordered = true;
    let plan = |observed: &Observed| said(&verdict(Stage::Etcd, &desired, observed, 0).unwrap());
    assert_eq!(plan(&observed), format!("write {}", manifest.path));
    // Given days ago: whoever has begun since may only be starting, too.
    let late = |up: Duration| {
        let mut observed = observed.clone();
        observed.orders.bootstrap_since = 1000;
        observed.orders.bootstrap_earlier = true;
        observed.host.up = up;
        said(
            &verdict(
                Stage::Etcd,
                &desired,
                &observed,
                1000 + OLD.as_secs().cast_signed(),
            )
            .unwrap(),
        )
    };
    assert!(
        late(LISTENS - Duration::from_secs(1))
            .starts_with("this machine was told to bootstrap long ago")
    );
    assert_eq!(late(LISTENS), format!("write {}", manifest.path));
    observed.etcd.begun_elsewhere = Some("cp2".to_owned());
    let blocked = plan(&observed);
    let expected = "this machine was told to bootstrap the cluster, and cp2 has begun it meanwhile / \
                    machinectl etcd join -n own";
    assert!(blocked.starts_with(expected), "{blocked}");
    // It was about to begin all the same.
    let seen = crate::observed::FileSeen {
        digest: manifest.digest(),
        mode: manifest.mode,
    };
    let there = (manifest.path.clone(), Probe::Seen(seen));
    observed.host.files = [there].into();
    assert_eq!(plan(&observed), format!("remove {}", manifest.path));
    // Called off at the last moment.
    observed.orders.bootstrap_ordered = false;
    assert_eq!(plan(&observed), format!("remove {}", manifest.path));
    // What has begun is what it is.
    observed.etcd.data = Probe::Seen(());
    assert_eq!(plan(&observed), "Settled");
}

#[test]
fn alarms_of_who_is_gone_are_taken_back() {
    let mut observed = Observed::default();
    observed.etcd.members = Probe::Seen(members(&["a cp1 a 100", "b own own 100"]));
    observed.etcd.alarms_left = vec![(MemberId(7), "NOSPACE".to_owned())];
    let verdict = verdict(Stage::Members, &desired(None), &observed, 0).unwrap();
    let expected = "take back alarm NOSPACE of 7: it is no member any more";
    assert_eq!(said(&verdict), expected);
}

#[test]
fn a_member_begins_as_it_was_added_and_is_promoted_once_it_has_caught_up() {
    let added = members(&["a cp1 a 100", "b _ own l-"]);
    let joined = Membership::of(&added, MemberId(0xb), "own", false).added_in("now");
    let desired = desired(Some(&joined));
    let manifest = desired.etcd.start.clone().unwrap();
    let told = format!("--initial-cluster=cp1=https://a:2380,own={OWN}");
    assert!(manifest.content.expose().contains(&told));
    assert!(
        manifest
            .content
            .expose()
            .contains("--initial-cluster-state=existing")
    );
    let seen = crate::observed::FileSeen {
        digest: manifest.digest(),
        mode: manifest.mode,
    };
    let there = Probe::Seen(seen);
    for boot in ["before", ""] {
        let mut observed = Observed::default();
        observed.host.boot = boot.to_owned();
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.members = Probe::Seen(added.clone());
        let said = said(&verdict(Stage::Etcd, &desired, &observed, 0).unwrap());
        let expected =
            "remove etcd member https://192.0.2.9:2380 (b): it was added in another boot";
        assert_eq!(said, expected);
    }
    for (data, written, rows, expected) in [
        (
            false,
            false,
            &["a cp1 a 100", "b _ own l-"][..],
            "write /etc/kubernetes",
        ),
        (
            false,
            true,
            &["a cp1 a 100", "b _ own l-"],
            "etcd starts as a learner",
        ),
        // The members are others by now: etcd would not begin.
        (
            false,
            true,
            &["a cp1 a 100", "d cp2 d 100", "b _ own l-"],
            "remember etcd member b as a learner",
        ),
        // Taken out before it began: it is added anew.
        (
            false,
            true,
            &["a cp1 a 100"],
            "add etcd member own as a learner",
        ),
        // Its data went after it had begun.
        (
            false,
            true,
            &["a cp1 a 100", "b own own l-"],
            "remove etcd member own (b)",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own l89"],
            "etcd catches up",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own l-"],
            "etcd catches up",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own l90"],
            "promote etcd member own (b)",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own 90"],
            "remember etcd member b as a voter",
        ),
        (
            true,
            true,
            &["a cp1 a 100"],
            "the cluster does not have this machine's member b any more / machinectl etcd leave --discard",
        ),
    ] {
        let file = if written {
            there.clone()
        } else {
            Probe::Absent
        };
        let mut observed = Observed::default();
        observed.etcd.data = if data { Probe::Seen(()) } else { Probe::Absent };
        observed.host.boot = "now".to_owned();
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.members = Probe::Seen(members(rows));
        observed.host.files = [(manifest.path.clone(), file)].into();
        let verdict = verdict(Stage::Etcd, &desired, &observed, 0).unwrap();
        if let Verdict::Act { actions } = &verdict
            && let [Action::KeepMembership { membership }] = actions.as_slice()
        {
            let boot = (!membership.voter).then(|| "now".to_owned());
            assert_eq!(membership.boot, boot, "{rows:?}");
        }
        let said = said(&verdict);
        assert!(said.starts_with(expected), "{rows:?}: {said}");
    }
}

#[test]
fn once_it_has_begun_it_is_told_nothing_that_could_begin_again() {
    let desired = desired(None);
    let [first, begun] = desired.etcd.begun.as_slice() else {
        panic!("{:?}", desired.etcd.begun)
    };
    assert_eq!(Some(first), desired.etcd.start.as_ref());
    let text = begun.content.expose();
    assert!(text.contains("--initial-cluster-state=existing"));
    assert!(text.contains(&format!("--initial-cluster=own={OWN}\n")));
    let seen = |digest: String| {
        Probe::Seen(crate::observed::FileSeen {
            digest,
            mode: first.mode,
        })
    };
    let three = ["a own own 100", "b cp2 b 100", "c cp3 c -"];
    for (file, rows, expected) in [
        // The boot in which it was the first: left as it is.
        (
            seen(first.digest()),
            &three[..1],
            "remember etcd member a as a voter",
        ),
        (seen(first.digest()), &[], "Settled"),
        // Each later one.
        (
            Probe::Absent,
            &three[..1],
            "write /etc/kubernetes/manifests/etcd.yaml",
        ),
        (
            Probe::Absent,
            &three,
            "write /etc/kubernetes/manifests/etcd.yaml",
        ),
        // Other arguments.
        (
            seen("other".to_owned()),
            &three[..1],
            "write /etc/kubernetes/manifests/etcd.yaml",
        ),
        // Either of two is the quorum: it waits only for both to answer, and for its turn.
        (
            seen("other".to_owned()),
            &["a own own 100", "b cp2 b 100"],
            "take the maintenance lock, to restart etcd",
        ),
        (
            seen("other".to_owned()),
            &["a own own 100", "b cp2 b -"],
            "remember etcd member a as a voter",
        ),
        // Not while the others cannot do without it; who it is is remembered meanwhile.
        (
            seen("other".to_owned()),
            &three,
            "remember etcd member a as a voter",
        ),
    ] {
        let mut observed = Observed::default();
        observed.etcd.data = Probe::Seen(());
        observed.etcd.members = match rows {
            [] => Probe::Unreadable("it does not serve yet".to_owned()),
            rows => Probe::Seen(members(rows)),
        };
        observed.host.files = [(first.path.clone(), file)].into();
        let verdict = verdict(Stage::Etcd, &desired, &observed, 0).unwrap();
        let said = said(&verdict);
        assert!(said.starts_with(expected), "{rows:?}: {said}");
        if let Verdict::Act { actions } = &verdict
            && let [Action::WriteFile { file }] = actions.as_slice()
        {
            assert_eq!(file, begun);
        }
    }
    let joined = Membership::of(&members(&three), MemberId(0xa), "own", true);
    let mut observed = Observed::default();
    observed.etcd.data = Probe::Seen(());
    observed.etcd.membership = Probe::Seen(joined);
    observed.etcd.members = Probe::Seen(members(&three));
    observed.host.files = [(first.path.clone(), seen("other".to_owned()))].into();
    let verdict = verdict(Stage::Etcd, &desired, &observed, 0).unwrap();
    let refused = "etcd is not restarted with what is new: without own only 1 of etcd's 3 voters";
    assert!(said(&verdict).contains(refused), "{}", said(&verdict));
}

#[test]
fn another_machines_learner_is_helped_by_whoever_has_a_vote() {
    for (rows, expected) in [
        (&["a own own 100"][..], "Settled"),
        (
            &["a own own 100", "b _ b l-"],
            "https://b:2380 is a learner of etcd",
        ),
        (
            &["a own own 100", "b cp2 b l95"],
            "promote etcd member cp2 (b)",
        ),
        // Its own is the stage before's.
        (&["a cp1 a 100", "b own own l95"], "Settled"),
    ] {
        let mut observed = Observed::default();
        observed.etcd.members = Probe::Seen(members(rows));
        let verdict = verdict(Stage::Members, &desired(None), &observed, 0).unwrap();
        let said = said(&verdict);
        assert!(said.starts_with(expected), "{rows:?}: {said}");
    }
}

#[test]
fn a_member_that_was_added_twice_is_known_by_its_name_and_address() {
    let added = members(&["a cp1 a 100", "b _ own l-"]);
    let remembered = |voter| Membership::of(&added, MemberId(0xb), "own", voter);
    let says = |joined: Membership, rows: &[&str]| {
        let desired = desired(Some(&joined));
        let manifest = desired.etcd.start.as_ref().unwrap();
        let there = crate::observed::FileSeen {
            digest: manifest.digest(),
            mode: manifest.mode,
        };
        let mut observed = Observed::default();
        observed.host.files = [(manifest.path.clone(), Probe::Seen(there))].into();
        observed.etcd.data = Probe::Seen(());
        observed.etcd.membership = Probe::Seen(joined);
        observed.etcd.members = Probe::Seen(members(rows));
        said(&verdict(Stage::Etcd, &desired, &observed, 0).unwrap())
    };
    for (state, expected) in [("90", "as a voter"), ("l90", "as a learner")] {
        let rows = ["a cp1 a 100".to_owned(), format!("c own own {state}")];
        let rows = rows.each_ref().map(String::as_str);
        let remember = format!("remember etcd member c {expected}");
        assert_eq!(says(remembered(false), &rows), remember);
        // Who knew of its vote was taken out with it: its data is of nobody.
        let gone = "the cluster does not have this machine's member b any more";
        assert!(says(remembered(true), &rows).starts_with(gone));
    }
    // Nobody has begun there, or somebody else.
    for other in ["c _ own l-", "c cp2 own 90", "c own b 90"] {
        let gone = "the cluster does not have this machine's member b any more";
        let said = says(remembered(false), &["a cp1 a 100", other]);
        assert!(said.starts_with(gone), "{other}: {said}");
    }
}
