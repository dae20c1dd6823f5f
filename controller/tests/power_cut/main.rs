//! Power loss test: checks that the store keeps all acknowledged writes when its disk image is
//! copied mid-write.
//!
//! A child process writes to the store on ext4 in a loop image and reports each acknowledgement. At
//! a random moment the child is frozen and the mounted image is copied. The copy has what reached
//! the block device, and nothing from the page cache. The test mounts the copy (ext4 replays its
//! journal), opens the store and verifies every acknowledged write. Volatile device caches and torn
//! sectors are not modelled.
//!
//! The child is this binary. `POWER_CUT_SEED` repeats a run's random choices.

#![allow(unreachable_pub)]

mod content;
mod cut;
mod image;
mod fault;
mod expected;
mod writer;

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{bail, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;

use cut::{Outcome, StoreUnderTest};
use fault::SyncFault;
use image::ImageDir;

/// Stores to test. Each is cut several times, because a recovered store must survive the next cut.
const STORES: usize = 10;
const CUTS_PER_STORE: usize = 3;
/// Cuts within which a missing sync must be detected.
const FAULT_CUTS: usize = 8;

const CASES: [(&str, SyncFault); 3] = [
    ("power_cuts_lose_no_acknowledged_write", SyncFault::None),
    ("a_missing_log_sync_is_detected", SyncFault::Log),
    ("a_missing_table_sync_is_detected", SyncFault::Tables),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments
        .first()
        .is_some_and(|first| first == writer::WRITER)
    {
        return writer::run(&arguments[1..]);
    }
    let is_listing = arguments.iter().any(|argument| argument == "--list");
    let filters: Vec<&String> = arguments
        .iter()
        .filter(|argument| !argument.starts_with('-'))
        .collect();
    let mut failed = 0;
    for (name, fault) in CASES {
        if !filters.is_empty() && !filters.iter().any(|filter| name.contains(*filter)) {
            continue;
        }
        if is_listing {
            println!("{name}: test");
            continue;
        }
        let started = Instant::now();
        let outcome = run(fault);
        let elapsed = started.elapsed().as_secs_f32();
        match outcome {
            Ok(summary) => println!("test {name} ... ok ({elapsed:.0} s): {summary}"),
            Err(failure) => {
                println!("test {name} ... FAILED ({elapsed:.0} s): {failure:#}");
                failed += 1;
            }
        }
    }
    ExitCode::from(u8::from(failed > 0))
}

fn run(fault: SyncFault) -> anyhow::Result<String> {
    let images = match ImageDir::open() {
        Ok(images) => images,
        Err(reason) => {
            ensure!(
                std::env::var("CI").as_deref() != Ok("true"),
                "this test is required in CI: {reason:#}"
            );
            return Ok(format!("SKIPPED: {reason:#}"));
        }
    };
    let seed = std::env::var("POWER_CUT_SEED")
        .ok()
        .and_then(|text| text.parse().ok());
    let seed = seed.unwrap_or_else(rand::random);
    eprintln!("POWER_CUT_SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    match fault {
        SyncFault::None => check_durability(&images, &mut rng),
        SyncFault::Log | SyncFault::Tables => detect_fault(&images, &mut rng, fault),
    }
}

fn check_durability(images: &ImageDir, rng: &mut StdRng) -> anyhow::Result<String> {
    let (mut cuts, mut acknowledged) = (0, 0);
    for _ in 0..STORES {
        let mut store = StoreUnderTest::new(images, SyncFault::None)?;
        for _ in 0..CUTS_PER_STORE {
            let outcome = store.cut(rng)?;
            cuts += 1;
            match outcome {
                Outcome::Intact { promises } => acknowledged += promises,
                Outcome::Violated(violations) => bail!("cut {cuts}: {}", violations.join("; ")),
            }
        }
    }
    Ok(format!(
        "{cuts} cuts, {acknowledged} acknowledged, none lost, every store opened"
    ))
}

fn detect_fault(images: &ImageDir, rng: &mut StdRng, fault: SyncFault) -> anyhow::Result<String> {
    for cut in 1..=FAULT_CUTS {
        let outcome = StoreUnderTest::new(images, fault)?.cut(rng)?;
        if let Outcome::Violated(violations) = outcome {
            return Ok(format!("found at cut {cut}: {}", violations.join("; ")));
        }
    }
    bail!("the fault was not detected in {FAULT_CUTS} cuts")
}
