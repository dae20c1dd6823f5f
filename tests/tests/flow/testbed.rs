//! A mesh in which a client reaches the server's sidecar through its own sidecar or a gateway.

mod launcher;
mod manifests;

use std::net::{IpAddr, Ipv4Addr};

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::GATEWAY;
use maille_tests::hosts::{Host, start_network};
use maille_tests::mesh::{NAMESPACE, policy};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{client, proc_stats, wait};
use serde_json::json;
use tokio::runtime::Handle;

use crate::TIMEOUT;
use crate::application::{Client, Listeners, Server};
use launcher::Launcher;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The limit of a gateway on the streams of an HTTP/2 connection.
const GATEWAY_STREAMS: usize = 128;
/// Below the limit of a sidecar, so that the stream after a thousand others shares a connection.
const SIDECAR_STREAMS: usize = 600;

/// The proxy through which the client enters the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    Sidecar,
    Gateway,
}

/// What runs on the two hosts of [`Setup::start_on_hosts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Each application has its proxy beside it.
    Meshed,
    /// The client is alone on its host, and the gateway is on the server's.
    DistantClient,
    /// The server is alone on its host.
    UnmeshedServer,
}

/// Declares a module with one test for each [`Entry`], which `$check` takes first. With `on_hosts`,
/// the tests need root, and may call [`Setup::start_on_hosts`].
macro_rules! test_entries {
    ($name:ident, $check:ident($($argument:expr),*)) => {
        mod $name {
            use super::*;

            #[tokio::test]
            async fn sidecars() -> anyhow::Result<()> {
                $check(Entry::Sidecar, $($argument),*).await
            }

            #[tokio::test]
            async fn gateway() -> anyhow::Result<()> {
                $check(Entry::Gateway, $($argument),*).await
            }
        }
    };
    ($name:ident, on_hosts $check:ident($($argument:expr),*)) => {
        mod $name {
            use super::*;

            #[test]
            fn sidecars() {
                maille_tests::hosts::run_in_netns($check(Entry::Sidecar, $($argument),*));
            }

            #[test]
            fn gateway() {
                maille_tests::hosts::run_in_netns($check(Entry::Gateway, $($argument),*));
            }
        }
    };
}
pub(crate) use test_entries;

/// The description of a [`Testbed`].
pub(crate) struct Setup {
    pub(crate) client: Launcher,
    pub(crate) server: Launcher,
    /// The number of sidecars in front of the one server.
    pub(crate) replicas: usize,
    pub(crate) connect_timeout: Option<&'static str>,
    pub(crate) layout: Layout,
    entry: Entry,
}

/// A running mesh, whose proxies start without connections. Dropping it stops them.
pub(crate) struct Testbed {
    pub(crate) client: Client,
    entry: Sidecar,
    pub(crate) replicas: Vec<Sidecar>,
    _cluster: Cluster,
}

impl Setup {
    pub(crate) fn new(entry: Entry) -> Self {
        Self {
            client: Launcher::default(),
            server: Launcher::default(),
            replicas: 1,
            connect_timeout: None,
            layout: Layout::Meshed,
            entry,
        }
    }

    /// Starts the mesh on loopback.
    pub(crate) async fn start(self) -> anyhow::Result<Testbed> {
        let cluster = Cluster::bootstrap(1).await?;
        self.start_with(cluster, Handle::current()).await
    }

    /// Starts the mesh, and also returns the client's host and the server's.
    pub(crate) async fn start_on_hosts(mut self) -> anyhow::Result<(Testbed, [Host; 2])> {
        let cluster = start_network().await?;
        let (client, server) = tokio::try_join!(
            Host::create(&cluster, "client", 21, ""),
            Host::create(&cluster, "server", 22, ""),
        )?;
        self.client.move_to(&client).await?;
        self.server.move_to(&server).await?;
        let client_runtime = self.client.runtime.clone();
        match self.layout {
            Layout::Meshed => {}
            Layout::DistantClient => self.client.move_to(&server).await?,
            Layout::UnmeshedServer => self.replicas = 0,
        }
        let testbed = self.start_with(cluster, client_runtime).await?;
        Ok((testbed, [client, server]))
    }

