//! The systemd file descriptor store. It keeps listening sockets open across a restart, so that
//! clients wait rather than fail (<https://systemd.io/FILE_DESCRIPTOR_STORE/>).

mod manager;

pub use manager::ServiceManager;

use parking_lot::Mutex;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use socket2::{Socket, Type};
use std::env;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};

/// The `FDNAME` of all stored sockets. They are distinguished by their type and address.
const FD_NAME: &str = "listener";
/// The first descriptor that systemd passes (`sd_listen_fds(3)`).
const LISTEN_FDS_START: RawFd = 3;
/// Time for systemd to receive and process a message. It takes milliseconds, except during a
/// reload.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// The sockets inherited from the previous process, and the store for the next. The default has
/// neither.
#[derive(Debug, Default)]
pub struct FdStore {
    /// Inherited sockets that have not been claimed yet. They close when the store is dropped.
    inherited: Mutex<Vec<Socket>>,
    /// `None` if systemd does not manage this process, or a notification has failed.
    notify_socket: Mutex<Option<PathBuf>>,
    /// The sockets for a host's mesh port, which also exist before the sidecar starts.
    pub transparent: super::TransparentSockets,
}

impl FdStore {
    /// Takes the inherited sockets and removes them from systemd's store, so that clients do not
    /// wait if this process exits before it listens.
    pub fn from_env() -> Self {
        let get_env = |name: &str| env::var(name).ok();
        let pid = std::process::id();
        let inherited = adopt_fds(&passed_fds(pid, get_env));
        let manager = find_notify_socket(pid, get_env);
        if let Some(manager) = &manager
            && !inherited.is_empty()
        {
            // If this fails, so does `store_fd`, which logs the error.
            clear_store(manager).ok();
        }
        Self {
            inherited: Mutex::new(inherited),
            notify_socket: Mutex::new(manager),
            transparent: super::TransparentSockets::default(),
        }
    }

    /// Like [`super::listen`], but reuses an inherited socket and stores it for the next process.
    pub fn listen(&self, address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
        let listener = match self.take_inherited(address, Type::STREAM) {
            Some(socket) => {
                if reuse_port {
                    // The previous process may have had only one worker.
                    socket.set_reuse_port(true)?;
                }
                TcpListener::from_std(socket.into())?
            }
            None => super::listen(address, reuse_port)?,
        };
        self.store_fd(listener.as_fd());
        Ok(listener)
    }

    /// Binds or reuses a UDP socket, and stores it for the next process.
    pub async fn bind_udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        let socket = match self.take_inherited(address, Type::DGRAM) {
            Some(socket) => UdpSocket::from_std(socket.into())?,
            None => UdpSocket::bind(address).await?,
        };
        self.store_fd(socket.as_fd());
        Ok(socket)
    }

    /// Returns whether the next process will inherit the sockets opened so far.
    pub fn is_active(&self) -> bool {
        self.notify_socket.lock().is_some()
    }

    /// Takes the inherited socket that is bound to exactly this address.
    fn take_inherited(&self, address: SocketAddr, kind: Type) -> Option<Socket> {
        let mut inherited = self.inherited.lock();
        let is_match = |socket: &Socket| {
            local_address(socket) == Some(address) && socket.r#type().is_ok_and(|it| it == kind)
        };
        let index = inherited.iter().position(is_match);
        if index.is_none() {
            // Other addresses on this port would conflict, such as 127.0.0.1 with 0.0.0.0.
            inherited
                .retain(|socket| local_address(socket).map(|it| it.port()) != Some(address.port()));
        }
        index.map(|index| inherited.swap_remove(index))
    }

    /// Sends a duplicate of the socket to systemd.
    fn store_fd(&self, socket: BorrowedFd<'_>) {
        let mut manager = self.notify_socket.lock();
        let Some(path) = &*manager else {
            return;
        };
        if let Err(error) = sd_notify(path, &format!("FDSTORE=1\nFDNAME={FD_NAME}"), Some(socket)) {
            tracing::warn!(%error, "cannot store the listening sockets with systemd; connections will be refused while this proxy restarts");
            // Otherwise each further socket would delay startup by the timeout.
            *manager = None;
        }
    }
}

