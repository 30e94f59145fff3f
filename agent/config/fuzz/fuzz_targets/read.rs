//! Checks that no input makes the config parser panic. Run it with `cargo +nightly fuzz run read --
//! -max_len=65536`, preferably seeded with the corpus in `../tests/documents`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    match machine_config::parse_and_validate(bytes) {
        Ok(bundle) => drop(bundle.redacted_yaml()),
        Err(problems) => assert!(problems.len() > 0 && !problems.to_string().is_empty()),
    }
    let _ = machine_config::parse_secrets_file(bytes);
});
