//! The lease task, which registers, renews and withdraws the workload.

use super::advertise::{routable_controller, update_address};
use super::build_instance;
use crate::controllers::{ChannelError, Controllers, call_with_timeout, connect, urgent};
use crate::health::{Health, PortHealth};
use crate::identity::{Credentials, Identity};
use proxy_core::config::{Config, HostPort};
use proxy_core::util::net;
use proxy_core::util::supervise::{Readiness, ReadinessGuard, Tasks};
use proxy_rules::snapshot::InboundStatus;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use tracing::{debug, info, warn};
use xds_api::backoff::Backoff;
use xds_api::maille::v1::registration_client::RegistrationClient;
use xds_api::maille::v1::{Instance, Mesh, RegisterRequest, RenewRequest, WithdrawRequest};
use xds_api::port_set::PortSet;

/// Backoff between attempts. It starts short, because a leader election takes about a second.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(5));
/// Timeout of one RPC. A write waits for a Raft commit and, without a leader, for an election.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one attempt to register waits for a controller's response about the policies.
const POLICY_TIMEOUT: Duration = Duration::from_secs(5);
/// A lease duration outside these bounds is considered an error, and is clamped.
const LEASE_BOUNDS: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(3_600));

/// The settings of a workload's registration.
#[derive(Debug)]
pub struct RegistrationSettings {
    /// The controllers to register with.
    pub controllers: Controllers,
    /// The configuration that describes the workload.
    pub config: Arc<Config>,
    /// The workload's addresses. If none are configured, this tracks the source address of the
    /// connection to the controller.
    pub addresses: watch::Sender<Vec<IpAddr>>,
    /// The data plane that serves the mesh port.
    pub mesh: Mesh,
    /// The status of the policies, if this proxy carries the traffic.
    pub inbound_status: Option<watch::Sender<InboundStatus>>,
    /// The ports whose inbound connections go to the proxy. `None` while they are not known yet.
    pub redirected_ports: watch::Receiver<Option<PortSet>>,
    /// The proxy's readiness, which a refused registration takes away.
    pub readiness: Readiness,
}

/// Whether the workload is currently registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegistrationState {
    /// Not registered yet, or the last RPC failed, so the lease may have expired.
    Unknown,
    /// The lease is active.
    Registered,
    /// Withdrawal has been requested.
    Withdrawn,
}

/// A handle to the registration task.
#[derive(Debug)]
pub struct Registration {
    registered: watch::Receiver<bool>,
    state: watch::Receiver<RegistrationState>,
    registered_healthy: watch::Receiver<bool>,
    withdraw: mpsc::Sender<oneshot::Sender<()>>,
    abandoned: CancellationToken,
}

impl Registration {
    /// Subscribes to whether the control plane may have the workload: from the first RPC, even
    /// without a response, until the withdrawal is confirmed.
    pub fn registered(&self) -> watch::Receiver<bool> {
        self.registered.clone()
    }

    /// Subscribes to the registration state.
    pub fn state(&self) -> watch::Receiver<RegistrationState> {
        self.state.clone()
    }

    /// Returns a future that resolves once the control plane has committed the workload with all
    /// its ports healthy, or the registration has stopped.
    pub fn registered_healthy(&self) -> impl Future<Output = ()> + use<> {
        let mut registered = self.registered_healthy.clone();
        async move {
            registered.wait_for(|registered| *registered).await.ok();
        }
    }

    /// Stops renewing without withdrawing the workload, which a newer process registers.
    pub fn abandon(&self) {
        self.abandoned.cancel();
    }

    /// Withdraws the workload within `max_wait`. Returns whether the control plane confirmed it.
    pub async fn withdraw(&self, max_wait: Duration) -> bool {
        let (done, confirmed) = oneshot::channel();
        let request = async {
            self.withdraw.send(done).await.ok()?;
            confirmed.await.ok()
        };
        matches!(timeout(max_wait, request).await, Ok(Some(())))
    }
}

/// Starts the registration task. A workload without ports has nothing to register.
pub fn start(
    settings: RegistrationSettings,
    identity: Identity,
    health: watch::Receiver<PortHealth>,
    tasks: &Tasks,
) -> Registration {
    let (registered, receiver) = watch::channel(false);
    let (state_tx, state) = watch::channel(RegistrationState::Unknown);
    let registered_healthy = watch::Sender::new(false);
    let (withdraw, withdrawals) = mpsc::channel(1);
    let lease = LeaseTask {
        settings,
        identity,
        health,
        registered,
        state_tx,
        registered_healthy: registered_healthy.clone(),
        generation: generation(),
        sequence: 0,
        committed: false,
        lease_safe_until: None,
        has_policies: false,
        awaits_policies: false,
        connection: None,
        controller_ip: None,
        registered_level: 0,
        refusal: None,
    };
    lease.set_inbound_status(InboundStatus::Requested);
    let abandoned = CancellationToken::new();
    let (running, token) = (Box::pin(lease.run(withdrawals)), abandoned.clone());
    tasks.spawn_vital_until_stopped("registration", async move {
        if token.run_until_cancelled(running).await.is_none() {
            std::future::pending::<()>().await;
        }
    });
    Registration {
        registered: receiver,
        state,
        registered_healthy: registered_healthy.subscribe(),
        withdraw,
        abandoned,
    }
}

