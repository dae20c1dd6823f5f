//! The taps that run on this controller's proxies. A proxy filters by what it knows, and the
//! controller applies the selectors, which need the names of peers.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tonic::Status;
use xds_api::maille::v1::{
    Direction, Flow, Party, ProxyTap, TapReport, TapRequest, TapResponse, TrafficSelector,
};
use xds_api::traffic::MAX_TAP_EVENTS_PER_SECOND;

use super::inventory::{inventory, selected_workloads};
use super::view::{FlowView, SERVICE, Visibility, matches_party};
use controller_model::{Mesh, Name};

/// Concurrent taps, each of which may slow every request of its proxies a little.
const MAX_TAPS: usize = 16;
/// Reports that wait for a slow reader. Further ones are dropped and counted.
const QUEUE_LENGTH: usize = 64;
const DEFAULT_EVENTS_PER_SECOND: u32 = 100;
/// The size limit of a request, which every tapped proxy receives a part of.
const MAX_REQUEST_BYTES: usize = 4 << 10;
/// With more identities than this, proxies do not filter by peer.
const MAX_PEERS: usize = 64;

/// Checks a request, and applies its defaults.
pub fn validate_tap(mut request: TapRequest) -> Result<TapRequest, Status> {
    if prost::Message::encoded_len(&request) > MAX_REQUEST_BYTES {
        let text = format!("the tap's filters exceed {MAX_REQUEST_BYTES} bytes; shorten them");
        return Err(Status::invalid_argument(text));
    }
    match request.max_events_per_second {
        0 => request.max_events_per_second = DEFAULT_EVENTS_PER_SECOND,
        1..=MAX_TAP_EVENTS_PER_SECOND => {}
        rate => {
            return Err(Status::invalid_argument(format!(
                "a tap of {rate} events a second is out of range; use at most {MAX_TAP_EVENTS_PER_SECOND}"
            )));
        }
    }
    if request.direction() == Direction::Unspecified {
        let is_service = request.target.as_ref().is_some_and(|it| it.kind == SERVICE);
        request.set_direction(match (&request.from, &request.to) {
            (None, Some(_)) => Direction::Outbound,
            (Some(_), None) => Direction::Inbound,
            (None, None) if is_service => Direction::Inbound,
            _ => Direction::Unspecified,
        });
    }
    Ok(request)
}

/// A workload, and a number that tells its streams apart.
type WatchKey = (Name, u64);

/// The running taps. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct TapRegistry {
    sessions: Arc<Mutex<Vec<Arc<TapSession>>>>,
    watches: Arc<Mutex<BTreeMap<WatchKey, Arc<Notify>>>>,
    /// Numbers both taps and watches.
    last_id: Arc<AtomicU64>,
}

impl TapRegistry {
    pub(super) fn watch(&self, workload: &Name) -> TapWatch {
        let key = (workload.clone(), self.last_id.fetch_add(1, Relaxed));
        let started = Arc::new(Notify::new());
        self.watches.lock().insert(key.clone(), started.clone());
        TapWatch {
            registry: self.clone(),
            key,
            started,
            running: Vec::new(),
        }
    }

    /// Wakes the watches that a new tap may target, so that the others cost nothing.
    fn notify(&self, mesh: &Mesh, target: Option<&TrafficSelector>) {
        let Some(target) = target.filter(|it| !it.namespace.is_empty() && !it.name.is_empty())
        else {
            self.watches.lock().values().for_each(|it| it.notify_one());
            return;
        };
        let mut workloads = selected_workloads(mesh, target);
        // A client need not be registered.
        workloads.insert(Name::new(target.namespace.as_str(), target.name.as_str()));
        let watches = self.watches.lock();
        for workload in workloads {
            for (_, started) in watches.range((workload.clone(), 0)..=(workload, u64::MAX)) {
                started.notify_one();
            }
        }
    }

