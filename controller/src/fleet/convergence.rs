//! Config convergence: whether every client has ACKed a mesh index. A registered workload without a
//! stream counts as lagging, unless it is silent.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use foldhash::fast::RandomState;
use xds_api::maille::v1::{AwaitLiveResponse, Proxy, Subscribers};
use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NATIVE_AGENT};

use controller_core::identity::controller_identity;
use controller_model::{Health, Instance, Mesh, MeshMode, Name, State};
use controller_xds::ConvergedStreams;

/// The limit on lagging clients listed in a response.
const MAX_LISTED: usize = 100;

/// The node and the user agent of a client.
type Client<'a> = (&'a str, &'a str);

pub(super) fn clients(proxies: &[Proxy]) -> impl Iterator<Item = Client<'_>> + Clone {
    proxies.iter().map(|proxy| (&*proxy.node, &*proxy.kind))
}

/// Evaluates the streams of all controllers and the registered workloads. Lists only the clients
/// that the caller may view.
pub(super) fn evaluate(
    mesh: &Mesh,
    streams: Vec<Proxy>,
    converged: &ConvergedStreams,
    index: u64,
    visible: &dyn Fn(&str) -> bool,
) -> AwaitLiveResponse {
    let missing = disconnected(mesh, clients(&streams).chain(converged.clients()));
    let skipped = silent(mesh).filter(|host| visible(&host.node)).count();
    AwaitLiveResponse {
        silent_hosts: u32::try_from(skipped).unwrap_or(u32::MAX),
        ..summarize(streams, converged, missing, index, visible)
    }
}

/// Like [`evaluate`], for controllers that reject streams. Every holder of a certificate that is
/// valid at `now` (Unix seconds) then counts, because it may be a proxy that they have shed.
pub(super) fn evaluate_overloaded(
    state: &State,
    streams: Vec<Proxy>,
    index: u64,
    visible: &dyn Fn(&str) -> bool,
    now: i64,
) -> AwaitLiveResponse {
    let missing = offline(state, &streams, i64::MAX, now);
    summarize(
        streams,
        &ConvergedStreams::default(),
        missing,
        index,
        visible,
    )
}

/// Evaluates convergence on the current roots at `now` (Unix seconds). Offline holders of a valid
/// certificate count too, because they can reconnect.
pub(super) fn evaluate_trust(
    state: &State,
    streams: Vec<Proxy>,
    visible: &dyn Fn(&str) -> bool,
    now: i64,
) -> AwaitLiveResponse {
    // A certificate comes with the roots at issuance, and is backdated by five minutes.
    let changed = state.mesh().roots().iter().map(|root| root.since).max();
    let mut missing = offline(state, &streams, changed.unwrap_or(i64::MIN), now);
    missing.extend(disconnected_grpc_agents(state.mesh(), &streams));
    let index = state.mesh().roots_changed_at();
    summarize(
        streams,
        &ConvergedStreams::default(),
        missing,
        index,
        visible,
    )
}

/// Returns the [`disconnected`] workloads, and the other [`certificate_holders`] without a stream.
fn offline(state: &State, streams: &[Proxy], issued_by: i64, now: i64) -> Vec<Proxy> {
    let mut offline = disconnected(state.mesh(), clients(streams));
    let holders = certificate_holders(state, streams.iter().chain(&offline), issued_by, now);
    offline.extend(holders);
    offline
}

/// Returns the agents that have no stream although their gRPC application has one. Such an
/// application gets its roots from the agent.
fn disconnected_grpc_agents(mesh: &Mesh, streams: &[Proxy]) -> Vec<Proxy> {
    let nodes = |family: &str| -> BTreeSet<&str> {
        let matching = streams.iter().filter(|it| agent_family(&it.kind) == family);
        matching.map(|it| it.node.as_str()).collect()
    };
    let agent = |node: &&str| {
        let (namespace, name) = node.split_once('/')?;
        // An unregistered client need not have an agent.
        let instance = mesh.instance(&Name::new(namespace, name))?;
        (instance.mesh() == MeshMode::Grpc).then(|| Proxy {
            node: (*node).to_owned(),
            kind: NATIVE_AGENT.to_owned(),
            spiffe_id: mesh.current_identity(&instance.identity).into_owned(),
            ..Default::default()
        })
    };
    let (applications, agents) = (nodes(GRPC_AGENTS), nodes(NATIVE_AGENT));
    applications.difference(&agents).filter_map(agent).collect()
}

