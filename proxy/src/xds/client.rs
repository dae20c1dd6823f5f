//! The task that keeps a stream to one of the controllers and publishes what it tells.

use super::deferred_ack::Owed;
use super::disk::Disk;
use super::persist::{SAVE_DELAY, SAVE_INDEX_DELAY, Saving};
use super::resolver::{Status, Xds};
use super::state::State;
use super::stream::{End, SILENCE_LIMIT, heard, open, send};
use super::workload::Workload;
use crate::config::HostPort;
use crate::control_plane::{Backoff, Controllers, connect};
use crate::identity::{Credentials, Identity, now};
use crate::snapshot::{Directory, Snapshot};
use crate::supervise::Tasks;
use crate::telemetry::{Pace, describe};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tracing::{debug, info, warn};
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::type_url::TypeUrl;

/// Between rounds over all controllers. The first is short: after the death of one the others are there. The last is, too: after an
/// outage of all, changes are to be known within two seconds.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(1_500));
/// Requests that wait to be sent: a stream's opening ones and some acknowledgements.
const OUTGOING: usize = 16;
/// From a question that somebody waits for to its answer: it is answered in milliseconds, and the next controller is there in as many.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// For the disk, between two streams.
const SAVE_LIMIT: Duration = Duration::from_millis(100);

/// The server takes back what nothing uses only while no listener is under way. Whoever has names come and go without a
/// pause, beyond their limit, would hold more and more: past this many nothing more is asked for, until it has.
const SUPERFLUOUS: usize = 1_024;
/// It takes milliseconds. After so long the names matter more.
const TAKE_BACK_LIMIT: Duration = Duration::from_millis(500);

/// What the client needs to know.
#[derive(Debug)]
pub struct Settings {
    /// Whom to ask.
    pub controllers: Controllers,
    /// Who asks.
    pub workload: Workload,
    /// Where the last good configuration is kept; must exist.
    pub directory: PathBuf,
}

/// Starts the client. It waits for the first certificate by itself. What an earlier life of the process has stored is in
/// force when this returns, if a stored certificate is. Snapshots go to `publish`.
pub fn start(
    settings: Settings,
    identity: Identity,
    publish: watch::Sender<Arc<Snapshot>>,
    tasks: &Tasks,
) -> Xds {
    let disk = Disk::new(&settings.directory);
    let restored = identity.current().map(|credentials| {
        let mut state = fresh(&settings, &credentials);
        restore(&mut state, &disk, &credentials);
        state
    });
    if let Some(state) = &restored {
        publish.send_replace(state.snapshot());
    }
    let xds = Xds::new(publish);
    if let Some(state) = &restored {
        let own = |name: &&Arc<str>| !name.starts_with("in/");
        let listeners = state.held().of(TypeUrl::Listener).keys();
        xds.shared.names.restore(listeners.filter(own).cloned());
    }
    let conversation = converse(
        settings,
        identity,
        disk,
        restored,
        xds.clone(),
        tasks.stopping(),
    );
    tasks.vital("xds", conversation);
    xds
}

fn fresh(settings: &Settings, credentials: &Credentials) -> State {
    let inbound = format!(
        "in/{}/{}",
        settings.workload.namespace, settings.workload.name
    );
    let roots = format!("roots/{}", credentials.trust_domain);
    State::new(
        Arc::clone(&credentials.identity),
        inbound.into(),
        roots.into(),
    )
}

fn restore(state: &mut State, disk: &Disk, credentials: &Credentials) {
    match disk.load(&credentials.identity, now()) {
        Ok(Some(saved)) => {
            let resources = saved.resources.len();
            info!(version = %saved.version, resources, "using the last good config from disk");
            state.restore(saved.version, saved.resources);
        }
        Ok(None) => {}
        Err(error) => {
            let error = &error as &dyn std::error::Error;
            warn!(
                error,
                "cannot use the stored config; accepting no connections until a controller sends config"
            );
        }
    }
}

async fn converse(
    settings: Settings,
    mut identity: Identity,
    disk: Disk,
    restored: Option<State>,
    xds: Xds,
    stopping: CancellationToken,
) {
    let credentials = tokio::select! {
        () = stopping.cancelled() => return,
        credentials = identity.first() => credentials,
    };
    let mut conversation = Conversation {
        state: restored.unwrap_or_else(|| fresh(&settings, &credentials)),
        credentials: identity.credentials(),
        settings,
        xds,
        saving: Saving::new(disk),
        held_back: None,
        answer_by: None,
        owed: Owed::Nothing,
        unreached: Pace::default(),
    };
    tokio::select! {
        () = stopping.cancelled() => {}
        () = conversation.talk() => {}
    }
    conversation.save().await;
}

struct Conversation {
    state: State,
    credentials: watch::Receiver<Option<Arc<Credentials>>>,
    settings: Settings,
    xds: Xds,
    saving: Saving,
    /// Until when nothing is asked for.
    held_back: Option<Instant>,
    /// Until when something must have been heard, as an answer is due.
    answer_by: Option<Instant>,
    owed: Owed,
    /// Controllers that give no stream, and why: each is tried every second or so.
    unreached: Pace<String>,
}

