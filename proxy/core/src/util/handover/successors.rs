//! The running proxy's side of a takeover.

use super::{Handover, HandoverState, Phase, SOCKET_NAME, protocol};
use crate::util::drain::Drain;
use crate::util::files;
use crate::util::net;
use crate::util::supervise::Tasks;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};
use tracing::{info, warn};

impl Handover {
    /// Serves successors, one at a time, until one has taken over or the drain starts. They connect
    /// in `directory`. `index` returns the mesh index of the current config.
    pub fn serve_successors(
        &self,
        directory: &Path,
        index: impl Fn() -> u64 + Send + Sync + 'static,
        drain: &Drain,
        tasks: &Tasks,
    ) {
        let Some(state) = self.0.clone() else { return };
        let path = directory.join(SOCKET_NAME);
        let inherited = state.successors.lock().take();
        let listener = inherited.map_or_else(|| bind(&path), |it| Ok(UnixListener::from_std(it)?));
        let listener = listener.inspect_err(|error| {
            let (path, error) = (path.display(), format!("{error:#}"));
            warn!(%path, error, "cannot listen for a successor, so --take-over will not find this proxy; check dataDir, whose path may be too long");
        });
        let draining = drain.started();
        tasks.spawn(async move {
            let serving = async {
                match &listener {
                    Ok(listener) => state.serve(listener, index).await,
                    Err(_) => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = draining => {}
                () = serving => {}
            }
        });
    }
}

fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    // A process cannot remove the file when it exits, because a successor may use it by then.
    files::remove(path)?;
    Ok(UnixListener::bind(path)?)
}

impl HandoverState {
    async fn serve(&self, listener: &UnixListener, index: impl Fn() -> u64) {
        loop {
            let mut successor = net::accept_unix(listener).await;
            let (peer, own) = (successor.peer_cred(), rustix::process::geteuid().as_raw());
            let Some(peer) = peer.ok().filter(|it| net::is_trusted_uid(it.uid(), own)) else {
                warn!("rejected a successor that runs as another user");
                continue;
            };
            let pid = peer.pid();
            info!(pid, "passing the listening sockets to a successor");
            match self.offer(&mut successor, listener, index()).await {
                Ok(protocol::ACTIVE) => break,
                _ => warn!(pid, "the successor did not take over; continuing to serve"),
            }
        }
        // The successor is responsible for the store now.
        *self.store.lock() = None;
        self.phase.send_replace(Phase::Replaced);
    }

    /// Sends all descriptors, and returns the reply. The successor limits its own wait.
    async fn offer(
        &self,
        successor: &mut UnixStream,
        listener: &UnixListener,
        index: u64,
    ) -> io::Result<u8> {
        let descriptors = self.duplicate_descriptors(listener)?;
        successor.write_u8(protocol::VERSION).await?;
        successor.write_u64(index).await?;
        for descriptor in descriptors {
            let send = || send_descriptor(successor, descriptor.as_fd());
            successor.async_io(Interest::WRITABLE, send).await?;
        }
        successor.write_u8(protocol::END).await?;
        successor.read_u8().await
    }

    fn duplicate_descriptors(&self, listener: &UnixListener) -> io::Result<Vec<OwnedFd>> {
        let (sockets, keys) = (self.sockets.lock(), self.keys.lock());
        let all = sockets.all().chain(keys.descriptor());
        let all = all.chain([listener.as_fd()]);
        all.map(|it| it.try_clone_to_owned()).collect()
    }
}

fn send_descriptor(stream: &UnixStream, descriptor: BorrowedFd<'_>) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [descriptor];
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let byte = [IoSlice::new(&[protocol::DESCRIPTOR])];
    Ok(sendmsg(stream, &byte, &mut control, SendFlags::NOSIGNAL)?)
}
