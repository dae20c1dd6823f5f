//! The task that registers, renews and withdraws.

use super::advertise::{follow, outward};
use super::instance;
use crate::config::{Config, HostPort};
use crate::control_plane::{Backoff, ConnectError, Controllers, connect};
use crate::health::{Health, PortHealth};
use crate::identity::{Credentials, Identity};
use crate::net;
use crate::snapshot::Snapshot;
use crate::supervise::Tasks;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};
use tracing::{debug, info, warn};
use xds_api::maille::v1::registration_client::RegistrationClient;
use xds_api::maille::v1::{Mesh, RegisterRequest, RenewRequest, WithdrawRequest};

/// Between attempts. The first are quick: a leader's election is over in a second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// For one call; a write waits for a log entry and, without a leader, for the next leader.
const CALL_LIMIT: Duration = Duration::from_secs(5);
/// A lease that is told to be shorter or longer than this is a mistake.
const LEASE: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(3_600));

/// What is registered, and with whom.
#[derive(Debug)]
pub struct Settings {
    /// Whom to tell.
    pub controllers: Controllers,
    /// The workload stands there.
    pub config: Arc<Config>,
    /// Where others reach it. Where the configuration does not say, this is set to the address from which the controller is called, as that changes.
    pub addresses: watch::Sender<Vec<IpAddr>>,
    /// What speaks at its mesh port.
    pub mesh: Mesh,
    /// Where this proxy takes the traffic: what it is told. Until its own policy is there it would refuse everything.
    pub told: Option<watch::Receiver<Arc<Snapshot>>>,
}

/// Whether the control plane has the workload now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Not yet, or the last call has failed: the lease may have ended.
    Unsure,
    /// It has.
    Registered,
    /// It has been asked to forget it.
    Withdrawn,
}

/// The registration as it stands.
#[derive(Debug)]
pub struct Registration {
    registered: watch::Receiver<bool>,
    standing: watch::Receiver<Standing>,
    registered_healthy: watch::Receiver<bool>,
    withdraw: mpsc::Sender<oneshot::Sender<()>>,
}

impl Registration {
    /// Whether the control plane may know of the workload, as that changes: from the first call, answered or not, until it agrees that the workload is gone.
    pub fn registered(&self) -> watch::Receiver<bool> {
        self.registered.clone()
    }

    /// Whether it has it now, as that changes.
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.clone()
    }

    /// Returns a future that resolves once the control plane has committed the workload with all
    /// its ports healthy, or the registration has stopped.
    pub fn registered_healthy(&self) -> impl Future<Output = ()> + use<> {
        let mut registered = self.registered_healthy.clone();
        async move {
            registered.wait_for(|registered| *registered).await.ok();
        }
    }

    /// Takes the workload out, within `limit`. Answers whether the control plane has agreed.
    pub async fn withdraw(&self, limit: Duration) -> bool {
        let (done, told) = oneshot::channel();
        let asked = async {
            self.withdraw.send(done).await.ok()?;
            told.await.ok()
        };
        matches!(timeout(limit, asked).await, Ok(Some(())))
    }
}

/// Starts the task. A workload without ports has nothing to register.
pub fn start(
    settings: Settings,
    identity: Identity,
    health: watch::Receiver<PortHealth>,
    tasks: &Tasks,
) -> Registration {
    let (registered, receiver) = watch::channel(false);
    let (stands, standing) = watch::channel(Standing::Unsure);
    let registered_healthy = watch::Sender::new(false);
    let (withdraw, withdrawals) = mpsc::channel(1);
    let lease = Lease {
        settings,
        identity,
        health,
        registered,
        stands,
        registered_healthy: registered_healthy.clone(),
        generation: generation(),
        calls: 0,
        agreed: false,
        connected: None,
        controller: None,
    };
    let stopping = tasks.stopping();
    tasks.vital("registration", async move {
        let mut keeping = Box::pin(lease.keep(withdrawals));
        tokio::select! {
            () = stopping.cancelled() => {}
            () = &mut keeping => {}
        }
    });
    Registration {
        registered: receiver,
        standing,
        registered_healthy: registered_healthy.subscribe(),
        withdraw,
    }
}

/// A later process has a larger one, as far as the host's clock goes forward.
fn generation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(1, |since| {
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    })
}

/// A call was not answered as hoped.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the controller returned an error: {} ({:?})", .0.message(), .0.code())]
    Status(Status),
}