/// Notifies systemd that DNS is being served, so that it can start the units that depend on it.
pub fn notify_ready() {
    let get_env = |name: &str| env::var(name).ok();
    let Some(manager) = find_notify_socket(std::process::id(), get_env) else {
        return;
    };
    if let Err(error) = sd_notify(&manager, "READY=1", None) {
        tracing::warn!(%error, "cannot notify systemd of startup; systemd may stop this process");
    }
}

fn local_address(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

/// Returns the notification socket if systemd started the process `pid`. Otherwise the variable is
/// inherited, or points to another program.
fn find_notify_socket(pid: u32, get_env: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let is_for_us = get_env("SYSTEMD_EXEC_PID") == Some(pid.to_string());
    let socket = get_env("NOTIFY_SOCKET").filter(|_| is_for_us);
    socket.map(PathBuf::from)
}

/// Returns the descriptors that systemd passed from its store to the process `pid`.
fn passed_fds(pid: u32, get_env: impl Fn(&str) -> Option<String>) -> Vec<RawFd> {
    // A child of the intended process inherits the variables, but not the descriptors.
    if get_env("LISTEN_PID") != Some(pid.to_string()) {
        return Vec::new();
    }
    let names = get_env("LISTEN_FDNAMES").unwrap_or_default();
    let named = (LISTEN_FDS_START..).zip(names.split(':'));
    named
        .filter_map(|(descriptor, name)| (name == FD_NAME).then_some(descriptor))
        .collect()
}

/// Takes ownership of the passed descriptors. Later calls return nothing.
#[allow(
    unsafe_code,
    reason = "systemd passes raw descriptor numbers, which no safe API converts to sockets"
)]
fn adopt_fds(passed: &[RawFd]) -> Vec<Socket> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    if TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let adopt = |descriptor: &RawFd| {
        // SAFETY: systemd opened the descriptor for this process before it started, and no other
        // code uses it.
        let socket = Socket::from(unsafe { OwnedFd::from_raw_fd(*descriptor) });
        // Health check commands must not inherit the socket. An unusable one is closed and bound
        // again later.
        socket.set_cloexec(true).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(socket)
    };
    passed.iter().filter_map(adopt).collect()
}

/// Empties the store and waits for completion, because its addresses are in use until then.
fn clear_store(manager: &Path) -> io::Result<()> {
    sd_notify(manager, &format!("FDSTOREREMOVE=1\nFDNAME={FD_NAME}"), None)?;
    barrier(manager)
}

/// Waits until systemd has processed all earlier messages.
fn barrier(manager: &Path) -> io::Result<()> {
    let (mut done, barrier) = UnixStream::pair()?;
    sd_notify(manager, "BARRIER=1", Some(barrier.as_fd()))?;
    drop(barrier);
    done.set_read_timeout(Some(NOTIFY_TIMEOUT))?;
    // systemd closes its end once it has processed this message.
    io::copy(&mut done, &mut io::sink())?;
    Ok(())
}

