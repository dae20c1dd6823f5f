//! Waits for the proxy to become ready, so that containers that start later can use it.

use std::{fs, path::Path};
use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// The bounds of the poll interval, which is a fiftieth of the time waited so far.
const POLL_BOUNDS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_secs(1));
/// The timeout of one probe. A running proxy responds immediately unless the CPUs are saturated.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The start of the line in a pod's labels that says that the node daemon is responsible for it.
const STEP_LABEL: &str = "maille.dev/node-proxy=";
/// More than any readiness response needs.
const MAX_RESPONSE_BYTES: u64 = 16 * 1_024;

/// Blocks until the readiness endpoint at `address` reports ready, and logs the reason every
/// `interval`. There is no timeout, because a proxy that exits is restarted.
pub fn wait_until_ready(address: SocketAddr, interval: Duration, log: impl FnMut(&str)) {
    wait(interval, log, || describe(address, "the sidecar"));
}

/// Like [`wait_until_ready`], for the proxy that the node daemon starts once the pod's traffic is
/// redirected. Also returns if the file with the pod's `labels` shows that it has left the mesh.
pub fn wait_at_gate(address: SocketAddr, labels: &Path, interval: Duration, log: impl FnMut(&str)) {
    let is_enrolled = |text: String| text.lines().any(|line| line.starts_with(STEP_LABEL));
    wait(interval, log, || {
        if !fs::read_to_string(labels).map_or(true, is_enrolled) {
            return None;
        }
        let (subject, reason) = describe(address, "the node daemon's proxy")?;
        Some((
            subject,
            format!("{reason}; see the pod's events, and check that maille-node runs on this node"),
        ))
    });
}

/// Returns the proxy's name and why it is not ready, or `None` if it is.
fn describe(address: SocketAddr, name: &str) -> Option<(String, String)> {
    let reason = probe(address).unwrap_or_else(|error| Some(format!("no response: {error}")));
    Some((format!("{name} at {address}"), reason?))
}

fn wait(
    interval: Duration,
    mut log: impl FnMut(&str),
    check: impl Fn() -> Option<(String, String)>,
) {
    let started = Instant::now();
    let mut last_log = started;
    while let Some((subject, reason)) = check() {
        let waited = started.elapsed();
        if last_log.elapsed() >= interval {
            let seconds = waited.as_secs();
            log(&format!(
                "{subject} is not ready after {seconds} s: {reason}"
            ));
            last_log = Instant::now();
        }
        thread::sleep((waited / 50).clamp(POLL_BOUNDS.0, POLL_BOUNDS.1));
    }
}

/// Returns why the proxy is not ready, or `None` if it is.
fn probe(address: SocketAddr) -> io::Result<Option<String>> {
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    // Use a single write, because the proxy may respond and close before it has read everything.
    let request = format!("GET /ready HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let is_ready = head.split_ascii_whitespace().nth(1) == Some("200");
    Ok((!is_ready).then(|| body.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use socket2::{Domain, Socket, Type};
    use std::net::{Ipv4Addr, TcpListener};

    const WAITING: &str = "HTTP/1.1 503 No\r\n\r\nwaiting for: a certificate\n";
    const READY: &str = "HTTP/1.1 200 OK\r\n\r\nready\n";

    /// Binds a port without listening on it.
    fn reserve_port() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        socket.bind(&any.into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    /// Serves these responses in order, and then repeats the last.
    fn serve(socket: Socket, responses: &'static [&'static str]) {
        socket.listen(8).unwrap();
        let listener = TcpListener::from(socket);
        thread::spawn(move || {
            let last = responses.last().into_iter().cycle();
            for response in responses.iter().chain(last) {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = [0; 1_024];
                let length = stream.read(&mut request).unwrap();
                assert!(request[..length].starts_with(b"GET /ready HTTP/1.1\r\n"));
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
    }

    /// Returns the messages logged until the proxy is ready, and calls `on_log` after each.
    fn collect_logs(address: SocketAddr, mut on_log: impl FnMut()) -> Vec<String> {
        let mut logs = Vec::new();
        wait_until_ready(address, Duration::ZERO, |text| {
            logs.push(text.to_owned());
            assert!(logs.len() < 20, "the proxy never became ready: {logs:?}");
            on_log();
        });
        logs
    }

    #[test]
    fn logs_the_reason_until_the_proxy_is_ready() {
        let (socket, address) = reserve_port();
        serve(socket, &[WAITING, WAITING, READY]);
        let logs = collect_logs(address, || ());
        assert_eq!(logs.len(), 2, "{logs:?}");
        let has_reason = |text: &String| text.ends_with(" s: waiting for: a certificate");
        assert!(logs.iter().all(has_reason), "{logs:?}");
    }

    #[test]
    fn waits_for_a_proxy_that_is_not_listening_yet() {
        let (socket, address) = reserve_port();
        let mut socket = Some(socket);
        let logs = collect_logs(address, || {
            if let Some(socket) = socket.take() {
                serve(socket, &[READY]);
            }
        });
        assert_eq!(logs.len(), 1, "{logs:?}");
        assert!(logs[0].contains("no response"), "{logs:?}");
    }

    #[test]
    fn nothing_is_logged_before_the_interval() {
        let (socket, address) = reserve_port();
        serve(socket, &[WAITING, READY]);
        wait_until_ready(address, Duration::from_secs(3_600), |text| panic!("{text}"));
    }
}
