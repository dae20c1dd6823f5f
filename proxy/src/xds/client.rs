//! The xDS client task. Maintains a stream to one controller and publishes the config it receives.

use super::deferred_ack::DeferredAck;
use super::disk::ConfigCache;
use super::gateway::{GatewayEvent, GatewayState, GatewayStream, KeyBackup};
use super::persist::{Persister, SAVE_DELAY, SAVE_INDEX_DELAY};
use super::preload::{self, Discovery};
use super::resolver::{XdsHandle, XdsStatus};
use super::state::XdsState;
use super::stream::{IDLE_TIMEOUT, XdsConnection, XdsStreamError, open, recv, send, sleep_until};
use super::workload::WorkloadInfo;
use maille_process::logging::error_chain;
use proxy_control::controllers::{CONNECT_TIMEOUT, Controllers, connect_within, urgent};
use proxy_control::host_rules::HostStatus;
use proxy_control::identity::{Credentials, Identity, Lockout, now};
use proxy_core::config::HostPort;
use proxy_core::util::handover::Handover;
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::supervise::Tasks;
use proxy_rules::snapshot::{DestinationResolver, InboundStatus, Snapshot};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tracing::{debug, info, warn};
use xds_api::backoff::Backoff;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::gateway::RESOURCE_PREFIX;
use xds_api::type_url::TypeUrl;
use xds_api::workload_digest::WorkloadDigest;

/// The backoff range between rounds over all controllers. It starts low, because the others are up
/// when one dies. It stays low, so that changes arrive within two seconds after a full outage.
const BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(100), Duration::from_millis(1_500));
/// The connect timeout doubles up to this while attempts reach it. The controllers are then busy
/// with a whole mesh, and queue a connection for this long. More attempts would only slow them.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Queued requests: enough for a stream's initial requests and some ACKs.
const REQUEST_BUFFER: usize = 16;
/// The timeout for a revalidation that a caller waits for. Both a response and a failover normally
/// take milliseconds.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest wait for the disk between two streams.
const SAVE_TIMEOUT: Duration = Duration::from_millis(100);

/// The longest that an ACK waits for the connections that its update closes. One that takes longer
/// awaits its client's first byte, and forwards none.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of unused resources above which new subscriptions pause. The server removes unused
/// resources only while no listener is in flight, so constant churn beyond the subscription limit
/// would grow memory without bound.
const MAX_UNUSED: usize = 1_024;
/// The longest such pause. Removal takes milliseconds, and after this, subscriptions matter more.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings of the xDS client.
#[derive(Debug)]
pub(crate) struct XdsSettings {
    /// The controllers to connect to.
    pub controllers: Controllers,
    /// The workload to request config for.
    pub workload: WorkloadInfo,
    /// The digest of a host's registration. `None` for a pod and a gateway.
    pub digest: Option<WorkloadDigest>,
    /// The directory for the last good config. Must exist.
    pub directory: PathBuf,
    /// Tells when that directory belongs to a successor.
    pub handover: Handover,
    /// The name of the Gateway to serve, in the workload's namespace.
    pub gateway: Option<String>,
    /// The source of the previous process's private keys, and the receiver of fetched ones.
    pub key_backup: KeyBackup,
    /// The status of the host's redirection rules. Without a sender, it never changes.
    pub redirection: watch::Receiver<HostStatus>,
}

/// Starts the client, which waits for the first certificate and sends snapshots to `publish`. If a
/// stored certificate is valid, the cached config is in effect when this returns.
pub(crate) fn start(
    settings: XdsSettings,
    identity: Identity,
    publish: watch::Sender<Arc<Snapshot>>,
    tasks: &Tasks,
) -> XdsHandle {
    let disk = ConfigCache::new(&settings.directory);
    let xds = XdsHandle::new(publish);
    let credentials = identity.current();
    let restored = credentials.map(|it| restore_and_publish(&settings, &disk, &it, &xds));
    let stopping = tasks.stopping();
    let task = run_client(settings, identity, disk, restored, xds.clone(), stopping);
    tasks.spawn_vital("xds", task);
    xds
}

fn new_state(settings: &XdsSettings, credentials: &Credentials) -> XdsState {
    let workload = &settings.workload;
    let inbound = format!("in/{}/{}", workload.namespace, workload.name);
    let roots = format!("roots/{}", credentials.trust_domain);
    let mut state = XdsState::new(credentials.identity.clone(), inbound.into(), roots.into());
    if let Some(gateway) = &settings.gateway {
        state.serve_gateway(&workload.namespace, gateway);
    }
    state
}

