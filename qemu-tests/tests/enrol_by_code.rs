//! Tests enrolment of a machine without a trust anchor. The only way in is the code on its
//! console, which is bound to the connection.

use anyhow::{Context, ensure};
use qemu_tests::{Image, Machine, Spec, TestDir, gen_config, machinectl, machinectl_fails};

#[test]
fn enrolment_needs_the_console_code_and_the_code_works_once() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("enrol-by-code")?);
    let home = test_dir.path();
    let args = ["--name", "demo", "--endpoint", "10.0.2.15:6443"];
    gen_config(
        home,
        "demo",
        &[&args[..], &["--control-planes", "cp1"]].concat(),
    )?;
    let config = home.join("demo/cp1.yaml").display().to_string();
    let spec = Spec {
        name: "cp1".to_owned(),
        ..Spec::default()
    };
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    let code = machine.enrolment_code(120)?;
    let node = format!("cp1={}", machine.api);

    let apply = |code: &str| {
        ["apply-config", "-n", &node, "-f", &config, "--code", code].map(str::to_owned)
    };
    let command_line = |args: &[String]| {
        args.iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(" ")
    };
    // A well-formed code that belongs to another machine.
    let wrong = machine_pki::code::EnrolmentCode::generate()?.to_string();
    let wrong = apply(&wrong);
    let refused = machinectl_fails(home, &wrong.each_ref().map(String::as_str), 60)
        .with_context(|| command_line(&wrong))?;
    ensure!(
        refused.stderr.contains("code"),
        "the error does not mention the code: {}",
        refused.stderr
    );
    let right = apply(&code);
    machinectl(home, &right.each_ref().map(String::as_str), 60)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        60,
    )?;
    // The code works only once.
    machinectl_fails(home, &right.each_ref().map(String::as_str), 60)?;
    let status = machinectl(home, &["status", "-n", &node], 60)?;
    ensure!(status.contains("controlplane"), "{status}");
    test_dir.done();
    Ok(())
}