impl Conversation {
    /// One stream after the other, for as long as the process lives.
    async fn talk(&mut self) {
        self.pin_upstreams();
        let mut backoff = Backoff::new(PAUSE.0, PAUSE.1);
        let mut last = None;
        loop {
            let order = self.settings.controllers.shuffled_after(last.as_ref());
            for controller in order.await {
                let heard = self.stream(&controller).await;
                // What takes longer goes on beside the next stream.
                timeout(SAVE_LIMIT, self.save()).await.ok();
                if heard {
                    last = Some(controller);
                    backoff.reset();
                    break;
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// One stream from its beginning to its end. Answers whether anything was heard.
    async fn stream(&mut self, controller: &HostPort) -> bool {
        // What is stored is good for as long as the certificate that it was stored with, and there may be another since the last stream.
        if self.credentials.has_changed().unwrap_or_default() {
            self.saving.later(SAVE_DELAY);
        }
        let Some(credentials) = self.credentials.borrow_and_update().clone() else {
            return false;
        };
        let before = self.xds.shared.status.borrow().accepted;
        let end = self.run(controller, &credentials).await;
        self.state.disconnect();
        self.xds.shared.names.set_connected(false);
        let error = describe(&end);
        let had_one = self.xds.shared.status.borrow().controller.is_some();
        let is_news = || {
            let failure = format!("{controller} {error}");
            had_one || self.unreached.due(failure, Instant::now())
        };
        match end {
            End::Renewed => info!(%controller, "{error}"),
            _ if is_news() => warn!(%controller, error, "xDS stream to controller failed"),
            _ => debug!(%controller, error, "xDS stream to controller failed"),
        }
        self.xds.shared.status.send_modify(|status| {
            status.controller = None;
            status.cut_off = None;
            status.last_error = Some(error);
        });
        self.xds.shared.status.borrow().accepted > before
    }

    async fn run(&mut self, controller: &HostPort, credentials: &Arc<Credentials>) -> End {
        let channel = match connect(controller, credentials.controller()).await {
            Ok(channel) => channel,
            Err(error) => return error.into(),
        };
        let (requests, outgoing) = mpsc::channel(OUTGOING);
        // Names that were asked for meanwhile go with the opening requests.
        let changes = self.xds.shared.names.changes();
        self.state.forget(&changes.dropped);
        self.state.want(&changes.wanted);
        for request in self
            .state
            .connect(self.settings.workload.claim(credentials))
        {
            if requests.try_send(request).is_err() {
                return End::Closed;
            }
        }
        let responses = match open(channel, outgoing).await {
            Ok(responses) => responses,
            Err(end) => return end,
        };
        info!(%controller, "connected to controller");
        self.xds.shared.names.set_connected(true);
        self.answer_by = None;
        self.owed = Owed::Nothing;
        // What the last controller owed is asked of this one.
        self.xds.shared.asked.notify_one();
        self.xds.shared.status.send_modify(|status| {
            status.controller = Some(controller.to_string());
        });
        match self.listen(credentials, &requests, responses).await {
            Ok(never) => match never {},
            Err(end) => end,
        }
    }

    async fn listen(
        &mut self,
        credentials: &Arc<Credentials>,
        requests: &mpsc::Sender<DeltaDiscoveryRequest>,
        mut responses: Streaming<DeltaDiscoveryResponse>,
    ) -> Result<std::convert::Infallible, End> {
        let xds = self.xds.clone();
        let mut silent_by = Instant::now() + SILENCE_LIMIT;
        loop {
            tokio::select! {
                response = heard(responses.message(), silent_by) => {
                    let response = response?;
                    silent_by = Instant::now() + SILENCE_LIMIT;
                    // Who is cut off from the others cannot know whether this is the newest.
                    if response.control_plane.is_none() {
                        self.xds.shared.heard.store(now(), Ordering::Relaxed);
                    }
                    self.welcome(&response);
                    self.ask(requests).await?;
                    if let Some(request) = self.respond(response)? {
                        send(requests, request).await?;
                    }
                    if self.held_back.is_some() {
                        self.ask(requests).await?;
                    }
                    self.answer_by = None;
                    self.expect_answer();
                }
                () = xds.shared.asked.notified() => self.ask(requests).await?,
                () = until(self.held_back) => self.ask(requests).await?,
                shut = self.owed.due(&xds) => self.settle(shut, requests).await?,
                () = until(self.answer_by) => return Err(End::Silence(ANSWER_LIMIT)),
                () = until(self.saving.due()) => self.begin_save(),
                outcome = self.saving.ended() => self.saving.note(outcome),
                _ = self.credentials.changed() => {
                    let current = self.credentials.borrow_and_update().clone();
                    self.saving.later(SAVE_DELAY);
                    // New roots alone need no new stream.
                    if current.is_some_and(|current| current.chain != credentials.chain) {
                        return Err(End::Renewed);
                    }
                }
            }
        }
    }

    /// The ports of a host come with it, without having been asked for: whoever looks a name up is about to call it. They
    /// are held from now on like any other name.
    fn welcome(&self, response: &DeltaDiscoveryResponse) {
        if response.type_url != TypeUrl::Listener.as_str() {
            return;
        }
        let names = response.resources.iter().map(|one| one.name.as_str());
        for name in names.filter(|name| name.starts_with("out/")) {
            // Where there is no room it is left out, and asked for when it is called.
            self.xds.shared.names.ask(name);
        }
    }

    /// Takes a response in and publishes; the ACK or NACK to send now.
    fn respond(
        &mut self,
        mut response: DeltaDiscoveryResponse,
    ) -> Result<Option<DeltaDiscoveryRequest>, End> {
        let before = self.state.version();
        let cut_off = response.control_plane.take().map(|one| one.identifier);
        let outcome = self.state.receive(response)?;
        let shared = &self.xds.shared;
        let now = Instant::now();
        shared.names.told(&outcome.found, false, now);
        shared.names.told(&outcome.missing, true, now);
        shared.snapshots.send_replace(self.state.snapshot());
        shared
            .answers
            .send_modify(|count| *count = count.wrapping_add(1));
        if let Some(refusal) = &outcome.refusal {
            warn!(
                refusal,
                "rejected a config update from the controller (NACK)"
            );
        }
        shared.status.send_modify(|status| {
            status.cut_off = cut_off;
            count(status, outcome.refusal);
        });
        if outcome.changed {
            self.saving.later(SAVE_DELAY);
            self.pin_upstreams();
        } else if self.state.version() != before {
            self.saving.later(SAVE_INDEX_DELAY);
        }
        if outcome.is_own {
            self.owed.keep(outcome.request);
            return Ok(None);
        }
        Ok(Some(outcome.request))
    }

    /// Says what is owed of the own listener: all that it tells is open, or some is `shut`.
    async fn settle(
        &mut self,
        shut: Option<String>,
        requests: &mpsc::Sender<DeltaDiscoveryRequest>,
    ) -> Result<(), End> {
        let request = match (std::mem::take(&mut self.owed), shut) {
            (Owed::Answer(acknowledgement, _), None) => Some(*acknowledgement),
            (Owed::Answer(acknowledgement, _), Some(reason)) => {
                self.owed = Owed::Opening;
                let status = &self.xds.shared.status;
                status.send_modify(|status| count(status, Some(reason.clone())));
                Some(self.state.refuse_own(*acknowledgement, reason))
            }
            // Sent again, it is acknowledged.
            (Owed::Opening | Owed::Nothing, _) => self.state.want_own(),
        };
        match request {
            Some(request) => send(requests, request).await,
            None => Ok(()),
        }
    }

    /// Asks for what has become wanted, and lets go of what is not any more.
    async fn ask(&mut self, requests: &mpsc::Sender<DeltaDiscoveryRequest>) -> Result<(), End> {
        let now = Instant::now();
        if self.state.superfluous() > SUPERFLUOUS
            && now < *self.held_back.get_or_insert(now + TAKE_BACK_LIMIT)
        {
            return Ok(());
        }
        self.held_back = None;
        let changes = self.xds.shared.names.changes();
        let dropped = self.state.forget(&changes.dropped);
        let wanted = self.state.want(&changes.wanted);
        for request in dropped.into_iter().chain(wanted) {
            send(requests, request).await?;
        }
        self.expect_answer();
        Ok(())
    }

    /// Whoever was asked again is heard soon, or is left.
    fn expect_answer(&mut self) {
        if self.answer_by.is_none() && self.xds.shared.names.are_doubted() {
            self.answer_by = Some(Instant::now() + ANSWER_LIMIT);
        }
    }

    /// The explicit upstreams are known before anybody calls them.
    fn pin_upstreams(&self) {
        let snapshot = self.xds.current();
        let inbound = snapshot.inbound.iter();
        let targets = inbound.flat_map(|inbound| &inbound.upstreams);
        let targets = targets.map(|upstream| Arc::clone(&upstream.target));
        self.xds.shared.names.pin(targets);
        self.xds.shared.asked.notify_one();
    }

    /// Stores what is held, if it has changed, and waits for the disk.
    async fn save(&mut self) {
        self.saving.finish().await;
        self.begin_save();
        self.saving.finish().await;
    }

    fn begin_save(&mut self) {
        let credentials = self.credentials.borrow().clone();
        self.saving.begin(&self.state, credentials.as_deref());
    }
}

fn count(status: &mut Status, refusal: Option<String>) {
    match refusal {
        None => status.accepted += 1,
        Some(refusal) => {
            status.refused += 1;
            status.last_refusal = Some(refusal);
        }
    }
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
