//! Crash test: kills controllers with SIGKILL at random under many writers, on real disks, and
//! checks that no acknowledged write is lost.
//!
//! This binary is also the controller under test: `kills controller …` runs the real `app` with a
//! variant's Raft options. Without arguments it runs every case; an argument filters cases by name.
//! `KILLS_SEED` repeats a run's random choices, `KILLS_ROUNDS` and `KILLS_WRITES` set the length of
//! the main case, and `KILLS_VARIANT=early-flush` makes it fail.

#![allow(unreachable_pub)]

mod admin;
mod case;
mod cluster;
mod early_log;
mod evidence;
mod lossy_log;
mod stall;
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
    // The injected-bug cases mostly wait for elections, so they run concurrently. The main case
    // needs the whole machine.
    let (long, faulty): (Vec<Case>, Vec<Case>) = selected.partition(|case| *case == Case::NoLoss);
    let passed = [long, faulty].map(run_concurrently);
    ExitCode::from(u8::from(passed.contains(&false)))
}

/// Runs each case on its own thread and returns whether all passed.
fn run_concurrently(cases: Vec<Case>) -> bool {
    std::thread::scope(|scope| {
        let running: Vec<_> = cases
            .into_iter()
            .map(|case| scope.spawn(move || run_case(case)))
            .collect();
        // After a failure, the scope still waits for the remaining threads.
        running
            .into_iter()
            .all(|thread| thread.join().unwrap_or(false))
    })
}

/// Runs a case, prints the outcome and returns whether it passed.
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
