//! The network between two meshes: a relay with a delay, which a test can cut.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::opaque;

/// The delay in each direction.
pub const DELAY: Duration = Duration::from_millis(20);

/// A relay to one address.
#[derive(Debug)]
pub struct Wire {
    /// Where it listens.
    pub address: SocketAddr,
    is_cut: watch::Sender<bool>,
}

impl Wire {
    /// Starts a relay. Fails if it cannot listen.
    pub async fn to(target: SocketAddr) -> std::io::Result<Wire> {
        let (is_cut, state) = watch::channel(false);
        let address = opaque::serve(move |client| relay(client, target, state.clone())).await?;
        Ok(Wire { address, is_cut })
    }

    /// While the wire is cut, its connections are silent. They break when it heals.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }
}

async fn relay(
    mut client: TcpStream,
    target: SocketAddr,
    mut is_cut: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let copying =
        async { tokio::try_join!(copy(from_client, to_server), copy(from_server, to_client)) };
    tokio::select! {
        biased;
        _ = async { is_cut.wait_for(|is_cut| *is_cut).await.map(drop) } => {}
        result = copying => return result.map(drop),
    }
    is_cut.wait_for(|is_cut| !is_cut).await.ok();
    Ok(())
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> std::io::Result<()> {
    let (sender, mut chunks) = mpsc::channel(1024);
    let reading = async move {
        let mut chunk = Vec::with_capacity(16 << 10);
        // A reset must not overtake the bytes before it.
        while from.read_buf(&mut chunk).await.is_ok_and(|count| count > 0) {
            sender
                .send((Instant::now() + DELAY, chunk.split_off(0)))
                .await
                .ok();
            chunk.reserve(16 << 10);
        }
        Ok(())
    };
    let writing = async {
        while let Some((due, chunk)) = chunks.recv().await {
            sleep_until(due).await;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(reading, writing).map(drop)
}
