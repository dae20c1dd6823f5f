//! Fuzzes the manifest reader. `make fuzz` runs it.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    controller_model::manifest::read_bytes(input);
});
