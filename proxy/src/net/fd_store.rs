//! Sockets that outlive the process: systemd keeps them for the next one, and who connects in between waits
//! (<https://systemd.io/FILE_DESCRIPTOR_STORE/>).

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
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, UdpSocket};

/// As what systemd knows each of them. Which is which they say themselves.
const NAME: &str = "listener";
/// The first descriptor that systemd passes on, by `sd_listen_fds(3)`.
const FIRST: RawFd = 3;
/// For systemd to take a message, and to do what it says. That is a matter of milliseconds, but not while it reloads its units.
const LIMIT: Duration = Duration::from_secs(1);

/// What the process before has left, and where this one leaves its own. By default that is nothing and nowhere.
#[derive(Debug, Default)]
pub struct Kept {
    /// What nobody has asked for yet. It is closed with this.
    left: Mutex<Vec<Socket>>,
    /// systemd's socket. None: there is no systemd that keeps anything, or it has failed once.
    manager: Mutex<Option<PathBuf>>,
}

impl Kept {
    /// Takes what was left. systemd has it no more then: where this process ends before it listens, nobody waits for it.
    pub fn take() -> Self {
        let variable = |name: &str| env::var(name).ok();
        let own = std::process::id();
        let (left, manager) = (owned(&passed(own, variable)), manager(own, variable));
        if let Some(manager) = &manager
            && !left.is_empty()
        {
            // Where this fails, so does what `keep` says, and that is in the log.
            forget(manager).ok();
        }
        Self {
            left: Mutex::new(left),
            manager: Mutex::new(manager),
        }
    }

    /// Listens as [`super::listen`] does, for the next process, too.
    pub fn listen(&self, address: SocketAddr, shared: bool) -> io::Result<TcpListener> {
        let listener = match self.find(address, Type::STREAM) {
            Some(socket) => {
                if shared {
                    // There may have been one worker, and there are several now.
                    socket.set_reuse_port(true)?;
                }
                TcpListener::from_std(socket.into())?
            }
            None => super::listen(address, shared)?,
        };
        self.keep(listener.as_fd());
        Ok(listener)
    }

    /// A UDP socket, for the next process, too.
    pub async fn bind_udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        let socket = match self.find(address, Type::DGRAM) {
            Some(socket) => UdpSocket::from_std(socket.into())?,
            None => UdpSocket::bind(address).await?,
        };
        self.keep(socket.as_fd());
        Ok(socket)
    }

    /// Whether the next process gets what was opened so far.
    pub fn is_passed_on(&self) -> bool {
        let manager = self.manager.lock().unwrap_or_else(PoisonError::into_inner);
        manager.is_some()
    }

    /// What was left at exactly this address.
    fn find(&self, address: SocketAddr, kind: Type) -> Option<Socket> {
        let mut left = self.left.lock().unwrap_or_else(PoisonError::into_inner);
        let is_it = |socket: &Socket| {
            bound(socket) == Some(address) && socket.r#type().is_ok_and(|its| its == kind)
        };
        let place = left.iter().position(is_it);
        if place.is_none() {
            // Those at other addresses of the port would be in the way: 127.0.0.1 where it is to be 0.0.0.0.
            left.retain(|socket| bound(socket).map(|its| its.port()) != Some(address.port()));
        }
        place.map(|place| left.swap_remove(place))
    }

    /// Gives systemd a duplicate.
    fn keep(&self, socket: BorrowedFd<'_>) {
        let mut manager = self.manager.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(path) = &*manager else {
            return;
        };
        if let Err(error) = tell(path, &format!("FDSTORE=1\nFDNAME={NAME}"), Some(socket)) {
            tracing::warn!(%error, "cannot store the listening sockets with systemd; connections will be refused while this proxy restarts");
            // The start would wait for it at each further socket.
            *manager = None;
        }
    }
}

/// Tells the systemd that has started this process that names are answered: it starts nobody who needs them before.
pub fn tell_started() {
    let variable = |name: &str| env::var(name).ok();
    let Some(manager) = manager(std::process::id(), variable) else {
        return;
    };
    if let Err(error) = tell(&manager, "READY=1", None) {
        tracing::warn!(%error, "cannot notify systemd of startup; systemd may stop this process");
    }
}

