//! Test helpers: addresses, log capture, waiting and test applications.
#![allow(clippy::unwrap_used, missing_debug_implementations)]

pub mod apps;
pub mod spans;

use crate::util::net;
use socket2::{Domain, Socket, Type};
use std::cell::RefCell;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::fchown;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level};

pub const SERVICE: &str = "demo/api:80";
pub const OUT: &str = "out/api.demo:80";
pub const CLIENT: &str = "spiffe://mesh.test/ns/demo/sa/web";
pub const SERVER: &str = "spiffe://mesh.test/ns/demo/sa/api";

/// Returns the directories that a role, `sidecar`, `gateway` or `node`, wrote in each release that
/// has it. Tests only read them.
pub fn released_data_directories(role: &str) -> Vec<std::path::PathBuf> {
    let releases = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/releases");
    let releases = std::fs::read_dir(releases).unwrap();
    let directories = releases.map(|release| release.unwrap().path().join(role));
    let directories: Vec<_> = directories.filter(|path| path.is_dir()).collect();
    assert!(!directories.is_empty(), "no release has a {role}");
    directories
}

/// Captures the current thread's log output until dropped.
pub struct LogCapture {
    file: NamedTempFile,
    _second_dispatch: Dispatch,
    _guard: DefaultGuard,
}

impl LogCapture {
    pub fn new(level: Level) -> Self {
        let file = NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt().with_writer(Arc::new(file.reopen().unwrap()));
        let lines = lines.with_max_level(level).with_ansi(false);
        Self {
            // With a single subscriber, a callsite is disabled for all threads if another test's
            // thread, which has no subscriber, reaches it first.
            _second_dispatch: Dispatch::new(NoSubscriber::new()),
            _guard: tracing::subscriber::set_default(lines.finish()),
            file,
        }
    }

    pub fn text(&self) -> String {
        std::fs::read_to_string(self.file.path()).unwrap()
    }
}

/// Changes a socket's owner to an unnamed UID. Returns false without root permissions.
pub fn chown_socket(socket: impl AsFd) -> bool {
    fchown(socket, Some(61_003), None).is_ok()
}

/// Returns true and prints a notice if a test that needs root must be skipped. Panics in CI.
pub fn skip_unless_root() -> bool {
    use std::io::Write;
    let skip = !rustix::process::geteuid().is_root();
    if skip {
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "needs root");
        // The test harness hides what `eprintln!` prints in a test that passes.
        writeln!(std::io::stderr(), "SKIPPED: needs root").ok();
    }
    skip
}

/// Reserves an unused loopback address.
pub fn free_address() -> SocketAddr {
    reserve_address("127.0.0.1:0".parse().unwrap())
}

/// Reserves an address for the duration of this test. Connections to it are refused unless the test
/// listens there.
pub fn reserve_address(address: SocketAddr) -> SocketAddr {
    thread_local! {
        // Each test runs on its own thread.
        static RESERVED: RefCell<Vec<Socket>> = const { RefCell::new(Vec::new()) };
    }
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&address.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    RESERVED.with_borrow_mut(|reserved| reserved.push(socket));
    address
}

pub fn listener() -> TcpListener {
    net::listen("127.0.0.1:0".parse().unwrap(), false).unwrap()
}

/// Polls `found` until it returns a value, for at most ten seconds.
pub async fn eventually<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "{what}: timed out after ten seconds"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
