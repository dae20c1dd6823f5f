//! The `Registration` gRPC service. The client certificate identifies the caller and limits what it
//! may register.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Code, Request, Response, Status};
use tracing::info;
use xds_api::maille::v1::refused_proxy::Reason;
use xds_api::maille::v1::registration_server::{Registration, RegistrationServer};
use xds_api::maille::v1::{
    RegisterRequest, RegisterResponse, RenewRequest, RenewResponse, WithdrawRequest,
    WithdrawResponse,
};
use xds_api::spiffe::SpiffeId;

use super::renewals::RenewalBatcher;
use super::wire::{parse_instance, validate_request};
use super::{LEASE_TTL, addresses};
use crate::consensus::{Consensus, accepted};
use crate::identity::Refusals;
use crate::security::pki::CertificateInfo;
use crate::security::tls::Caller;
use crate::util::rate_limit::RateLimiter;
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;
use controller_model::command::{InstanceRemoval, RemoveInstances};
use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{ApplyResult, Command, HostKey, Instance, Name, Proposal, State};

/// Fits an instance with 256 ports and 64 labels. Every controller stores it.
const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// Per-workload burst of registrations and withdrawals, each of which is a log entry. A workload
/// needs two per start and one per health change.
const WRITE_BURST: u32 = 128;
/// The refill interval for writes. Far shorter than a lease, which expires if updates keep failing.
const WRITE_REFILL: Duration = Duration::from_secs(1);
/// Per-workload burst of new instances. A workload has one name and registers again after each
/// start. An instance is retained for as long as its lease is renewed.
const INSTANCE_BURST: u32 = 64;
/// The refill interval for new instances.
const INSTANCE_REFILL: Duration = Duration::from_secs(60);

/// Implements `maille.v1.Registration`.
#[derive(Debug, Clone)]
pub struct RegistrationService {
    consensus: Arc<dyn Consensus>,
    renewals: RenewalBatcher,
    write_limiter: Arc<RateLimiter>,
    instance_limiter: Arc<RateLimiter>,
    pub(super) refusals: Arc<Refusals>,
    pub(super) in_pod: bool,
}