/// Puts the cached config into effect.
fn restore_and_publish(
    settings: &XdsSettings,
    disk: &ConfigCache,
    credentials: &Credentials,
    xds: &XdsHandle,
) -> XdsState {
    let mut state = new_state(settings, credentials);
    restore(&mut state, disk, credentials, settings.digest);
    state.update_gateway(|gateway| gateway.inherit_keys(&settings.key_backup));
    xds.shared.snapshots.send_replace(state.snapshot());
    let is_on_demand =
        |name: &&Arc<str>| !name.starts_with("in/") && !name.starts_with(RESOURCE_PREFIX);
    let listeners = state.store().by_type(TypeUrl::Listener).keys();
    let on_demand = listeners.filter(is_on_demand).cloned();
    xds.shared.subscriptions.restore(on_demand);
    state
}

fn restore(
    state: &mut XdsState,
    disk: &ConfigCache,
    credentials: &Credentials,
    digest: Option<WorkloadDigest>,
) {
    match disk.load(&credentials.identity, now()) {
        Ok(Some(mut saved)) => {
            if digest.is_some_and(|digest| saved.mark_foreign_policies(digest)) {
                warn!(
                    "the workload's labels or named ports have changed; accepting no inbound connections until a controller sends their policies"
                );
            }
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

async fn run_client(
    settings: XdsSettings,
    mut identity: Identity,
    disk: ConfigCache,
    restored: Option<XdsState>,
    xds: XdsHandle,
    stopping: CancellationToken,
) {
    let credentials = tokio::select! {
        () = stopping.cancelled() => return,
        credentials = identity.wait_for_credentials() => credentials,
    };
    let state = match restored {
        Some(state) => state,
        // The certificate had only seemed expired, and so had the config.
        None if identity.is_stored(&credentials) => {
            restore_and_publish(&settings, &disk, &credentials, &xds)
        }
        None => new_state(&settings, &credentials),
    };
    let mut task = ClientTask {
        state,
        credentials: identity.credentials(),
        identity,
        lockout: None,
        persister: Persister::new(disk, settings.digest, settings.handover.clone()),
        settings,
        xds,
        connect_timeout: CONNECT_TIMEOUT,
        paused_until: None,
        response_deadline: None,
        deferred_ack: DeferredAck::Nothing,
        has_gateway_changed: false,
        failure_log: LogThrottle::default(),
    };
    tokio::select! {
        () = stopping.cancelled() => {}
        () = task.run_forever() => {}
    }
    task.save().await;
}

struct ClientTask {
    state: XdsState,
    credentials: watch::Receiver<Option<Arc<Credentials>>>,
    identity: Identity,
    /// The lasting refusal in the current round over the controllers, if there was one.
    lockout: Option<Lockout>,
    settings: XdsSettings,
    xds: XdsHandle,
    persister: Persister,
    connect_timeout: Duration,
    /// The time until which subscription changes are paused.
    paused_until: Option<Instant>,
    /// The deadline for the response to a pending revalidation.
    response_deadline: Option<Instant>,
    deferred_ack: DeferredAck,
    /// Whether the Gateway or a shard has changed since the last ACK of either was due.
    has_gateway_changed: bool,
    /// Throttles the log per controller and error, because each is retried about once a second.
    failure_log: LogThrottle<String>,
}

impl ClientTask {
    /// Opens one stream after another, for the lifetime of the process.
    async fn run_forever(&mut self) {
        self.pin_upstreams();
        let mut backoff = BACKOFF;
        let mut last = None;
        loop {
            let order = self.settings.controllers.shuffled_after(last.as_ref());
            for controller in order.await {
                let progressed = self.stream(&controller).await;
                // A slower write continues in the background.
                timeout(SAVE_TIMEOUT, self.save()).await.ok();
                if progressed {
                    last = Some(controller);
                    backoff.reset();
                    break;
                }
            }
            // A refusal of the previous certificate says nothing about a new one.
            if let Some(lockout) = self.lockout.take()
                && !self.credentials.has_changed().unwrap_or_default()
            {
                self.identity.set_lockout(Some(lockout));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Runs one stream until it closes. Returns whether any response was accepted.
    async fn stream(&mut self, controller: &HostPort) -> bool {
        // The cached config expires with the certificate it was saved with, which may have been
        // renewed since the last stream.
        if self.credentials.has_changed().unwrap_or_default() {
            self.persister.schedule(SAVE_DELAY);
            self.lockout = None;
        }
        if self.identity.take_rejoined() {
            self.state.forget_version();
            self.persister.schedule(Duration::ZERO);
        }
        let Some(credentials) = self.credentials.borrow_and_update().clone() else {
            return false;
        };
        let before = self.xds.shared.status.borrow().accepted;
        let reason = self.run_stream(controller, &credentials).await;
        self.state.disconnect();
        self.xds.shared.connection.send_if_modified(|current| {
            if !reason.is_no_quorum() {
                return current.take_if(|it| it.controller == *controller).is_some();
            }
            // Waiting reports may connect. A notification would also move the open ones.
            *current = Some(XdsConnection {
                controller: controller.clone(),
                credentials,
                channel: None,
            });
            false
        });
        self.xds.shared.subscriptions.set_connected(false);
        let error = error_chain(&reason);
        let denial = reason.is_denial().then_some(Lockout::Denied);
        self.lockout = denial.or(Lockout::from_error(&error)).or(self.lockout);
        let was_connected = self.xds.shared.status.borrow().controller.is_some();
        let should_log = || {
            let failure = format!("{controller} {error}");
            was_connected || self.failure_log.should_log(failure, Instant::now())
        };
        match reason {
            XdsStreamError::Renewed
            | XdsStreamError::RulesChanged
            | XdsStreamError::LeaseExpired => info!(%controller, "{error}"),
            _ if should_log() => warn!(%controller, error, "xDS stream to controller failed"),
            _ => debug!(%controller, error, "xDS stream to controller failed"),
        }
        self.xds.shared.status.send_modify(|status| {
            status.controller = None;
            status.cut_off = None;
            status.last_error = Some(error);
        });
        self.xds.shared.status.borrow().accepted > before
    }

    async fn run_stream(
        &mut self,
        controller: &HostPort,
        credentials: &Arc<Credentials>,
    ) -> XdsStreamError {
        let (limit, started) = (self.connect_timeout, Instant::now());
        let mut tls = credentials.controller_tls();
        if self.state.version().is_none() {
            tls = urgent(tls);
        }
        let connected = connect_within(limit, controller, tls).await;
        self.connect_timeout = if connected.is_err() && started.elapsed() >= limit {
            MAX_CONNECT_TIMEOUT.min(2 * limit)
        } else {
            CONNECT_TIMEOUT
        };
        let channel = match connected {
            Ok(channel) => channel,
            Err(error) => return error.into(),
        };
        self.xds.shared.inbound_status.send_modify(|status| {
            if *status == InboundStatus::Outdated {
                *status = InboundStatus::Requested;
            }
        });
        let (requests, outgoing) = mpsc::channel(REQUEST_BUFFER);
        // Send the subscription changes made while disconnected with the initial requests.
        let changes = self.xds.shared.subscriptions.take_changes();
        self.state.unsubscribe(&changes.removed);
        self.state.subscribe(&changes.added);
        let claim = self.settings.workload.claim(credentials);
        let gateway = self.settings.gateway.clone().map(|name| {
            let (node, key_backup) = (claim.to_node(), self.settings.key_backup.clone());
            Box::new(GatewayStream::new(channel.clone(), node, name, key_backup))
        });
        let host = self.settings.redirection.borrow_and_update().clone();
        for mut request in self.state.connect(claim) {
            if let Some(node) = &mut request.node {
                host.add_to(node);
            }
            if let (Some(digest), Some(node)) = (self.settings.digest, &mut request.node) {
                digest.add_to(node);
            }
            if requests.try_send(request).is_err() {
                return XdsStreamError::Closed;
            }
        }
        let responses = match open(channel.clone(), outgoing).await {
            Ok(responses) => responses,
            Err(reason) => return reason,
        };
        info!(%controller, "connected to controller");
        self.lockout = None;
        self.identity.set_lockout(None);
        self.xds.shared.connection.send_replace(Some(XdsConnection {
            controller: controller.clone(),
            credentials: Arc::clone(credentials),
            channel: Some(channel),
        }));
        self.xds.shared.subscriptions.set_connected(true);
        self.response_deadline = None;
        self.deferred_ack = DeferredAck::Nothing;
        // Repeat the revalidations that the last controller did not respond to.
        self.xds.shared.wakeup.notify_one();
        self.xds.shared.status.send_modify(|status| {
            status.controller = Some(controller.to_string());
        });
        let events = self.event_loop(credentials, &requests, responses, gateway);
        let Err(reason) = events.await;
        reason
    }

    async fn event_loop(
        &mut self,
        credentials: &Arc<Credentials>,
        requests: &mpsc::Sender<DeltaDiscoveryRequest>,
        mut responses: Streaming<DeltaDiscoveryResponse>,
        mut gateway: Option<Box<GatewayStream>>,
    ) -> Result<std::convert::Infallible, XdsStreamError> {
        let xds = self.xds.clone();
        let mut idle_deadline = Instant::now() + IDLE_TIMEOUT;
        let mut inbound_status = xds.shared.inbound_status.subscribe();
        // No earlier stream may have responded to a request.
        inbound_status.mark_changed();
        let mut preloading = xds.shared.preloading.subscribe();
        preloading.mark_changed();
        // A gateway's ACKs that wait until its policies would outlive a crash.
        let mut unsaved_acks: Vec<DeltaDiscoveryRequest> = Vec::new();
        loop {
            let saved_at = self
                .persister
                .policy_deadline()
                .unwrap_or_else(Instant::now);
            tokio::select! {
                response = recv(responses.message(), idle_deadline) => {
                    let response = response?;
                    idle_deadline = Instant::now() + IDLE_TIMEOUT;
                    // A partitioned controller cannot know whether its config is the newest.
                    if response.control_plane.is_none() {
                        self.xds.shared.last_response.store(now(), Ordering::Relaxed);
                    }
                    self.adopt_pushed(&response);
                    self.sync_subscriptions(requests).await?;
                    if let Some(gateway) = &mut gateway {
                        gateway.observe(&response, &self.state);
                    }
                    let reply = self.handle_response(response)?;
                    let closed = xds.connections().evict(&xds.current());
                    timeout(CLOSE_TIMEOUT, closed).await.ok();
                    send_reply(requests, reply, gateway.as_deref_mut()).await?;
                    if self.paused_until.is_some() {
                        self.sync_subscriptions(requests).await?;
                    }
                    self.response_deadline = None;
                    self.arm_response_deadline();
                }
                () = xds.shared.wakeup.notified() => self.sync_subscriptions(requests).await?,
                () = sleep_until(self.paused_until) => self.sync_subscriptions(requests).await?,
                Ok(()) = preloading.changed() => self.preload(),
                Ok(()) = inbound_status.changed() => {
                    let status = *inbound_status.borrow_and_update();
                    match status {
                        InboundStatus::Outdated => return Err(XdsStreamError::LeaseExpired),
                        InboundStatus::Requested => {
                            send_reply(requests, self.state.resubscribe_inbound(), None).await?;
                        }
                        InboundStatus::Missing | InboundStatus::Received => {}
                    }
                }
                bind_error = self.deferred_ack.due(&xds, self.persister.policy_deadline()) => {
                    let reply = self.take_deferred_ack(bind_error);
                    send_reply(requests, reply, gateway.as_deref_mut()).await?;
                }
                event = next_gateway_event(gateway.as_deref_mut(), &self.state, &xds) => {
                    let reply = self.handle_gateway_event(event, gateway.as_deref_mut())?;
                    match reply {
                        Some(ack) if !ack.response_nonce.is_empty() && ack.error_detail.is_none() => {
                            if std::mem::take(&mut self.has_gateway_changed) {
                                self.persister.schedule_policies();
                            }
                            unsaved_acks.push(ack);
                        }
                        other => send_reply(requests, other, None).await?,
                    }
                }
                () = sleep_until(Some(saved_at)), if !unsaved_acks.is_empty() => {
                    for ack in std::mem::take(&mut unsaved_acks) {
                        send(requests, ack).await?;
                    }
                }
                () = sleep_until(self.response_deadline) => return Err(XdsStreamError::Timeout(RESPONSE_TIMEOUT)),
                () = sleep_until(self.persister.deadline()) => self.begin_save(),
                outcome = self.persister.join() => self.persister.handle_result(outcome),
                Ok(()) = self.settings.redirection.changed() => return Err(XdsStreamError::RulesChanged),
                _ = self.credentials.changed() => {
                    let current = self.credentials.borrow_and_update().clone();
                    self.persister.schedule(SAVE_DELAY);
                    // A change of the trust roots alone needs no new stream.
                    if current.is_some_and(|current| current.chain != credentials.chain) {
                        return Err(XdsStreamError::Renewed);
                    }
                }
            }
        }
    }

    /// Subscribes to the port listeners that the server pushes along with a host, since a DNS
    /// lookup usually precedes a connection.
    fn adopt_pushed(&self, response: &DeltaDiscoveryResponse) {
        if response.type_url != TypeUrl::Listener.as_str() {
            return;
        }
        let names = response.resources.iter().map(|entry| entry.name.as_str());
        for name in names.filter(|name| name.starts_with("out/")) {
            // If the table is full, the listener is skipped and requested on first use.
            self.xds.shared.subscriptions.adopt(name);
        }
    }

    /// Applies a response and publishes the snapshot. Returns the ACK or NACK, unless it is
    /// deferred.
    fn handle_response(
        &mut self,
        mut response: DeltaDiscoveryResponse,
    ) -> Result<Option<DeltaDiscoveryRequest>, XdsStreamError> {
        let (before, policies) = (self.state.version(), self.state.inbound_body());
        let partition = response.control_plane.take().map(|entry| entry.identifier);
        self.has_gateway_changed |= self.state.changes_gateway(&response);
        let outcome = self.state.receive(response)?;
        let shared = &self.xds.shared;
        let now = Instant::now();
        let subscriptions = &shared.subscriptions;
        subscriptions.record_response(&outcome.found, false, now);
        subscriptions.record_response(&outcome.missing, true, now);
        shared.snapshots.send_replace(self.state.snapshot());
        if let Some(status) = self.state.inbound_status(&outcome) {
            shared.inbound_status.send_modify(|current| {
                if *current != InboundStatus::Outdated {
                    *current = status;
                }
            });
        }
        if outcome.changed && policies.is_some() && policies != self.state.inbound_body() {
            self.persister.schedule_policies();
        }
        shared
            .responses
            .send_modify(|count| *count = count.wrapping_add(1));
        if let Some(refusal) = &outcome.rejection {
            warn!(
                refusal,
                "rejected a config update from the controller (NACK)"
            );
        }
        shared.status.send_modify(|status| {
            status.cut_off = partition;
            status.gateway_waits_for = gateway_delay(&self.state);
            record_outcome(status, outcome.rejection);
        });
        if outcome.changed {
            self.persister.schedule(SAVE_DELAY);
            self.pin_upstreams();
            if !outcome.found.is_empty() {
                self.preload();
            }
        } else if self.state.version() != before {
            self.persister.schedule(SAVE_INDEX_DELAY);
        }
        if outcome.has_inbound {
            self.deferred_ack.defer(outcome.request);
            return Ok(None);
        }
        Ok(Some(outcome.request))
    }

    /// Returns the inbound listener's deferred ACK, or a NACK if a port could not be bound.
    fn take_deferred_ack(&mut self, bind_error: Option<String>) -> Option<DeltaDiscoveryRequest> {
        match (std::mem::take(&mut self.deferred_ack), bind_error) {
            (DeferredAck::Pending(ack, _), None) => Some(*ack),
            (DeferredAck::Pending(ack, _), Some(reason)) => {
                self.deferred_ack = DeferredAck::Rejected;
                let status = &self.xds.shared.status;
                status.send_modify(|status| record_outcome(status, Some(reason.clone())));
                Some(self.state.reject_inbound(*ack, reason))
            }
            // Subscribe again, so that the server resends the listener and gets an ACK.
            (DeferredAck::Rejected | DeferredAck::Nothing, _) => self.state.resubscribe_inbound(),
        }
    }

    /// Applies a gateway's event, and publishes the snapshot. Returns the request to send.
    fn handle_gateway_event(
        &mut self,
        event: GatewayEvent,
        gateway: Option<&mut GatewayStream>,
    ) -> Result<Option<DeltaDiscoveryRequest>, XdsStreamError> {
        let Some(gateway) = gateway else {
            return Ok(None);
        };
        let request = gateway.handle(event, &mut self.state)?;
        let shared = &self.xds.shared;
        let snapshot = self.state.snapshot();
        if !Arc::ptr_eq(&snapshot, &self.xds.current()) {
            shared.snapshots.send_replace(snapshot);
        }
        let nack = request.as_ref().and_then(|it| it.error_detail.as_ref());
        if let Some(nack) = nack {
            let refusal = nack.message.as_str();
            warn!(refusal, "cannot serve the Gateway as configured (NACK)");
        }
        shared.status.send_modify(|status| {
            status.gateway_waits_for = gateway_delay(&self.state);
            if let Some(nack) = nack {
                record_outcome(status, Some(nack.message.clone()));
            }
        });
        Ok(request)
    }

    /// Sends the pending subscribe and unsubscribe requests.
    async fn sync_subscriptions(
        &mut self,
        requests: &mpsc::Sender<DeltaDiscoveryRequest>,
    ) -> Result<(), XdsStreamError> {
        let now = Instant::now();
        if self.state.unused_count() > MAX_UNUSED
            && now < *self.paused_until.get_or_insert(now + REMOVAL_TIMEOUT)
        {
            return Ok(());
        }
        self.paused_until = None;
        let changes = self.xds.shared.subscriptions.take_changes();
        let dropped = self.state.unsubscribe(&changes.removed);
        let wanted = self.state.subscribe(&changes.added);
        for request in dropped.into_iter().chain(wanted) {
            send(requests, request).await?;
        }
        self.arm_response_deadline();
        Ok(())
    }

    /// Sets a deadline if a revalidation is pending. The client fails over when it passes.
    fn arm_response_deadline(&mut self) {
        if self.response_deadline.is_none() && self.xds.shared.subscriptions.any_revalidating() {
            self.response_deadline = Some(Instant::now() + RESPONSE_TIMEOUT);
        }
    }

    /// Subscribes to the explicit upstreams and the external services before their first use.
    fn pin_upstreams(&self) {
        let snapshot = self.xds.current();
        let inbound = snapshot.inbound.iter();
        let targets = inbound.flat_map(|inbound| &inbound.upstreams);
        let targets = targets.map(|upstream| Arc::clone(&upstream.target));
        let egress = snapshot.inbound.iter().flat_map(|inbound| &inbound.egress);
        let external = egress.flat_map(|policy| policy.with_hosts());
        let targets = targets.chain(external.map(|port| Arc::clone(&port.listener)));
        self.xds.shared.subscriptions.pin(targets);
        self.xds.shared.wakeup.notify_one();
    }

    /// Subscribes to the Services that the workload is likely to call, once the sidecar wants that.
    fn preload(&self) {
        let snapshot = self.xds.current();
        let is_wanted = *self.xds.shared.preloading.borrow();
        let Some(inbound) = snapshot.inbound.as_ref().filter(|_| is_wanted) else {
            return;
        };
        let discovery = match self.settings.digest {
            Some(_) => Discovery::SidecarDns,
            None => Discovery::ClusterDns,
        };
        let names = preload::names(&inbound.preload, self.state.store(), discovery);
        self.xds.shared.subscriptions.preload(names);
        self.xds.shared.wakeup.notify_one();
    }

    /// Saves the config if it has changed, and waits for the write.
    async fn save(&mut self) {
        self.persister.finish().await;
        self.begin_save();
        self.persister.finish().await;
    }

    fn begin_save(&mut self) {
        // The next process needs the keys of the Gateway that is on disk.
        if let Some(gateway) = self.state.gateway() {
            gateway.retain_used_keys(&self.settings.key_backup);
        }
        let credentials = self.credentials.borrow().clone();
        self.persister.begin(&self.state, credentials.as_deref());
    }
}

/// Sends a reply, unless `gateway` defers it.
async fn send_reply(
    requests: &mpsc::Sender<DeltaDiscoveryRequest>,
    reply: Option<DeltaDiscoveryRequest>,
    gateway: Option<&mut GatewayStream>,
) -> Result<(), XdsStreamError> {
    let reply = match gateway {
        Some(gateway) => reply.and_then(|reply| gateway.defer(reply)),
        None => reply,
    };
    match reply {
        Some(request) => send(requests, request).await,
        None => Ok(()),
    }
}

fn gateway_delay(state: &XdsState) -> Option<String> {
    let reason = state.gateway().and_then(GatewayState::delay_reason);
    reason.map(str::to_owned)
}

fn record_outcome(status: &mut XdsStatus, rejection: Option<String>) {
    match rejection {
        None => status.accepted += 1,
        Some(rejection) => {
            status.refused += 1;
            status.last_refusal = Some(rejection);
        }
    }
}

/// Waits for the next event of a gateway. Never completes in a sidecar.
async fn next_gateway_event(
    stream: Option<&mut GatewayStream>,
    state: &XdsState,
    xds: &XdsHandle,
) -> GatewayEvent {
    match (stream, state.gateway()) {
        // Boxed, so that a sidecar's task needs no space for it.
        (Some(stream), Some(state)) => Box::pin(stream.next(state, xds.gateway_ports())).await,
        _ => std::future::pending().await,
    }
}