    pub(super) fn start(
        &self,
        mesh: &Mesh,
        request: TapRequest,
        visibility: Visibility,
    ) -> Result<TapStream, Status> {
        let request = validate_tap(request)?;
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let id = self.last_id.fetch_add(1, Relaxed);
        let session = Arc::new(TapSession {
            config: proxy_tap(id, mesh, &request, &visibility),
            request,
            visibility,
            sender,
            dropped: AtomicU64::new(0),
            attached: AtomicU32::new(0),
        });
        let mut sessions = self.sessions.lock();
        if sessions.len() >= MAX_TAPS {
            let text = format!("{MAX_TAPS} taps are already running; stop one, or try again later");
            return Err(Status::resource_exhausted(text));
        }
        sessions.push(session.clone());
        drop(sessions);
        self.notify(mesh, session.request.target.as_ref());
        Ok(TapStream {
            registry: self.clone(),
            session,
            receiver,
        })
    }
}

/// The taps of one reporting stream.
#[derive(Debug)]
pub struct TapWatch {
    registry: TapRegistry,
    key: WatchKey,
    started: Arc<Notify>,
    running: Vec<Arc<TapSession>>,
}

impl TapWatch {
    /// Selects the taps that target the stream's workload now, and returns them.
    pub fn refresh(&mut self, mesh: &Mesh, workload: &Party) -> &[Arc<TapSession>] {
        self.running.clone_from(&self.registry.sessions.lock());
        self.running.retain(|it| it.targets(mesh, workload));
        &self.running
    }

    /// Waits until a tap may have started, or a selected one has stopped. Cancel safe.
    pub async fn changed(&self) {
        let mut stopped = FuturesUnordered::new();
        for session in &self.running {
            stopped.push(session.sender.closed());
        }
        tokio::select! {
            () = self.started.notified() => {}
            Some(()) = stopped.next() => {}
        }
    }
}

impl Drop for TapWatch {
    fn drop(&mut self) {
        self.registry.watches.lock().remove(&self.key);
    }
}

/// One running tap.
#[derive(Debug)]
pub struct TapSession {
    config: ProxyTap,
    request: TapRequest,
    visibility: Visibility,
    sender: mpsc::Sender<TapResponse>,
    /// The next response carries these, so that a full queue cannot lose them.
    dropped: AtomicU64,
    attached: AtomicU32,
}

impl TapSession {
    pub fn config(&self) -> &ProxyTap {
        &self.config
    }

    /// Returns whether the tap runs on the proxy of `workload`.
    fn targets(&self, mesh: &Mesh, workload: &Party) -> bool {
        let mut target = self.request.target.iter();
        self.visibility.includes(&workload.namespace)
            && target.all(|target| matches_party(mesh, target, workload))
    }

    /// Passes on a report of `workload` whose peers have been resolved. Never waits for the reader.
    pub fn deliver(&self, mesh: &Mesh, workload: &Party, mut report: TapReport, is_first: bool) {
        let select = |direction: Direction, flow: &mut Option<Flow>| {
            *flow = flow
                .as_ref()
                .and_then(|flow| self.view(mesh, workload, direction, flow));
            flow.is_some()
        };
        report
            .events
            .retain_mut(|it| select(it.direction(), &mut it.flow));
        report
            .counts
            .retain_mut(|it| select(it.direction(), &mut it.flow));
        let size = report.events.len() + report.counts.len();
        self.dropped.fetch_add(report.dropped, Relaxed);
        self.attached.fetch_add(is_first.into(), Relaxed);
        let response = TapResponse {
            events: report.events,
            counts: report.counts,
            ..TapResponse::default()
        };
        if self.sender.try_send(response).is_err() {
            self.dropped.fetch_add(size as u64, Relaxed);
        }
    }

