//! Checks that no input makes the config parser panic. Run it with `.ci/just fuzz`.
#![no_main]

mod parsers;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| parsers::check(bytes));
