//! See `ringfort::fuzzing::json`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| ringfort::fuzzing::json(input));
