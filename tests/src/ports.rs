//! Allocates free ports on 127.0.0.1 that do not collide across tests and test processes.

use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};
use tokio::net::TcpSocket;

/// Below Linux's ephemeral range (32768 and up), where an outgoing connection could take a port
/// between its allocation and its use.
const FIRST: u16 = 12_000;
const LAST: u16 = 31_999;
/// An otherwise unused address. Binding a port on it reserves the port while its process is down.
const CLAIM_ADDRESS: [u8; 4] = [127, 255, 255, 254];

static NEXT: AtomicU16 = AtomicU16::new(0);
/// Claims last as long as this process, so that a killed controller can reuse its port.
static CLAIMED: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

/// Claims a port of 127.0.0.1 until this process exits. Panics if the whole range is taken.
pub fn free() -> SocketAddr {
    let span = LAST - FIRST + 1;
    let start = *START;
    for _ in 0..span {
        let step = NEXT.fetch_add(1, Ordering::Relaxed) % span;
        let port = FIRST + (start + step) % span;
        let Ok(claim) = TcpListener::bind(SocketAddr::from((CLAIM_ADDRESS, port))) else {
            continue;
        };
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if is_bindable(address) && !has_udp_socket(port) {
            CLAIMED
                .lock()
                .expect("the lock is not poisoned")
                .push(claim);
            return address;
        }
    }
    panic!("no port between {FIRST} and {LAST} is free");
}

/// Ends the claim on a port, for a program that binds it on all addresses.
pub fn release(address: SocketAddr) {
    let mut claims = CLAIMED.lock().expect("the lock is not poisoned");
    claims.retain(|it| !it.local_addr().is_ok_and(|it| it.port() == address.port()));
}

/// Returns whether a port of 127.0.0.1 has a listener, without connecting, because tests count
/// connections. Fails if `/proc/net/tcp` is unreadable.
pub fn is_open(address: SocketAddr) -> std::io::Result<bool> {
    // proc(5): 127.0.0.1 in host byte order, no peer, and the state LISTEN.
    let line = format!("0100007F:{:04X} 00000000:0000 0A ", address.port());
    Ok(std::fs::read_to_string("/proc/net/tcp")?.contains(&line))
}

/// Binds without listening: a child that another thread forks just then briefly inherits the
/// socket, and would block the port.
fn is_bindable(address: SocketAddr) -> bool {
    let bound = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    });
    bound.is_ok()
}

/// Reads the kernel's tables. A probing socket would block the port in the way described above,
/// because UDP has no state between bound and listening.
fn has_udp_socket(port: u16) -> bool {
    let suffix = format!(":{port:04X}");
    ["udp", "udp6"].iter().any(|table| {
        // A kernel without IPv6 has no second table.
        let sockets = std::fs::read_to_string(format!("/proc/thread-self/net/{table}"));
        sockets.unwrap_or_default().lines().any(|socket| {
            let local_address = socket.split_whitespace().nth(1);
            local_address.is_some_and(|address| address.ends_with(&suffix))
        })
    })
}

/// A random start offset, which only reduces collisions between concurrent test processes.
static START: std::sync::LazyLock<u16> =
    std::sync::LazyLock::new(|| rand::random_range(0..LAST - FIRST));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_udp_socket_is_found_without_binding_its_port() {
        let address = free();
        assert!(!has_udp_socket(address.port()));
        let _socket = std::net::UdpSocket::bind(address).expect("the port is free");
        assert!(has_udp_socket(address.port()));
    }
}
