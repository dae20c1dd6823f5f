//! The libFuzzer entry point. `FUZZ_TARGET` names the target; `make fuzz` runs them all.
#![no_main]

use maille_controller::fuzz::{TARGETS, Target};
use std::sync::LazyLock;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    let found = TARGETS.iter().find(|(known, _)| *known == name);
    found
        .expect("FUZZ_TARGET must name a target of controller/src/fuzz.rs")
        .1
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET(input));