impl RegistrationService {
    /// Builds the tonic service. Each request needs a `tls::Caller` extension. `in_pod` is whether
    /// the controllers run as pods.
    pub fn server(
        stage: &Stage,
        consensus: Arc<dyn Consensus>,
        refusals: Arc<Refusals>,
        in_pod: bool,
        metrics: &Metrics,
    ) -> RegistrationServer<Self> {
        let mut service = Self::new(stage, consensus);
        service.refusals = refusals;
        service.in_pod = in_pod;
        service.write_limiter.register_metrics(metrics);
        service.instance_limiter.register_metrics(metrics);
        RegistrationServer::new(service).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    pub(super) fn new(stage: &Stage, consensus: Arc<dyn Consensus>) -> Self {
        Self {
            renewals: RenewalBatcher::start(stage, Arc::clone(&consensus)),
            consensus,
            write_limiter: Arc::new(RateLimiter::new("registrations", WRITE_BURST)),
            instance_limiter: Arc::new(RateLimiter::new("instances", INSTANCE_BURST)),
            refusals: Arc::default(),
            in_pod: false,
        }
    }

    fn state(&self) -> Arc<State> {
        self.consensus.state().borrow().clone()
    }

    /// Returns the controllers' current addresses. Empty if they are pods: hosts cannot use pod
    /// addresses, and connect through a Service that outlives the pods.
    fn controllers(&self) -> Vec<String> {
        if self.in_pod {
            Vec::new()
        } else {
            self.state().xds_addresses()
        }
    }

    /// Returns the caller's address, unless the controllers are pods. Every user of the CLI may
    /// forward a port to one, and then has its address.
    fn source<T>(&self, request: &Request<T>) -> Option<IpAddr> {
        remote_address(request).filter(|_| !self.in_pod)
    }

    /// Authenticates the caller and applies the write rate limit. The limit is keyed by
    /// certificate, because callers choose their instance names.
    fn authorize_write<T>(&self, request: &Request<T>) -> Result<SpiffeId, Status> {
        let id = authenticate(request, &self.state())?;
        self.write_limiter
            .try_acquire(&rate_limit_key(request), WRITE_REFILL, Instant::now())?;
        Ok(id)
    }

    async fn propose(
        &self,
        context: WriteContext<'_>,
        command: Command,
    ) -> Result<ApplyResult, Status> {
        let proposal = Proposal {
            author: context.caller.to_string(),
            client: context.client_id(),
            sequence: context.sequence,
            time_millis: 0,
            command,
        };
        accepted(self.consensus.propose(proposal).await?)
    }

    /// Returns whether the instance is registered with this identity and generation, and is not
    /// silent. Confirms a negative result with a consistent read, as the local state may lag.
    async fn is_registered(
        &self,
        caller: &SpiffeId,
        name: &Name,
        generation: u64,
    ) -> Result<bool, Status> {
        let contains = |state: &State| {
            state.mesh().instances().get(name).is_some_and(|entry| {
                entry.instance.generation == generation
                    && entry.instance.identity == caller.as_str()
                    && entry.instance.silence.is_none()
            })
        };
        Ok(contains(&self.state()) || contains(&*self.consensus.read().await?))
    }

    /// Requires a `Workload` for the host or its group in a Kubernetes namespace. There, write
    /// access to the namespace decides what backs a service, not possession of a pod's certificate.
    /// `apply` checks that the service account matches.
    async fn check_host(
        &self,
        caller: &SpiffeId,
        leaf: &CertificateInfo,
        name: &Name,
    ) -> Result<(), Status> {
        let account = caller.service_account().unwrap_or_default();
        let is_expected = |state: &State| {
            let mesh = state.mesh();
            mesh.accepts_host(name)
                || (!leaf.is_pod() && mesh.accepts_group(&name.namespace, account))
        };
        // The `Workload` may have been written just now.
        if is_expected(&self.state()) || is_expected(&*self.consensus.read().await?) {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "namespace {} is managed by Kubernetes, so a host needs a Workload {name} with `serviceAccount: {account}`, or one with that and `group: true`; apply one in Kubernetes",
            name.namespace,
        )))
    }

    /// Writes an instance, and returns the mesh index.
    async fn write_instance(
        &self,
        context: WriteContext<'_>,
        leaf: &CertificateInfo,
        instance: Instance,
        source: Option<IpAddr>,
    ) -> Result<u64, Status> {
        check_name(&self.state(), context.caller, leaf, context.name)?;
        self.check_host(context.caller, leaf, context.name).await?;
        addresses::check(&self.state(), &instance, source)?;

        let is_new = !self.state().mesh().instances().contains_key(context.name);
        if is_new {
            self.instance_limiter
                .try_acquire(&leaf.holder(), INSTANCE_REFILL, Instant::now())?;
        }
        // Write even if the local state matches: it may be stale, and an older request may be in
        // flight.
        let applied = self.propose(context, Command::Register(instance)).await;
        if is_new && applied.is_err() {
            // Refund the token, so that retries while there is no leader do not delay the
            // registration.
            self.instance_limiter.refund(&leaf.holder());
        }
        Ok(applied?.index)
    }

    /// Lists a refused host for `maille check`, unless its own successor has replaced it.
    fn report_refusal(&self, leaf: &CertificateInfo, refused: &Instance, status: &Status) {
        let state = self.state();
        let is_reloaded = state.mesh().instance(&refused.name).is_some_and(|current| {
            current.generation > refused.generation
                && current.addresses == refused.addresses
                && current.mesh_port == refused.mesh_port
        });
        let needs_operator = [Code::FailedPrecondition, Code::PermissionDenied];
        if needs_operator.contains(&status.code()) && !is_reloaded {
            let detail = format!("at {}: {}", refused.addresses.join(", "), status.message());
            self.refusals
                .record(&state, leaf, Reason::Unregistered, &detail);
        }
    }

    fn renew_lease(&self, name: &Name, generation: u64) -> Result<(), Status> {
        if self.renewals.add(&name.namespace, &name.name, generation) {
            return Ok(());
        }
        Err(Status::resource_exhausted(
            "too many lease renewals are pending on this controller; use another controller",
        ))
    }
}

/// The caller, process and sequence number of a write.
#[derive(Clone, Copy)]
struct WriteContext<'a> {
    caller: &'a SpiffeId,
    name: &'a Name,
    generation: u64,
    sequence: u64,
}

impl WriteContext<'_> {
    /// Returns the deduplication client ID, or an empty string for unsequenced requests. Each
    /// process has its own, so its requests apply in order. The ID includes the identity, so that
    /// other callers cannot advance its sequence.
    fn client_id(&self) -> String {
        match self.sequence {
            0 => String::new(),
            _ => format!("{} {} {}", self.caller, self.name, self.generation),
        }
    }
}

#[tonic::async_trait]
impl Registration for RegistrationService {
    async fn register(
        &self,
        request: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        let caller = self.authorize_write(&request)?;
        let leaf = Caller::leaf_from(request.extensions()).cloned();
        let leaf = leaf.unwrap_or_default();
        let (source, remote) = (self.source(&request), remote_address(&request));
        let RegisterRequest {
            instance,
            generation,
            sequence,
        } = request.into_inner();
        let instance = instance.ok_or_else(|| Status::invalid_argument("`instance` is missing"))?;
        validate_request(&caller, &instance.namespace, &instance.name, generation)?;
        let level = self.state().mesh().level();
        let mut instance = parse_instance(instance, &caller, generation, level)?;
        let verified = instance.ip_addresses().find(|it| Some(*it) == remote);
        instance.verified_address = verified.map(|it| it.to_string()).unwrap_or_default();
        let name = instance.name.clone();
        let context = WriteContext {
            caller: &caller,
            name: &name,
            generation,
            sequence,
        };
        let written = self.write_instance(context, &leaf, instance.clone(), source);
        let written = written.await;
        let index = written.inspect_err(|status| self.report_refusal(&leaf, &instance, status))?;
        info!(instance = %name, identity = %caller, generation, index, "registered");
        self.renew_lease(&name, generation)?;
        Ok(Response::new(RegisterResponse {
            lease_seconds: lease_seconds(),
            index,
            controllers: self.controllers(),
            feature_level: level,
        }))
    }

