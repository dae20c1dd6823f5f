//! `maille-proxy await`: polls a sidecar on this host until it is ready and its workload is
//! registered. Polling is cheap for the sidecar, and lets the next command start without delay.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The shortest and the longest interval between polls. In between it is 2 % of the time waited.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));
/// The timeout of one poll. A running sidecar responds immediately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum bytes read from a response. Real ones have a line or two.
const MAX_RESPONSE: u64 = 16 * 1_024;
/// The longest wait for the registration: enough for an application that starts together with the
/// sidecar, and a bounded delay for one that starts only after `await` returns.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The sidecar did not become ready in time.
#[derive(Debug, thiserror::Error)]
#[error("the sidecar at {address} is not ready after {limit:?}: {reason}")]
pub struct NotReady {
    address: SocketAddr,
    limit: Duration,
    reason: String,
}

/// Whether callers can be expected to know the workload of a ready sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Registered {
    /// The workload is registered as healthy, or needs no registration.
    Yes,
    /// The registration is pending. This is not an error: the application may start later, and a
    /// restarted sidecar serves traffic while no controller is reachable.
    NotYet,
}

/// Waits up to `limit` for the sidecar that serves `/ready` at `address`, then briefly for the
/// registration of its workload.
pub fn wait_until_ready(address: SocketAddr, limit: Duration) -> Result<Registered, NotReady> {
    let started = Instant::now();
    poll(address, "/ready", limit).map_err(|reason| NotReady {
        address,
        limit,
        reason,
    })?;
    let remaining = limit.saturating_sub(started.elapsed());
    let limit = remaining.min(REGISTRATION_TIMEOUT);
    match poll(address, "/registered", limit) {
        Ok(()) => Ok(Registered::Yes),
        Err(_) => Ok(Registered::NotYet),
    }
}

/// Requests `path` until its status is 200. The error is the last reason given.
fn poll(address: SocketAddr, path: &str, limit: Duration) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let reason = match get(address, path) {
            Ok((status, _)) if status == "200" => return Ok(()),
            Ok((_, body)) => body,
            Err(error) => format!("it does not respond: {error}"),
        };
        let waited = started.elapsed();
        if waited >= limit {
            return Err(reason);
        }
        sleep((waited / 50).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1));
    }
}

/// Returns the status code and the body of a page.
fn get(address: SocketAddr, path: &str) -> io::Result<(String, String)> {
    let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    // One write: the sidecar may respond and close as soon as it has read enough.
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE).read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status = head.split_ascii_whitespace().nth(1).unwrap_or_default();
    Ok((status.to_owned(), body.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::TcpListener;

    const OK: &str = "HTTP/1.1 200 OK\r\n\r\nready\n";
    const WAITING: &str = "HTTP/1.1 503 No\r\n\r\nwaiting for: a certificate\n";
    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Runs `await` against a sidecar that expects exactly these requests.
    fn check(exchanges: &'static [(&str, &str)], limit: Duration) -> Result<Registered, NotReady> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let sidecar = std::thread::spawn(move || {
            let mut served = 0;
            for (path, response) in exchanges {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = [0; 1_024];
                let length = stream.read(&mut request).unwrap();
                if length == 0 {
                    break;
                }
                let line = format!("GET {path} HTTP/1.1\r\n");
                assert!(request[..length].starts_with(line.as_bytes()));
                stream.write_all(response.as_bytes()).unwrap();
                served += 1;
            }
            served
        });
        let outcome = wait_until_ready(address, limit);
        // Unblocks a sidecar that still expects a request.
        drop(TcpStream::connect(address));
        assert_eq!(sidecar.join().unwrap(), exchanges.len());
        outcome
    }

    #[test]
    fn waits_for_readiness_and_then_for_the_registration() {
        let exchanges = &[
            ("/ready", WAITING),
            ("/ready", WAITING),
            ("/ready", OK),
            ("/registered", WAITING),
            ("/registered", OK),
        ];
        assert_eq!(check(exchanges, TIMEOUT).unwrap(), Registered::Yes);
    }

    #[test]
    fn pending_registration_is_not_an_error() {
        let outcome = check(&[("/ready", OK), ("/registered", WAITING)], Duration::ZERO);
        assert_eq!(outcome.unwrap(), Registered::NotYet);
    }

    #[test]
    fn a_timeout_reports_the_reason() {
        let late = check(&[("/ready", WAITING)], Duration::ZERO).unwrap_err();
        let message = late.to_string();
        assert!(
            message.ends_with("after 0ns: waiting for: a certificate"),
            "{message}"
        );
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
        let absent = wait_until_ready(free.unwrap(), Duration::ZERO).unwrap_err();
        assert!(absent.to_string().contains("does not respond"), "{absent}");
    }
}
