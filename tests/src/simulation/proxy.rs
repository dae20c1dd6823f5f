//! One simulated sidecar. Like a real one, it gets and renews a certificate, reports on its xDS
//! connection if the controller allows that, and backs off between rounds over the controllers.
//! With an older controller it behaves like a sidecar of that release.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use prost::Message;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use xds_api::backoff::Backoff;
use xds_api::delta::{Client, Received};
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::{CertifyRequest, CertifyResponse, Preload};
use xds_api::node::{LEVEL, MULTIPLEX_HEADER, URGENT_ALPN};
use xds_api::type_url::TypeUrl;

use super::dial::{CONNECT_TIMEOUT, ControllerConnection, Dialer, OPEN_TIMEOUT};
use super::reports::{ReportHistory, ReportStreams};
use super::topology::{SimulatedPod, SimulatedService, creation_times, unix_millis};
use crate::cluster::TRUST_DOMAIN;
use crate::identity::{self, TestIdentity};
use crate::xds_stream::DELTA_ADS_PATH;

pub(super) const CERTIFY_PATH: &str = "/maille.v1.Identity/Certify";
const CERTIFY_TIMEOUT: Duration = Duration::from_secs(10);
const CERTIFY_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(100), Duration::from_secs(5));
const XDS_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(100), Duration::from_millis(1_500));
const REPORT_BACKOFF: Backoff =
    Backoff::jittered(Duration::from_millis(500), Duration::from_secs(30));
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A real proxy gives up on a stream after this long, but only while a caller waits for a cached
/// resource to be revalidated. This one only counts the streams that begin so slowly.
const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long reports wait for an xDS stream before they open their own connection.
const XDS_WAIT: Duration = Duration::from_secs(60);
/// The longest delay before rejected reports leave the xDS connection.
const FALLBACK_SPREAD: Duration = Duration::from_secs(10);
/// The length to which errors are cut, so that those of different pods count together.
const ERROR_CHARS: usize = 90;

/// What a group of proxies has seen within some time, and their state at its end.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Observations {
    /// For each new pod and each of its subscribers, the milliseconds until the ACK.
    pub ack_millis: Vec<u64>,
    /// The times at which certificates arrived, in Unix milliseconds.
    pub issued_at: Vec<u64>,
    /// For each proxy that has started, the milliseconds from its pod to its first endpoints.
    pub start_millis: Vec<u64>,
    /// The TLS handshakes that were completed.
    pub handshakes: u64,
    /// The failed attempts and streams, by error.
    pub errors: BTreeMap<String, u64>,
    /// The proxies that have no endpoints yet.
    pub starting: usize,
    /// The proxies without open report streams.
    pub not_reporting: usize,
    /// The earliest time of a proxy's last renewal, which is 0 before its first.
    pub renewed_as_of: Option<u64>,
    /// The creation time of the newest pod of Service 0 that all other proxies have.
    pub current_as_of: Option<u64>,
}

#[derive(Debug)]
pub(super) struct SimulatedProxy {
    pub(super) pod: SimulatedPod,
    pub(super) dependencies: Vec<SimulatedService>,
    pub(super) preloads: bool,
    pub(super) dialer: Dialer,
    pub(super) observations: Arc<Mutex<Observations>>,
    /// The creation time of its newest pod of Service 0, or 0.
    pub(super) current_as_of: AtomicU64,
    pub(super) is_reporting: AtomicBool,
    pub(super) renewed_at: AtomicU64,
    /// The encoded endpoints of each cluster, if they are retained.
    pub(super) endpoints: Option<Mutex<BTreeMap<Arc<str>, Bytes>>>,
}

/// The xDS state that outlives a stream.
struct Subscriptions {
    client: Client,
    /// The creation time of the newest pod in each set of endpoints.
    newest: BTreeMap<Arc<str>, u64>,
    has_progressed: bool,
    connect_timeout: Duration,
    connection: watch::Sender<ReportRoute>,
}

/// The connection for reports.
#[derive(Clone)]
enum ReportRoute {
    AwaitXds,
    Shared(Arc<ControllerConnection>),
    Separate,
}

/// The reporting state that outlives a stream.
struct Reporting {
    history: ReportHistory,
    backoff: Backoff,
    retry_at: Instant,
}

