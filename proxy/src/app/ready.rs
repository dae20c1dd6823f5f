//! Waits for a sidecar that another process of the same host is. It asks again and again what costs the sidecar next to nothing, so that
//! whoever starts after it starts at once.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// From one question to the next, at first and later: a fiftieth of what was waited already is not felt.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));
/// For one question. A sidecar that is there answers at once.
const ASK_LIMIT: Duration = Duration::from_secs(1);
/// More than it ever waits for.
const ANSWER: u64 = 16 * 1_024;

/// The sidecar is not ready, and the time is up.
#[derive(Debug, thiserror::Error)]
#[error("the sidecar at {address} is not ready after {limit:?}: {reason}")]
pub struct NotReady {
    address: SocketAddr,
    limit: Duration,
    reason: String,
}

/// Returns once the sidecar whose readiness is served at `address` is ready.
pub fn wait_until_ready(address: SocketAddr, limit: Duration) -> Result<(), NotReady> {
    let started = Instant::now();
    loop {
        let reason = match ask(address) {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(error) => format!("cannot query /ready: {error}"),
        };
        let waited = started.elapsed();
        if waited >= limit {
            return Err(NotReady {
                address,
                limit,
                reason,
            });
        }
        sleep((waited / 50).clamp(PAUSE.0, PAUSE.1));
    }
}

/// What it still waits for. None: it is ready.
fn ask(address: SocketAddr) -> io::Result<Option<String>> {
    let mut stream = TcpStream::connect_timeout(&address, ASK_LIMIT)?;
    stream.set_read_timeout(Some(ASK_LIMIT))?;
    // At once: a sidecar that has read enough may answer and close.
    let question = format!("GET /ready HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(question.as_bytes())?;
    let mut answer = String::new();
    stream.take(ANSWER).read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let ready = head
        .split_ascii_whitespace()
        .nth(1)
        .is_some_and(|status| status == "200");
    Ok((!ready).then(|| body.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::TcpListener;

    /// Answers each question with the next of these.
    fn sidecar(answers: Vec<&'static str>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for answer in answers {
                let (mut stream, _) = listener.accept().unwrap();
                let mut question = [0; 1_024];
                let length = stream.read(&mut question).unwrap();
                assert!(question[..length].starts_with(b"GET /ready HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        address
    }

    #[test]
    fn it_returns_as_soon_as_the_sidecar_is_ready() {
        let waiting = "HTTP/1.1 503 No\r\n\r\nwaiting for: a certificate\n";
        let address = sidecar(vec![waiting, waiting, "HTTP/1.1 200 OK\r\n\r\nready\n"]);
        wait_until_ready(address, Duration::from_secs(20)).unwrap();
    }

    #[test]
    fn when_the_time_is_up_it_says_what_is_missing() {
        let address = sidecar(vec!["HTTP/1.1 503 No\r\n\r\nwaiting for: a certificate\n"]);
        let late = wait_until_ready(address, Duration::ZERO).unwrap_err();
        let said = late.to_string();
        assert!(
            said.ends_with("after 0ns: waiting for: a certificate"),
            "{said}"
        );
        let free = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let nobody = wait_until_ready(free, Duration::ZERO).unwrap_err();
        assert!(
            nobody.to_string().contains("cannot query /ready"),
            "{nobody}"
        );
    }
}
