//! Non-blocking stderr with a stalled reader. The test runs itself as the child process.

#![allow(clippy::unwrap_used)]

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::Command;
use tokio::time::timeout;
use xds_api::runtime::stderr::{self, Stderr};

/// Set in the child process.
const CHILD_ENV: &str = "MAILLE_TEST_FLOOD_STDERR";
/// At 100 bytes each, more than the pipe, the queue and the writer's batch hold together.
const LINES: u64 = 40_000;
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn stalled_reader_does_not_block_and_dropped_lines_are_reported() {
    if std::env::var_os(CHILD_ENV).is_some() {
        return flood_stderr();
    }
    let thread = std::thread::current();
    let test = thread.name().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(CHILD_ENV, "")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut child_stdout = BufReader::new(child.stdout.take().unwrap()).lines();
    while !next_line(&mut child_stdout).await.contains("did not block") {}

    let mut child_stderr = BufReader::new(child.stderr.take().unwrap()).lines();
    let (mut written, mut lost) = (0, 0);
    while written + lost < LINES {
        match next_line(&mut child_stderr).await.strip_suffix(" lost") {
            Some(lines) => lost += lines.parse::<u64>().unwrap(),
            None => written += 1,
        }
    }
    assert!(written > 0 && lost > 0, "{written} written, {lost} lost");

    drop(child.stdin.take());
    let (mut rest, mut last) = (child_stderr.into_inner(), String::new());
    let read = timeout(TIMEOUT, rest.read_to_string(&mut last)).await;
    read.expect("the child exits in time").unwrap();
    assert!(last.contains(" panicked at "), "{last}");
    assert!(last.contains("on purpose"), "{last}");
    assert!(last.ends_with("the end\n"), "{last}");
}

async fn next_line(lines: &mut Lines<impl AsyncBufRead + Unpin>) -> String {
    let line = timeout(TIMEOUT, lines.next_line()).await;
    line.expect("the child writes a line in time")
        .unwrap()
        .expect("the child is still running")
}

fn write_line(line: &str) {
    Stderr.write_all(line.as_bytes()).unwrap();
}

fn flood_stderr() {
    stderr::start(|lost| write_line(&format!("{lost} lost\n"))).unwrap();
    for line in 0..LINES {
        write_line(&format!("{line:>99}\n"));
    }
    println!("did not block");
    // Wait until the parent has read the output.
    std::io::stdin().read_line(&mut String::new()).unwrap();
    let panicked = std::thread::spawn(|| panic!("on purpose")).join();
    assert!(panicked.is_err());
    stderr::write_final("the end\n");
}
