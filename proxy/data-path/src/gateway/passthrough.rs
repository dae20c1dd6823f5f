//! Relays the mTLS of a peered mesh to the endpoint that its client chose, or to a controller.
//!
//! The gateway does not authenticate. So it connects only to ports that do: the mesh ports of
//! the local endpoints of exported Services, and the controllers.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use xds_api::peering::{self, CONTROLLER_SERVER_NAME, PassthroughTarget};

use super::client::EdgeClient;
use super::opaque::{authorize_connection, wait_until_denied};
use proxy_control::controllers::system_lookup;
use proxy_core::telemetry::record::Record;
use proxy_core::util::net::{self, Dialer};
use proxy_rules::snapshot::{GatewayListener, MeshProtocol};
use proxy_wire::http::Failure;
use proxy_wire::tcp::{FirstLine, Stream, relay};

/// The client's proxy gives up sooner if it has another endpoint.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(10);
/// Controllers are on the gateway's own network, and any of them will do.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(1);

/// Relays a connection, whose ClientHello is still unread, until both sides have closed.
pub(super) async fn serve(client: &EdgeClient, mut stream: Stream, server_name: &str) {
    let shared = &client.server.shared;
    // The peered meshes reconnect as soon as they learn of the drain, and must end up elsewhere.
    if shared.drain.is_announced() {
        return stream.reset();
    }
    let mut recorder = client.record_connection();
    client.log(&mut recorder);
    let upstream = match connect(client, server_name, &mut recorder.record).await {
        Ok(upstream) => Stream::new(upstream),
        Err(failure) => {
            recorder.fail(failure.name());
            return stream.reset();
        }
    };
    let open = recorder.open(&shared.metrics);
    let revoked = wait_until_denied(client, server_name);
    if let Err(error) = relay(stream, upstream, FirstLine::DONE, &open.metrics, revoked).await {
        tracing::debug!(%error, client = %client.address, "a peered mesh's connection broke");
    }
}

async fn connect(
    client: &EdgeClient,
    server_name: &str,
    record: &mut Record,
) -> Result<TcpStream, Failure> {
    let gateway = client.server.gateway();
    let port = gateway.as_ref().and_then(|it| it.port(client.port));
    let listener = port.and_then(|port| port.listeners.first());
    let listener = listener.ok_or(Failure::NoRoute)?;
    if let Some(policy) = &listener.policy {
        authorize_connection(client, policy, record)?;
    }
    if server_name == CONTROLLER_SERVER_NAME {
        return connect_to_controller(client).await;
    }
    let address = find_endpoint(client, listener, server_name, record)?;
    let connected = net::connect(address, ENDPOINT_TIMEOUT).await;
    connected.map_err(|_| Failure::Connect)
}

/// Returns the mesh port of the endpoint that a server name selects.
fn find_endpoint(
    client: &EdgeClient,
    listener: &GatewayListener,
    server_name: &str,
    record: &mut Record,
) -> Result<SocketAddr, Failure> {
    let target = PassthroughTarget::parse(server_name).ok_or(Failure::NoRoute)?;
    let cluster = listener.exported_clusters.get(target.cluster);
    let cluster = cluster.ok_or(Failure::NoRoute)?;
    record.backend = Some(cluster.clone());
    let shared = &client.server.shared;
    let listed = shared.snapshot(|snapshot| snapshot.endpoints.get(cluster).cloned());
    let mut endpoints = listed.iter().flat_map(|it| &it.endpoints);
    // A Service that fails over also has the endpoints of other meshes.
    let endpoint = endpoints
        .find(|it| !it.is_remote() && peering::label(&it.workload) == target.workload)
        .ok_or(Failure::NoEndpoint)?;
    let mesh = endpoint.mesh.as_ref();
    let mesh = mesh.filter(|mesh| mesh.protocol == MeshProtocol::Native);
    let port = mesh.ok_or(Failure::NoEndpoint)?.port;
    record.attempt(endpoint);
    Ok(SocketAddr::new(endpoint.address.ip(), port))
}

async fn connect_to_controller(client: &EdgeClient) -> Result<TcpStream, Failure> {
    let known = client.server.settings.controllers.as_ref();
    for controller in known.ok_or(Failure::NoRoute)?.shuffled().await {
        let addresses = system_lookup(&controller).await.into_iter();
        let addresses = addresses.map(|address| SocketAddr::new(address, controller.port));
        if let Ok(stream) = Dialer::new(addresses.collect())
            .connect(CONTROLLER_TIMEOUT)
            .await
        {
            return Ok(stream);
        }
    }
    Err(Failure::Connect)
}
