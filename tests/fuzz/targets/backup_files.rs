//! Runs the fuzz target of the same name in `src/fuzz/`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| durahub::fuzz::backup_files(input));
