//! Runs the scenarios of a public xDS conformance harness against a controller. Each row of its
//! table is a function, run for its resource types in state-of-the-world and delta xDS, over ADS
//! and over separate streams. The server must never send more than required.
//!
//! Rows run concurrently, and each case has its own namespace. Its services are `a`, `b`, …, each
//! with one resource of every type. In the native dialect, `*` means the dependencies of the named
//! listeners. The `wildcard` module covers Envoy, where it means all listeners or clusters.

mod wildcard;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::admin::{self, Client};
use maille_tests::cluster::{self, Cluster};
use maille_tests::identity;
use maille_tests::wait;
use rustls::ClientConfig;
use xds_api::node::{NATIVE_AGENT, NodeInfo};
use xds_api::server::XdsVariant;
use xds_api::services::Service;
use xds_api::testing::{ScriptedClient, ScriptedResponse};
use xds_api::type_url::TypeUrl;

const CDS: TypeUrl = TypeUrl::Cluster;
const EDS: TypeUrl = TypeUrl::Endpoints;
const LDS: TypeUrl = TypeUrl::Listener;
const RDS: TypeUrl = TypeUrl::Route;
const ALL: [TypeUrl; 4] = [CDS, EDS, LDS, RDS];

/// An xDS protocol variant: the form, and whether all types share one stream (ADS).
type Variant = (XdsVariant, bool);

const SOTW: [Variant; 2] = [
    (XdsVariant::StateOfTheWorld, true),
    (XdsVariant::StateOfTheWorld, false),
];
const DELTA: [Variant; 2] = [(XdsVariant::Delta, true), (XdsVariant::Delta, false)];
const BOTH: [Variant; 4] = [SOTW[0], SOTW[1], DELTA[0], DELTA[1]];
const AGGREGATED: [Variant; 2] = [SOTW[0], DELTA[0]];

/// The namespace and service account of all clients. No object is written there.
const CLIENTS: &str = "clients";
/// Time for a push and its ACK while all other cases run. Shorter than a client's response timeout,
/// so that the error shows the client's progress.
const QUIET_TIMEOUT: Duration = Duration::from_secs(9);

/// A controller, an admin client, and the TLS config for xDS clients.
struct Fixture {
    cluster: Cluster,
    admin: Client,
    tls: Arc<ClientConfig>,
}

impl Fixture {
    async fn start() -> anyhow::Result<Fixture> {
        let cluster = Cluster::bootstrap(1).await?;
        let client_identity = identity::obtain(&cluster, CLIENTS, CLIENTS).await?;
        Ok(Fixture {
            admin: cluster.any_admin().await?,
            tls: client_identity.tls(b"h2")?,
            cluster,
        })
    }

    /// Opens a stream and subscribes to `names` of one type.
    async fn open_stream(
        &self,
        client: &NodeInfo,
        (form, aggregated): Variant,
        kind: TypeUrl,
        names: &[String],
    ) -> anyhow::Result<ScriptedClient> {
        let only_type = (!aggregated).then_some(kind);
        let service = Service::ALL.into_iter().find(|item| item.kind == only_type);
        let service = service.context("every type has a service")?;
        let server = self.cluster.controllers[0].address("xds");
        let channel = identity::channel(Arc::clone(&self.tls), server).await?;
        Ok(ScriptedClient::open(channel, client.to_node(), &service, form, kind, names).await?)
    }
}

fn client(agent: &str, workload: &str) -> NodeInfo {
    NodeInfo {
        namespace: CLIENTS.to_owned(),
        workload: workload.to_owned(),
        service_account: CLIENTS.to_owned(),
        agent: agent.to_owned(),
        level: Some(xds_api::node::LEVEL),
        ..NodeInfo::default()
    }
}

/// A namespace with services, and a client that subscribes to one resource type.
struct Case {
    namespace: String,
    admin: Client,
    /// The mesh index after the case's last write.
    index: u64,
    client: NodeInfo,
    stream: ScriptedClient,
    form: XdsVariant,
    kind: TypeUrl,
}