/// Returns a number that is larger for a later process, provided that the host's clock advances.
fn generation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(1, |since| {
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    })
}

/// A failed registration RPC.
#[derive(Debug, thiserror::Error)]
enum RpcError {
    #[error(transparent)]
    Connect(#[from] ChannelError),
    #[error("the controller returned an error: {} ({:?})", .0.message(), .0.code())]
    Status(Status),
    #[error("no controller has sent the workload's policies for {POLICY_TIMEOUT:?}")]
    NoPolicies,
}

impl RpcError {
    fn is_lease_expired(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == Code::NotFound)
    }
}

/// The next step of the lease task.
enum LeaseAction {
    Register,
    Renew,
}

struct LeaseTask {
    settings: RegistrationSettings,
    identity: Identity,
    health: watch::Receiver<PortHealth>,
    registered: watch::Sender<bool>,
    state_tx: watch::Sender<RegistrationState>,
    registered_healthy: watch::Sender<bool>,
    generation: u64,
    /// The number of writes started. It orders this process's writes, however controllers forward
    /// them.
    sequence: u64,
    /// Whether the current state is committed. A change whose RPC failed is sent again.
    committed: bool,
    /// Until when the lease cannot have expired. `None` while this process has no lease.
    lease_safe_until: Option<Instant>,
    /// Whether a controller has sent the policies since the start, or since the lease last expired.
    has_policies: bool,
    /// Whether healthy ports are registered as unknown until the policies arrive.
    awaits_policies: bool,
    /// The current channel, the credentials that it was opened with, and its controller.
    connection: Option<(Channel, Arc<Credentials>, HostPort)>,
    /// The controller address for detecting the workload's address. `None` if that is configured.
    controller_ip: Option<IpAddr>,
    /// The mesh's feature level at the last registration. It decides which fields were stored.
    registered_level: u32,
    /// Keeps the proxy unready while the controllers refuse its name or its labels.
    refusal: Option<ReadinessGuard>,
}

impl LeaseTask {
    async fn run(mut self, mut withdrawals: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut backoff = BACKOFF;
        let mut next = LeaseAction::Register;
        let mut at = Instant::now();
        loop {
            let outcome = tokio::select! {
                biased;
                Some(done) = withdrawals.recv() => {
                    // The connection may be to an unresponsive controller, and there is no time to
                    // find out.
                    self.connection = None;
                    self.state_tx.send_replace(RegistrationState::Withdrawn);
                    return self.withdraw(done).await;
                }
                outcome = self.step(next, at) => outcome,
            };
            match outcome {
                Ok(lease) => {
                    backoff.reset();
                    self.refusal = None;
                    self.state_tx.send_replace(RegistrationState::Registered);
                    let (shortest, longest) = LEASE_BOUNDS;
                    let interval = lease.clamp(shortest, longest) / 3;
                    at = Instant::now() + interval;
                    self.lease_safe_until = Some(at + interval);
                    next = LeaseAction::Renew;
                }
                Err(error) => {
                    self.connection = None;
                    self.state_tx.send_replace(RegistrationState::Unknown);
                    self.note_refusal(&error);
                    if error.is_lease_expired() {
                        // The controllers are back, and the workload is unreachable until it
                        // registers.
                        backoff.reset();
                        self.lease_safe_until = None;
                        self.committed = false;
                        // Nothing has waited for this proxy to acknowledge a change meanwhile.
                        self.has_policies = false;
                        self.set_inbound_status(InboundStatus::Outdated);
                    }
                    at = Instant::now() + backoff.next_delay();
                    next = self.action_after(&error);
                }
            }
        }
    }

    /// Waits for the next action, and runs it.
    async fn step(&mut self, next: LeaseAction, at: Instant) -> Result<Duration, RpcError> {
        if matches!(self.wait(next, at).await, LeaseAction::Renew) {
            let lease = self.renew().await?;
            // The channel may have reconnected silently from another address.
            if !self.refresh_address() && self.committed {
                return Ok(lease);
            }
        } else {
            self.committed = false;
            self.awaits_policies = false;
            // Only a renewal reveals that the lease has expired.
            if self.lease_safe_until.is_some_and(|it| it < Instant::now()) {
                self.renew().await?;
            }
        }
        self.register().await
    }

