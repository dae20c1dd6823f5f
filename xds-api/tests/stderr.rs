//! What the reader of a program's standard error gets, when he reads at last. The program is this test, which starts itself.

#![allow(clippy::unwrap_used)]

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::Command;
use tokio::time::timeout;
use xds_api::stderr::{self, Stderr};

/// Set where this is the program.
const PROGRAM: &str = "MAILLE_TEST_SAYS_MUCH";
/// Of 100 bytes each: more than the pipe, the queue and what is taken out of that hold together.
const LINES: u64 = 40_000;
const LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn stalled_reader_does_not_block_and_dropped_lines_are_reported() {
    if std::env::var_os(PROGRAM).is_some() {
        return say_much();
    }
    let test = "stalled_reader_does_not_block_and_dropped_lines_are_reported";
    let mut program = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(PROGRAM, "")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut out = BufReader::new(program.stdout.take().unwrap()).lines();
    while !next(&mut out).await.contains("went on") {}

    let mut said = BufReader::new(program.stderr.take().unwrap()).lines();
    let (mut written, mut lost) = (0, 0);
    while written + lost < LINES {
        match next(&mut said).await.strip_suffix(" lost") {
            Some(lines) => lost += lines.parse::<u64>().unwrap(),
            None => written += 1,
        }
    }
    assert!(written > 0 && lost > 0, "{written} written, {lost} lost");

    drop(program.stdin.take());
    let (mut rest, mut last) = (said.into_inner(), String::new());
    let read = timeout(LIMIT, rest.read_to_string(&mut last)).await;
    read.expect("it does not end").unwrap();
    assert!(last.contains(" panicked at "), "{last}");
    assert!(last.contains("on purpose"), "{last}");
    assert!(last.ends_with("the end\n"), "{last}");
}

async fn next(lines: &mut Lines<impl AsyncBufRead + Unpin>) -> String {
    let line = timeout(LIMIT, lines.next_line()).await;
    line.expect("it says nothing").unwrap().expect("it ended")
}

fn say(line: &str) {
    Stderr.write_all(line.as_bytes()).unwrap();
}

fn say_much() {
    stderr::start(|lost| say(&format!("{lost} lost\n"))).unwrap();
    for line in 0..LINES {
        say(&format!("{line:>99}\n"));
    }
    println!("went on");
    // Until all of that was read.
    std::io::stdin().read_line(&mut String::new()).unwrap();
    let panicked = std::thread::spawn(|| panic!("on purpose")).join();
    assert!(panicked.is_err());
    stderr::say_last("the end\n");
}