    async fn start_with(self, cluster: Cluster, client_runtime: Handle) -> anyhow::Result<Testbed> {
        proc_stats::raise_open_files()?;
        let [listeners, application] = match self.layout {
            Layout::Meshed => [LOOPBACK, LOOPBACK],
            Layout::DistantClient => [self.client.address, self.server.address],
            Layout::UnmeshedServer => [LOOPBACK, self.server.address],
        }
        .map(Listeners::allocate);
        let (spec, manifest, streams) = match self.entry {
            Entry::Sidecar => (
                SidecarSpec::client(NAMESPACE, manifests::CALLER),
                manifests::caller(listeners),
                SIDECAR_STREAMS,
            ),
            Entry::Gateway => (
                SidecarSpec::gateway(NAMESPACE, GATEWAY),
                manifests::gateway(listeners),
                GATEWAY_STREAMS,
            ),
        };
        let mut objects = vec![manifests::service(), manifest];
        if self.layout == Layout::UnmeshedServer {
            objects.push(manifests::unmeshed_server(application));
        }
        if let Some(timeout) = self.connect_timeout {
            objects.push(policy(
                manifests::SERVICE,
                &json!({"connectTimeout": timeout}),
            ));
        }
        let index = cluster.apply(&objects.join("\n---\n")).await?;

        let server = self
            .server
            .runtime
            .spawn(async move { Server::start(application) })
            .await??;
        let mut replicas = Vec::new();
        for number in 0..self.replicas {
            let spec = manifests::replica(number, application);
            let replica = self.server.launch(&cluster, spec).await?;
            await_registration(&replica).await?;
            replicas.push(replica);
        }
        // The client's proxy starts last, so that its first configuration has every endpoint.
        let entry = self.client.launch(&cluster, spec).await?;
        entry.wait_for_ack(&cluster, index).await?;
        Ok(Testbed {
            client: Client::new(server, listeners, client_runtime, streams),
            entry,
            replicas,
            _cluster: cluster,
        })
    }
}

impl Testbed {
    /// Returns the number of open descriptors in the client's proxy.
    pub(crate) fn entry_descriptors(&self) -> anyhow::Result<usize> {
        proc_stats::descriptors(self.entry.pid()?)
    }

    /// Fails if a proxy has exited.
    pub(crate) fn ensure_alive(&mut self) -> anyhow::Result<()> {
        let proxies = self.replicas.iter_mut().chain([&mut self.entry]);
        proxies
            .flat_map(|proxy| &mut proxy.process)
            .try_for_each(|process| process.ensure_alive())
    }
}

/// Starts a server, and returns a client that reaches it without a mesh.
pub(crate) fn direct_client() -> anyhow::Result<Client> {
    proc_stats::raise_open_files()?;
    let listeners = Listeners::allocate(LOOPBACK);
    let server = Server::start(listeners)?;
    Ok(Client::new(
        server,
        listeners,
        Handle::current(),
        SIDECAR_STREAMS,
    ))
}

/// Like [`direct_client`], with the client and the server on these hosts.
pub(crate) async fn direct_client_on([client, server]: &[Host; 2]) -> anyhow::Result<Client> {
    let listeners = Listeners::allocate(server.address);
    let server = server.run(async move { Server::start(listeners) }).await?;
    let runtime = client.run(async { Ok(Handle::current()) }).await?;
    Ok(Client::new(server, listeners, runtime, SIDECAR_STREAMS))
}

async fn await_registration(replica: &Sidecar) -> anyhow::Result<()> {
    wait::until("the replica is registered", TIMEOUT, async || {
        let response = client::get(replica.metrics, "/registered").await?;
        ensure!(response.status == 200, "{}", response.body);
        Ok(())
    })
    .await
}
