//! Hot restart of a proxy on a host, or of the node daemon's proxies: passes the listening sockets
//! and a gateway's private keys to the next process, so that no connection is refused.
//!
//! There are two ways. In a takeover, the successor gets them from the running proxy
//! (`successors`, `predecessor`) and stands by until it is ready. Then the predecessor stops
//! accepting, and drains. In a restart, systemd's file descriptor store holds them between two
//! processes.
//!
//! Both processes use the same sockets. With `SO_REUSEPORT`, each would have its own accept queue,
//! and the kernel resets the connections in a queue that closes.

mod background;
mod keys;
mod sockets;
mod predecessor;
mod successors;
#[cfg(test)]
mod tests;

pub use background::{Detached, StartupReport, detach};
pub use predecessor::{Predecessor, TakeOverError};
pub use sockets::PortScope;

use crate::util::net;
use crate::util::net::{ServiceManager, TransparentSockets};
use crate::util::supervise::Tasks;
use keys::KeyFile;
use parking_lot::Mutex;
use socket2::{Socket, Type};
use sockets::SocketTable;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tracing::warn;

/// The name of the socket in `dataDir` on which a proxy waits for successors.
const SOCKET_NAME: &str = "handover.sock";

/// The bytes of the takeover protocol. Different releases speak it to each other.
mod protocol {
    /// The first byte from the predecessor. Its mesh index follows, in 8 bytes, big-endian.
    pub(super) const VERSION: u8 = 1;
    /// A byte that carries one descriptor.
    pub(super) const DESCRIPTOR: u8 = b'D';
    /// The last byte from the predecessor.
    pub(super) const END: u8 = b'.';
    /// The only byte from the successor: it accepts connections from now on.
    pub(super) const ACTIVE: u8 = b'A';
}

/// Whether this process is the one that accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The predecessor still does.
    Standby,
    Active,
    /// A successor does.
    Replaced,
}

/// The state that passes from one process to the next. Cheap to clone. The default, for agents and
/// pods, inherits and passes on nothing.
#[derive(Debug, Clone, Default)]
pub struct Handover(Option<Arc<HandoverState>>);

#[derive(Debug)]
struct HandoverState {
    phase: watch::Sender<Phase>,
    sockets: Mutex<SocketTable>,
    keys: Mutex<KeyFile>,
    /// The predecessor's listener for successors. Further ones may already wait in its queue.
    successors: Mutex<Option<UnixListener>>,
    /// `None` unless systemd has all public sockets that are open.
    store: Mutex<Option<ServiceManager>>,
}

impl Handover {
    /// Adopts the descriptors from systemd's store, or else from `predecessor`.
    pub fn inherit(predecessor: Option<&mut Predecessor>) -> Self {
        match predecessor {
            Some(predecessor) => Self::new(Phase::Standby, predecessor.take_descriptors(), None),
            None => Self::new(
                Phase::Active,
                ServiceManager::take_inherited(),
                ServiceManager::of_main_process(),
            ),
        }
    }

    fn new(phase: Phase, descriptors: Vec<OwnedFd>, store: Option<ServiceManager>) -> Self {
        let (mut sockets, mut keys, mut successors) = (SocketTable::default(), None, None);
        for socket in descriptors.into_iter().map(Socket::from) {
            match socket.local_addr() {
                Ok(address) if address.is_unix() => successors = Some(OwnedFd::from(socket).into()),
                Ok(_) => sockets.inherit(socket),
                Err(_) => keys = Some(File::from(OwnedFd::from(socket))),
            }
        }
        Self(Some(Arc::new(HandoverState {
            phase: watch::Sender::new(phase),
            sockets: Mutex::new(sockets),
            keys: Mutex::new(KeyFile::open(keys)),
            successors: Mutex::new(successors),
            store: Mutex::new(store),
        })))
    }

    /// Makes new listeners on the addresses of these sockets transparent.
    pub fn use_transparent(&self, transparent: TransparentSockets) {
        if let Some(state) = &self.0 {
            state.sockets.lock().transparent = transparent;
        }
    }

    /// Returns the listeners of an address for one of `workers`: inherited ones, or else a new one.
    /// There are several if the previous process had more workers.
    pub fn listen(
        &self,
        address: SocketAddr,
        workers: usize,
        scope: PortScope,
    ) -> io::Result<Vec<TcpListener>> {
        let Some(state) = &self.0 else {
            return Ok(vec![net::listen(address, workers > 1)?]);
        };
        let mut sockets = state.sockets.lock();
        if state.is_active() {
            sockets.close_conflicting(address, Type::STREAM);
        } else if workers > 1 {
            sockets.share(address)?;
        }
        // systemd compares each socket with all that it has, so a thousand take it seconds.
        let is_new = !sockets.has_unclaimed(address, Type::STREAM);
        let listeners = sockets.listen(address, workers, scope)?;
        if is_new && scope == PortScope::Public {
            listeners.iter().for_each(|it| state.store(it.as_fd()));
        }
        Ok(listeners)
    }