/// Counts the proxies and lists those that lag. A proxy and its agent count as one.
fn summarize(
    streams: Vec<Proxy>,
    converged: &ConvergedStreams,
    missing: Vec<Proxy>,
    index: u64,
    visible: &dyn Fn(&str) -> bool,
) -> AwaitLiveResponse {
    let all = clients(&streams)
        .chain(clients(&missing))
        .chain(converged.clients());
    let with_agent = nodes_with_agent(all.clone());
    let is_agent = |(node, agent): Client<'_>| agent == NATIVE_AGENT && with_agent.contains(node);
    let proxies = all.filter(|client| !is_agent(*client)).count();
    let lagging = streams
        .into_iter()
        .filter(|client| !client.has_acked(index));
    let mut behind: Vec<Proxy> = lagging.chain(missing).collect();
    let listed = nodes_with_agent(clients(&behind));
    // An agent's own rejection must stay visible, because it ends the wait.
    behind.retain(|client| {
        !is_agent((&client.node, &client.kind))
            || !listed.contains(&client.node)
            || client.has_nacked(index)
    });
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let total = count(behind.len());
    let (mut laggards, unseen): (Vec<Proxy>, Vec<Proxy>) =
        behind.into_iter().partition(|client| visible(&client.node));
    laggards.sort_by_key(|client| !client.has_nacked(index));
    laggards.truncate(MAX_LISTED);
    let nacks = unseen.iter().filter(|client| client.has_nacked(index));
    AwaitLiveResponse {
        clients: count(proxies),
        behind: total,
        laggards,
        unseen: count(unseen.len()),
        unseen_refusals: count(nacks.count()),
        silent_controllers: Vec::new(),
        silent_hosts: 0,
    }
}

/// Returns the nodes of the Envoys and gRPC applications, whose agents have their own streams.
fn nodes_with_agent<'a>(clients: impl Iterator<Item = Client<'a>>) -> BTreeSet<String> {
    let foreign =
        clients.filter(|(_, agent)| matches!(agent_family(agent), ENVOY_AGENT | GRPC_AGENTS));
    foreign.map(|(node, _)| node.to_owned()).collect()
}

/// Returns whether a client has NACKed the index, so that waiting is pointless.
pub(super) fn is_rejected(response: &AwaitLiveResponse, index: u64) -> bool {
    let mut laggards = response.laggards.iter();
    response.unseen_refusals > 0 || laggards.any(|client| client.has_nacked(index))
}

/// Returns the registered workloads whose proxy has no stream at a reachable controller. The stream
/// of its agent does not count.
pub(super) fn disconnected<'a>(
    mesh: &Mesh,
    streams: impl Iterator<Item = Client<'a>>,
) -> Vec<Proxy> {
    disconnected_among(
        mesh,
        mesh.instances().values().map(|entry| &entry.instance),
        streams,
    )
}

/// Like [`disconnected`], for only some instances.
pub(super) fn disconnected_among<'a, 'b>(
    mesh: &Mesh,
    instances: impl Iterator<Item = &'a Instance>,
    streams: impl Iterator<Item = Client<'b>>,
) -> Vec<Proxy> {
    // The default hasher would take most of the time of a `maille describe`.
    let connected: HashSet<_, RandomState> = streams
        .map(|(node, agent)| (node.split_once('/'), agent_family(agent)))
        .collect();
    let is_connected = |instance: &Instance| {
        let node = (&*instance.name.namespace, &*instance.name.name);
        connected.contains(&(Some(node), expected_agent(instance)))
    };
    instances
        .filter(|instance| expects_stream(instance) && !is_connected(instance))
        // A revoked identity is not allowed a stream.
        .filter(|instance| !mesh.revocations().contains_key(&instance.identity))
        .map(|instance| absent_proxy(mesh, instance))
        .collect()
}

/// Returns the proxies of the hosts whose lease has expired. Nothing waits for them.
pub(super) fn silent(mesh: &Mesh) -> impl Iterator<Item = Proxy> {
    let instances = mesh.instances().values().map(|entry| &entry.instance);
    let silent = instances.filter(|instance| instance.silence.is_some());
    silent.map(|instance| absent_proxy(mesh, instance))
}

fn absent_proxy(mesh: &Mesh, instance: &Instance) -> Proxy {
    Proxy {
        node: instance.name.to_string(),
        kind: expected_agent(instance).to_owned(),
        spiffe_id: mesh.current_identity(&instance.identity).into_owned(),
        is_silent: instance.silence.is_some(),
        ..Default::default()
    }
}

