//! Opening an xDS stream: reads the first request, authenticates the client, and waits for a fresh
//! snapshot.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue};
use tonic::Status;
use tonic::body::Body;
use tracing::warn;
use xds_api::maille::v1::HostReport;
use xds_api::mesh_version::{AHEAD_PREFIX, MeshVersion};
use xds_api::node::{MULTIPLEX_HEADER, NO_QUORUM_PREFIX, NodeInfo};
use xds_api::redirection::RedirectionFault;
use xds_api::server::XdsVariant;
use xds_api::services::Service;

use super::XdsShared;
use super::auth::{authorize, check_not_revoked, client_certificate};
use super::frames::grpc_response;
use super::memory_quota::StreamMemory;
use super::message_reader::MessageReader;
use super::request::XdsRequest;
use super::stream::{HEARTBEAT_INTERVAL, LoggedAnomalies, XdsStream};
use crate::cache::MeshSnapshot;
use crate::clients::ClientInfo;
use crate::scope::Dialect;
use crate::session::Session;
use controller_core::security::pki::CertificateInfo;
use controller_core::security::tls::DrainHandle;
use controller_core::util::clock;

/// How long this controller may take to apply the read index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Fits a reconnecting client's 100,000 names and their versions.
const MAX_REQUEST_BYTES: usize = 16 << 20;
/// More than the proxies of the largest tested mesh.
const MAX_LOST_VERSIONS: usize = 20_000;
/// The response header that marks config whose freshness could not be confirmed.
const STALE_HEADER_NAME: HeaderName = HeaderName::from_static(xds_api::mesh_version::STALE_HEADER);

/// Opens a stream. Sends the response headers only after the first request has been authorized.
pub(super) async fn open(
    shared: Arc<XdsShared>,
    service: Service,
    variant: XdsVariant,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let drain = head.extensions.get::<DrainHandle>().cloned();
    let drain =
        drain.ok_or_else(|| Status::internal("the request has no connection information"))?;
    // The client may not have seen the GOAWAY yet.
    if drain.is_draining() {
        return Err(Status::unavailable(
            "this connection is closing; connect to another controller",
        ));
    }
    let leaf = client_certificate(&head.extensions)?;
    let memory = StreamMemory::new(&shared.memory, leaf.holder())?;
    let not_after = leaf.validity.not_after;
    let mut requests = MessageReader::new(Body::new(memory.meter(body)), MAX_REQUEST_BYTES);
    let first = XdsRequest::decode(variant, &requests.first().await?)?;

    let current = shared.cache.published();
    let (claim, client_identity) = authorize(&current.mesh, leaf, first.node())?;
    if let Some(partition) = &mut *shared.partition() {
        partition.record_attempt(claim.id(), Instant::now());
    }
    check_capacity(&shared)?;
    let stale = await_read_barrier(&shared, &claim, &first).await?;
    let mut published = shared.published.subscribe();
    let view = published.borrow_and_update().clone();
    check_not_revoked(&view.mesh, &client_identity)?;
    check_not_ahead(&shared, &claim, leaf, view.version)?;
    // Many streams may have waited for the same barrier.
    check_capacity(&shared)?;

    // No gRPC library uses an empty name list as a wildcard.
    let names_only = client_identity.dialect == Dialect::Grpc;
    let session = Session::new(client_identity.clone(), &shared.cache, view)
        .with_variant(variant, names_only);
    let client = ClientInfo {
        node: claim.id(),
        agent: claim.agent,
        version: claim.agent_version,
        max_level: client_identity.max_level.unwrap_or(0),
        spiffe_id: leaf.spiffe_id().unwrap_or_default().to_owned(),
        certificate_not_after: not_after,
        redirection_fault: first.node().and_then(RedirectionFault::from_node),
        host: first.node().and_then(HostReport::from_node),
        is_stand_in: head.headers.contains_key(xds_api::node::STAND_IN_HEADER),
    };
    drain.set_has_xds();
    // Subscribe first, because a query waits for every registered stream.
    let queries = shared.broadcaster.subscribe();
    let handle = shared.clients.register(client, drain.clone());
    shared.metrics.streams.inc();
    let now = Instant::now();
    let mut stream = XdsStream {
        session,
        service,
        variant,
        published,
        queries,
        requests,
        memory,
        handle,
        drain,
        expires: now + time_until(not_after),
        last_request: now,
        logged: LoggedAnomalies::default(),
        next_heartbeat: now + HEARTBEAT_INTERVAL,
        warming_deadline: None,
        pending_frames: VecDeque::new(),
        close_reason: None,
        shared,
    };
    stream.close_reason = stream.handle_request(first, now).err();
    Ok(response(stream, stale))
}

