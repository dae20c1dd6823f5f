//! The `Registration` service: the certificate says who speaks, and bounds what may be registered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Request, Response, Status};
use tracing::info;
use xds_api::maille::v1 as wire;
use xds_api::maille::v1::registration_server::{Registration, RegistrationServer};
use xds_api::maille::v1::{
    RegisterRequest, RegisterResponse, RenewRequest, RenewResponse, WithdrawRequest,
    WithdrawResponse,
};
use xds_api::spiffe::SpiffeId;

use super::LEASE_TTL;
use super::renewals::RenewalBatcher;
use crate::consensus::{Consensus, rejection_status};
use crate::model::command::{InstanceRemoval, RemoveInstances};
use crate::model::{
    ApplyResult, Command, EnvoyListeners, Health, Instance, InstancePort, MeshMode, Name, Proposal,
    Protocol, State,
};
use crate::pki::CertificateInfo;
use crate::rate_limit::RateLimiter;
use crate::supervise::Stage;
use crate::telemetry::Metrics;
use crate::tls::Caller;

/// An instance with 256 ports and 64 labels stays below it. All controllers keep it.
const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// A name as Kubernetes has them for pods (RFC 1123 subdomain).
const MAX_NAME_LEN: usize = 253;
/// Registrations and withdrawals that one workload may have written at once: each is an entry in the log. It is two for each start, and one for each change of health.
const WRITE_BURST: u32 = 128;
/// After so long it may have another: far below a lease, which ends where a change is refused for long.
const WRITE_REFILL: Duration = Duration::from_secs(1);
/// Instances that one workload may add at once: it has one name, and is there anew after each start. Each is kept for as long as somebody renews its lease.
const INSTANCE_BURST: u32 = 64;
/// After so long it may add another.
const INSTANCE_REFILL: Duration = Duration::from_secs(60);

/// Answers `maille.v1.Registration`.
#[derive(Debug, Clone)]
pub struct RegistrationService {
    consensus: Arc<dyn Consensus>,
    renewals: RenewalBatcher,
    write_limiter: Arc<RateLimiter>,
    instance_limiter: Arc<RateLimiter>,
    pub(super) in_pod: bool,
}

impl RegistrationService {
    /// The tonic service. `tls::Caller` must stand in each request's extensions. `in_pod`: the controllers are pods.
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

    /// Where hosts reach the controllers that there are now. Addresses of pods mean nothing to them, and the Service by which they come outlives all pods.
    fn controllers(&self) -> Vec<String> {
        match self.in_pod {
            true => Vec::new(),
            false => self.state().xds_addresses(),
        }
    }

    /// Who asks for an entry in the log, where it may have one. That goes by the certificate: whoever registers instances chooses their names.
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
        let applied = self.consensus.propose(proposal).await?;
        applied
            .into_result()
            .map_err(|refusal| rejection_status(&refusal))
    }

    /// Whether the agreed mesh has this instance by this process of the caller's. A state that lags is read anew before the answer is no.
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

    /// In a namespace of Kubernetes' whoever may write there says what is behind a service, and not the holder of a pod's certificate. So a host needs a
    /// `Workload` of its name there, with its service account; `apply` compares that.
    async fn check_host(&self, caller: &SpiffeId, name: &Name) -> Result<(), Status> {
        let is_expected = |state: &State| state.mesh().accepts_host(name);
        // It may have been written a moment ago.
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

/// Whose word is written, and which of that process's words it is.
#[derive(Clone, Copy)]
struct WriteContext<'a> {
    caller: &'a SpiffeId,
    name: &'a Name,
    generation: u64,
    sequence: u64,
}