/// Returns each service's resource name, or an empty name for `-`.
fn resources(namespace: &str, kind: TypeUrl, services: &str) -> Vec<String> {
    let resource = |service| match (kind, service) {
        (_, '-') => String::new(),
        (LDS, _) => format!("out/{service}.{namespace}:80"),
        _ => format!("{namespace}/{service}:80"),
    };
    services.chars().map(resource).collect()
}

fn service(name: char, protocol: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{selector: {{app: {name}}}, ports: [{{port: 80, appProtocol: {protocol}}}]}}\n---\n"
    )
}

/// Returns a manifest that changes a service's resource of type `kind`.
fn change(kind: TypeUrl, name: char) -> String {
    let policy = |spec: &str| {
        format!(
            "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: {name}}}\nspec: {{targetRef: {{kind: Service, name: {name}, port: 80}}, {spec}}}\n"
        )
    };
    match kind {
        CDS => policy("limits: {maxConnections: 7}"),
        RDS => policy("timeout: 7s"),
        LDS => service(name, "grpc"),
        _ => format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec: {{addresses: [192.0.2.7], serviceAccount: x, ports: [{{name: http, port: 80, appProtocol: http}}]}}\n"
        ),
    }
}

/// Applies objects without a namespace in `namespace`, and returns the mesh index.
async fn apply_yaml(admin: &mut Client, namespace: &str, yaml: &str) -> anyhow::Result<u64> {
    let metadata = format!("metadata: {{namespace: {namespace}, ");
    cluster::apply(admin, &yaml.replace("metadata: {", &metadata)).await
}

impl Case {
    /// Creates `services`, and opens a stream that subscribes to `subscribed`.
    async fn open(
        fixture: &Fixture,
        (agent, services): (&str, &str),
        variant: Variant,
        kind: TypeUrl,
        subscribed: &str,
    ) -> anyhow::Result<Case> {
        let namespace = format!("case-{:016x}", rand::random::<u64>());
        let mut admin = fixture.admin.clone();
        let services: String = services.chars().map(|item| service(item, "http")).collect();
        let index = apply_yaml(&mut admin, &namespace, &services).await?;
        let client = client(agent, &namespace);
        let subscribed = resources(&namespace, kind, subscribed);
        Ok(Case {
            stream: fixture
                .open_stream(&client, variant, kind, &subscribed)
                .await?,
            form: variant.0,
            namespace,
            admin,
            index,
            client,
            kind,
        })
    }

    /// Starts a case with a native client that subscribes to `subscribed`.
    async fn start(
        fixture: &Fixture,
        variant: Variant,
        kind: TypeUrl,
        subscribed: &str,
    ) -> anyhow::Result<Case> {
        let native = (NATIVE_AGENT, "abcst");
        let (_, aggregated) = variant;
        if !aggregated || kind == LDS {
            return Case::open(fixture, native, variant, kind, subscribed).await;
        }
        // On ADS, the other types are served only after the listeners.
        let mut case = Case::open(fixture, native, variant, LDS, "ab").await?;
        case.stream.receive_and_ack().await?;
        (case.stream.requests, case.stream.responses) = (0, 0);
        case.kind = kind;
        case.subscribe(subscribed).await?;
        Ok(case)
    }

    fn resources(&self, services: &str) -> Vec<String> {
        resources(&self.namespace, self.kind, services)
    }

    async fn subscribe(&mut self, services: &str) -> anyhow::Result<()> {
        let names = self.resources(services);
        Ok(self.stream.set_subscription(self.kind, &names).await?)
    }

    async fn apply_yaml(&mut self, yaml: &str) -> anyhow::Result<()> {
        self.index = apply_yaml(&mut self.admin, &self.namespace, yaml).await?;
        Ok(())
    }

    async fn change(&mut self, service: char) -> anyhow::Result<()> {
        self.apply_yaml(&change(self.kind, service)).await
    }

    /// Expects a response with `all` if it must contain the full state, and otherwise with `new`.
    async fn expect(&mut self, all: &str, new: &str) -> anyhow::Result<ScriptedResponse> {
        let response = self.stream.receive_and_ack().await?;
        let is_full_state =
            self.form == XdsVariant::StateOfTheWorld && matches!(self.kind, CDS | LDS);
        let names = self.resources(if is_full_state { all } else { new });
        ensure!(
            response.kind == self.kind && response.names() == names,
            "expected {names:?}: {response:?}"
        );
        Ok(response)
    }

