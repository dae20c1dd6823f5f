//! Property test: after any sequence of steps, the client converges on the server's view.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use xds_api::envoy::service::discovery::v3::DiscoveryRequest;
use xds_api::google::rpc::Status;
use xds_api::resource::Version;
use xds_api::server::View;
use xds_api::sotw::{Response, Server};
use xds_api::type_url::TypeUrl;

use crate::mesh::FakeMesh;
use crate::script::request;

const WILDCARD: &str = "*";

#[derive(Debug, Clone)]
enum Step {
    Set(TypeUrl, u8, u8),
    Remove(TypeUrl, u8),
    /// The client subscribes to a name, or unsubscribes from it.
    Toggle(TypeUrl, u8),
    /// The client toggles the wildcard. Only for types whose responses carry the full state.
    ToggleAll(TypeUrl),
    /// The server reads one request.
    Serve,
    /// The client reads one response. If `true`, it NACKs it but still applies the resources.
    Read(bool),
    Reconnect,
}

fn step() -> impl Strategy<Value = Step> {
    let kind = || prop::sample::select(TypeUrl::ALL.to_vec());
    let full_state_kind = prop::sample::select(vec![TypeUrl::Cluster, TypeUrl::Listener]);
    prop_oneof![
        4 => (kind(), 0..6u8, 0..3u8).prop_map(|(kind, name, text)| Step::Set(kind, name, text)),
        2 => (kind(), 0..6u8).prop_map(|(kind, name)| Step::Remove(kind, name)),
        5 => (kind(), 0..8u8).prop_map(|(kind, name)| Step::Toggle(kind, name)),
        1 => full_state_kind.prop_map(Step::ToggleAll),
        6 => Just(Step::Serve),
        6 => prop::bool::weighted(0.1).prop_map(Step::Read),
        1 => Just(Step::Reconnect),
    ]
}

#[derive(Default)]
struct ClientTypeState {
    /// The subscribed names. `None` until the first request.
    subscribed: Option<BTreeSet<String>>,
    held: BTreeMap<String, Version>,
    nonce: String,
    unacked: usize,
}

impl ClientTypeState {
    fn is_subscribed(&self, name: &str) -> bool {
        let subscribed = self.subscribed.iter().flatten();
        subscribed
            .into_iter()
            .any(|entry| entry == name || entry == WILDCARD)
    }
}

struct Simulation {
    mesh: FakeMesh,
    server: Server,
    client: BTreeMap<TypeUrl, ClientTypeState>,
    requests: VecDeque<DiscoveryRequest>,
    responses: VecDeque<Response>,
}

fn name(number: u8) -> String {
    format!("n{number}")
}

fn is_full_state(kind: TypeUrl) -> bool {
    matches!(kind, TypeUrl::Cluster | TypeUrl::Listener)
}

impl Simulation {
    fn new() -> Self {
        Self {
            mesh: FakeMesh::default(),
            server: Server::state_of_the_world(),
            client: BTreeMap::new(),
            requests: VecDeque::new(),
            responses: VecDeque::new(),
        }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Set(kind, number, text) => {
                let mark = if kind == TypeUrl::Cluster { "@" } else { "" };
                self.mesh.set(kind, &name(number), &format!("{text}{mark}"));
                self.server.changed(kind, &name(number).into());
            }
            Step::Remove(kind, number) => {
                self.mesh.remove(kind, &name(number));
                self.server.changed(kind, &name(number).into());
            }
            Step::Toggle(kind, number) => self.toggle(kind, name(number)),
            Step::ToggleAll(kind) => self.toggle(kind, WILDCARD.into()),
            Step::Serve => self.serve(),
            Step::Read(reject) => self.read(reject),
            Step::Reconnect => self.reconnect(),
        }
        while let Some(response) = self.server.next(&self.mesh) {
            let state = self.client.get_mut(&response.kind).unwrap();
            state.unacked += 1;
            assert_eq!(state.unacked, 1, "one response in flight");
            self.responses.push_back(response);
        }
    }

    fn toggle(&mut self, kind: TypeUrl, name: String) {
        let state = self.client.entry(kind).or_default();
        let subscribed = state.subscribed.get_or_insert_default();
        if !subscribed.remove(&name) {
            subscribed.insert(name);
        }
        let mut held = std::mem::take(&mut state.held);
        held.retain(|name, _| state.is_subscribed(name));
        state.held = held;
        self.send_request(kind, None);
    }

    /// Sends the full subscription with the last nonce.
    fn send_request(&mut self, kind: TypeUrl, error: Option<Status>) {
        let state = &self.client[&kind];
        let names: Vec<&str> = state
            .subscribed
            .iter()
            .flatten()
            .map(String::as_str)
            .collect();
        self.requests.push_back(DiscoveryRequest {
            response_nonce: state.nonce.clone(),
            error_detail: error,
            ..request(kind, &names)
        });
    }

    fn serve(&mut self) {
        if let Some(request) = self.requests.pop_front() {
            let kind = TypeUrl::parse(&request.type_url).unwrap();
            let request = self.server.to_delta(request);
            let acked = self.server.request(request).unwrap().verdict.is_some();
            self.client.get_mut(&kind).unwrap().unacked -= usize::from(acked);
        }
    }

    fn read(&mut self, reject: bool) {
        let Some(response) = self.responses.pop_front() else {
            return;
        };
        let kind = response.kind;
        let state = self.client.get_mut(&kind).unwrap();
        if is_full_state(kind) {
            state.held.clear();
        }
        for resource in &response.resources {
            if state.is_subscribed(resource.name()) {
                state
                    .held
                    .insert(resource.name().to_string(), resource.version());
            }
        }
        for name in &response.missing {
            state.held.remove(&**name);
        }
        state.nonce = response.nonce.to_string();
        self.send_request(kind, reject.then(Status::default));
    }

    fn reconnect(&mut self) {
        self.requests.clear();
        self.responses.clear();
        self.server = Server::state_of_the_world();
        let kinds: Vec<TypeUrl> = self.client.keys().copied().collect();
        for kind in kinds {
            let state = self.client.get_mut(&kind).unwrap();
            (state.nonce, state.unacked) = (String::new(), 0);
            // Do not reopen a type with an empty subscription: a request without names is a
            // wildcard.
            if state
                .subscribed
                .as_ref()
                .is_some_and(|names| !names.is_empty())
            {
                self.send_request(kind, None)
            } else {
                state.subscribed = None
            }
        }
    }

    fn settle(&mut self) {
        while !self.requests.is_empty() || !self.responses.is_empty() {
            self.apply(Step::Serve);
            self.apply(Step::Read(false));
        }
    }

    fn expected(&self, kind: TypeUrl) -> BTreeMap<String, Version> {
        let all_names = self.mesh.wildcard(kind);
        let subscribed = all_names.into_iter().filter(|name| {
            let state = self.client.get(&kind);
            state.is_some_and(|state| state.is_subscribed(name))
        });
        let version = |name: &str| self.mesh.get(kind, name).unwrap().version();
        subscribed
            .map(|name| (name.to_string(), version(&name)))
            .collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn client_converges_on_the_server_view(steps in prop::collection::vec(step(), 1..120)) {
        let mut sim = Simulation::new();
        for step in steps {
            sim.apply(step);
        }
        sim.settle();
        prop_assert!(sim.server.is_idle());
        for kind in TypeUrl::ALL {
            let held = sim.client.get(&kind).map(|state| state.held.clone());
            prop_assert_eq!(held.unwrap_or_default(), sim.expected(kind), "{}", kind.short());
        }
    }
}
