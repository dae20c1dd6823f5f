//! A stream's beginning: its first request, who is asking, and a view that is new enough.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::{HeaderName, HeaderValue, header};
use tonic::body::Body;
use tonic::{Status, Streaming};
use tracing::warn;
use xds_api::conversation::Form;
use xds_api::mesh_version::MeshVersion;
use xds_api::node::Claim;
use xds_api::services::Service;

use super::Shared;
use super::auth::{admit, not_revoked, proved};
use super::memory_quota::Burden;
use super::request::{Asked, RequestDecoder};
use super::stream::{BEAT, Oddities, Stream};
use crate::tls::Link;
use crate::xds::cache::Published;
use crate::xds::clients::Client;
use crate::xds::scope::Dialect;
use crate::xds::session::Session;

/// How long the first request may take: a client sends it with the call.
const FIRST_REQUEST: Duration = Duration::from_secs(10);
/// How long this controller may take to apply what the read index asks for.
const CATCH_UP: Duration = Duration::from_secs(5);
/// The largest request: a client that returns with 100,000 names and their versions.
const MAX_REQUEST: usize = 16 << 20;
/// Says, in the response's head, that this controller could not confirm that its view is the newest.
const STALE: HeaderName = HeaderName::from_static(xds_api::mesh_version::STALE_HEADER);

/// Opens a stream. The response's head goes out once the first request was read and admitted.
pub(super) async fn open(
    shared: Arc<Shared>,
    service: Service,
    form: Form,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let link = head.extensions.get::<Link>().cloned();
    let link = link.ok_or_else(|| Status::internal("the request has no connection information"))?;
    // A client may not have read yet that its connection is to go.
    if link.is_leaving() {
        return Err(Status::unavailable(
            "this connection is closing; connect to another controller",
        ));
    }
    let leaf = proved(&head.extensions)?;
    let burden = Burden::new(&shared.memory, leaf.holder())?;
    let not_after = leaf.term.not_after;
    let decoder = RequestDecoder(form);
    let body = burden.reading(body);
    let mut requests = Streaming::new_request(decoder, body, None, Some(MAX_REQUEST));
    let first = first(&mut requests).await?;

    let present = shared.cache.published();
    let (claim, own) = admit(&present.mesh, leaf, first.node())?;
    if let Some(isolation) = &mut *shared.isolation() {
        isolation.ask(claim.id(), Instant::now());
    }
    let stale = confirm(&shared, &claim, &first).await?;
    let mut published = shared.published.subscribe();
    let view = published.borrow_and_update().clone();
    not_revoked(&view.mesh, &own)?;
    not_ahead(&claim, view.version)?;

    // No gRPC library means everything by a request without names.
    let names_only = own.dialect == Dialect::Grpc;
    let session = Session::new(own.clone(), &shared.cache, view).speaking(form, names_only);
    let client = Client {
        node: claim.id(),
        agent: claim.agent,
        version: claim.agent_version,
        spiffe_id: own.identity,
        certificate_not_after: not_after,
    };
    let entry = shared.roster.enter(client, link.clone());
    shared.metrics.streams.inc();
    let now = Instant::now();
    let mut stream = Stream {
        session,
        service,
        published,
        questions: shared.asker.subscribe(),
        requests,
        burden,
        entry,
        link,
        expires: now + until(not_after),
        heard: now,
        oddities: Oddities::default(),
        beat_at: now + BEAT,
        pieces: VecDeque::new(),
        ended: None,
        shared,
    };
    stream.ended = stream.request(first, now).err();
    Ok(response(stream, stale))
}

/// The request with which a stream begins.
pub(in crate::xds) async fn first<T>(requests: &mut Streaming<T>) -> Result<T, Status> {
    let first = tokio::time::timeout(FIRST_REQUEST, requests.message()).await;
    let silence =
        |_| Status::deadline_exceeded(format!("no request received within {FIRST_REQUEST:?}"));
    let first = first.map_err(silence)??;
    first.ok_or_else(|| Status::invalid_argument("the stream closed before its first request"))
}

/// Waits until this controller has applied all that any client can have seen. `true`: it could not be confirmed, and
/// the client has nothing to lose by an old view.
async fn confirm(shared: &Shared, claim: &Claim, first: &Asked) -> Result<bool, Status> {
    let newest = match shared.gate.read().await {
        Ok(state) => state,
        Err(failure) => {
            if claim.view.is_some() || first.brings_state() {
                let text = format!("no quorum: {failure}; keep the current config and reconnect");
                return Err(Status::unavailable(text));
            }
            warn!(node = claim.id(), %failure, "no quorum; serving possibly stale config to a client that has none");
            return Ok(true);
        }
    };
    let mesh = newest.mesh();
    let wanted = MeshVersion {
        incarnation: mesh.incarnation(),
        index: mesh.index(),
    };
    let mut published = shared.published.subscribe();
    let applied = published.wait_for(|one: &Arc<Published>| one.version >= wanted);
    let behind = || {
        Status::unavailable(format!(
            "this controller has not yet applied version {wanted}; connect to another controller"
        ))
    };
    tokio::time::timeout(CATCH_UP, applied)
        .await
        .map_err(|_| behind())?
        .map_err(|_| behind())?;
    Ok(false)
}

/// A client that has seen a later state than `here` must not be taken back.
fn not_ahead(claim: &Claim, here: MeshVersion) -> Result<(), Status> {
    match claim.view.filter(|held| *held > here) {
        Some(held) => Err(Status::unavailable(format!(
            "the client has seen version {held}, but this controller is at {here}; connect to another controller"
        ))),
        None => Ok(()),
    }
}

/// From now to a Unix time in seconds.
pub(in crate::xds) fn until(unix: i64) -> Duration {
    let end = UNIX_EPOCH + Duration::from_secs(u64::try_from(unix).unwrap_or(0));
    // A certificate that has expired meanwhile: no time is left.
    end.duration_since(SystemTime::now()).unwrap_or_default()
}

fn response(stream: Stream, stale: bool) -> http::Response<Body> {
    let mut response = http::Response::new(Body::new(stream));
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    if stale {
        headers.insert(STALE, HeaderValue::from_static("true"));
    }
    response
}