    fn view(
        &self,
        mesh: &Mesh,
        workload: &Party,
        direction: Direction,
        flow: &Flow,
    ) -> Option<Flow> {
        let view = FlowView::new(&self.visibility, workload, direction, flow)?;
        // A workload may serve several Services, on different ports.
        let service = self
            .request
            .target
            .iter()
            .filter(|it| it.kind == SERVICE && !it.name.is_empty());
        let service = service.filter(|_| direction == Direction::Inbound);
        let is_match = self
            .request
            .from
            .iter()
            .all(|from| view.is_from(mesh, from))
            && service
                .chain(&self.request.to)
                .all(|to| view.is_to(mesh, to));
        is_match.then(|| view.to_flow())
    }
}

/// The responses of a tap on this controller. Dropping the stream stops the tap.
#[derive(Debug)]
pub struct TapStream {
    registry: TapRegistry,
    session: Arc<TapSession>,
    receiver: mpsc::Receiver<TapResponse>,
}

impl Stream for TapStream {
    type Item = TapResponse;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<TapResponse>> {
        let next = std::task::ready!(self.receiver.poll_recv(context));
        let dropped = self.session.dropped.swap(0, Relaxed);
        let attached = self.session.attached.swap(0, Relaxed);
        Poll::Ready(next.map(|response| TapResponse {
            dropped,
            attached,
            ..response
        }))
    }
}

impl Drop for TapStream {
    fn drop(&mut self) {
        let is_other = |other: &Arc<TapSession>| !Arc::ptr_eq(other, &self.session);
        // The receiver is dropped next, which wakes the watches that have selected the tap.
        self.registry.sessions.lock().retain(is_other);
    }
}

/// Builds the proxies' part of a tap. They filter by peer as far as they can, so that unrelated
/// traffic does not use up the rate limit.
fn proxy_tap(id: u64, mesh: &Mesh, request: &TapRequest, visibility: &Visibility) -> ProxyTap {
    let (peers, service) = match (request.direction(), &request.from, &request.to) {
        (Direction::Outbound, _, Some(to)) if to.kind == SERVICE => {
            let is_named = !to.name.is_empty() && visibility.includes(&to.namespace);
            let is_named = is_named && !to.namespace.is_empty();
            (
                Vec::new(),
                is_named.then(|| format!("{}/{}", to.namespace, to.name)),
            )
        }
        (Direction::Outbound, _, Some(peer)) | (Direction::Inbound, Some(peer), _) => {
            (identities(mesh, peer, visibility), None)
        }
        _ => (Vec::new(), None),
    };
    let settings = mesh.settings().map(|entry| entry.object.spec.tap.clone());
    let settings = settings.unwrap_or_default();
    ProxyTap {
        id,
        direction: request.direction,
        filter: request.filter.clone(),
        peers,
        service: service.unwrap_or_default(),
        max_events_per_second: request.max_events_per_second,
        count: request.count,
        visible_headers: settings.visible_headers(),
        visible_parameters: settings.query_parameters,
    }
}

/// Returns the identities that the selected workloads may have, or nothing for any identity.
fn identities(mesh: &Mesh, selector: &TrafficSelector, visibility: &Visibility) -> Vec<String> {
    let mut identities = BTreeSet::new();
    // The count of dropped events must not reveal whether a hidden namespace has traffic.
    let is_namespace = selector.kind.is_empty() && selector.name.is_empty();
    if is_namespace && !selector.namespace.is_empty() && visibility.includes(&selector.namespace) {
        let (domain, namespace) = (mesh.trust_domain(), &selector.namespace);
        identities.insert(format!("spiffe://{domain}/ns/{namespace}/*"));
        identities.insert(String::new());
    } else if !selector.name.is_empty() {
        let workloads = inventory(mesh, selector, visibility).workloads.into_iter();
        identities.extend(
            workloads
                .filter_map(|it| it.party)
                .map(|party| party.identity),
        );
    }
    let equivalents = identities
        .iter()
        .flat_map(|it| mesh.equivalent_identities(it));
    let mut identities: BTreeSet<String> = equivalents.collect();
    if identities.len() > MAX_PEERS {
        identities.clear();
    }
    identities.into_iter().collect()
}
