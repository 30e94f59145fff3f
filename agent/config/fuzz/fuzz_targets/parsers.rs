//! The checks that the fuzzer makes for each input. The `hostile` test includes this file too, so
//! that CI compiles and runs the checks without a nightly compiler.

/// Panics if a parser panics on `bytes`, or if the config parser rejects them without a message.
pub fn check(bytes: &[u8]) {
    match machine_config::parse_and_validate(bytes) {
        Ok(bundle) => drop(bundle.redacted_yaml()),
        Err(problems) => assert!(problems.len() > 0 && !problems.to_string().is_empty()),
    }
    let _ = machine_config::parse_secrets_file(bytes);
    let _ = machine_config::SeedNetwork::validate(bytes);
}