    fn note_refusal(&mut self, error: &RpcError) {
        if let RpcError::Status(status) = error
            && matches!(
                status.code(),
                Code::FailedPrecondition | Code::PermissionDenied
            )
        {
            let condition = format!(
                "the registration of {}",
                self.settings.config.workload.node()
            );
            let unready = || self.settings.readiness.wait_for(condition);
            let guard = self.refusal.get_or_insert_with(unready);
            guard.set_reason(Some(status.message().to_owned()));
        }
    }

    fn set_inbound_status(&self, status: InboundStatus) {
        // A workload without ports attracts no clients, so its policies need not be sent again.
        if self.settings.config.workload.ports.is_empty() && self.health.borrow().is_empty() {
            return;
        }
        if let Some(sender) = &self.settings.inbound_status {
            sender.send_replace(status);
        }
    }

    /// Logs a failure. Registers again if the state is uncommitted or the lease expired, and
    /// otherwise renews.
    fn action_after(&self, error: &RpcError) -> LeaseAction {
        let expired = error.is_lease_expired();
        let report = error as &dyn std::error::Error;
        if expired {
            info!("registration lease expired; registering again");
        } else if self.committed {
            warn!(error = report, "cannot renew the registration; retrying");
        } else {
            warn!(
                error = report,
                "cannot register the workload's current state; retrying"
            );
        }
        if self.committed && !expired {
            LeaseAction::Renew
        } else {
            LeaseAction::Register
        }
    }