impl Subscriptions {
    fn has_older_controller(&self) -> bool {
        matches!(*self.connection.borrow(), ReportRoute::Separate)
    }

    /// Withdraws a shared connection. Open reports continue until the next one.
    fn disconnect(&self) {
        if !self.has_older_controller() {
            self.connection.send_if_modified(|route| {
                *route = ReportRoute::AwaitXds;
                false
            });
        }
    }
}

impl SimulatedProxy {
    pub(super) async fn run(&self) -> Infallible {
        let mut subscriptions = self.subscribe();
        let routes = subscriptions.connection.subscribe();
        let mut reporting = Reporting {
            history: ReportHistory::default(),
            backoff: REPORT_BACKOFF,
            retry_at: Instant::now(),
        };
        let (mut tls, mut renew_in) = self.certificate().await;
        loop {
            let renewal = async {
                sleep(renew_in).await;
                self.certificate().await
            };
            (tls, renew_in) = tokio::select! {
                never = self.follow_config(&tls, &mut subscriptions) => match never {},
                never = self.report(&tls, &routes, &mut reporting) => match never {},
                renewed = renewal => renewed,
            };
            subscriptions.disconnect();
            self.renewed_at.store(unix_millis(), Relaxed);
        }
    }

    /// Returns whether a pod is among the retained endpoints.
    pub(super) fn has_endpoint(&self, pod: SimulatedPod) -> bool {
        let Some(endpoints) = &self.endpoints else {
            return false;
        };
        let endpoints = endpoints.lock().unwrap_or_else(PoisonError::into_inner);
        let name = pod.name();
        let encoded = endpoints.get(&*pod.service().cluster());
        encoded.is_some_and(|bytes| bytes.windows(name.len()).any(|it| it == name.as_bytes()))
    }

    fn observe(&self, change: impl FnOnce(&mut Observations)) {
        change(
            &mut self
                .observations
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        );
    }

    fn count_error(&self, activity: &str, error: &anyhow::Error) {
        let text = format!("{activity}: {error:#}");
        let text = text.chars().filter(|it| !it.is_ascii_digit());
        self.observe(|it| {
            *it.errors
                .entry(text.take(ERROR_CHARS).collect())
                .or_default() += 1
        });
    }

    async fn connect(
        &self,
        controller: SocketAddr,
        tls: &Arc<ClientConfig>,
        limit: Duration,
    ) -> anyhow::Result<ControllerConnection> {
        let count = || self.observe(|seen| seen.handshakes += 1);
        self.dialer.connect(controller, tls, limit, count).await
    }

    fn urgent(&self, tls: &Arc<ClientConfig>) -> Arc<ClientConfig> {
        let mut tls = ClientConfig::clone(tls);
        tls.alpn_protocols.push(URGENT_ALPN.to_vec());
        Arc::new(tls)
    }

