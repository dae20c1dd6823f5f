//! Controllers are killed, and what was acknowledged is looked for: `kill -9` at random under many writers, on real disks.
//!
//! This program is also the controller that it kills: started as `kills controller …` it runs the product's own `app` over the engine of a
//! variant. Without arguments it runs every case; a word runs the cases that have it in their name. `KILLS_SEED` repeats a run's choices,
//! `KILLS_ROUNDS` and `KILLS_WRITES` change the length of the long case, and `KILLS_VARIANT=early-flush` makes it fail.

#![allow(unreachable_pub)]

mod admin;
mod case;
mod cluster;
mod early_log;
mod evidence;
mod variant;
mod writers;

use std::process::ExitCode;
use std::time::Instant;

use case::Case;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments
        .first()
        .is_some_and(|first| first == variant::CONTROLLER)
    {
        return variant::run_controller(&arguments[1..]);
    }
    let is_listing = arguments.iter().any(|argument| argument == "--list");
    let filters: Vec<&String> = arguments
        .iter()
        .filter(|argument| !argument.starts_with('-'))
        .collect();
    let is_selected = |case: &Case| {
        filters.is_empty() || filters.iter().any(|filter| case.name().contains(*filter))
    };
    let selected = Case::ALL.into_iter().filter(is_selected);
    if is_listing {
        selected.for_each(|case| println!("{}: test", case.name()));
        return ExitCode::SUCCESS;
    }
    // Those that must find a flaw have slow disks, and wait for most of their time: they do it at the same time. The long one takes the whole machine.
    let (long, faulty): (Vec<Case>, Vec<Case>) = selected.partition(|case| *case == Case::NoLoss);
    let passed = [long, faulty].map(run_concurrently);
    ExitCode::from(u8::from(passed.contains(&false)))
}

/// Runs cases at the same time, each on a thread of its own; answers whether all have passed.
fn run_concurrently(cases: Vec<Case>) -> bool {
    std::thread::scope(|scope| {
        let running: Vec<_> = cases
            .into_iter()
            .map(|case| scope.spawn(move || run_case(case)))
            .collect();
        // Behind one that has failed the scope waits for the others.
        running
            .into_iter()
            .all(|thread| thread.join().unwrap_or(false))
    })
}

/// Runs a case, and prints what came of it.
fn run_case(case: Case) -> bool {
    let started = Instant::now();
    let outcome = case.run();
    let elapsed = started.elapsed().as_secs_f32();
    match &outcome {
        Ok(summary) => println!("test {} ... ok ({elapsed:.0} s): {summary}", case.name()),
        Err(failure) => println!(
            "test {} ... FAILED ({elapsed:.0} s): {failure:#}",
            case.name()
        ),
    }
    outcome.is_ok()
}