    /// Waits until the server has processed all requests, by subscribing to one more service.
    async fn fence(&mut self, subscribed: &str, service: char) -> anyhow::Result<()> {
        let all = format!("{subscribed}{service}");
        self.subscribe(&all).await?;
        let existing = all.replace('-', "");
        self.expect(&existing, &service.to_string()).await?;
        Ok(())
    }

    /// Checks that the server is up to date, awaits no ACK, and sends nothing more of the case's
    /// type.
    async fn expect_quiet(&mut self) -> anyhow::Result<()> {
        // This write affects no client. Reaching its index implies that all earlier responses were
        // ACKed, including any triggered by the last ACK.
        let after = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: after-{}}}\nspec: {{addresses: [192.0.2.1]}}\n",
            self.index
        );
        self.apply_yaml(&after).await?;
        let node = self.client.id();
        loop {
            let acked = wait::until("everything is ACKed", QUIET_TIMEOUT, async || {
                let client = (&*node, &*self.client.agent);
                admin::acknowledged(&mut self.admin, client, self.index).await
            });
            tokio::select! {
                acked = acked => break acked?,
                response = self.stream.receive_and_ack() => {
                    let response = response?;
                    ensure!(response.kind != self.kind, "unexpected response: {response:?}");
                }
            }
        }
        let (requests, responses) = (self.stream.requests, self.stream.responses);
        ensure!(
            responses < requests,
            "{responses} responses to {requests} requests"
        );
        Ok(())
    }
}

/// Runs a row for each type and variant. Clients first subscribe to the services in `first`.
async fn run_scenario(
    fixture: &Fixture,
    cases: usize,
    (kinds, variants): (&[TypeUrl], &[Variant]),
    first: &str,
    scenario: impl AsyncFn(&mut Case) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut count = 0;
    for kind in kinds {
        for variant in variants {
            let case = async {
                let mut case = Case::start(fixture, *variant, *kind, first).await?;
                scenario(&mut case).await?;
                case.expect_quiet().await
            };
            let (form, aggregated) = variant;
            let label = || format!("{} {form:?}, aggregated: {aggregated}", kind.short());
            case.await.with_context(label)?;
            count += 1;
        }
    }
    ensure!(count == cases, "ran {count} cases, expected {cases}");
    Ok(())
}

/// Runs rows concurrently, and adds the row's name to any error.
macro_rules! play_all {
    ($site:expr, $($row:ident),+ $(,)?) => {
        tokio::try_join!($(async { $row($site).await.context(stringify!($row)) }),+)
    };
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_controller_passes_the_conformance_scenarios() -> anyhow::Result<()> {
    let fixture = Fixture::start().await?;
    play_all!(
        &fixture,
        a_wildcard_resends_everything_on_each_change,
        a_subscription_returns_the_named_resources,
        a_change_sends_the_full_set_or_the_changed_resource,
        a_missing_resource_is_sent_once_it_exists,
        two_types_share_a_stream,
        a_nonce_of_another_type_is_ignored,
        an_unsubscribed_resource_is_not_sent,
        nothing_is_sent_after_unsubscribing_from_all,
        delta_sends_only_newly_subscribed_names,
        delta_sends_only_the_changed_resource,
        delta_reports_a_removal_and_a_recreation,
    )?;
    Ok(())
}

async fn a_wildcard_resends_everything_on_each_change(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 1, (&[CDS], &[SOTW[0]]), "", async |case| {
        case.expect("ab", "ab").await?;
        case.change('b').await?;
        case.expect("ab", "b").await?;
        case.apply_yaml(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: a}\nspec: {parentRefs: [{kind: Service, name: a}], rules: [{backendRefs: [{name: a, port: 80}, {name: c, port: 80}]}]}\n",
        )
        .await?;
        case.expect("abc", "c").await?;
        Ok(())
    })
    .await
}

async fn a_subscription_returns_the_named_resources(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 8, (&[LDS, RDS], &BOTH), "ab", async |case| {
        case.expect("ab", "ab").await?;
        Ok(())
    })
    .await
}

