//! Tests how rollout gates are parsed and evaluated against Kubernetes objects.

use serde_json::json;

use super::*;

#[test]
fn short_form_and_kubectl_wait_form_parse_to_the_same_gate() {
    let short: RolloutGate =
        "CephCluster.ceph.rook.io/main -n rook -l a=b,c!=d .status.ceph.health=HEALTH_OK"
            .parse()
            .unwrap();
    let parts = |gate: &RolloutGate| {
        [&gate.group, &gate.name, &gate.namespace, &gate.selector].map(|part| part.clone().unwrap())
    };
    assert_eq!(parts(&short), ["ceph.rook.io", "main", "rook", "a=b,c!=d"]);
    let long = "--for=jsonpath='{.status.ceph.health}'=HEALTH_OK --namespace=rook cephcluster.ceph.rook.io main --selector a=b,c!=d";
    let long: RolloutGate = long.parse().unwrap();
    assert_eq!(
        RolloutGate {
            text: short.text.clone(),
            ..long
        },
        short
    );
}

#[test]
fn gate_stays_closed_if_a_field_or_condition_is_missing_or_wrong() {
    let volume = json!({
        "metadata": { "name": "pvc-1" },
        "status": { "robustness": "degraded", "copies": 2, "conditions": [{ "type": "Scheduled", "status": "True" }] },
    });
    for (test, fails) in [
        (
            ".status.robustness=healthy,unknown",
            Some("volumes/pvc-1: .status.robustness is \"degraded\""),
        ),
        (
            ".status.robustness!=degraded,faulted",
            Some("volumes/pvc-1: .status.robustness is \"degraded\""),
        ),
        (".status.robustness!=faulted", None),
        (
            ".status.robustnes!=faulted",
            Some("volumes/pvc-1 has no .status.robustnes"),
        ),
        (
            ".status!=faulted",
            Some("volumes/pvc-1: .status is not a single string, number or boolean"),
        ),
        ("status.copies==2", None),
        ("condition=scheduled", None),
        (
            "condition=Scheduled=false",
            Some("volumes/pvc-1: condition Scheduled is \"True\""),
        ),
        (
            "condition=Ready=False",
            Some("volumes/pvc-1 has no condition Ready"),
        ),
    ] {
        let reason = match state(&format!("volumes {test}"), std::slice::from_ref(&volume)) {
            GateState::Closed(reason) => Some(reason),
            _ => None,
        };
        assert_eq!(reason.as_deref(), fails, "{test}");
    }
}

