//! Tests the Kubernetes adapter against a real API server and etcd, and checks the results with
//! upstream kubectl. Each test starts its own control plane.

mod real;

use super::summarize_readyz;

#[test]
fn readyz_summary_lists_only_the_failing_checks() {
    let answer = "[+]ping ok\n[+]log ok\n[-]etcd failed: reason withheld\n\
        [-]poststarthook/rbac/bootstrap-roles failed: reason withheld\nreadyz check failed";
    assert_eq!(
        summarize_readyz(answer),
        "the API server has failing readiness checks: etcd, poststarthook/rbac/bootstrap-roles"
    );
    assert_eq!(summarize_readyz("Unauthorized"), "Unauthorized");
    assert!(summarize_readyz(&"x".repeat(9000)).len() < 400);
}