    /// Returns the public UDP socket of an address: the inherited one, or else a new one.
    pub fn bind_udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        let Some(state) = &self.0 else {
            return sockets::bind_udp(address);
        };
        let mut sockets = state.sockets.lock();
        if state.is_active() {
            sockets.close_conflicting(address, Type::DGRAM);
        }
        let socket = sockets.bind_udp(address)?;
        state.store(socket.as_fd());
        Ok(socket)
    }

    /// Closes a listener that the config no longer has, in all processes.
    pub fn close(&self, listener: TcpListener) {
        if let Some(state) = &self.0 {
            state.sockets.lock().release(&listener, state.is_active());
        }
    }

    /// Closes the inherited sockets that this process does not use, in all processes.
    pub fn close_unclaimed(&self) {
        if let Some(state) = self.0.as_ref().filter(|state| state.is_active()) {
            state.sockets.lock().close_unclaimed();
        }
    }

    /// Closes the duplicates that are held for a successor, so that a port closes with its
    /// listener.
    pub fn close_duplicates(&self) {
        if let Some(state) = &self.0 {
            *state.sockets.lock() = SocketTable::default();
        }
    }

    /// Ends the standby, if any, and stores the keys. `manager` is that of a reload, or the one
    /// that `clear_store` returned. It gets the public sockets.
    pub fn activate(&self, manager: Option<ServiceManager>) {
        let Some(state) = &self.0 else { return };
        state.phase.send_replace(Phase::Active);
        if manager.is_some() {
            *state.store.lock() = manager;
            let sockets = state.sockets.lock();
            sockets.public().for_each(|socket| state.store(socket));
        }
        let keys = state.keys.lock();
        keys.write();
        keys.descriptor().into_iter().for_each(|it| state.store(it));
    }

    /// Closes the listeners as if a successor had taken over, although none follows.
    pub fn resign(&self) {
        if let Some(state) = &self.0 {
            state.phase.send_replace(Phase::Replaced);
        }
    }

    /// Polls an accept loop only while this process is the one that accepts connections.
    pub async fn while_active(&self, accepting: impl Future<Output = ()>) {
        self.activated().await;
        tokio::select! {
            biased;
            () = self.replaced() => {}
            () = accepting => {}
        }
    }

    /// Spawns an accept loop as a vital task that runs `while_active`. The loop may return.
    pub fn spawn_while_active(
        &self,
        tasks: &Tasks,
        name: &'static str,
        accepting: impl Future<Output = ()> + Send + 'static,
    ) {
        let (handover, accepting) = (self.clone(), Box::pin(accepting));
        tasks.spawn_vital_until_stopped(name, async move {
            handover.while_active(accepting).await;
            std::future::pending().await
        });
    }

    /// Returns whether the predecessor still accepts the connections.
    pub fn is_standby(&self) -> bool {
        self.phase() == Phase::Standby
    }

    /// Returns whether a successor has taken over.
    pub fn is_replaced(&self) -> bool {
        self.phase() == Phase::Replaced
    }

    fn phase(&self) -> Phase {
        let state = self.0.as_ref();
        state.map_or(Phase::Active, |state| *state.phase.borrow())
    }

    /// Waits for the end of the standby, if any.
    pub async fn activated(&self) {
        self.wait_for(|phase| *phase != Phase::Standby).await;
    }

    /// Waits until a successor has taken over.
    pub async fn replaced(&self) {
        if self.0.is_none() {
            return std::future::pending().await;
        }
        self.wait_for(|phase| *phase == Phase::Replaced).await;
    }

    async fn wait_for(&self, condition: fn(&Phase) -> bool) {
        if let Some(state) = &self.0 {
            // Cannot fail, because `self` holds the sender.
            state.phase.subscribe().wait_for(condition).await.ok();
        }
    }

    /// Returns whether systemd holds the public sockets for the next process.
    pub fn is_stored(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.store.lock().is_some())
    }

    /// Removes the sockets from systemd's store, and stops adding any. Returns the store's manager.
    pub fn clear_store(&self) -> Option<ServiceManager> {
        let manager = self.0.as_ref()?.store.lock().take()?;
        if let Err(error) = manager.clear_store() {
            warn!(%error, "cannot remove the listening sockets from systemd's store; clients will wait instead of being refused");
        }
        Some(manager)
    }

    /// Returns the inherited and the fetched private keys in DER, by key ID.
    pub fn map_keys<T>(&self, convert: impl Fn(&str, &[u8]) -> T) -> Vec<T> {
        let Some(state) = &self.0 else {
            return Vec::new();
        };
        let keys = state.keys.lock();
        keys.iter().map(|(id, der)| convert(id, der)).collect()
    }

    /// Adds private keys for the next process.
    pub fn add_keys<'a>(&self, keys: impl Iterator<Item = (&'a str, &'a [u8])>) {
        self.update_keys(|file| file.extend(keys));
    }

    /// Removes the private keys whose ID is no longer used.
    pub fn retain_keys(&self, is_used: impl Fn(&str) -> bool) {
        self.update_keys(|file| file.retain(is_used));
    }

    fn update_keys(&self, change: impl FnOnce(&mut KeyFile) -> bool) {
        let Some(state) = &self.0 else { return };
        let mut keys = state.keys.lock();
        // All processes share the file, so only one may write.
        if change(&mut keys) && state.is_active() {
            keys.write();
        }
    }
}

impl HandoverState {
    fn is_active(&self) -> bool {
        *self.phase.borrow() == Phase::Active
    }

    fn store(&self, descriptor: BorrowedFd<'_>) {
        let mut store = self.store.lock();
        if let Some(Err(error)) = store.as_ref().map(|manager| manager.store(descriptor)) {
            warn!(%error, "cannot store the listening sockets with systemd; connections will be refused while this proxy restarts");
            // Otherwise each further socket would delay the start by a timeout.
            *store = None;
        }
    }
}

/// Empties systemd's store when it is dropped, so that clients are refused rather than left waiting
/// for a proxy that cannot start.
#[derive(Debug)]
pub struct StartupGuard(Option<ServiceManager>);

impl StartupGuard {
    /// Creates a guard, which does nothing unless systemd started this process.
    pub fn from_env() -> Self {
        Self(ServiceManager::of_main_process())
    }

    /// Leaves the store as it is, because the proxy has started.
    pub fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for StartupGuard {
    fn drop(&mut self) {
        if let Some(manager) = &self.0 {
            // The process is about to exit with a more important error.
            manager.clear_store().ok();
        }
    }
}
