//! The Unix sockets of the agent and of the Workload API.
//!
//! A file system socket replaces a stale one and is removed on exit. An abstract socket is a name
//! in the network namespace and has no file mode, so clients are checked by peer credentials.

use proxy_core::util::net;
use proxy_core::util::net::is_trusted_uid;
use rustix::fs::{FileType, Mode, Stat};
use socket2::{Domain, SockAddr, Type};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use tokio::net::{UnixListener, UnixStream as Stream};
use tracing::{debug, warn};

/// The listen backlog. An application opens one or two connections.
const BACKLOG: i32 = 64;

/// A failure to create the socket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SocketError {
    /// The path exists and is not a socket.
    #[error("{path} exists and is not a socket; configure another path")]
    NotASocket { path: PathBuf },
    /// Another proxy is listening on the path.
    #[error("another process is listening on {path}; stop it, or configure another path")]
    AlreadyListening { path: PathBuf },
    /// Another agent has bound the abstract name.
    #[error(
        "the abstract socket {name} is in use in this network namespace by another agent with the same workload and dataDir, or the same agent.socket; stop that agent, or set agent.socket to another name"
    )]
    InUse { name: String },
    /// A system call failed.
    #[error("cannot {doing} the socket {path}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

/// A listening Unix socket. Dropping it removes the path, unless another process has replaced it.
#[derive(Debug)]
pub(crate) struct LocalSocket {
    listener: UnixListener,
    path: PathBuf,
    /// The device and inode of the socket file. `None` for an abstract socket.
    bound: Option<(u64, u64)>,
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SocketError {
    let path = path.to_owned();
    move |source| SocketError::Io {
        doing,
        path,
        source,
    }
}

impl LocalSocket {
    /// Binds a path, which has mode 0600 before any client can connect.
    pub(crate) fn bind(path: &Path) -> Result<Self, SocketError> {
        Self::bind_with_mode(path, Mode::RUSR | Mode::WUSR)
    }

    /// Binds a path that every user can connect to. The caller must authorize them.
    pub(super) fn bind_public(path: &Path) -> Result<Self, SocketError> {
        Self::bind_with_mode(path, Mode::from_raw_mode(0o666))
    }

    /// Like `bind_public`, but beside a path on which the previous process may still listen.
    pub(super) fn bind_public_beside(path: &Path) -> Result<Self, SocketError> {
        match remove_stale(path) {
            Ok(()) | Err(SocketError::AlreadyListening { .. }) => {}
            Err(error) => return Err(error),
        }
        let mut beside = path.as_os_str().to_owned();
        beside.push("~");
        Self::bind_public(beside.as_ref())
    }

    /// Replaces the socket at `path` in one step, so that no client is refused.
    pub(super) fn move_to(&mut self, path: PathBuf) -> Result<(), SocketError> {
        fs::rename(&self.path, &path).map_err(io_error("replace", &path))?;
        self.path = path;
        Ok(())
    }

    fn bind_with_mode(path: &Path, mode: Mode) -> Result<Self, SocketError> {
        remove_stale(path)?;
        let address = SockAddr::unix(path).map_err(io_error("build the address of", path))?;
        let socket = new_socket(path)?;
        socket.bind(&address).map_err(io_error("bind", path))?;
        // There is no race: clients cannot connect before `listen`.
        rustix::fs::chmod(path, mode)
            .map_err(|error| io_error("set the permissions of", path)(error.into()))?;
        let stat = lstat(path).map_err(io_error("stat", path))?;
        Self::listening(socket, path.to_owned(), Some(file_id(&stat)))
    }

    /// Binds an abstract name, which the kernel releases when the socket closes.
    pub(crate) fn bind_abstract(name: &str) -> Result<Self, SocketError> {
        let path = PathBuf::from(format!("@{name}"));
        let address =
            SockAddr::unix(format!("\0{name}")).map_err(io_error("build the address of", &path))?;
        let socket = new_socket(&path)?;
        socket.bind(&address).map_err(|error| match error.kind() {
            ErrorKind::AddrInUse => SocketError::InUse {
                name: name.to_owned(),
            },
            _ => io_error("bind", &path)(error),
        })?;
        Self::listening(socket, path, None)
    }