impl CallError {
    /// Whether the lease has ended.
    fn is_lost(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == Code::NotFound)
    }
}

/// What is to be done next.
enum Next {
    Register,
    Renew,
}

struct Lease {
    settings: Settings,
    identity: Identity,
    health: watch::Receiver<PortHealth>,
    registered: watch::Sender<bool>,
    stands: watch::Sender<Standing>,
    registered_healthy: watch::Sender<bool>,
    generation: u64,
    /// Writes that were begun: their order is this process's, whichever controller passes them on when.
    calls: u64,
    /// Whether what holds now is agreed on: a change whose call failed is told again.
    agreed: bool,
    /// The connection in use, the certificate that it was made with, and where it leads.
    connected: Option<(Channel, Arc<Credentials>, HostPort)>,
    /// By which address a controller is called. None: the configuration says where the workload is.
    controller: Option<IpAddr>,
}

impl Lease {
    async fn keep(mut self, mut withdrawals: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut backoff = Backoff::new(PAUSE.0, PAUSE.1);
        let mut next = Next::Register;
        let mut at = Instant::now();
        loop {
            let outcome = tokio::select! {
                biased;
                Some(done) = withdrawals.recv() => {
                    // What is under way may be so at a controller that does not answer, and there is no time to find out.
                    self.connected = None;
                    self.stands.send_replace(Standing::Withdrawn);
                    return self.withdraw(done).await;
                }
                outcome = self.act(next, at) => outcome,
            };
            match outcome {
                Ok(lease) => {
                    backoff.reset();
                    self.stands.send_replace(Standing::Registered);
                    let (shortest, longest) = LEASE;
                    at = Instant::now() + lease.clamp(shortest, longest) / 3;
                    next = Next::Renew;
                }
                Err(error) => {
                    self.connected = None;
                    self.stands.send_replace(Standing::Unsure);
                    if error.is_lost() {
                        // The controllers are there again, and nobody can call the workload.
                        backoff.reset();
                    }
                    at = Instant::now() + backoff.pause();
                    next = self.after(&error);
                }
            }
        }
    }

    /// Waits until something is to be done, and does it.
    async fn act(&mut self, next: Next, at: Instant) -> Result<Duration, CallError> {
        match self.wait(next, at).await {
            Next::Register => self.register().await,
            Next::Renew => self.renew().await,
        }
    }

    /// After a failure what is not agreed on, or was lost, is registered; anything else is tried again.
    fn after(&self, error: &CallError) -> Next {
        let lost = error.is_lost();
        let report = error as &dyn std::error::Error;
        if lost {
            info!("registration lease expired; registering again");
        } else if self.agreed {
            warn!(error = report, "cannot renew the registration; retrying");
        } else {
            warn!(
                error = report,
                "cannot register the workload's current state; retrying"
            );
        }
        match self.agreed && !lost {
            true => Next::Renew,
            false => Next::Register,
        }
    }