/// Merges the reports of all controllers. A closed stream counts only if none of them has restarted
/// since, because that one may have served a later stream of the node.
pub(super) fn unsubscribed(reports: &[Subscribers]) -> BTreeSet<String> {
    let known_millis = reports
        .iter()
        .map(|report| report.uptime_millis)
        .min()
        .unwrap_or_default();
    let streams = reports.iter().flat_map(|report| &report.unsubscribed);
    let recent = streams.filter(|(_, age)| **age <= known_millis);
    let mut nodes = BTreeSet::from_iter(recent.map(|(node, _)| node.clone()));
    for node in reports.iter().flat_map(|report| &report.subscribed) {
        nodes.remove(node);
    }
    nodes
}

/// Returns the holders of a valid certificate from up to `issued_by` that are not `known`, such as
/// sleeping or partitioned hosts. Times are in Unix seconds.
pub(crate) fn certificate_holders<'a>(
    state: &State,
    known: impl Iterator<Item = &'a Proxy>,
    issued_by: i64,
    now: i64,
) -> Vec<Proxy> {
    let mesh = state.mesh();
    let known: BTreeSet<&str> = known.map(|client| client.node.as_str()).collect();
    let controller = controller_identity(mesh.original_domain());
    let mut holders = BTreeMap::new();
    let valid = state.valid_certificates(now);
    for record in valid.filter(|record| !record.is_for_application()) {
        if mesh.stored_identity(&record.spiffe_id) == controller || record.not_before > issued_by {
            continue;
        }
        let node = match record.workload.as_str() {
            "" => record.spiffe_id.as_str(),
            workload => workload,
        };
        if known.contains(node) || is_deleted_pod(state, node) {
            continue;
        }
        let holder = holders.entry(node).or_insert_with(|| Proxy {
            node: node.to_owned(),
            spiffe_id: record.spiffe_id.clone(),
            ..Default::default()
        });
        holder.certificate_not_after = record.not_after.max(holder.certificate_not_after);
    }
    holders.into_values().collect()
}

/// Returns whether a node was a pod that is gone, along with its key.
fn is_deleted_pod(state: &State, node: &str) -> bool {
    let Some((namespace, name)) = node.split_once('/') else {
        return false;
    };
    let name = Name::new(namespace, name);
    let mesh = state.mesh();
    !mesh.accepts_host(&name) && !mesh.instances().contains_key(&name) && !state.has_host(&name)
}

/// Returns whether a healthy instance should have a stream. A client-only proxyless gRPC app
/// connects only while it makes calls. A pod that is starting, terminating or on a lost node may
/// have no sidecar.
fn expects_stream(instance: &Instance) -> bool {
    let is_up = match instance.source {
        Some(_) => instance.other_ports() == Health::Healthy,
        None => instance.silence.is_none(),
    };
    match instance.mesh() {
        MeshMode::None => false,
        MeshMode::Grpc => is_up && !instance.ports.is_empty(),
        MeshMode::Native | MeshMode::Envoy => is_up,
    }
}

/// Returns the user agent that the instance's stream should have.
fn expected_agent(instance: &Instance) -> &'static str {
    match instance.mesh() {
        MeshMode::Envoy => ENVOY_AGENT,
        MeshMode::Grpc => GRPC_AGENTS,
        MeshMode::Native | MeshMode::None => NATIVE_AGENT,
    }
}