    fn listening(
        socket: socket2::Socket,
        path: PathBuf,
        bound: Option<(u64, u64)>,
    ) -> Result<Self, SocketError> {
        socket
            .listen(BACKLOG)
            .map_err(io_error("listen on", &path))?;
        let listener = UnixListener::from_std(socket.into()).map_err(io_error("poll", &path))?;
        Ok(Self {
            listener,
            path,
            bound,
        })
    }

    /// Accepts the next connection, and returns it with its client's UID.
    pub(super) async fn accept(&self) -> (Stream, u32) {
        loop {
            let stream = net::accept_unix(&self.listener).await;
            match stream.peer_cred() {
                Ok(peer) => return (stream, peer.uid()),
                Err(error) => debug!(%error, "client disconnected before its user was identified"),
            }
        }
    }

    /// Accepts the next connection from this user or root. An abstract socket has no mode to
    /// enforce this.
    pub(super) async fn accept_trusted(&self) -> Stream {
        let own = rustix::process::geteuid().as_raw();
        loop {
            let (stream, uid) = self.accept().await;
            if is_trusted_uid(uid, own) {
                return stream;
            }
            warn!(
                uid,
                own, "rejected a connection to the agent socket from another user"
            );
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LocalSocket {
    fn drop(&mut self) {
        let Some(bound) = self.bound else {
            return;
        };
        let is_ours = lstat(&self.path).is_ok_and(|stat| file_id(&stat) == bound);
        if is_ours && let Err(error) = fs::remove_file(&self.path) {
            warn!(path = %self.path.display(), %error, "cannot remove the socket");
        }
    }
}

fn new_socket(path: &Path) -> Result<socket2::Socket, SocketError> {
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None);
    let socket = socket.map_err(io_error("create", path))?;
    socket
        .set_nonblocking(true)
        .map_err(io_error("create", path))?;
    Ok(socket)
}

/// Removes a stale socket left by a dead process.
fn remove_stale(path: &Path) -> Result<(), SocketError> {
    let stat = match lstat(path) {
        Ok(stat) => stat,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("stat", path)(error)),
    };
    let path = path.to_owned();
    if FileType::from_raw_mode(stat.st_mode) != FileType::Socket {
        return Err(SocketError::NotASocket { path });
    }
    match UnixStream::connect(&path) {
        Ok(_) => Err(SocketError::AlreadyListening { path }),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            fs::remove_file(&path).map_err(io_error("remove", &path))
        }
        Err(error) => Err(io_error("probe", &path)(error)),
    }
}

fn lstat(path: &Path) -> io::Result<Stat> {
    Ok(rustix::fs::lstat(path)?)
}

fn file_id(stat: &Stat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    #[tokio::test]
    async fn socket_is_private_and_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        let socket = LocalSocket::bind(&path).unwrap();
        let stat = fs::metadata(&path).unwrap();
        assert!(stat.file_type().is_socket());
        assert_eq!(stat.mode() & 0o777, 0o600);
        UnixStream::connect(&path).unwrap();
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn stale_socket_is_replaced_but_a_live_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        // Close without unlinking, as after `kill -9`.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let live = LocalSocket::bind(&path).unwrap();
        assert!(matches!(
            LocalSocket::bind(&path),
            Err(SocketError::AlreadyListening { .. })
        ));
        drop(live);
        fs::write(&path, "a file").unwrap();
        assert!(matches!(
            LocalSocket::bind(&path),
            Err(SocketError::NotASocket { .. })
        ));
    }

    #[tokio::test]
    async fn drop_keeps_a_socket_that_another_process_created() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        let old = LocalSocket::bind(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let _new = LocalSocket::bind(&path).unwrap();
        drop(old);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn abstract_name_is_exclusive_until_dropped() {
        let name = format!("maille-test-{}", std::process::id());
        let socket = LocalSocket::bind_abstract(&name).unwrap();
        let error = LocalSocket::bind_abstract(&name).unwrap_err();
        assert!(error.to_string().contains("is in use"), "{error}");
        drop(socket);
        LocalSocket::bind_abstract(&name).unwrap();
    }
}