    async fn renew(
        &self,
        request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let caller = authenticate(&request, &self.state())?;
        let source = self.source(&request);
        let RenewRequest {
            namespace,
            name,
            generation,
        } = request.into_inner();
        validate_request(&caller, &namespace, &name, generation)?;
        let name = Name { namespace, name };
        if !self.is_registered(&caller, &name, generation).await? {
            return Err(Status::not_found(format!(
                "the lease of {name} has expired; register again"
            )));
        }
        // The registration may have been stored without this check, or have lost its `Workload`.
        let state = self.state();
        if let Some(instance) = state.mesh().instance(&name) {
            addresses::check(&state, instance, source)?;
        }
        self.renew_lease(&name, generation)?;
        if self.renewals.should_shed(Instant::now()) {
            return Err(Status::unavailable(
                "this controller cannot forward lease renewals to the leader; try another controller",
            ));
        }
        Ok(Response::new(RenewResponse {
            lease_seconds: lease_seconds(),
            controllers: self.controllers(),
            feature_level: state.mesh().level(),
        }))
    }

    async fn withdraw(
        &self,
        request: Request<WithdrawRequest>,
    ) -> Result<Response<WithdrawResponse>, Status> {
        let caller = self.authorize_write(&request)?;
        let WithdrawRequest {
            namespace,
            name,
            generation,
            sequence,
        } = request.into_inner();
        validate_request(&caller, &namespace, &name, generation)?;
        let name = Name { namespace, name };
        let is_owned_by_other = |state: &State| {
            let entry = state.mesh().instances().get(&name);
            entry.is_some_and(|entry| entry.instance.identity != caller.as_str())
        };
        if is_owned_by_other(&self.state()) {
            // Only the owner may withdraw an instance. For other callers this is a no-op.
            let state = self.consensus.read().await?;
            if is_owned_by_other(&state) {
                let index = state.mesh().index();
                return Ok(Response::new(WithdrawResponse { index }));
            }
        }
        let context = WriteContext {
            caller: &caller,
            name: &name,
            generation,
            sequence,
        };
        // Write even if the instance is absent, because a registration may still be in flight.
        let removals = vec![InstanceRemoval {
            name: name.clone(),
            generation,
        }];
        let command = Command::RemoveInstances(RemoveInstances { removals });
        let index = self.propose(context, command).await?.index;
        info!(instance = %name, identity = %caller, generation, index, "withdrawn");
        Ok(Response::new(WithdrawResponse { index }))
    }
}

fn remote_address<T>(request: &Request<T>) -> Option<IpAddr> {
    let remote = request.extensions().get::<Caller>()?.remote?;
    Some(remote.ip().to_canonical())
}

fn lease_seconds() -> u32 {
    u32::try_from(LEASE_TTL.as_secs()).expect("the lease TTL fits in u32 seconds")
}

fn authenticate<T>(request: &Request<T>, state: &State) -> Result<SpiffeId, Status> {
    let unauthenticated = || {
        Status::unauthenticated(
            "registration requires a workload certificate; get one with a join token first",
        )
    };
    let leaf = Caller::leaf_from(request.extensions()).ok_or_else(unauthenticated)?;
    let id = leaf.spiffe_id().ok_or_else(unauthenticated)?;
    let id = state.mesh().stored_identity(id);
    let id: SpiffeId = id.parse().map_err(|_| unauthenticated())?;
    if id.service_account().is_none() || id.trust_domain() != state.mesh().original_domain() {
        return Err(Status::permission_denied(format!(
            "{id} is not a workload of this mesh"
        )));
    }
    // A revoked caller cannot renew, so its lease expires and it stops receiving traffic.
    if let Some(revocation) = state.mesh().revocation(&leaf.sha256, id.as_str()) {
        return Err(Status::permission_denied(revocation.rejection_message()));
    }
    Ok(id)
}

/// Requires the name in the caller's certificate, which decides the labels that the host gets.
fn check_name(
    state: &State,
    caller: &SpiffeId,
    leaf: &CertificateInfo,
    name: &Name,
) -> Result<(), Status> {
    let claimed = HostKey::new(name, caller.as_str());
    if state.mesh().level() < HOSTS_LEVEL || state.may_claim(&leaf.common_name, &claimed) {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "the certificate is for the workload {:?}, and may not register {name}; set `workload.name` to that name, or restart the sidecar with a new join token",
        leaf.common_name
    )))
}

fn rate_limit_key<T>(request: &Request<T>) -> String {
    let leaf = Caller::leaf_from(request.extensions());
    leaf.map(CertificateInfo::holder).unwrap_or_default()
}