fn bound(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

/// The socket of the systemd that has started the process `own`. Whoever was started by another program has inherited the variable,
/// or it leads to that program.
fn manager(own: u32, variable: impl Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let is_meant = variable("SYSTEMD_EXEC_PID") == Some(own.to_string());
    let socket = variable("NOTIFY_SOCKET").filter(|_| is_meant);
    socket.map(PathBuf::from)
}

/// Which descriptors systemd has passed to the process `own` out of its store.
fn passed(own: u32, variable: impl Fn(&str) -> Option<String>) -> Vec<RawFd> {
    // A child of the process that was meant has inherited the variables alone.
    if variable("LISTEN_PID") != Some(own.to_string()) {
        return Vec::new();
    }
    let names = variable("LISTEN_FDNAMES").unwrap_or_default();
    let named = (FIRST..).zip(names.split(':'));
    named
        .filter_map(|(descriptor, name)| (name == NAME).then_some(descriptor))
        .collect()
}

/// Makes sockets of what was passed, once: whoever asks again gets none.
#[allow(
    unsafe_code,
    reason = "systemd says by numbers what it passes, and nothing safe makes a socket of a number"
)]
fn owned(passed: &[RawFd]) -> Vec<Socket> {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    if TAKEN.swap(true, Ordering::Relaxed) {
        return Vec::new();
    }
    let own = |descriptor: &RawFd| {
        // SAFETY: systemd has opened it before the process began, for this process alone, and nobody else makes anything of it.
        let socket = Socket::from(unsafe { OwnedFd::from_raw_fd(*descriptor) });
        // What a health check runs must not have it. One that is no good is closed, and bound anew.
        socket.set_cloexec(true).ok()?;
        socket.set_nonblocking(true).ok()?;
        Some(socket)
    };
    passed.iter().filter_map(own).collect()
}

/// Empties the store, and returns when that is done: until then its addresses are in use.
fn forget(manager: &Path) -> io::Result<()> {
    tell(manager, &format!("FDSTOREREMOVE=1\nFDNAME={NAME}"), None)?;
    let (mut done, held) = UnixStream::pair()?;
    tell(manager, "BARRIER=1", Some(held.as_fd()))?;
    drop(held);
    done.set_read_timeout(Some(LIMIT))?;
    // systemd closes its end once it has come to this message.
    io::copy(&mut done, &mut io::sink())?;
    Ok(())
}

