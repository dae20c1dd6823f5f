//! Waits for the proxy that takes the traffic. Whoever starts after this process finds it ready.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// From one question to the next, at first and later: a fiftieth of what was waited already is not felt.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_secs(1));
/// For one question. A proxy that is there answers at once, unless others hold the processors.
const ASK_LIMIT: Duration = Duration::from_secs(5);
/// Bytes. More than it ever waits for.
const ANSWER: u64 = 16 * 1_024;

/// Returns once the proxy whose readiness is served at `address` is ready, however long that takes: one that ends meanwhile is started again by others.
/// Whenever `interval` has passed, `tell` gets to know why it is not.
pub fn wait_until_ready(address: SocketAddr, interval: Duration, mut tell: impl FnMut(&str)) {
    let started = Instant::now();
    let mut told = started;
    loop {
        let reason = match ask(address) {
            Ok(None) => return,
            Ok(Some(reason)) => reason,
            Err(error) => format!("no response: {error}"),
        };
        let waited = started.elapsed();
        if told.elapsed() >= interval {
            let seconds = waited.as_secs();
            tell(&format!(
                "the sidecar at {address} is not ready after {seconds} s: {reason}"
            ));
            told = Instant::now();
        }
        thread::sleep((waited / 50).clamp(PAUSE.0, PAUSE.1));
    }
}

/// What it still waits for. None: it is ready.
fn ask(address: SocketAddr) -> io::Result<Option<String>> {
    let mut stream = TcpStream::connect_timeout(&address, ASK_LIMIT)?;
    stream.set_read_timeout(Some(ASK_LIMIT))?;
    // At once: a proxy that has read enough may answer and close.
    let question = format!("GET /ready HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(question.as_bytes())?;
    let mut answer = String::new();
    stream.take(ANSWER).read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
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

    /// A port that is taken, and where nobody listens yet.
    fn port() -> (Socket, SocketAddr) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        socket.bind(&any.into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, address)
    }

    /// Answers each question with the next of these, and all later ones with the last.
    fn serve(socket: Socket, answers: &'static [&'static str]) {
        socket.listen(8).unwrap();
        let listener = TcpListener::from(socket);
        thread::spawn(move || {
            let last = answers.last().into_iter().cycle();
            for answer in answers.iter().chain(last) {
                let (mut stream, _) = listener.accept().unwrap();
                let mut question = [0; 1_024];
                let length = stream.read(&mut question).unwrap();
                assert!(question[..length].starts_with(b"GET /ready HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
    }

    /// All that is said until the proxy is ready; `then` follows each.
    fn said(address: SocketAddr, mut then: impl FnMut()) -> Vec<String> {
        let mut said = Vec::new();
        wait_until_ready(address, Duration::ZERO, |text| {
            said.push(text.to_owned());
            assert!(said.len() < 20, "it is never ready: {said:?}");
            then();
        });
        said
    }

    #[test]
    fn it_says_what_the_proxy_waits_for_and_returns_when_that_is_ready() {
        let (socket, address) = port();
        serve(socket, &[WAITING, WAITING, READY]);
        let said = said(address, || ());
        assert_eq!(said.len(), 2, "{said:?}");
        let is_told = |text: &String| text.ends_with(" s: waiting for: a certificate");
        assert!(said.iter().all(is_told), "{said:?}");
    }

    #[test]
    fn a_proxy_that_is_not_there_yet_is_waited_for() {
        let (socket, address) = port();
        let mut socket = Some(socket);
        let said = said(address, || {
            if let Some(socket) = socket.take() {
                serve(socket, &[READY]);
            }
        });
        assert_eq!(said.len(), 1, "{said:?}");
        assert!(said[0].contains("no response"), "{said:?}");
    }

    #[test]
    fn nothing_is_said_before_its_time() {
        let (socket, address) = port();
        serve(socket, &[WAITING, READY]);
        wait_until_ready(address, Duration::from_secs(3_600), |text| panic!("{text}"));
    }
}
