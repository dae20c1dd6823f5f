//! A port of 127.0.0.1 for gRPC libraries that cannot call an abstract socket. It lets in whom the socket lets in: the kernel is
//! asked whose the other end of a connection is.

use crate::net::{self, Owner, Owners, is_welcome};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::{TcpListener, TcpStream};
use tracing::{debug, warn};

/// The agent is not reached at a port.
#[derive(Debug, thiserror::Error)]
pub enum LoopbackError {
    /// Anybody could come in.
    #[error(
        "cannot restrict agent.port to this user: the kernel does not report socket owners (SOCK_DIAG for TCP, modules inet_diag and tcp_diag); load the modules or remove agent.port"
    )]
    Owners(#[source] io::Error),
    /// Another program is there, most of all.
    #[error("cannot listen on {address}; set agent.port to a free port")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: io::Error,
    },
}

/// A listening port.
#[derive(Debug)]
pub struct Loopback {
    listener: TcpListener,
    address: SocketAddr,
    owners: Owners,
}

impl Loopback {
    /// Listens there.
    pub fn bind(port: u16) -> Result<Self, LoopbackError> {
        let owners = Owners::new().map_err(LoopbackError::Owners)?;
        let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port);
        let listener = net::listen(address, false);
        Ok(Self {
            listener: listener.map_err(|source| LoopbackError::Listen { address, source })?,
            address,
            owners,
        })
    }

    /// The next connection of one who may come.
    pub(super) async fn accept(&self) -> TcpStream {
        let own = rustix::process::geteuid().as_raw();
        loop {
            let (stream, caller) = net::accept(&self.listener).await;
            match self.owners.exact(caller, self.address) {
                Ok(Owner::User(uid, _)) if is_welcome(uid, own) => return stream,
                Ok(Owner::User(uid, _)) => {
                    warn!(
                        uid,
                        own, "rejected a connection to agent.port from another user"
                    );
                }
                Ok(Owner::Gone) => debug!("client disconnected before its user was identified"),
                Ok(Owner::Unknown) => {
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
    use crate::testing::give_away;
    use crate::testing::pair::free;

    #[tokio::test]
    async fn the_own_user_is_let_in_and_neither_a_stranger_nor_who_is_gone() {
        let address = free();
        let loopback = Loopback::bind(address.port()).unwrap();
        let [gone, strange, own] = [(); 3].map(|()| std::net::TcpStream::connect(address).unwrap());
        drop(gone);
        // Where the test is not root it is closed, too.
        let _strange = give_away(&strange).then_some(strange);
        let stream = loopback.accept().await;
        assert_eq!(stream.peer_addr().unwrap(), own.local_addr().unwrap());
    }
}