/// Normalizes a user agent. gRPC libraries include their language in it.
fn agent_family(agent: &str) -> &str {
    if agent.starts_with(GRPC_AGENTS) {
        GRPC_AGENTS
    } else {
        agent
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::command::{Issue, IssueCertificate, SetTrust};
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, IssuanceRecord, K8sSource, Observe, Root};
    use prost::Message;

    fn stream(node: &str, clean_through: u64, nack: &str) -> Proxy {
        Proxy {
            node: node.to_owned(),
            kind: NATIVE_AGENT.to_owned(),
            controller: "c1".to_owned(),
            clean_through,
            last_nack: nack.to_owned(),
            answered_through: if nack.is_empty() { clean_through } else { 9 },
            refused_through: if nack.is_empty() { 0 } else { 9 },
            ..Default::default()
        }
    }

    /// Returns the client count and the nodes that lag behind index 9, those with a NACK first.
    fn lagging_nodes(streams: Vec<Proxy>) -> (u32, Vec<String>) {
        let mut log = TestLog::new();
        log.run(Command::Register(instance("web-1", 1)))
            .into_result()
            .unwrap();
        let response = evaluate(
            log.state.mesh(),
            streams,
            &ConvergedStreams::default(),
            9,
            &|_| true,
        );
        assert_eq!((response.unseen, response.unseen_refusals), (0, 0));
        let names = response
            .laggards
            .into_iter()
            .map(|client| client.node)
            .collect();
        (response.clients, names)
    }

    #[test]
    fn client_without_an_ack_or_a_stream_is_lagging() {
        assert_eq!(
            lagging_nodes(vec![stream("default/web-1", 9, "")]),
            (1, vec![])
        );
        let missing = vec!["default/web-1".to_owned()];
        assert_eq!(lagging_nodes(vec![]), (1, missing.clone()));
        assert_eq!(lagging_nodes(vec![stream("x/y", 12, "")]), (2, missing));
        let several = vec![
            stream("default/web-1", 8, ""),
            stream("x/y", 9, ""),
            stream("x/z", 3, "no such thing"),
        ];
        let expected = vec!["x/z".to_owned(), "default/web-1".to_owned()];
        assert_eq!(lagging_nodes(several), (3, expected));
    }

    #[test]
    fn a_node_is_unsubscribed_only_if_no_controller_can_know_better() {
        let ages = [("open", 0), ("recent", 5), ("old", 50), ("moved", 1)];
        let first = Subscribers {
            unsubscribed: ages.map(|(node, age)| (node.to_owned(), age)).into(),
            uptime_millis: 100,
            subscribed: Vec::new(),
        };
        let restarted = Subscribers {
            subscribed: vec!["moved".to_owned()],
            uptime_millis: 10,
            ..Subscribers::default()
        };
        assert_eq!(
            Vec::from_iter(unsubscribed(&[first, restarted])),
            ["open", "recent"]
        );
    }

    #[test]
    fn an_envoy_and_its_agent_count_as_one_proxy() {
        let check = |envoy: u64, agent: u64, lagging: &[&str]| {
            let envoy = Proxy {
                kind: ENVOY_AGENT.to_owned(),
                ..stream("x/y", envoy, "")
            };
            let streams = vec![stream("x/y", agent, ""), envoy];
            let response = summarize(
                streams,
                &ConvergedStreams::default(),
                Vec::new(),
                9,
                &|_| true,
            );
            let kinds: Vec<&str> = response
                .laggards
                .iter()
                .map(|client| &*client.kind)
                .collect();
            assert_eq!(
                (response.clients, response.behind as usize),
                (1, lagging.len())
            );
            assert_eq!(kinds, lagging);
        };
        check(9, 9, &[]);
        check(8, 8, &[ENVOY_AGENT]);
        check(9, 8, &[NATIVE_AGENT]);
    }

    #[test]
    fn clients_in_hidden_namespaces_are_counted_but_not_listed() {
        let log = TestLog::new();
        let mut streams = vec![stream("shop/web-1", 8, "")];
        streams.extend((0..MAX_LISTED).map(|index| stream(&format!("bank/db-{index}"), 3, "")));
        let check = |streams: &[Proxy]| {
            let visible = |node: &str| node.starts_with("shop/");
            let response = evaluate(
                log.state.mesh(),
                streams.to_vec(),
                &ConvergedStreams::default(),
                9,
                &visible,
            );
            let names: Vec<String> = response
                .laggards
                .iter()
                .map(|client| client.node.clone())
                .collect();
            let counts = (response.behind, response.unseen, response.unseen_refusals);
            (names, counts, is_rejected(&response, 9))
        };
        let shop = vec!["shop/web-1".to_owned()];
        assert_eq!(check(&streams), (shop.clone(), (101, 100, 0), false));
        // A hidden client's NACK ends the wait, but its message is not disclosed.
        streams.push(stream("bank/db-x", 3, "no such thing"));
        assert_eq!(check(&streams), (shop, (102, 101, 1), true));
    }

    #[test]
    fn offline_certificate_holders_must_learn_the_newest_root() {
        let mut log = TestLog::new();
        let since = 1_800_000_000;
        let root = Root {
            certificate: vec![1].into(),
            since,
            ..Root::default()
        };
        let trust = SetTrust {
            roots: vec![root.clone()],
            ..SetTrust::default()
        };
        log.run(Command::SetTrust(trust)).into_result().unwrap();
        let observe = Observe {
            term: 1,
            namespaces: vec!["pods".to_owned()],
            ..Observe::default()
        };
        log.run(Command::Observe(observe)).into_result().unwrap();
        log.put("apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: host, namespace: pods}\nspec: {serviceAccount: web}\n")
            .into_result()
            .unwrap();
        let controller = controller_identity("test.mesh");
        let web = "spiffe://test.mesh/ns/default/sa/web".to_owned();
        let certificates = [
            ("default/asleep", &web, since - 300),
            ("default/connected", &web, since - 300),
            // This one received the root with its certificate.
            ("default/late", &web, since + 1),
            ("pods/gone", &web, since - 300),
            ("pods/host", &web, since - 300),
            ("maille-system/c1", &controller, since - 300),
        ];
        let certificates = certificates.map(|(workload, spiffe_id, not_before)| {
            let record = IssuanceRecord {
                spiffe_id: spiffe_id.clone(),
                workload: workload.to_owned(),
                not_before,
                not_after: since + 60,
                ..IssuanceRecord::default()
            };
            IssueCertificate {
                record: record.encode_to_vec().into(),
                ..IssueCertificate::default()
            }
        });
        let certificates = certificates.to_vec();
        log.run(Command::Issue(Issue { certificates }))
            .into_result()
            .unwrap();
        let behind = |now: i64| {
            let index = log.state.mesh().roots_changed_at();
            let streams = vec![stream("default/connected", index, "")];
            let response = evaluate_trust(&log.state, streams, &|_| true, now);
            let names = response.laggards.into_iter().map(|client| client.node);
            (response.clients, names.collect::<Vec<_>>())
        };
        let offline = ["default/asleep", "pods/host"].map(str::to_owned);
        assert_eq!(behind(since), (3, offline.to_vec()));
        assert_eq!(behind(since + 61), (1, vec![]));

        // Overloaded controllers may have shed any holder, whenever it got its certificate.
        let streams = vec![stream("default/connected", 9, "")];
        let response = evaluate_overloaded(&log.state, streams, 9, &|_| true, since + 2);
        let names = Vec::from_iter(response.laggards.iter().map(|client| &client.node));
        assert_eq!(names, ["default/asleep", "default/late", "pods/host"]);
    }

    #[test]
    fn a_grpc_app_trusts_a_root_only_through_its_agent() {
        let mut log = TestLog::new();
        let instance = Instance {
            mesh: MeshMode::Grpc as i32,
            ..instance("grpc-1", 1)
        };
        log.run(Command::Register(instance)).into_result().unwrap();
        let agent = stream("default/grpc-1", 9, "");
        let application = Proxy {
            kind: "gRPC Go".to_owned(),
            ..agent.clone()
        };
        let counts = |streams: Vec<Proxy>| {
            let response = evaluate_trust(&log.state, streams, &|_| true, 0);
            (response.clients, response.behind)
        };
        assert_eq!(counts(vec![application.clone()]), (1, 1));
        assert_eq!(counts(vec![application, agent]), (1, 0));
    }

    #[test]
    fn agent_stream_does_not_count_for_its_envoy_or_grpc_app() {
        let mut log = TestLog::new();
        for (name, mesh) in [("envoy-1", MeshMode::Envoy), ("grpc-1", MeshMode::Grpc)] {
            let instance = Instance {
                mesh: mesh as i32,
                ..instance(name, 1)
            };
            log.run(Command::Register(instance)).into_result().unwrap();
        }
        let nodes = ["default/envoy-1", "default/grpc-1"];
        let mut streams = nodes.map(|node| stream(node, 9, "")).to_vec();
        let missing = |streams: &[Proxy]| {
            let missing = disconnected(log.state.mesh(), clients(streams)).into_iter();
            missing.map(|client| client.node).collect::<Vec<_>>()
        };
        assert_eq!(missing(&streams), nodes);
        for (node, kind) in nodes.into_iter().zip(["envoy", "gRPC C-core Python"]) {
            streams.push(Proxy {
                kind: kind.to_owned(),
                ..stream(node, 9, "")
            });
        }
        assert_eq!(missing(&streams), [""; 0]);
    }

    #[test]
    fn a_pod_that_is_not_ready_is_not_waited_for() {
        let pod = |health: Health| Instance {
            source: Some(K8sSource::default()),
            other_ports: Some(health as i32),
            ..instance("web-1", 0)
        };
        assert!(expects_stream(&pod(Health::Healthy)));
        assert!(!expects_stream(&pod(Health::Unhealthy)));
    }
}
