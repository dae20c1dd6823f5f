//! A port on 127.0.0.1 for gRPC libraries that cannot use an abstract socket. It admits the same
//! users as the socket, by asking the kernel who owns the client's end of each connection.

use proxy_core::util::net;
use proxy_core::util::net::{SockDiag, SocketOwner, is_trusted_uid};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::{TcpListener, TcpStream};
use tracing::{debug, warn};

/// A failure to open the agent's loopback port.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoopbackError {
    /// Socket owners are unavailable, so any user could connect.
    #[error(
        "cannot restrict agent.port to this user: the kernel does not report socket owners (SOCK_DIAG for TCP, modules inet_diag and tcp_diag); load the modules or remove agent.port"
    )]
    Owners(#[source] io::Error),
    /// The port cannot be bound, usually because it is in use.
    #[error("cannot listen on {address}; set agent.port to a free port")]
    Listen {
        address: SocketAddr,
        source: io::Error,
    },
}

/// A loopback listener that authenticates clients by UID.
#[derive(Debug)]
pub(crate) struct LoopbackListener {
    listener: TcpListener,
    address: SocketAddr,
    owners: SockDiag,
}

impl LoopbackListener {
    /// Listens on a port of 127.0.0.1.
    pub(crate) fn bind(port: u16) -> Result<Self, LoopbackError> {
        let owners = SockDiag::new().map_err(LoopbackError::Owners)?;
        let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port);
        let listener = net::listen(address, false);
        Ok(Self {
            listener: listener.map_err(|source| LoopbackError::Listen { address, source })?,
            address,
            owners,
        })
    }

    /// Accepts the next connection from a permitted user.
    pub(super) async fn accept(&self) -> TcpStream {
        let own = rustix::process::geteuid().as_raw();
        loop {
            let (stream, caller) = net::accept(&self.listener).await;
            match self.owners.owner(caller, self.address) {
                Ok(SocketOwner::User(uid, _)) if is_trusted_uid(uid, own) => return stream,
                Ok(SocketOwner::User(uid, _)) => {
                    warn!(
                        uid,
                        own, "rejected a connection to agent.port from another user"
                    );
                }
                Ok(SocketOwner::Closed) => {
                    debug!("client disconnected before its user was identified")
                }
                Ok(SocketOwner::Unknown) => {
                    warn!(%caller, "rejected a connection to agent.port: the kernel does not know the client's socket");
                }
                Err(error) => {
                    warn!(%error, "rejected a connection to agent.port: cannot determine the client's user");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::chown_socket;
    use proxy_core::testing::free_address;

    #[tokio::test]
    async fn accepts_own_user_but_not_other_users_or_closed_sockets() {
        let address = free_address();
        let loopback = LoopbackListener::bind(address.port()).unwrap();
        let [closed, other_user, same_user] =
            [(); 3].map(|()| std::net::TcpStream::connect(address).unwrap());
        drop(closed);
        // Without root the socket cannot change owner, so close it too.
        let _other_user = chown_socket(&other_user).then_some(other_user);
        let stream = loopback.accept().await;
        assert_eq!(stream.peer_addr().unwrap(), same_user.local_addr().unwrap());
    }
}
