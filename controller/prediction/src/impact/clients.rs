//! Finds the client that would send a recorded flow today.

use std::collections::HashMap;

use xds_api::maille::v1::party::Kind as PartyKind;
use xds_api::maille::v1::{self as api, Party};

use crate::client::Client;
use controller_model::{Instance, Mesh, MeshMode, Name};

/// Stands for the service account of a stopped client whose flow did not use mTLS.
const UNKNOWN_ACCOUNT: &str = "unknown";

/// The sender of a flow.
#[derive(Clone)]
pub(super) enum FlowClient {
    /// The party itself, or a pod that has replaced it.
    Current(Client),
    /// A workload that no longer runs, such as a finished Job, as it was observed.
    Stopped(Client),
}

impl FlowClient {
    pub(super) fn into_client(self) -> Client {
        match self {
            Self::Current(client) | Self::Stopped(client) => client,
        }
    }
}

/// The workloads behind the parties of flows, each looked up once.
pub(super) struct FlowClients<'a> {
    mesh: &'a Mesh,
    known: HashMap<Party, Option<FlowClient>>,
    /// By the namespace, kind and name of their owner.
    pods: HashMap<[&'a str; 3], Vec<&'a Instance>>,
}

impl<'a> FlowClients<'a> {
    pub(super) fn new(mesh: &'a Mesh) -> Self {
        let mut pods = HashMap::<_, Vec<_>>::new();
        for (name, entry) in mesh.instances() {
            if let Some(owner) = &entry.instance.owner {
                let key = [&*name.namespace, &*owner.kind, &*owner.name];
                pods.entry(key).or_default().push(&entry.instance);
            }
        }
        Self {
            mesh,
            known: HashMap::new(),
            pods,
        }
    }

    /// Returns `None` for a party that is hidden or unnamed.
    pub(super) fn get(&mut self, party: &Party) -> Option<FlowClient> {
        if let Some(known) = self.known.get(party) {
            return known.clone();
        }
        let found = match party.kind() {
            PartyKind::Workload => self.of_workload(party),
            PartyKind::ServiceAccount => {
                Client::of_identity(self.mesh, &party.identity).map(FlowClient::Current)
            }
            PartyKind::Address => Some(FlowClient::Current(Client {
                addresses: Vec::from_iter(party.address.parse().ok()),
                ..Client::outside("")
            })),
            _ => None,
        };
        self.known.insert(party.clone(), found.clone());
        found
    }

    fn of_workload(&self, party: &Party) -> Option<FlowClient> {
        let mesh = self.mesh;
        let name = Name::new(&*party.namespace, &*party.name);
        let was_meshed = party.mesh() != api::Mesh::None;
        let owner = [&*party.namespace, &*party.owner_kind, &*party.owner_name];
        let owned = self.pods.get(&owner).into_iter().flatten().copied();
        // During a rollout, a flow belongs to the pods that still resemble its sender.
        let distance = |pod: &&Instance| {
            let is_meshed = pod.mesh() != MeshMode::None;
            let has_identity = mesh.current_identity(&pod.identity) == party.identity;
            (pod.draining, is_meshed != was_meshed, !has_identity)
        };
        if let Some(instance) = owned.chain(mesh.instance(&name)).min_by_key(distance) {
            let client = Client::of_instance(mesh, instance);
            return Some(match instance.silence {
                Some(_) => FlowClient::Stopped(client),
                None => FlowClient::Current(client),
            });
        }
        if !was_meshed {
            let outside = Client::outside(&party.namespace);
            return Some(match mesh.workload(&name) {
                Some(spec) => FlowClient::Current(Client {
                    addresses: spec.addresses.clone(),
                    workload: Some(name),
                    ..outside
                }),
                None => FlowClient::Stopped(outside),
            });
        }
        let client = Client::of_identity(mesh, &party.identity).or_else(|| {
            let (domain, namespace) = (mesh.trust_domain(), &party.namespace);
            let identity = format!("spiffe://{domain}/ns/{namespace}/sa/{UNKNOWN_ACCOUNT}");
            Client::of_identity(mesh, &identity)
        });
        client.map(FlowClient::Stopped)
    }
}