/// Fails at the limit on streams, with the only code for which an agent tries another controller.
fn check_capacity(shared: &XdsShared) -> Result<(), Status> {
    let limit = *shared.stream_limit.lock();
    if limit.is_none_or(|limit| shared.clients.len() < limit) {
        return Ok(());
    }
    shared.metrics.rejected.inc();
    Err(Status::unavailable(
        "this controller is near its memory limit; connect to another controller",
    ))
}

/// Waits until this controller has applied everything that any client may have seen. Returns `true`
/// if that is unconfirmed but the client has no config, so stale config is harmless.
async fn await_read_barrier(
    shared: &XdsShared,
    claim: &NodeInfo,
    first: &XdsRequest,
) -> Result<bool, Status> {
    let newest = match shared.read_barrier.read().await {
        Ok(state) => state,
        Err(failure) => {
            if claim.view.is_some() || first.has_prior_state() {
                let text =
                    format!("{NO_QUORUM_PREFIX} {failure}; keep the current config and reconnect");
                return Err(Status::unavailable(text));
            }
            warn!(node = claim.id(), %failure, "no quorum; serving possibly stale config to a client that has none");
            return Ok(true);
        }
    };
    let mesh = newest.mesh();
    let target = MeshVersion {
        incarnation: mesh.incarnation(),
        index: mesh.index(),
    };
    let mut published = shared.published.subscribe();
    let applied = published.wait_for(|snapshot: &Arc<MeshSnapshot>| snapshot.version >= target);
    let lagging = || {
        Status::unavailable(format!(
            "this controller has not yet applied version {target}; connect to another controller"
        ))
    };
    tokio::time::timeout(CATCH_UP_TIMEOUT, applied)
        .await
        .map_err(|_| lagging())?
        .map_err(|_| lagging())?;
    Ok(false)
}

/// Fails if the client has seen a later version than `served`, so that it is never rolled back.
/// That version is from a history that the controllers have lost, so it stays refused when their
/// own index has passed it.
fn check_not_ahead(
    shared: &XdsShared,
    claim: &NodeInfo,
    leaf: &CertificateInfo,
    served: MeshVersion,
) -> Result<(), Status> {
    let (mut lost, holder) = (shared.lost_versions.lock(), leaf.holder());
    let refused = lost
        .remove(&holder)
        .filter(|seen| seen.incarnation == served.incarnation);
    let Some(seen) = claim
        .view
        .filter(|seen| *seen > served || Some(*seen) == refused)
    else {
        return Ok(());
    };
    if lost.len() < MAX_LOST_VERSIONS {
        lost.insert(holder, seen);
    }
    Err(Status::unavailable(format!(
        "{AHEAD_PREFIX} {seen}, which this controller at {served} never had; connect to another controller"
    )))
}

/// Returns the time remaining until a Unix timestamp in seconds.
pub(crate) fn time_until(unix: i64) -> Duration {
    let deadline = Duration::from_secs(u64::try_from(unix).unwrap_or(0));
    // The certificate may have expired in the meantime.
    deadline.saturating_sub(Duration::from_millis(clock::now_millis()))
}

fn response(stream: XdsStream, stale: bool) -> http::Response<Body> {
    let mut response = grpc_response(Body::new(stream));
    let headers = response.headers_mut();
    headers.insert(MULTIPLEX_HEADER, HeaderValue::from_static("true"));
    if stale {
        headers.insert(STALE_HEADER_NAME, HeaderValue::from_static("true"));
    }
    response
}
