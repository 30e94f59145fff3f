//! Runs the Kubernetes conformance tests that need no running pods, on three control planes behind
//! a load balancer.

use qemu_tests::Workshop;
use qemu_tests::conformance::{Results, Suite, on_namespaces};

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");

#[test]
fn conformance_tests_of_the_api_pass() -> anyhow::Result<()> {
    let (suite, shop) = (Suite::built()?, Workshop::new("api-results")?);
    let (tests, results) = (suite.without_pods()?, Results::at(shop.path())?);
    on_namespaces(DOUBLE, &["cp1", "cp2", "cp3"], &suite, &tests, &results)?;
    shop.done();
    Ok(())
}
