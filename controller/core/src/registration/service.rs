//! The `Registration` gRPC service. The client certificate identifies the caller and limits what it
//! may register.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};
use tracing::info;
use xds_api::application_ports::MAX_REDIRECTED_PORTS_LEN;
use xds_api::maille::v1 as wire;
use xds_api::maille::v1::registration_server::{Registration, RegistrationServer};
use xds_api::maille::v1::{
    RegisterRequest, RegisterResponse, RenewRequest, RenewResponse, WithdrawRequest,
    WithdrawResponse,
};
use xds_api::spiffe::SpiffeId;

use super::renewals::RenewalBatcher;
use super::{LEASE_TTL, addresses};
use crate::consensus::{Consensus, accepted};
use crate::security::pki::CertificateInfo;
use crate::security::tls::Caller;
use crate::util::rate_limit::RateLimiter;
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;
use controller_model::command::{InstanceRemoval, RemoveInstances};
use controller_model::{
    ApplyResult, Command, EnvoyListeners, Health, Instance, InstancePort, MeshMode, Name, Proposal,
    Protocol, State,
};

/// Fits an instance with 256 ports and 64 labels. Every controller stores it.
const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// The length limit of a Kubernetes pod name (RFC 1123 subdomain).
const MAX_NAME_LEN: usize = 253;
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
    pub(super) in_pod: bool,
}

