//! Tests detecting kube-proxy's nftables rules, and removing them with a real kube-proxy. Run it
//! with `just adapters`.

use std::process::Command;

use super::*;
use crate::testing::control_plane::kubernetes_program;
use crate::testing::space::NetNamespace;

#[test]
fn only_kube_proxy_rules_are_detected_and_its_cleanup_removes_them() {
    let space = NetNamespace::new();
    let detected_in = |rules: &str| {
        space.load(&format!("flush ruleset\n{rules}")).unwrap();
        space.run(|| has_rules().unwrap())
    };
    assert!(!detected_in(""));
    // kubelet's chains, more than fit in one netlink response, and a chain with kube-proxy's name
    // in another table.
    let many: String = (0..3000)
        .map(|number| format!("add chain ip nat KUBE-KUBELET-{number}\n"))
        .collect();
    let others =
        format!("add table ip nat\n{many}add table ip other\nadd chain ip other KUBE-SERVICES\n");
    assert!(!detected_in(&others));
    assert!(detected_in(&format!(
        "{others}add chain ip nat KUBE-SERVICES\n"
    )));
    assert!(detected_in(
        "add table ip6 nat\nadd chain ip6 nat KUBE-SERVICES\n"
    ));
    assert!(detected_in(
        "add table ip kube-proxy\nadd chain ip kube-proxy services\n"
    ));
    // The same command as in `machined-proxy-cleanup.service`.
    let cleaned = space.run(|| {
        let mut program = Command::new(kubernetes_program(KUBE_PROXY));
        program.arg("--cleanup").output().unwrap()
    });
    let why = String::from_utf8_lossy(&cleaned.stderr).into_owned();
    assert!(cleaned.status.success(), "{why}");
    assert!(!space.run(|| has_rules().unwrap()), "{why}");
}