/// Sends a message and an optional descriptor, as `sd_notify(3)` does.
fn sd_notify(manager: &Path, message: &str, fd: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(manager)?;
    socket.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if fd.is_some() {
        control.push(SendAncillaryMessage::ScmRights(fd.as_slice()));
    }
    let message = [IoSlice::new(message.as_bytes())];
    sendmsg(&socket, &message, &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rustix::io::{FdFlags, fcntl_getfd};
    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
    use socket2::Domain;
    use std::io::IoSliceMut;
    use std::os::fd::IntoRawFd;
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

        /// Returns the store of a new process that inherits `inherited`.
        fn start(&self, inherited: Option<OwnedFd>) -> FdStore {
            FdStore {
                inherited: Mutex::new(inherited.into_iter().map(Socket::from).collect()),
                notify_socket: Mutex::new(Some(self.path())),
                ..FdStore::default()
            }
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

        /// Receives a socket to store.
        fn expect_stored(&self) -> Option<OwnedFd> {
            let (message, socket) = self.recv();
            assert_eq!(message, "FDSTORE=1\nFDNAME=listener");
            assert!(socket.is_some());
            socket
        }

        /// Returns the address and the stored socket of a process that has exited.
        fn run_previous_process(&self) -> (SocketAddr, Option<OwnedFd>) {
            let listener = self.start(None).listen(any_port(), false).unwrap();
            (listener.local_addr().unwrap(), self.expect_stored())
        }
    }

    fn any_port() -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    #[tokio::test]
    async fn connection_made_during_a_restart_is_accepted() {
        let manager = FakeSystemd::new();
        let (address, inherited) = manager.run_previous_process();
        let client = TcpStream::connect(address).await.unwrap();
        let listener = manager.start(inherited).listen(address, false).unwrap();
        let (_, peer) = listener.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        // The socket is stored again for the next process.
        manager.expect_stored();
    }

    #[tokio::test]
    async fn datagram_sent_during_a_restart_is_received() {
        let manager = FakeSystemd::new();
        let socket = manager.start(None).bind_udp(any_port()).await.unwrap();
        let address = socket.local_addr().unwrap();
        let inherited = manager.expect_stored();
        drop(socket);

        let client = UdpSocket::bind(any_port()).await.unwrap();
        client.send_to(b"who?", address).await.unwrap();
        let socket = manager.start(inherited).bind_udp(address).await.unwrap();
        let mut query = [0; 4];
        socket.recv_from(&mut query).await.unwrap();
        assert_eq!(&query, b"who?");
    }

    #[tokio::test]
    async fn inherited_socket_on_another_address_is_closed() {
        let manager = FakeSystemd::new();
        let (address, inherited) = manager.run_previous_process();
        let wildcard = SocketAddr::from(([0, 0, 0, 0], address.port()));
        let listener = manager.start(inherited).listen(wildcard, false).unwrap();
        assert_eq!(listener.local_addr().unwrap(), wildcard);
    }

    #[tokio::test]
    async fn additional_workers_share_an_inherited_address() {
        let manager = FakeSystemd::new();
        let (address, inherited) = manager.run_previous_process();
        let store = manager.start(inherited);
        let _first = store.listen(address, true).unwrap();
        store.listen(address, true).unwrap();
    }

    #[test]
    fn clearing_the_store_waits_for_the_barrier() {
        let manager = FakeSystemd::new();
        let path = manager.path();
        let clearing = std::thread::spawn(move || clear_store(&path));
        assert_eq!(manager.recv().0, "FDSTOREREMOVE=1\nFDNAME=listener");
        let (message, barrier) = manager.recv();
        assert_eq!(message, "BARRIER=1");
        drop(barrier.unwrap());
        clearing.join().unwrap().unwrap();
    }

    #[test]
    fn only_listeners_passed_to_this_process_are_taken() {
        let check = |pid: &str, names: &str, expected: &[RawFd]| {
            let get_env = |name: &str| match name {
                "LISTEN_PID" => Some(pid.to_owned()),
                "LISTEN_FDNAMES" => Some(names.to_owned()),
                _ => None,
            };
            assert_eq!(passed_fds(7, get_env), expected, "{pid} {names}");
        };
        check("7", "listener:web.socket:listener", &[3, 5]);
        check("7", "", &[]);
        check("8", "listener", &[]);
    }

    #[test]
    fn only_the_systemd_that_started_this_process_is_notified() {
        let check = |pid: Option<&str>, expected: Option<&str>| {
            let get_env = |name: &str| match name {
                "SYSTEMD_EXEC_PID" => pid.map(str::to_owned),
                "NOTIFY_SOCKET" => Some("/run/notify".to_owned()),
                _ => None,
            };
            let found = find_notify_socket(7, get_env);
            assert_eq!(found.as_deref(), expected.map(Path::new), "{pid:?}");
        };
        check(Some("7"), Some("/run/notify"));
        check(Some("8"), None);
        check(None, None);
    }

    #[tokio::test]
    async fn failed_notification_is_not_repeated() {
        let manager = FakeSystemd::new();
        let store = manager.start(None);
        let path = manager.path();
        std::fs::rename(&path, path.with_extension("away")).unwrap();
        store.listen(any_port(), false).unwrap();
        std::fs::rename(path.with_extension("away"), &path).unwrap();
        store.listen(any_port(), false).unwrap();
        manager.socket.set_nonblocking(true).unwrap();
        let error = manager.socket.recv(&mut [0; 1]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn passed_descriptors_are_adopted_once_and_close_on_exec() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        socket.set_cloexec(false).unwrap();
        let passed = [socket.into_raw_fd()];
        let sockets = adopt_fds(&passed);
        let flags = fcntl_getfd(&sockets[0]).unwrap();
        assert!(flags.contains(FdFlags::CLOEXEC));
        assert!(adopt_fds(&passed).is_empty());
    }
}