impl RegistrationService {
    /// Builds the tonic service. Each request needs a `tls::Caller` extension. `in_pod` is whether
    /// the controllers run as pods.
    pub fn server(
        stage: &Stage,
        consensus: Arc<dyn Consensus>,
        in_pod: bool,
        metrics: &Metrics,
    ) -> RegistrationServer<Self> {
        let mut service = Self::new(stage, consensus);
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

    /// Returns whether the instance is registered with this identity and generation. Confirms a
    /// negative result with a consistent read, as the local state may lag.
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
            })
        };
        Ok(contains(&self.state()) || contains(&*self.consensus.read().await?))
    }

    /// Requires a `Workload` with the host's name in a Kubernetes namespace. There, write access to
    /// the namespace decides what backs a service, not possession of a pod's certificate. `apply`
    /// checks that the service account matches.
    async fn check_host(&self, caller: &SpiffeId, name: &Name) -> Result<(), Status> {
        let is_expected = |state: &State| state.mesh().accepts_host(name);
        // The `Workload` may have been written just now.
        if is_expected(&self.state()) || is_expected(&*self.consensus.read().await?) {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "namespace {} is managed by Kubernetes, so a host needs a Workload {name} with `serviceAccount: {}`; apply one in Kubernetes",
            name.namespace,
            caller.service_account().unwrap_or_default()
        )))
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
        let (caller, limit_key) = (self.authorize_write(&request)?, rate_limit_key(&request));
        let (source, remote) = (self.source(&request), remote_address(&request));
        let RegisterRequest {
            instance,
            generation,
            sequence,
        } = request.into_inner();
        let instance = instance.ok_or_else(|| Status::invalid_argument("`instance` is missing"))?;
        validate_request(&caller, &instance.namespace, &instance.name, generation)?;
        let mut instance = parse_instance(instance, &caller, generation)?;
        let verified = instance.ip_addresses().find(|it| Some(*it) == remote);
        instance.verified_address = verified.map(|it| it.to_string()).unwrap_or_default();
        let name = instance.name.clone();
        self.check_host(&caller, &name).await?;
        addresses::check(&self.state(), &instance, source)?;
        let is_new = !self.state().mesh().instances().contains_key(&name);
        if is_new {
            self.instance_limiter
                .try_acquire(&limit_key, INSTANCE_REFILL, Instant::now())?;
        }
        let context = WriteContext {
            caller: &caller,
            name: &name,
            generation,
            sequence,
        };
        // Write even if the local state matches: it may be stale, and an older request may be in
        // flight.
        let applied = self.propose(context, Command::Register(instance)).await;
        if is_new && applied.is_err() {
            // Refund the token, so that retries while there is no leader do not delay the
            // registration.
            self.instance_limiter.refund(&limit_key);
        }
        let applied = applied?;
        info!(instance = %name, identity = %caller, generation, index = applied.index, "registered");
        self.renew_lease(&name, generation)?;
        Ok(Response::new(RegisterResponse {
            lease_seconds: lease_seconds(),
            index: applied.index,
            controllers: self.controllers(),
            feature_level: self.state().mesh().level(),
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

fn rate_limit_key<T>(request: &Request<T>) -> String {
    let leaf = Caller::leaf_from(request.extensions());
    leaf.map(CertificateInfo::holder).unwrap_or_default()
}

/// Validates the name and generation, and restricts the caller to its certificate's namespace.
fn validate_request(
    caller: &SpiffeId,
    namespace: &str,
    name: &str,
    generation: u64,
) -> Result<(), Status> {
    if caller.namespace() != Some(namespace) {
        return Err(Status::permission_denied(format!(
            "{caller} may not register the workload {namespace}/{name}: its certificate is for \
             namespace {}; set `workload.namespace` to that namespace, or get a token for \
             {namespace}",
            caller.namespace().unwrap_or_default()
        )));
    }
    // The name appears in logs and in resource names.
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if !(1..=MAX_NAME_LEN).contains(&name.len()) || !name.bytes().all(is_valid) {
        return Err(Status::invalid_argument(format!(
            "a workload name must be 1 to {MAX_NAME_LEN} characters of a-z, A-Z, 0-9, '-', '.' and '_'; choose another `workload.name`"
        )));
    }
    if generation == 0 {
        return Err(Status::invalid_argument(
            "`generation` is 0; use a number that increases with each start of the process",
        ));
    }
    Ok(())
}

/// Requires mTLS, because clients receive the instance as registered. Without a mesh port they
/// would reject all endpoints of its services. In plaintext they would connect, unauthenticated, to
/// any address that it gives, including their own loopback.
fn validate_mesh_mode(mesh: MeshMode, mesh_port: u32) -> Result<(), Status> {
    let missing = match mesh {
        MeshMode::None => "`mesh` is missing: only workloads that support mutual TLS can register",
        MeshMode::Native | MeshMode::Envoy if mesh_port == 0 => {
            "`mesh_port` is missing: clients need it to connect to this workload"
        }
        MeshMode::Native | MeshMode::Envoy | MeshMode::Grpc => return Ok(()),
    };
    Err(Status::invalid_argument(missing))
}

fn parse_instance(
    instance: wire::Instance,
    caller: &SpiffeId,
    generation: u64,
) -> Result<Instance, Status> {
    let unknown =
        |field: &str, number: i32| Status::invalid_argument(format!("unknown {field}: {number}"));
    let mesh = MeshMode::try_from(instance.mesh);
    let mesh = mesh.map_err(|_| unknown("mesh mode", instance.mesh))?;
    validate_mesh_mode(mesh, instance.mesh_port)?;
    let ports = instance.ports.into_iter().map(|port| {
        Protocol::try_from(port.protocol).map_err(|_| unknown("protocol", port.protocol))?;
        Health::try_from(port.health).map_err(|_| unknown("health", port.health))?;
        Ok(InstancePort {
            name: port.name,
            port: port.port,
            protocol: port.protocol,
            health: port.health,
            app_address: port.application,
        })
    });
    Ok(Instance {
        name: Name::new(instance.namespace, instance.name),
        addresses: instance.addresses,
        labels: instance.labels.into_iter().collect(),
        ports: ports.collect::<Result<_, Status>>()?,
        mesh: instance.mesh,
        mesh_port: instance.mesh_port,
        redirected_ports: Some(instance.redirected_ports)
            .filter(|ports| ports.len() <= MAX_REDIRECTED_PORTS_LEN)
            .unwrap_or_default(),
        locality: instance.locality,
        identity: caller.to_string(),
        generation,
        envoy: instance.envoy.map(|listeners| {
            Box::new(EnvoyListeners {
                mesh: listeners.mesh,
                outbound: listeners.outbound,
            })
        }),
        ..Instance::default()
    })
}
