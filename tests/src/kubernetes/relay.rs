//! A relay from one cluster's network to another's. All clusters have the same addresses.

use std::net::SocketAddr;

use anyhow::Context;
use rustix::process::Pid;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;

use super::{Kubernetes, NODE_ADDRESS, connect_from};

impl Kubernetes {
    /// Relays a port of this cluster's node to an address in the cluster with this
    /// [`Kubernetes::holder_pid`], until the test ends. Fails if the port is in use.
    pub async fn relay(&self, port: u16, holder_pid: u32, to: SocketAddr) -> anyhow::Result<()> {
        let holder = Pid::from_raw(holder_pid.try_into()?).context("a PID is positive")?;
        let listener = TcpListener::bind((NODE_ADDRESS, port)).await?;
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(copy(client, holder, to));
            }
        });
        Ok(())
    }
}

async fn copy(mut client: TcpStream, holder: Pid, to: SocketAddr) -> anyhow::Result<()> {
    let server = spawn_blocking(move || connect_from(holder, to)).await??;
    client.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut TcpStream::from_std(server)?).await?;
    Ok(())
}