    /// Until the time has come, the health has changed or the policy has come.
    async fn wait(&mut self, next: Next, at: Instant) -> Next {
        let policy = policy(&mut self.settings.told);
        let told = async {
            match self.health.changed().await {
                Ok(()) => {}
                // Nobody checks any more, what was told stays.
                Err(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(at) => next,
            () = told => Next::Register,
            () = policy => {
                self.settings.told = None;
                Next::Register
            }
        }
    }

    /// What is registered of the ports' health: nothing yet, as long as no traffic can be taken.
    fn health(&mut self) -> PortHealth {
        let mut health = self.health.borrow_and_update().clone();
        let told = self.settings.told.as_ref();
        if told.is_some_and(|told| told.borrow().inbound.is_none()) {
            health.values_mut().for_each(|one| *one = Health::Unknown);
        }
        health
    }

    async fn register(&mut self) -> Result<Duration, CallError> {
        let health = self.health();
        self.agreed = false;
        let mut client = self.client().await?;
        self.follow_host();
        let addresses = self.settings.addresses.borrow().clone();
        let (config, mesh) = (&self.settings.config, self.settings.mesh);
        let request = RegisterRequest {
            instance: Some(instance(config, &addresses, mesh, &health)),
            generation: self.generation,
            sequence: self.next_call(),
        };
        // Whoever ends before the answer comes has it to take back all the same.
        self.registered.send_replace(true);
        let answer = limited(client.register(request)).await?.into_inner();
        self.agreed = true;
        if health.values().all(|health| *health == Health::Healthy) {
            self.registered_healthy.send_replace(true);
        }
        self.hear(&answer.controllers);
        info!(
            index = answer.index,
            lease_seconds = answer.lease_seconds,
            ?addresses,
            ?health,
            "registered"
        );
        Ok(Duration::from_secs(answer.lease_seconds.into()))
    }

    async fn renew(&mut self) -> Result<Duration, CallError> {
        let workload = &self.settings.config.workload;
        let request = RenewRequest {
            namespace: workload.namespace.to_string(),
            name: workload.name.to_string(),
            generation: self.generation,
        };
        let mut client = self.client().await?;
        // The connection may have come back from another address without a word.
        if self.follow_host() {
            return self.register().await;
        }
        let answer = limited(client.renew(request)).await?.into_inner();
        self.hear(&answer.controllers);
        debug!(
            lease_seconds = answer.lease_seconds,
            "registration lease renewed"
        );
        Ok(Duration::from_secs(answer.lease_seconds.into()))
    }

    /// Every answer says which controllers there are.
    fn hear(&self, controllers: &[String]) {
        if let Some((.., by)) = &self.connected {
            self.settings.controllers.hear(controllers, by);
        }
    }

    /// The last thing that the task does: tried until it is agreed or nobody waits for it any more.
    async fn withdraw(mut self, mut done: oneshot::Sender<()>) {
        let workload = &self.settings.config.workload;
        let mut request = WithdrawRequest {
            namespace: workload.namespace.to_string(),
            name: workload.name.to_string(),
            generation: self.generation,
            sequence: 0,
        };
        let mut backoff = Backoff::new(PAUSE.0, PAUSE.1);
        while !done.is_closed() {
            request.sequence = self.next_call();
            let attempt = async {
                let mut client = self.client().await?;
                limited(client.withdraw(request.clone())).await
            };
            let outcome = tokio::select! {
                () = done.closed() => break,
                outcome = attempt => outcome,
            };
            match outcome {
                Ok(_) => {
                    info!("registration withdrawn");
                    self.registered.send_replace(false);
                    // Whoever asked may have given up meanwhile.
                    done.send(()).ok();
                    break;
                }
                Err(error) => {
                    self.connected = None;
                    warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot withdraw the registration; retrying"
                    );
                    tokio::time::sleep(backoff.pause()).await;
                }
            }
        }
        // A vital task stays until it is told to end.
        std::future::pending().await
    }

    /// Where the configuration does not say where the workload is, it is where its host is. Answers whether that has changed.
    fn follow_host(&self) -> bool {
        let addresses = &self.settings.addresses;
        self.controller
            .is_some_and(|controller| follow(addresses, controller))
    }

    fn next_call(&mut self) -> u64 {
        self.calls += 1;
        self.calls
    }

    /// The connection in use, or one to the first controller that answers.
    async fn client(&mut self) -> Result<RegistrationClient<Channel>, CallError> {
        let credentials = self.identity.first().await;
        if let Some((channel, with, _)) = &self.connected
            && Arc::ptr_eq(with, &credentials)
        {
            return Ok(RegistrationClient::new(channel.clone()));
        }
        let mut failure = None;
        let controllers = self.settings.controllers.shuffled().await;
        for controller in &controllers {
            match connect(controller, credentials.controller()).await {
                Ok(channel) => {
                    if self.settings.config.workload.addresses.is_empty() {
                        let source = |there| net::source(there).ok();
                        self.controller = outward(controller, &controllers, source).await;
                    }
                    self.connected = Some((channel.clone(), credentials, controller.clone()));
                    return Ok(RegistrationClient::new(channel));
                }
                Err(error) => failure = Some(error),
            }
        }
        Err(match failure {
            Some(error) => error.into(),
            None => CallError::Status(Status::unavailable("no controller is configured")),
        })
    }
}

/// Returns once the workload's own policy is there; never where nobody waits for it.
async fn policy(told: &mut Option<watch::Receiver<Arc<Snapshot>>>) {
    let there = match told {
        Some(told) => told.wait_for(|told| told.inbound.is_some()).await.is_ok(),
        None => false,
    };
    if !there {
        std::future::pending::<()>().await;
    }
}

async fn limited<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, CallError> {
    let answer = timeout(CALL_LIMIT, call).await;
    let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")));
    answer.map_err(CallError::Status)
}
