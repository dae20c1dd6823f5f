//! The leader's reconcile loop for the objects of Gateways. The garbage collector of Kubernetes
//! deletes those of a deleted Gateway.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kube::Client;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;
use xds_api::gateway::service_account;

use super::deployed::{DeployedGateway, DeployedGateways, has_cluster_policy};
use super::objects::{GatewayPlan, OwnedKind};
use super::owned::{OwnedObjects, watch_owned};
use super::{GatewaySupport, class, same_gateways};
use crate::client::timeout::with_request_timeout;
use controller_core::util::telemetry::error_chain;
use controller_model::gateway::{DEFAULT_CLASS, resolve};
use controller_model::kinds::GatewaySpec;
use controller_model::mesh::cluster_name;
use controller_model::{Kind, Mesh, Name, ObjectKey, State};

/// Interval between rounds without a trigger, which retry failed writes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a trigger, to coalesce changes.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// The provisioner of one term.
pub(crate) struct Provisioner {
    client: Client,
    support: GatewaySupport,
    owned: OwnedObjects,
    /// The last error of each Gateway, which is logged once.
    failures: BTreeMap<Name, String>,
    /// The earliest time of the next attempt to create the default class.
    create_class_at: Instant,
    is_class_failing: bool,
}

impl Provisioner {
    pub(crate) fn new(client: Client, support: GatewaySupport) -> Self {
        Self {
            owned: OwnedObjects::new(&client),
            client,
            support,
            failures: BTreeMap::new(),
            create_class_at: Instant::now(),
            is_class_failing: false,
        }
    }

    /// Reconciles until the future is dropped, and publishes the result of each round.
    pub(crate) async fn run(
        mut self,
        mut states: watch::Receiver<Arc<State>>,
        output: watch::Sender<Option<DeployedGateways>>,
    ) {
        let mut events = watch_owned(&self.client);
        loop {
            let state = states.borrow_and_update().clone();
            self.ensure_class(state.mesh()).await;
            if self.owned.is_synced() {
                let deployed = Some(Arc::new(self.reconcile(&state).await));
                if *output.borrow() != deployed {
                    output.send_replace(deployed);
                }
            }
            tokio::select! {
                Some(event) = events.next() => self.owned.handle_event(event),
                is_open = gateways_changed(&mut states, state.mesh()) => if !is_open { return },
                () = tokio::time::sleep(RESYNC_INTERVAL) => {}
            }
            let deadline = Instant::now() + DEBOUNCE;
            while let Ok(Some(event)) = tokio::time::timeout_at(deadline, events.next()).await {
                self.owned.handle_event(event);
            }
        }
    }

    async fn ensure_class(&mut self, mesh: &Mesh) {
        let name = cluster_name(DEFAULT_CLASS);
        if mesh.gateway_classes().contains_key(&name) || Instant::now() < self.create_class_at {
            return;
        }
        self.create_class_at = Instant::now() + RESYNC_INTERVAL;
        let result = class::create(with_request_timeout(&self.client)).await;
        let was_failing = std::mem::replace(&mut self.is_class_failing, result.is_err());
        if let Err(error) = result
            && !was_failing
        {
            let error = error_chain(&error);
            warn!(class = DEFAULT_CLASS, %error, "cannot create the GatewayClass; retrying");
        }
    }

    /// Runs one round over the Gateways that came from Kubernetes.
    async fn reconcile(&mut self, state: &State) -> BTreeMap<Name, DeployedGateway> {
        let mesh = state.mesh();
        let names: Vec<Name> = mesh.gateways().keys().cloned().collect();
        let previous_failures = std::mem::take(&mut self.failures);
        let mut deployed = BTreeMap::new();
        for name in names {
            let source = state
                .observed()
                .get(&ObjectKey::new(Kind::Gateway, name.clone()));
            let (Some(source), Some(entry)) = (source, mesh.gateways().get(&name)) else {
                continue;
            };
            let (spec, uid) = (&entry.object.spec, source.uid.as_str());
            let object_name = Name::new(name.namespace.as_str(), service_account(&name.name));
            let resolved = resolve(mesh, &name);
            let objects = match &resolved {
                Some(gateway) if gateway.is_accepted => {
                    let namespace = self.support.namespaces.metadata(&name.namespace).await;
                    let (config, policies) =
                        (&self.support.config, &self.support.resource_policies);
                    let service = self.owned.get(OwnedKind::Service, &object_name, uid);
                    let plan = GatewayPlan {
                        gateway,
                        spec,
                        uid,
                        config,
                        resource_policy: policies.for_namespace(&name.namespace),
                        live: self.owned.replicas(&object_name, uid),
                        level: mesh.level(),
                        has_cluster_policy: service.is_some_and(|it| has_cluster_policy(&it.data)),
                    };
                    namespace
                        .map_err(|error| format!("cannot look up the namespace: {error}"))
                        .and_then(|namespace| plan.objects(&*self.support.pods, &namespace))
                }
                None if has_foreign_class(mesh, spec) => {
                    Ok(OwnedKind::ALL.map(|kind| (kind, None)).to_vec())
                }
                // A mistake in the Gateway or a deleted class must not release its load balancer.
                _ => Ok(Vec::new()),
            };
            let failure = self.write_all(&object_name, uid, objects).await.err();
            if let Some(error) = &failure {
                if previous_failures.get(&name) != Some(error) {
                    warn!(gateway = %name, %error, "cannot provision the Gateway; retrying");
                }
                self.failures.insert(name.clone(), error.clone());
            }
            if let Some(gateway) = resolved {
                let [service, deployment] =
                    [OwnedKind::Service, OwnedKind::Deployment].map(|kind| {
                        let object = self.owned.get(kind, &object_name, uid);
                        object.map_or(&Value::Null, |object| &object.data)
                    });
                let is_only_for_egress = gateway.egress_listener().is_some()
                    && gateway
                        .listeners
                        .iter()
                        .all(|listener| listener.is_egress());
                let requested = (!is_only_for_egress).then_some(gateway.addresses.as_slice());
                let read = DeployedGateway::read(uid, service, deployment, requested, failure);
                deployed.insert(name, read);
            }
        }
        deployed
    }

    /// Applies or deletes one Gateway's objects in order, up to the first failure.
    async fn write_all(
        &mut self,
        name: &Name,
        owner: &str,
        objects: Result<Vec<(OwnedKind, Option<Value>)>, String>,
    ) -> Result<(), String> {
        for (kind, desired) in objects? {
            match desired {
                Some(desired) => self.owned.apply(kind, name, owner, desired).await?,
                None => self.owned.delete(kind, name, owner).await?,
            }
        }
        Ok(())
    }
}

/// Whether a Gateway has a class that exists and belongs to another controller.
fn has_foreign_class(mesh: &Mesh, spec: &GatewaySpec) -> bool {
    let class = spec.gateway_class_name.as_str();
    mesh.gateway_classes().contains_key(&cluster_name(class)) && !mesh.is_our_class(class)
}

/// Waits for a change that may affect the objects of a Gateway. Returns `false` at shutdown.
async fn gateways_changed(states: &mut watch::Receiver<Arc<State>>, before: &Mesh) -> bool {
    let changed = states.wait_for(|state| {
        let mesh = state.mesh();
        let is_same = same_gateways(mesh, before)
            && mesh
                .gateway_parameters()
                .ptr_eq(before.gateway_parameters())
            && mesh.secrets().ptr_eq(before.secrets())
            && mesh.config_maps().ptr_eq(before.config_maps());
        !is_same
    });
    changed.await.is_ok()
}