/// Says it as `sd_notify(3)` does, and passes a descriptor on.
fn tell(manager: &Path, message: &str, passed: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(manager)?;
    socket.set_write_timeout(Some(LIMIT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if passed.is_some() {
        control.push(SendAncillaryMessage::ScmRights(passed.as_slice()));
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

    /// What systemd hears.
    struct Manager {
        socket: UnixDatagram,
        directory: tempfile::TempDir,
    }

    impl Manager {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let socket = UnixDatagram::bind(directory.path().join("notify")).unwrap();
            let limit = Duration::from_secs(20);
            socket.set_read_timeout(Some(limit)).unwrap();
            Self { socket, directory }
        }

        fn path(&self) -> PathBuf {
            self.directory.path().join("notify")
        }

        /// A process to which it passes `left`.
        fn start(&self, left: Option<OwnedFd>) -> Kept {
            Kept {
                left: Mutex::new(left.into_iter().map(Socket::from).collect()),
                manager: Mutex::new(Some(self.path())),
            }
        }

        /// The next message, and what came with it.
        fn next(&self) -> (String, Option<OwnedFd>) {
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

        /// The socket that it is given to keep.
        fn stored(&self) -> Option<OwnedFd> {
            let (message, socket) = self.next();
            assert_eq!(message, "FDSTORE=1\nFDNAME=listener");
            assert!(socket.is_some());
            socket
        }

        /// Where a process has listened that is gone, and what it has left.
        fn ended(&self) -> (SocketAddr, Option<OwnedFd>) {
            let listener = self.start(None).listen(any(), false).unwrap();
            (listener.local_addr().unwrap(), self.stored())
        }
    }

    fn any() -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    #[tokio::test]
    async fn who_connects_between_two_processes_is_served_by_the_second() {
        let manager = Manager::new();
        let (address, left) = manager.ended();
        let client = TcpStream::connect(address).await.unwrap();
        let listener = manager.start(left).listen(address, false).unwrap();
        let (_, peer) = listener.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        // And for the third.
        manager.stored();
    }

    #[tokio::test]
    async fn what_is_asked_between_two_processes_is_read_by_the_second() {
        let manager = Manager::new();
        let socket = manager.start(None).bind_udp(any()).await.unwrap();
        let address = socket.local_addr().unwrap();
        let left = manager.stored();
        drop(socket);

        let client = UdpSocket::bind(any()).await.unwrap();
        client.send_to(b"who?", address).await.unwrap();
        let socket = manager.start(left).bind_udp(address).await.unwrap();
        let mut question = [0; 4];
        socket.recv_from(&mut question).await.unwrap();
        assert_eq!(&question, b"who?");
    }

    #[tokio::test]
    async fn a_socket_at_another_address_makes_room() {
        let manager = Manager::new();
        let (address, left) = manager.ended();
        let everywhere = SocketAddr::from(([0, 0, 0, 0], address.port()));
        let listener = manager.start(left).listen(everywhere, false).unwrap();
        assert_eq!(listener.local_addr().unwrap(), everywhere);
    }

    #[tokio::test]
    async fn further_workers_listen_beside_the_one_of_before() {
        let manager = Manager::new();
        let (address, left) = manager.ended();
        let kept = manager.start(left);
        let _first = kept.listen(address, true).unwrap();
        kept.listen(address, true).unwrap();
    }

    #[test]
    fn the_store_is_emptied_and_waited_for() {
        let manager = Manager::new();
        let path = manager.path();
        let forgetting = std::thread::spawn(move || forget(&path));
        assert_eq!(manager.next().0, "FDSTOREREMOVE=1\nFDNAME=listener");
        let (message, barrier) = manager.next();
        assert_eq!(message, "BARRIER=1");
        drop(barrier.unwrap());
        forgetting.join().unwrap().unwrap();
    }

    #[test]
    fn only_what_this_program_has_left_is_taken_and_only_by_whom_it_is_for() {
        let check = |pid: &str, names: &str, expected: &[RawFd]| {
            let variable = |name: &str| match name {
                "LISTEN_PID" => Some(pid.to_owned()),
                "LISTEN_FDNAMES" => Some(names.to_owned()),
                _ => None,
            };
            assert_eq!(passed(7, variable), expected, "{pid} {names}");
        };
        check("7", "listener:web.socket:listener", &[3, 5]);
        check("7", "", &[]);
        check("8", "listener", &[]);
    }

    #[test]
    fn only_the_systemd_that_has_started_this_process_is_told_of_sockets() {
        let check = |pid: Option<&str>, expected: Option<&str>| {
            let variable = |name: &str| match name {
                "SYSTEMD_EXEC_PID" => pid.map(str::to_owned),
                "NOTIFY_SOCKET" => Some("/run/notify".to_owned()),
                _ => None,
            };
            let found = manager(7, variable);
            assert_eq!(found.as_deref(), expected.map(Path::new), "{pid:?}");
        };
        check(Some("7"), Some("/run/notify"));
        check(Some("8"), None);
        check(None, None);
    }

    #[tokio::test]
    async fn a_systemd_that_does_not_take_a_socket_is_not_asked_again() {
        let manager = Manager::new();
        let kept = manager.start(None);
        let path = manager.path();
        std::fs::rename(&path, path.with_extension("away")).unwrap();
        kept.listen(any(), false).unwrap();
        std::fs::rename(path.with_extension("away"), &path).unwrap();
        kept.listen(any(), false).unwrap();
        manager.socket.set_nonblocking(true).unwrap();
        let heard = manager.socket.recv(&mut [0; 1]).unwrap_err();
        assert_eq!(heard.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn what_is_passed_is_taken_once_and_stays_in_the_process() {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        socket.set_cloexec(false).unwrap();
        let passed = [socket.into_raw_fd()];
        let sockets = owned(&passed);
        let flags = fcntl_getfd(&sockets[0]).unwrap();
        assert!(flags.contains(FdFlags::CLOEXEC));
        assert!(owned(&passed).is_empty());
    }
}
