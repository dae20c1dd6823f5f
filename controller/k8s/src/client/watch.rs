//! List and watch. kube's watcher restarts a watch that breaks.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http::StatusCode;
use kube::api::{ApiResource, GroupVersionKind};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

use crate::translate::reference_grant::GATEWAY_API;
use controller_model::Kind;

/// The least time from a complete list to the next, for an API server that rejects only watches.
/// kube's backoff restarts with each list. It starts short, because the first watch of a new CRD is
/// often rejected, and doubles while the rejections continue.
const RELIST_INTERVAL: RangeInclusive<Duration> =
    Duration::from_millis(250)..=Duration::from_secs(10);

/// Duration of one watch request; the next resumes where it ended. Bounds how long a dead API
/// server, which looks like an idle one, can hide changes.
pub(crate) const WATCH_TIMEOUT_SECS: u32 = 30;

/// A kind that has its own watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum WatchedKind {
    Namespaces,
    Objects(Kind),
    /// Only the list of pods.
    Pods,
    /// The watch of pods, which runs beside their list.
    PodChanges,
    /// Manually managed EndpointSlices. The mesh treats their endpoints as pods without a sidecar.
    Slices,
    /// Not committed. Nodes determine the locality of their pods.
    Nodes,
    /// Not committed. ReferenceGrants determine how routes with Service parents are translated.
    /// For gateways, they are also watched and committed as `Objects`.
    Grants,
    /// The API versions in which the Gateway API kinds can be watched.
    Versions,
}

impl WatchedKind {
    /// Returns the name that the API server uses in URL paths.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "namespaces",
            Self::Objects(kind) => kind.plural(),
            Self::Pods | Self::PodChanges => "pods",
            Self::Slices => "endpointslices",
            Self::Nodes => "nodes",
            Self::Grants => "referencegrants",
            Self::Versions => GATEWAY_API,
        }
    }
}

/// Returns the API resource of a mesh kind or of ReferenceGrant.
pub(crate) fn api_resource(watched: WatchedKind, api_version: &str) -> ApiResource {
    let kind = match watched {
        WatchedKind::Objects(kind) => kind.name(),
        _ => "ReferenceGrant",
    };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), watched.name())
}

/// Lists and watches forever, with backoff after errors. When the resource version has expired,
/// kube's watcher lists again only if the 410 arrives as an event. On an HTTP 410 it would retry
/// forever, so it is restarted.
pub(crate) fn list_and_watch<K>(
    api: Api<K>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    list_again_after(api, config, |error| has_status(error, StatusCode::GONE))
}

/// Like [`list_and_watch`], but lists again after each error for which `needs_list` is true.
pub(crate) fn list_again_after<K>(
    api: Api<K>,
    config: watcher::Config,
    needs_list: fn(&watcher::Error) -> bool,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    type EventStream<K> = BoxStream<'static, watcher::Result<Event<K>>>;
    let config = config.timeout(WATCH_TIMEOUT_SECS);
    let state = (None::<EventStream<K>>, ListSchedule::new());
    let events = stream::unfold(state, move |(current, mut schedule)| {
        let is_new = current.is_none();
        let start = || watcher::watcher(api.clone(), config.clone()).boxed();
        let mut events = current.unwrap_or_else(start);
        async move {
            if is_new {
                sleep_until(schedule.next).await;
            }
            let event = events.next().await?;
            if matches!(event, Ok(Event::InitDone)) {
                schedule.record_list(Instant::now());
            }
            let must_restart = event.as_ref().is_err_and(needs_list);
            Some((event, ((!must_restart).then_some(events), schedule)))
        }
    });
    // kube emits `Init` before it sends the list request. Defer it until the first response, so
    // that a rejected list is not mistaken for a recovery.
    let mut init_pending = false;
    events.default_backoff().flat_map(move |event| {
        let is_first = std::mem::replace(&mut init_pending, matches!(event, Ok(Event::Init)));
        let first = (is_first && event.is_ok()).then_some(Ok(Event::Init));
        let event = Some(event).filter(|event| !matches!(event, Ok(Event::Init)));
        stream::iter(first.into_iter().chain(event))
    })
}

/// The earliest time of a watch's next list.
struct ListSchedule {
    next: Instant,
    interval: Duration,
}

impl ListSchedule {
    fn new() -> Self {
        Self {
            next: Instant::now(),
            interval: Duration::ZERO,
        }
    }

    fn record_list(&mut self, now: Instant) {
        let (min, max) = RELIST_INTERVAL.into_inner();
        let has_watched = now > self.next + max;
        self.interval = if has_watched {
            min
        } else {
            (self.interval * 2).clamp(min, max)
        };
        self.next = now + self.interval;
    }
}

/// Whether the API server has rejected a request, or cannot be reached. A stream that only broke is
/// resumed at once.
pub(crate) fn is_interruption(error: &watcher::Error) -> bool {
    use watcher::Error::WatchFailed;
    !matches!(error, WatchFailed(cause) if !matches!(cause, kube::Error::Api(_)))
}

/// Whether the error is an API response with this status.
pub(crate) fn has_status(error: &watcher::Error, code: StatusCode) -> bool {
    use watcher::Error::{InitialListFailed, WatchFailed, WatchStartFailed};
    let (InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error)) = error else {
        return false;
    };
    matches!(error, kube::Error::Api(status) if status.code == code.as_u16())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_slow_down_only_while_watches_keep_failing() {
        let mut schedule = ListSchedule::new();
        let mut list_after = |seconds| {
            schedule.record_list(schedule.next + Duration::from_secs(seconds));
            schedule.interval.as_millis()
        };
        let intervals = [0, 1, 1, 1, 1, 1, 1, 1, 60].map(&mut list_after);
        assert_eq!(
            intervals,
            [250, 500, 1_000, 2_000, 4_000, 8_000, 10_000, 10_000, 250]
        );
    }
}