impl WriteContext<'_> {
    /// A process is a writer of its own, so that its calls are applied in its own order. The identity is part of it: nobody else can be ahead of
    /// the process. Empty where calls are not numbered.
    fn client_id(&self) -> String {
        let Self {
            caller,
            name,
            generation,
            sequence,
        } = self;
        match sequence {
            0 => String::new(),
            _ => format!("{caller} {name} {generation}"),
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
        let RegisterRequest {
            instance,
            generation,
            sequence,
        } = request.into_inner();
        let instance = instance.ok_or_else(|| Status::invalid_argument("`instance` is missing"))?;
        validate_request(&caller, &instance.namespace, &instance.name, generation)?;
        let instance = parse_instance(instance, &caller, generation)?;
        let name = instance.name.clone();
        self.check_host(&caller, &name).await?;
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
        // Written even where it is what this controller has applied: that may be old, and an older call may still be on its way.
        let applied = self.propose(context, Command::Register(instance)).await;
        if is_new && applied.is_err() {
            // Whoever waits for a leader asks again and again, and is not to wait longer for that.
            self.instance_limiter.refund(&limit_key, INSTANCE_REFILL);
        }
        let applied = applied?;
        info!(instance = %name, identity = %caller, generation, index = applied.index, "registered");
        self.renew_lease(&name, generation)?;
        Ok(Response::new(RegisterResponse {
            lease_seconds: lease_seconds(),
            index: applied.index,
            controllers: self.controllers(),
        }))
    }

    async fn renew(
        &self,
        request: Request<RenewRequest>,
    ) -> Result<Response<RenewResponse>, Status> {
        let caller = authenticate(&request, &self.state())?;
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
        self.renew_lease(&name, generation)?;
        if self.renewals.should_shed(Instant::now()) {
            return Err(Status::unavailable(
                "this controller cannot forward lease renewals to the leader; try another controller",
            ));
        }
        Ok(Response::new(RenewResponse {
            lease_seconds: lease_seconds(),
            controllers: self.controllers(),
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
            // Whose it is says when it goes, and whoever else asks has nothing there.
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
        // Written even where nothing is there: a registration may still be on its way.
        let ends = vec![InstanceRemoval {
            name: name.clone(),
            generation,
        }];
        let applied = self
            .propose(
                context,
                Command::RemoveInstances(RemoveInstances { removals: ends }),
            )
            .await?;
        info!(instance = %name, identity = %caller, generation, index = applied.index, "withdrawn");
        Ok(Response::new(WithdrawResponse {
            index: applied.index,
        }))
    }
}

fn lease_seconds() -> u32 {
    u32::try_from(LEASE_TTL.as_secs()).expect("a lease is a matter of seconds")
}

fn authenticate<T>(request: &Request<T>, state: &State) -> Result<SpiffeId, Status> {
    let unauthenticated = || {
        Status::unauthenticated(
            "registration requires a workload certificate; get one with a join token first",
        )
    };
    let leaf = Caller::leaf_from(request.extensions()).ok_or_else(unauthenticated)?;
    let id = leaf.spiffe_id().ok_or_else(unauthenticated)?;
    let id: SpiffeId = id.parse().map_err(|_| unauthenticated())?;
    if id.service_account().is_none() || id.trust_domain() != state.mesh().trust_domain() {
        return Err(Status::permission_denied(format!(
            "{id} is not a workload of this mesh"
        )));
    }
    // Its lease ends, and nobody is sent to it any more.
    if let Some(revocation) = state.mesh().revocation(&leaf.sha256, id.as_str()) {
        return Err(Status::permission_denied(revocation.rejection_message()));
    }
    Ok(id)
}

/// Whose allowance a call costs.
fn rate_limit_key<T>(request: &Request<T>) -> String {
    let leaf = Caller::leaf_from(request.extensions());
    leaf.map(CertificateInfo::holder).unwrap_or_default()
}

/// The certificate's namespace bounds what its holder may speak of.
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
    // It stands in logs, and in the names of resources.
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

/// Its callers are told what it says. Without a mesh port they would refuse all endpoints of its services; in plain text they would call whatever it gives as
/// its address, their own loopback included, and ask nobody there who it is.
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
    let ports: Result<Vec<InstancePort>, Status> = instance
        .ports
        .into_iter()
        .map(|port| {
            Protocol::try_from(port.protocol).map_err(|_| unknown("protocol", port.protocol))?;
            Health::try_from(port.health).map_err(|_| unknown("health", port.health))?;
            Ok(InstancePort {
                name: port.name,
                port: port.port,
                protocol: port.protocol,
                health: port.health,
                app_address: port.application,
            })
        })
        .collect();
    Ok(Instance {
        name: Name {
            namespace: instance.namespace,
            name: instance.name,
        },
        addresses: instance.addresses,
        labels: instance.labels.into_iter().collect(),
        ports: ports?,
        mesh: instance.mesh,
        mesh_port: instance.mesh_port,
        locality: instance.locality,
        identity: caller.to_string(),
        generation,
        envoy: instance.envoy.map(|listeners| EnvoyListeners {
            mesh: listeners.mesh,
            outbound: listeners.outbound,
        }),
        other_ports: None,
        source: None,
        access_log: None,
        draining: false,
        node_addresses: Vec::new(),
        node: String::new(),
    })
}
