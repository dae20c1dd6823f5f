//! Fuzzes the template renderer. `make fuzz` runs it.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    cli_charts::render_template(input).ok();
});
