//! Runs the Kubernetes conformance tests that need no running pods, on three control planes behind
//! a load balancer.

use qemu_tests::TestDir;
use qemu_tests::conformance::{Results, Suite, on_containers};

#[test]
fn api_conformance_tests_pass_on_three_control_planes() -> anyhow::Result<()> {
    let (suite, test_dir) = (Suite::load()?, TestDir::new("api-results")?);
    let (tests, results) = (suite.without_pods()?, Results::open(test_dir.path())?);
    on_containers(&["cp1", "cp2", "cp3"], &suite, &tests, &results)?;
    test_dir.done();
    Ok(())
}