    /// Waits until `at`, a change of the health or the redirection, or the arrival of the policy.
    async fn wait(&mut self, next: LeaseAction, at: Instant) -> LeaseAction {
        let awaited = self.settings.inbound_status.as_ref();
        let policy_arrived = wait_for_policy(awaited.filter(|_| self.awaits_policies));
        let health_changed = async {
            if self.health.changed().await.is_err() {
                // Health checks have stopped, so the last reported health stays.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(at) => next,
            () = health_changed => LeaseAction::Register,
            () = policy_arrived => LeaseAction::Register,
            Ok(()) = self.settings.redirected_ports.changed() => LeaseAction::Register,
        }
    }

    /// Returns the port health to register. A healthy port attracts clients, so it counts as
    /// unknown until the proxy has its current policies.
    async fn health(&mut self) -> Result<PortHealth, RpcError> {
        let mut health = self.health.borrow_and_update().clone();
        let is_serving = health.values().any(|port| port.health == Health::Healthy);
        if is_serving && !self.has_policies {
            // If this attempt times out, the arrival of the policies starts the next.
            self.awaits_policies = true;
            self.has_policies = self.are_policies_current().await?;
        }
        self.awaits_policies = is_serving && !self.has_policies;
        for port in health.values_mut() {
            if self.awaits_policies && port.health == Health::Healthy {
                port.health = Health::Unknown;
            }
        }
        Ok(health)
    }

    /// Returns whether the policies are current. Waits for a controller's response only while there
    /// is no lease to renew: a previous process may have registered healthy ports, and a guess
    /// would take them from their clients.
    async fn are_policies_current(&mut self) -> Result<bool, RpcError> {
        let Some(status) = &self.settings.inbound_status else {
            return Ok(true);
        };
        let mut status = status.subscribe();
        if self.lease_safe_until.is_none() {
            let response = status
                .wait_for(|it| matches!(it, InboundStatus::Missing | InboundStatus::Received));
            if timeout(POLICY_TIMEOUT, response).await.is_err() {
                return Err(RpcError::NoPolicies);
            }
        }
        let is_received = *status.borrow() == InboundStatus::Received;
        Ok(is_received)
    }

    async fn register(&mut self) -> Result<Duration, RpcError> {
        self.committed = false;
        let health = self.health().await?;
        let mut client = self.client().await?;
        self.refresh_address();
        let addresses = self.settings.addresses.borrow().clone();
        let redirected_ports = self.redirected_ports().await;
        let (config, mesh) = (&self.settings.config, self.settings.mesh);
        let request = RegisterRequest {
            instance: Some(Instance {
                redirected_ports,
                ..build_instance(config, &addresses, mesh, &health)
            }),
            generation: self.generation,
            sequence: self.next_sequence(),
        };
        // A shutdown before the response must still withdraw the workload.
        self.registered.send_replace(true);
        let response = call(client.register(request)).await?;
        self.committed = true;
        self.registered_level = response.feature_level;
        if health.values().all(|port| port.health == Health::Healthy) {
            self.registered_healthy.send_replace(true);
        }
        self.update_controllers(&response.controllers);
        info!(
            index = response.index,
            lease_seconds = response.lease_seconds,
            ?addresses,
            ?health,
            "registered"
        );
        Ok(Duration::from_secs(response.lease_seconds.into()))
    }

    /// Waits for the first poll, so that a restart does not move clients to the mesh port.
    async fn redirected_ports(&mut self) -> String {
        let known = self.settings.redirected_ports.wait_for(Option::is_some);
        let ports = known.await.ok().and_then(|ports| ports.clone());
        ports.unwrap_or_default().to_string()
    }

    async fn renew(&mut self) -> Result<Duration, RpcError> {
        let workload = &self.settings.config.workload;
        let request = RenewRequest {
            namespace: workload.namespace.to_string(),
            name: workload.name.to_string(),
            generation: self.generation,
        };
        let mut client = self.client().await?;
        let response = call(client.renew(request)).await?;
        self.committed &= response.feature_level <= self.registered_level;
        self.update_controllers(&response.controllers);
        debug!(
            lease_seconds = response.lease_seconds,
            "registration lease renewed"
        );
        Ok(Duration::from_secs(response.lease_seconds.into()))
    }

    /// Applies the list of controllers that every response contains.
    fn update_controllers(&self, controllers: &[String]) {
        if let Some((.., source)) = &self.connection {
            self.settings.controllers.update(controllers, source);
        }
    }

    /// Retries the withdrawal until it is confirmed or the caller stops waiting. This is the task's
    /// last action.
    async fn withdraw(mut self, mut done: oneshot::Sender<()>) {
        let workload = &self.settings.config.workload;
        let mut request = WithdrawRequest {
            namespace: workload.namespace.to_string(),
            name: workload.name.to_string(),
            generation: self.generation,
            sequence: 0,
        };
        let mut backoff = BACKOFF;
        while !done.is_closed() {
            request.sequence = self.next_sequence();
            let attempt = async {
                let mut client = self.client().await?;
                call(client.withdraw(request.clone())).await
            };
            let outcome = tokio::select! {
                () = done.closed() => break,
                outcome = attempt => outcome,
            };
            match outcome {
                Ok(_) => {
                    info!("registration withdrawn");
                    self.registered.send_replace(false);
                    // The caller may have timed out.
                    done.send(()).ok();
                    break;
                }
                Err(error) => {
                    self.connection = None;
                    warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot withdraw the registration; retrying"
                    );
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
        // A vital task must not exit before it is stopped.
        std::future::pending().await
    }

    /// Detects the workload's address if none is configured. Returns whether it changed.
    fn refresh_address(&self) -> bool {
        let addresses = &self.settings.addresses;
        self.controller_ip
            .is_some_and(|controller| update_address(addresses, controller))
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Returns a client on the current channel, or connects to the first reachable controller.
    async fn client(&mut self) -> Result<RegistrationClient<Channel>, RpcError> {
        self.identity.wait_for_join().await;
        let credentials = self.identity.wait_for_credentials().await;
        if let Some((channel, used, _)) = &self.connection
            && Arc::ptr_eq(used, &credentials)
        {
            return Ok(RegistrationClient::new(channel.clone()));
        }
        let mut tls = credentials.controller_tls();
        if self.lease_safe_until.is_none() {
            tls = urgent(tls);
        }
        let mut failure = None;
        let controllers = self.settings.controllers.shuffled().await;
        for controller in &controllers {
            match connect(controller, Arc::clone(&tls)).await {
                Ok(channel) => {
                    if self.settings.config.workload.addresses.is_empty() {
                        let source = |address| net::source_address(address).ok();
                        self.controller_ip =
                            routable_controller(controller, &controllers, source).await;
                    }
                    self.connection = Some((channel.clone(), credentials, controller.clone()));
                    return Ok(RegistrationClient::new(channel));
                }
                Err(error) => failure = Some(error),
            }
        }
        Err(match failure {
            Some(error) => error.into(),
            None => RpcError::Status(Status::unavailable("no controller is configured")),
        })
    }
}

/// Completes when the workload's inbound policy has arrived. Never completes if `status` is `None`.
async fn wait_for_policy(status: Option<&watch::Sender<InboundStatus>>) {
    let Some(mut status) = status.map(watch::Sender::subscribe) else {
        return std::future::pending().await;
    };
    // The borrowed sender keeps the channel open.
    drop(status.wait_for(|it| *it == InboundStatus::Received).await);
}

async fn call<T>(rpc: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, RpcError> {
    let result = call_with_timeout(RPC_TIMEOUT, rpc).await;
    result.map_err(RpcError::Status)
}
