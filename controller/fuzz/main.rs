//! Fuzzes the manifest reader. `make fuzz` runs it.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    maille_controller::read_bytes(input);
});