async fn a_change_sends_the_full_set_or_the_changed_resource(
    fixture: &Fixture,
) -> anyhow::Result<()> {
    run_scenario(fixture, 8, (&ALL, &SOTW), "ab", async |case| {
        let before = case.expect("ab", "ab").await?;
        case.change('b').await?;
        let after = case.expect("ab", "b").await?;
        ensure!(before.version != after.version && before.nonce != after.nonce);
        // The client has not subscribed to this one.
        case.change('c').await
    })
    .await
}

async fn a_missing_resource_is_sent_once_it_exists(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 16, (&ALL, &BOTH), "ax", async |case| {
        let response = case.expect("a", "a").await?;
        ensure!(response.missing == case.resources("x"), "{response:?}");
        case.apply_yaml(&service('x', "http")).await?;
        case.expect("ax", "x").await?;
        Ok(())
    })
    .await
}

async fn two_types_share_a_stream(fixture: &Fixture) -> anyhow::Result<()> {
    let kinds = [CDS, EDS, RDS];
    run_scenario(fixture, 6, (&kinds, &AGGREGATED), "a", async |case| {
        case.expect("a", "a").await?;
        case.change('a').await?;
        case.expect("a", "a").await?;
        case.apply_yaml(&change(LDS, 'b')).await?;
        let response = case.stream.receive_and_ack().await?;
        ensure!(response.kind == LDS, "{response:?}");
        Ok(())
    })
    .await
}

async fn a_nonce_of_another_type_is_ignored(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 1, (&[RDS], &[SOTW[0]]), "a", async |case| {
        let response = case.expect("a", "a").await?;
        case.stream.send_with_nonce(LDS, &response.nonce).await?;
        case.apply_yaml(&change(LDS, 'b')).await?;
        let response = case.stream.receive_and_ack().await?;
        ensure!(response.kind == LDS, "{response:?}");
        Ok(())
    })
    .await
}

async fn an_unsubscribed_resource_is_not_sent(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 16, (&ALL, &BOTH), "ab", async |case| {
        case.expect("ab", "ab").await?;
        case.subscribe("a").await?;
        case.fence("a", 's').await?;
        case.change('b').await?;
        case.expect_quiet().await?;
        case.change('a').await?;
        case.expect("as", "a").await?;
        Ok(())
    })
    .await
}

async fn nothing_is_sent_after_unsubscribing_from_all(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 8, (&ALL, &SOTW), "ab", async |case| {
        case.expect("ab", "ab").await?;
        case.subscribe("-").await?;
        case.fence("-", 's').await?;
        case.change('a').await?;
        case.change('b').await
    })
    .await
}

async fn delta_sends_only_newly_subscribed_names(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 8, (&ALL, &DELTA), "a", async |case| {
        case.expect("a", "a").await?;
        case.subscribe("ab").await?;
        case.expect("ab", "b").await?;
        case.subscribe("abc").await?;
        case.expect("abc", "c").await?;
        Ok(())
    })
    .await
}

async fn delta_sends_only_the_changed_resource(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 8, (&ALL, &DELTA), "abc", async |case| {
        let before = case.expect("abc", "abc").await?;
        case.change('b').await?;
        let after = case.expect("abc", "b").await?;
        ensure!(before.version != after.version && before.nonce != after.nonce);
        Ok(())
    })
    .await
}

async fn delta_reports_a_removal_and_a_recreation(fixture: &Fixture) -> anyhow::Result<()> {
    run_scenario(fixture, 8, (&ALL, &DELTA), "ab", async |case| {
        case.expect("ab", "ab").await?;
        let expected = case.resources("b");
        case.index = cluster::delete(&mut case.admin, "Service", &case.namespace, "b").await?;
        let removal = case.stream.ack_until_type(case.kind).await?;
        ensure!(
            removal.removed == expected && removal.resources.is_empty(),
            "{removal:?}"
        );
        case.apply_yaml(&service('b', "http")).await?;
        let recreation = case.stream.ack_until_type(case.kind).await?;
        ensure!(recreation.names() == expected, "{recreation:?}");
        Ok(())
    })
    .await
}
