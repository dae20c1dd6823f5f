//! The list and the watch of pods, as separate streams. kube's watcher cannot run both at once, and
//! always lists first.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{ListParams, ObjectList, Request, WatchEvent as ApiEvent, WatchParams};
use tokio::time::{sleep, timeout};
use tracing::info;
use xds_api::backoff::Backoff;

use super::pod_order::PodChange;
use super::sources::{EventStream, PAGE_SIZE, PodEvent, WatchErrorLog, WatchEvent};
use crate::client::watch::{WATCH_TIMEOUT_SECS, WatchedKind};
use crate::translate;
use crate::translate::pod_fields::PodFields;
use controller_model::Instance;

const PATH: &str = "/api/v1/pods";
const PLURAL: &str = WatchedKind::Pods.name();
/// Endpoints are stale while the watch is down, and a request for it costs little.
const WATCH_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(100), Duration::from_secs(10));
/// A failed list starts again from its first page.
const LIST_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(500), Duration::from_secs(30));
/// The API server closes a watch at its timeout, so a longer silence means a dead connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(WATCH_TIMEOUT_SECS as u64 + 5);
/// The API server's own default limit for a request.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

type PodPage = ObjectList<PodFields>;

#[derive(Debug, thiserror::Error)]
enum PodSourceError {
    #[error(transparent)]
    Client(#[from] kube::Error),
    #[error(transparent)]
    Request(#[from] kube::core::request::Error),
    #[error("skipped an event that is not a valid pod")]
    Unreadable,
    #[error("the API server has stopped responding")]
    TimedOut(#[from] tokio::time::error::Elapsed),
    #[error("the API server has sent no numeric resource version")]
    NoVersion,
}

/// The API server, and the settings for translating its pods.
pub(super) struct PodSource {
    pub(super) client: Client,
    pub(super) trust_domain: String,
    pub(super) linkerd_domain: Option<String>,
}

impl PodSource {
    /// Lists the pods once, and starts again after an error. Each page is requested only when the
    /// previous one has been taken.
    pub(super) fn list(self) -> EventStream {
        let lister = PodLister {
            source: self,
            step: ListStep::Announce,
            backoff: LIST_BACKOFF,
            error_log: WatchErrorLog::default(),
        };
        let pages = stream::unfold(lister, |mut lister| async move {
            let events = lister.next().await?;
            Some((events.into_iter().map(WatchEvent::Pod).collect(), lister))
        });
        pages.boxed()
    }

    /// Watches the pods forever, starting after `version`.
    pub(super) fn watch(self, version: u64) -> EventStream {
        info!(version, "watching pods from this resource version");
        let watcher = PodWatcher::new(self, version);
        let events = stream::unfold(watcher, |mut watcher| async move {
            let event = watcher.next().await;
            Some((vec![WatchEvent::Pod(event)], watcher))
        });
        events.boxed()
    }

    /// Translates a pod, without its locality.
    fn translate(&self, pod: &Pod) -> Option<Box<Instance>> {
        let mut instance = translate::pod(pod, &self.trust_domain, "")?;
        // Only a pod with a proxy has an identity.
        if !instance.identity.is_empty() {
            instance.linkerd_domain.clone_from(&self.linkerd_domain);
        }
        Some(Box::new(instance))
    }

    /// Returns a page with the version of its list. The request names no version, so the API server
    /// responds with the most recent one.
    async fn page(&self, params: ListParams) -> Result<(u64, PodPage), PodSourceError> {
        let request = Request::new(PATH).list(&params)?;
        let page: PodPage = timeout(PAGE_TIMEOUT, self.client.request(request)).await??;
        let version = parse_version(page.metadata.resource_version.as_deref())?;
        Ok((version, page))
    }
}

fn parse_version(text: Option<&str>) -> Result<u64, PodSourceError> {
    let version = text.and_then(|text| text.parse().ok());
    version.ok_or(PodSourceError::NoVersion)
}

/// The next step of a list.
enum ListStep {
    Announce,
    /// Requests the first page, or the one with this continue token.
    Request(Option<String>),
    Done,
}

struct PodLister {
    source: PodSource,
    step: ListStep,
    backoff: Backoff,
    error_log: WatchErrorLog,
}

impl PodLister {
    async fn next(&mut self) -> Option<Vec<PodEvent>> {
        match std::mem::replace(&mut self.step, ListStep::Done) {
            ListStep::Done => return None,
            ListStep::Announce => {}
            ListStep::Request(token) => match self.read_page(token).await {
                Ok(events) => return Some(events),
                Err(error) => {
                    self.error_log.on_error(PLURAL, &error);
                    sleep(self.backoff.next_delay()).await;
                }
            },
        }
        self.step = ListStep::Request(None);
        Some(vec![PodEvent::ListStarted])
    }

    async fn read_page(&mut self, token: Option<String>) -> Result<Vec<PodEvent>, PodSourceError> {
        let mut params = ListParams::default().limit(PAGE_SIZE);
        params.continue_token = token;
        let (version, page) = self.source.page(params).await?;
        let pods = page.items.into_iter();
        let pods = pods.filter_map(|pod| self.source.translate(&pod.into()));
        let mut events = Vec::from_iter(pods.map(|pod| PodEvent::Listed { version, pod }));
        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => self.step = ListStep::Request(Some(token)),
            _ => {
                self.error_log.on_success(PLURAL);
                events.push(PodEvent::ListEnded(version));
            }
        }
        Ok(events)
    }
}

/// The state of a watch's request.
enum Connection {
    Closed,
    Open(BoxStream<'static, kube::Result<ApiEvent<PodFields>>>),
    /// The API server no longer has the events after the watch's version.
    Expired,
}

struct PodWatcher {
    source: PodSource,
    /// The version of the last event or bookmark.
    version: u64,
    /// The version at which the watch last continued after an expired one.
    skipped_to: Option<u64>,
    connection: Connection,
    backoff: Backoff,
    error_log: WatchErrorLog,
}

impl PodWatcher {
    fn new(source: PodSource, version: u64) -> Self {
        Self {
            source,
            version,
            skipped_to: None,
            connection: Connection::Closed,
            backoff: WATCH_BACKOFF,
            error_log: WatchErrorLog::default(),
        }
    }

    async fn next(&mut self) -> PodEvent {
        loop {
            match self.step().await {
                Ok(Some(event)) => return event,
                Ok(None) => continue,
                // The code arrives in an event, or as the status of the response.
                Err(PodSourceError::Client(kube::Error::Api(status)))
                    if status.code == StatusCode::GONE.as_u16() =>
                {
                    info!(
                        version = self.version,
                        "the API server has no events since this resource version; watching pods from the current one, and listing them again"
                    );
                    self.connection = Connection::Expired;
                    // Any outage is over. Only a server that always sends this gets a backoff.
                    if self.skipped_to != Some(self.version) {
                        self.backoff.reset();
                    }
                }
                // A new request would only deliver the unreadable event again.
                Err(error @ PodSourceError::Unreadable) => {
                    self.error_log.on_error(PLURAL, &error);
                    continue;
                }
                Err(error) => {
                    self.error_log.on_error(PLURAL, &error);
                    if matches!(self.connection, Connection::Open(_)) {
                        self.connection = Connection::Closed;
                    }
                }
            }
            sleep(self.backoff.next_delay()).await;
        }
    }

    /// Sends one request or reads one event.
    async fn step(&mut self) -> Result<Option<PodEvent>, PodSourceError> {
        match &mut self.connection {
            Connection::Closed => {
                let params = WatchParams::default().timeout(WATCH_TIMEOUT_SECS);
                let request = Request::new(PATH).watch(&params, &self.version.to_string())?;
                let events = self.source.client.request_events(request).await?;
                self.connection = Connection::Open(events.boxed());
                Ok(None)
            }
            Connection::Open(events) => {
                let event = match timeout(IDLE_TIMEOUT, events.next()).await? {
                    Some(Err(error)) if is_unreadable(&error) => {
                        return Err(PodSourceError::Unreadable);
                    }
                    Some(event) => self.convert(event?)?,
                    None => {
                        self.connection = Connection::Closed;
                        None
                    }
                };
                self.backoff.reset();
                self.error_log.on_success(PLURAL);
                Ok(event)
            }
            // A watch without a version would first send every pod.
            Connection::Expired => {
                (self.version, _) = self.source.page(ListParams::default().limit(1)).await?;
                self.skipped_to = Some(self.version);
                self.connection = Connection::Closed;
                Ok(Some(PodEvent::Skipped(self.version)))
            }
        }
    }

    fn convert(&mut self, event: ApiEvent<PodFields>) -> Result<Option<PodEvent>, PodSourceError> {
        let (pod, metadata) = match event {
            ApiEvent::Added(pod) | ApiEvent::Modified(pod) => {
                let pod = Pod::from(pod);
                (self.source.translate(&pod), pod.metadata)
            }
            ApiEvent::Deleted(pod) => (None, Pod::from(pod).metadata),
            ApiEvent::Bookmark(bookmark) => {
                self.version = parse_version(Some(&bookmark.metadata.resource_version))?;
                return Ok(Some(PodEvent::Bookmark(self.version)));
            }
            ApiEvent::Error(status) => return Err(kube::Error::Api(status).into()),
        };
        let version = parse_version(metadata.resource_version.as_deref())?;
        self.version = version;
        let change = translate::name(&metadata).map(|name| PodChange { name, version, pod });
        Ok(change.map(PodEvent::Watched))
    }
}

/// Returns whether a line of a watch could not be parsed. kube takes any other JSON object for a
/// `Status`, which then has no code.
fn is_unreadable(error: &kube::Error) -> bool {
    match error {
        kube::Error::SerdeError(_) => true,
        kube::Error::Api(status) => status.code == 0,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