    /// Gets a certificate, and returns its TLS config and the time until its renewal.
    async fn certificate(&self) -> (Arc<ClientConfig>, Duration) {
        let mut backoff = CERTIFY_BACKOFF;
        loop {
            for controller in self.dialer.shuffled() {
                match self.certify(controller).await {
                    Ok(issued) => return issued,
                    Err(error) => self.count_error("certificate", &error),
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn certify(
        &self,
        controller: SocketAddr,
    ) -> anyhow::Result<(Arc<ClientConfig>, Duration)> {
        let connection = self
            .connect(
                controller,
                &self.urgent(&identity::anonymous()?),
                CONNECT_TIMEOUT,
            )
            .await?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?;
        let account = self.pod.service().name();
        let mut call = connection.open(CERTIFY_PATH).await?;
        call.send(&CertifyRequest {
            csr: csr.der().to_vec().into(),
            service_account_token: self.pod.token(),
            level: LEVEL,
            ..CertifyRequest::default()
        })?;
        call.close()?;
        let issued = timeout(CERTIFY_TIMEOUT, call.message::<CertifyResponse>()).await;
        let issued = issued.context("the request timed out")??;
        let now = unix_millis();
        self.observe(|it| it.issued_at.push(now));
        let renew_in = (issued.renew_at.unsigned_abs() * 1_000).saturating_sub(now);
        let tls = TestIdentity::new(&account, issued, &key)?.tls(b"h2")?;
        Ok((tls, Duration::from_millis(renew_in)))
    }

    fn subscribe(&self) -> Subscriptions {
        let inbound = format!("in/{}/{}", self.pod.service().namespace(), self.pod.name());
        let services = self.dependencies.iter();
        let outbound = services.map(|service| format!("out/{}:80", service.cluster_ip()));
        let listeners: Vec<Arc<str>> = outbound.chain([inbound]).map(Arc::from).collect();
        let mut client = Client::new();
        client.subscribe(TypeUrl::Listener, &listeners);
        client.subscribe(TypeUrl::Secret, &[format!("roots/{TRUST_DOMAIN}").into()]);
        for kind in [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route] {
            client.subscribe_all(kind);
        }
        Subscriptions {
            client,
            newest: BTreeMap::new(),
            has_progressed: false,
            connect_timeout: CONNECT_TIMEOUT,
            connection: watch::Sender::new(ReportRoute::AwaitXds),
        }
    }

    async fn follow_config(
        &self,
        tls: &Arc<ClientConfig>,
        state: &mut Subscriptions,
    ) -> Infallible {
        let mut backoff = XDS_BACKOFF;
        loop {
            for controller in self.dialer.shuffled() {
                let Err(error) = self.stream_config(controller, tls, state).await;
                state.disconnect();
                self.count_error("xDS", &error);
                if std::mem::take(&mut state.has_progressed) {
                    backoff.reset();
                    break;
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn stream_config(
        &self,
        controller: SocketAddr,
        tls: &Arc<ClientConfig>,
        state: &mut Subscriptions,
    ) -> anyhow::Result<Infallible> {
        let (limit, started) = (state.connect_timeout, Instant::now());
        let tls = match self.current_as_of.load(Relaxed) {
            0 => &self.urgent(tls),
            _ => tls,
        };
        let connection = self.connect(controller, tls, limit).await;
        let has_timed_out = connection.is_err() && started.elapsed() >= limit;
        state.connect_timeout = if has_timed_out && !state.has_older_controller() {
            MAX_CONNECT_TIMEOUT.min(2 * limit)
        } else {
            CONNECT_TIMEOUT
        };
        let connection = Arc::new(connection?);
        let mut stream = connection.open(DELTA_ADS_PATH).await?;
        for request in state.client.connect(self.pod.xds_node()) {
            stream.send(&request)?;
        }
        let headers = timeout(OPEN_TIMEOUT, stream.headers()).await;
        if headers
            .context("opening timed out")??
            .contains_key(MULTIPLEX_HEADER)
        {
            state
                .connection
                .send_replace(ReportRoute::Shared(Arc::clone(&connection)));
        } else if !state.has_older_controller() {
            state.connection.send_replace(ReportRoute::Separate);
        }
        let mut opened_at = Some(Instant::now());
        loop {
            let response = stream.message().await?;
            if opened_at
                .take()
                .is_some_and(|at| at.elapsed() > REVALIDATION_TIMEOUT)
            {
                self.count_error("xDS", &anyhow!("too slow for a revalidation"));
            }
            let received = state.client.receive(response);
            let received = received.map_err(|rejected| anyhow!(rejected.reason))?;
            let preloaded = self.names_to_preload(&received, state.newest.is_empty())?;
            if received.kind == TypeUrl::Endpoints {
                self.record_endpoints(&received, &mut state.newest);
            }
            stream.send(&state.client.accept(received))?;
            if !preloaded.is_empty()
                && let Some(request) = state.client.subscribe(TypeUrl::Listener, &preloaded)
            {
                stream.send(&request)?;
            }
            state.has_progressed = true;
        }
    }

    /// Returns the list to preload once the sidecar is ready, and then the listeners in that list.
    fn names_to_preload(
        &self,
        received: &Received,
        is_starting: bool,
    ) -> anyhow::Result<Vec<Arc<str>>> {
        let mut names = Vec::new();
        let has_endpoints = received.kind == TypeUrl::Endpoints && !received.resources.is_empty();
        if self.preloads && is_starting && has_endpoints {
            names.push(format!("preload/{}", self.pod.service().namespace()).into());
        }
        for list in received
            .resources
            .iter()
            .filter(|it| it.name.starts_with("preload/"))
        {
            let metadata = Listener::decode(list.body.clone())?
                .metadata
                .unwrap_or_default();
            for packed in metadata.typed_filter_metadata.into_values() {
                let services = Preload::decode(packed.value)?.services.into_iter();
                names.extend(services.flat_map(|it| it.cluster_listeners).map(Arc::from));
            }
        }
        Ok(names)
    }

    fn record_endpoints(&self, received: &Received, newest: &mut BTreeMap<Arc<str>, u64>) {
        let now = unix_millis();
        if newest.is_empty() && !received.resources.is_empty() {
            self.observe(|seen| seen.start_millis.push(now.saturating_sub(self.pod.created)));
        }
        for resource in &received.resources {
            if let Some(endpoints) = &self.endpoints {
                let mut endpoints = endpoints.lock().unwrap_or_else(PoisonError::into_inner);
                endpoints.insert(Arc::clone(&resource.name), resource.body.clone());
            }
            let times: Vec<u64> = creation_times(&resource.body).collect();
            let latest = times.iter().copied().max().unwrap_or_default();
            if let Some(known) = newest.insert(Arc::clone(&resource.name), latest) {
                let added = times.iter().filter(|created| **created > known);
                let ages = added.map(|created| now.saturating_sub(*created));
                self.observe(|it| it.ack_millis.extend(ages));
            }
        }
        let shared = newest.get(&*self.dependencies[0].cluster());
        self.current_as_of
            .store(shared.copied().unwrap_or_default(), Relaxed);
    }

    async fn report(
        &self,
        tls: &Arc<ClientConfig>,
        routes: &watch::Receiver<ReportRoute>,
        state: &mut Reporting,
    ) -> Infallible {
        let mut changes = routes.clone();
        // A real proxy also waits for its first configuration.
        if self.current_as_of.load(Relaxed) == 0 {
            changes.changed().await.ok();
        }
        loop {
            changes.mark_unchanged();
            self.is_reporting.store(false, Relaxed);
            tokio::select! {
                never = self.report_with_retries(tls, routes, state) => match never {},
                Ok(()) = changes.changed() => {}
            }
        }
    }

    async fn report_with_retries(
        &self,
        tls: &Arc<ClientConfig>,
        routes: &watch::Receiver<ReportRoute>,
        state: &mut Reporting,
    ) -> Infallible {
        let mut had_xds_at = Instant::now();
        loop {
            sleep_until(state.retry_at).await;
            let route = routes.borrow().clone();
            match route {
                ReportRoute::Shared(connection) => {
                    if !self.report_on(&connection, state).await {
                        let delay = FALLBACK_SPREAD.mul_f64(rand::random());
                        sleep(delay).await;
                        self.report_separately(tls, Some(connection.controller), state)
                            .await;
                    }
                    had_xds_at = Instant::now();
                }
                ReportRoute::AwaitXds if had_xds_at.elapsed() < XDS_WAIT => {}
                _ => self.report_separately(tls, None, state).await,
            }
            state.retry_at = Instant::now() + state.backoff.next_delay();
        }
    }

    async fn report_separately(
        &self,
        tls: &Arc<ClientConfig>,
        except: Option<SocketAddr>,
        state: &mut Reporting,
    ) {
        let order = self.dialer.shuffled().into_iter();
        for controller in order.filter(|it| Some(*it) != except) {
            match self.connect(controller, tls, CONNECT_TIMEOUT).await {
                Ok(connection) if self.report_on(&connection, state).await => return,
                Ok(_) => {}
                Err(error) => self.count_error("reports", &error),
            }
        }
    }

    /// Reports until a stream fails. Returns `false` if the controller rejects the streams.
    async fn report_on(&self, connection: &ControllerConnection, state: &mut Reporting) -> bool {
        let opening = timeout(
            OPEN_TIMEOUT,
            ReportStreams::open(connection, self.pod.xds_node()),
        );
        let (error, may_retry) = match opening.await {
            Ok(Ok(streams)) => {
                state.backoff.reset();
                self.is_reporting.store(true, Relaxed);
                let Err(error) = streams.run(&self.dependencies, &mut state.history).await;
                self.is_reporting.store(false, Relaxed);
                let code = error.downcast_ref().map(tonic::Status::code);
                (error, code != Some(tonic::Code::ResourceExhausted))
            }
            Ok(Err(error)) => (error, false),
            Err(_) => (anyhow!("opening timed out"), true),
        };
        self.count_error("reports", &error);
        may_retry
    }
}