#[test]
fn gate_parse_errors_name_the_problem() {
    for (text, expected) in [
        ("", "one Kubernetes resource"),
        ("volumes", "no condition or field test"),
        ("volumes .a=b .c=d", "may be given only once"),
        ("volumes .a=b -n", "requires a value"),
        ("volumes .a=b --timeout=5m", "unknown gate option"),
        ("volumes .a=", "has no value to compare with"),
        ("volumes --for=.a", "has no value to compare with"),
        ("volumes .a[1:2].b=c", "is not a valid field path"),
        ("volumes .a..b=c", "is not a valid field path"),
        ("volumes --none=false .a=b", "unknown gate option"),
        ("volumes -n ../x .a=b", "not a valid Kubernetes name"),
        ("volumes/ .a=b", "not a valid Kubernetes name"),
        ("Secrets/key .data.key=x", "Secrets"),
    ] {
        let error = text.parse::<RolloutGate>().unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

fn state(gate: &str, objects: &[Value]) -> GateState {
    let (gate, mut tally): (RolloutGate, _) = (gate.parse().unwrap(), GateObjectCounts::default());
    assert_eq!(
        gate.to_string().parse().as_ref(),
        Ok(&gate),
        "a stored gate must parse back to the same gate"
    );
    for object in objects {
        gate.tally_object(object, &mut tally);
    }
    gate.state_from_tally(tally)
}

fn is_open(gate: &str, objects: &[Value]) -> bool {
    matches!(state(gate, objects), GateState::Open(_))
}

fn with_status(status: Value) -> Value {
    json!({"metadata": {"name": "x", "generation": 2, "labels": {"app.kubernetes.io/name": "pg"}}, "status": status})
}

#[test]
fn quoted_gate_value_may_contain_spaces_and_commas() {
    let phase = |phase| [with_status(json!({ "phase": phase }))];
    for gate in [
        "cluster/pg -n db --for=jsonpath='{.status.phase}'='Cluster in healthy state'",
        "clusters.postgresql.cnpg.io .status.phase=\"Cluster in healthy state\"",
    ] {
        assert!(is_open(gate, &phase("Cluster in healthy state")), "{gate}");
        assert!(!is_open(gate, &phase("Cluster")), "{gate}");
    }
    assert!(is_open(
        "c .status.phase='Up, in sync'",
        &phase("Up, in sync")
    ));
    assert!(!is_open(
        "c .status.phase!='degraded, faulted'",
        &phase("faulted")
    ));
}

#[test]
fn kubectls_jsonpath_forms_are_evaluated() {
    let conditions =
        json!([{"type": "Ready", "status": "True"}, {"type": "Synced", "status": "False"}]);
    let object = [with_status(json!({ "conditions": conditions }))];
    for (test, open) in [
        (
            r#"'{.status.conditions[?(@.type=="Ready")].status}'=True"#,
            true,
        ),
        (
            r#"'{.status.conditions[?(@.type == "Synced")].status}=True'"#,
            false,
        ),
        (
            r#"'{.status.conditions[?(@.type=="Redy")].status}'!=False"#,
            false,
        ),
        ("'{.status.conditions[0].status}'=True", true),
        ("'{.status.conditions[-1].status}'=True", false),
        ("'{.status.conditions[-3].status}'=True", false),
        ("'{.status.conditions[*].status}'=True", false),
        (r"'{.metadata.labels.app\.kubernetes\.io/name}'=pg", true),
        ("'{.status.conditions}'", true),
        ("'{.status.loadBalancer.ingress}'", false),
    ] {
        assert_eq!(
            is_open(&format!("x --for=jsonpath={test}"), &object),
            open,
            "{test}"
        );
    }
}

#[test]
fn condition_with_stale_observed_generation_keeps_the_gate_closed() {
    let ready =
        |observed: u8| json!([{"type": "Ready", "status": "True", "observedGeneration": observed}]);
    let stale_status =
        json!({"observedGeneration": 1, "conditions": [{"type": "Ready", "status": "True"}]});
    assert!(is_open(
        "x condition=Ready",
        &[with_status(json!({"conditions": ready(2)}))]
    ));
    assert!(!is_open(
        "x condition=Ready",
        &[with_status(json!({"conditions": ready(1)}))]
    ));
    assert!(!is_open("x condition=Ready", &[with_status(stale_status)]));
}

#[test]
fn where_filter_limits_the_checked_objects_and_a_typo_in_it_does_not_open_the_gate() {
    let volume = |state, robustness| with_status(json!({"state": state, "robustness": robustness}));
    let healthy = [volume("attached", "healthy"), volume("detached", "unknown")];
    let gate = "volumes --where .status.state=attached .status.robustness=healthy";
    assert_eq!(
        state(gate, &healthy),
        GateState::Open("objects checked: 1; .status.robustness is \"healthy\"".to_owned())
    );
    assert!(!is_open(gate, &[volume("attached", "degraded")]));
    assert!(!is_open(&gate.replace("state=", "stat="), &healthy));
    assert_eq!(
        state(&gate.replace("attached", "atached"), &healthy),
        GateState::NoObjects
    );
}

#[test]
fn only_none_and_delete_gates_are_open_without_matching_objects() {
    let pod = |phase| [with_status(json!({ "phase": phase }))];
    let gate = "pods -l job=backup --none .status.phase=Running";
    assert!(is_open(gate, &[]) && is_open(gate, &pod("Succeeded")));
    assert!(!is_open(gate, &pod("Running")));
    assert!(!is_open(&gate.replace("phase", "phaze"), &pod("Succeeded")));
    assert_eq!(
        state("pods .status.phase!=Running", &[]),
        GateState::NoObjects
    );
    assert!(is_open("pod/x --for=delete", &[]) && !is_open("pod/x --for=delete", &pod("Running")));
    assert!(!is_open("pod/x --for=create", &[]) && is_open("pod/x --for=create", &pod("Running")));
}

#[test]
fn not_equal_gate_with_pipes_wildcards_or_regex_parses_but_gets_a_mistake_hint() {
    for (test, hint) in [
        (
            r#"status.state!="attached"||status.robustness=="healthy""#,
            "--where",
        ),
        (".status.robustness!=degraded|faulted", "!=degraded,faulted"),
        (
            ".status.robustness!=degr*",
            "wildcards and regular expressions",
        ),
        (
            ".status.robustness!=~degraded",
            "wildcards and regular expressions",
        ),
    ] {
        let gate: RolloutGate = format!("volumes.longhorn.io {test}").parse().unwrap();
        assert!(
            gate.describe_always_open_mistake().unwrap().contains(hint),
            "{test}"
        );
    }
    assert_eq!(
        "v .a!=degraded,faulted"
            .parse::<RolloutGate>()
            .unwrap()
            .describe_always_open_mistake(),
        None
    );
}

#[test]
fn only_syntax_unknown_to_older_agents_is_marked_extended() {
    for (text, extended) in [
        ("volumes -n a -l b=c .status.x!=d,e", false),
        ("volumes --for=jsonpath='{.status.x}'=\"d\"", false),
        ("'volumes condition=Ready'", false),
        ("volumes .x=it's", false),
        ("volumes .x='a b'", true),
        ("volumes .x[0]=a", true),
        ("volumes --where .x=a .y=b", true),
        ("volumes --none .x=a", true),
        ("volumes --field-selector a=b .x=a", true),
        ("volumes --for=create", true),
        ("volumes --for=jsonpath={.x}", true),
    ] {
        assert_eq!(
            text.parse::<RolloutGate>().unwrap().uses_extended_syntax(),
            extended,
            "{text}"
        );
    }
}

#[test]
fn value_in_typographic_quotes_is_refused_but_a_stored_gate_still_parses() {
    for text in [
        "volumes .status.robustness!=“degraded”",
        "pods --none .status.phase=Pending,‘Running’",
        "pods --where .status.phase=„Running“ condition=Ready",
    ] {
        let gate: RolloutGate = text.parse().unwrap();
        let mistake = gate.describe_always_open_mistake().unwrap();
        assert!(mistake.contains("typographic quotes"), "{mistake}");
    }
}
