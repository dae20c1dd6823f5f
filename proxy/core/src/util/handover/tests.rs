//! Restarts under a fake systemd.
#![allow(clippy::unwrap_used)]

use super::*;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;

/// The receiving end of the notification socket.
struct FakeSystemd {
    socket: UnixDatagram,
    directory: tempfile::TempDir,
}

impl FakeSystemd {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        let timeout = Duration::from_secs(20);
        socket.set_read_timeout(Some(timeout)).unwrap();
        Self { socket, directory }
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("notify")
    }

    fn start(&self, inherited: Vec<OwnedFd>) -> Handover {
        let manager = ServiceManager::new(self.path());
        Handover::new(Phase::Active, inherited, Some(manager))
    }

    /// Receives the next message and its descriptor.
    fn recv(&self) -> (String, Option<OwnedFd>) {
        let mut text = [0; 256];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut parts = [IoSliceMut::new(&mut text)];
        let flags = RecvFlags::CMSG_CLOEXEC;
        let received = recvmsg(&self.socket, &mut parts, &mut control, flags).unwrap();
        let passed = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut passed) => passed.next(),
            _ => None,
        });
        let text = String::from_utf8_lossy(&text[..received.bytes]);
        (text.into_owned(), passed)
    }

    fn expect_stored(&self) -> OwnedFd {
        let (message, socket) = self.recv();
        assert_eq!(message, "FDSTORE=1\nFDNAME=listener");
        socket.unwrap()
    }

    /// Returns the address and the stored sockets of a DNS server that has exited.
    fn run_previous_process(&self) -> (SocketAddr, Vec<OwnedFd>) {
        let (previous, address) = (self.start(Vec::new()), crate::testing::free_address());
        previous.bind_udp(address).unwrap();
        listen(&previous, address);
        (address, vec![self.expect_stored(), self.expect_stored()])
    }
}

fn listen(handover: &Handover, address: SocketAddr) -> TcpListener {
    let listeners = handover.listen(address, 1, PortScope::Public);
    listeners.unwrap().remove(0)
}

fn any_port() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

#[tokio::test]
async fn connections_and_datagrams_wait_during_a_restart() {
    let systemd = FakeSystemd::new();
    let (address, inherited) = systemd.run_previous_process();
    let client = TcpStream::connect(address).await.unwrap();
    let sender = UdpSocket::bind(any_port()).await.unwrap();
    sender.send_to(b"who?", address).await.unwrap();

    let next = systemd.start(inherited);
    let (_, peer) = listen(&next, address).accept().await.unwrap();
    assert_eq!(peer, client.local_addr().unwrap());
    let (socket, mut query) = (next.bind_udp(address).unwrap(), [0; 4]);
    socket.recv_from(&mut query).await.unwrap();
    assert_eq!(&query, b"who?");
}

#[tokio::test]
async fn inherited_sockets_on_another_address_are_closed() {
    let systemd = FakeSystemd::new();
    let (address, inherited) = systemd.run_previous_process();
    let wildcard = SocketAddr::from(([0, 0, 0, 0], address.port()));
    let next = systemd.start(inherited);
    let udp = next.bind_udp(wildcard).unwrap();
    assert_eq!(udp.local_addr().unwrap(), wildcard);
    assert_eq!(listen(&next, wildcard).local_addr().unwrap(), wildcard);
}

#[tokio::test]
async fn a_cleared_store_gets_the_inherited_sockets_again() {
    let systemd = FakeSystemd::new();
    let (address, inherited) = systemd.run_previous_process();
    let next = systemd.start(inherited);
    let manager = std::thread::scope(|scope| {
        let clearing = scope.spawn(|| next.clear_store());
        assert_eq!(systemd.recv().0, "FDSTOREREMOVE=1\nFDNAME=listener");
        let (message, barrier) = systemd.recv();
        assert_eq!(message, "BARRIER=1");
        drop(barrier.unwrap());
        clearing.join().unwrap()
    });
    listen(&next, address);
    assert!(!next.is_stored());
    next.activate(manager);
    let stored = Socket::from(systemd.expect_stored());
    assert_eq!(sockets::local_address(&stored), Some(address));
}

#[tokio::test]
async fn failed_notification_is_not_repeated() {
    let systemd = FakeSystemd::new();
    let (handover, path) = (systemd.start(Vec::new()), systemd.path());
    std::fs::rename(&path, path.with_extension("away")).unwrap();
    listen(&handover, any_port());
    std::fs::rename(path.with_extension("away"), &path).unwrap();
    listen(&handover, any_port());
    systemd.socket.set_nonblocking(true).unwrap();
    let error = systemd.socket.recv(&mut [0; 1]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_standby_with_more_workers_takes_no_connection() {
    let previous = net::listen(any_port(), false).unwrap();
    let address = previous.local_addr().unwrap();
    let inherited = previous.as_fd().try_clone_to_owned().unwrap();
    let standby = Handover::new(Phase::Standby, vec![inherited], None);
    let _workers = [(); 3].map(|()| standby.listen(address, 3, PortScope::Public).unwrap());
    for _ in 0..20 {
        let _client = TcpStream::connect(address).await.unwrap();
        let accepted = tokio::time::timeout(Duration::from_secs(10), previous.accept());
        accepted.await.unwrap().unwrap();
    }
}
