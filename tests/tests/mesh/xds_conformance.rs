//! The scenarios of a public conformance harness against a running controller: one function a row of its table, each over its types, in both forms, with
//! all types on one stream and each on its own. In every case the server says no more than it must.
//!
//! The rows are played beside each other: each case has a namespace of its own. Its services are `a`, `b`, …; each has one resource of every type. In the
//! native dialect `*` is what the named listeners lead to; where it means everything of listeners or of clusters, an Envoy asks: `wildcard`.

mod wildcard;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::admin::{self, Client};
use maille_tests::cluster::{self, Cluster};
use maille_tests::identity;
use maille_tests::wait;
use rustls::ClientConfig;
use xds_api::conversation::Form;
use xds_api::node::{Claim, NATIVE_AGENT};
use xds_api::services::Service;
use xds_api::testing::{Heard, Talk};
use xds_api::type_url::TypeUrl;

const CDS: TypeUrl = TypeUrl::Cluster;
const EDS: TypeUrl = TypeUrl::Endpoints;
const LDS: TypeUrl = TypeUrl::Listener;
const RDS: TypeUrl = TypeUrl::Route;
const ALL: [TypeUrl; 4] = [CDS, EDS, LDS, RDS];

/// A form, and whether all types are on one stream.
type Way = (Form, bool);

const STATE: [Way; 2] = [
    (Form::StateOfTheWorld, true),
    (Form::StateOfTheWorld, false),
];
const DELTA: [Way; 2] = [(Form::Delta, true), (Form::Delta, false)];
const BOTH: [Way; 4] = [STATE[0], STATE[1], DELTA[0], DELTA[1]];
const AGGREGATED: [Way; 2] = [STATE[0], DELTA[0]];

/// The namespace and the service account of all clients. Nothing is written there.
const CLIENTS: &str = "clients";
/// A push and its acknowledgement, beside all other cases. Less than a client waits for a response, so that an error says how far the client is.
const QUIET_LIMIT: Duration = Duration::from_secs(9);

/// A controller, and what its clients and its administrator come with.
struct Site {
    cluster: Cluster,
    admin: Client,
    tls: Arc<ClientConfig>,
}

impl Site {
    async fn found() -> anyhow::Result<Site> {
        let cluster = Cluster::found(1).await?;
        let own = identity::obtain(&cluster, CLIENTS, CLIENTS).await?;
        Ok(Site {
            admin: cluster.any().await?,
            tls: own.tls(b"h2")?,
            cluster,
        })
    }

    /// Opens a client's stream with a request for these names of a type.
    async fn talk(
        &self,
        client: &Claim,
        (form, aggregated): Way,
        kind: TypeUrl,
        names: &[String],
    ) -> anyhow::Result<Talk> {
        let of = (!aggregated).then_some(kind);
        let service = Service::ALL.into_iter().find(|one| one.kind == of);
        let service = service.context("every type has a service")?;
        let server = self.cluster.controllers[0].address("xds");
        let channel = identity::channel(Arc::clone(&self.tls), server).await?;
        Ok(Talk::open(channel, client.message(), &service, form, kind, names).await?)
    }
}

fn client(agent: &str, workload: &str) -> Claim {
    Claim {
        namespace: CLIENTS.to_owned(),
        workload: workload.to_owned(),
        service_account: CLIENTS.to_owned(),
        agent: agent.to_owned(),
        ..Claim::default()
    }
}

/// A namespace with services, and a client that wants resources of one type.
struct Case {
    namespace: String,
    admin: Client,
    /// The mesh's, after what the case has written last.
    index: u64,
    client: Claim,
    talk: Talk,
    form: Form,
    kind: TypeUrl,
}

/// Each service's resource; the empty name for `-`.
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

/// What changes one type's resource of a service.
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

/// Writes objects that name no namespace into this one; answers the mesh index.
async fn put(admin: &mut Client, namespace: &str, yaml: &str) -> anyhow::Result<u64> {
    let metadata = format!("metadata: {{namespace: {namespace}, ");
    cluster::apply(admin, &yaml.replace("metadata: {", &metadata)).await
}

impl Case {
    /// Makes services; the client's first request is for some of them.
    async fn open(
        site: &Site,
        (agent, services): (&str, &str),
        way: Way,
        kind: TypeUrl,
        wanted: &str,
    ) -> anyhow::Result<Case> {
        let namespace = format!("case-{:016x}", rand::random::<u64>());
        let mut admin = site.admin.clone();
        let services: String = services.chars().map(|one| service(one, "http")).collect();
        let index = put(&mut admin, &namespace, &services).await?;
        let client = client(agent, &namespace);
        let wanted = resources(&namespace, kind, wanted);
        Ok(Case {
            talk: site.talk(&client, way, kind, &wanted).await?,
            form: way.0,
            namespace,
            admin,
            index,
            client,
            kind,
        })
    }

    /// A native client wants some services' resources.
    async fn start(site: &Site, way: Way, kind: TypeUrl, wanted: &str) -> anyhow::Result<Case> {
        let native = (NATIVE_AGENT, "abcst");
        let (_, aggregated) = way;
        if !aggregated || kind == LDS {
            return Case::open(site, native, way, kind, wanted).await;
        }
        // With all types on one stream nothing of them is known before the listeners are.
        let mut case = Case::open(site, native, way, LDS, "ab").await?;
        case.talk.take().await?;
        (case.talk.requests, case.talk.responses) = (0, 0);
        case.kind = kind;
        case.want(wanted).await?;
        Ok(case)
    }

    fn resources(&self, services: &str) -> Vec<String> {
        resources(&self.namespace, self.kind, services)
    }

    async fn want(&mut self, services: &str) -> anyhow::Result<()> {
        let names = self.resources(services);
        Ok(self.talk.want(self.kind, &names).await?)
    }

    async fn put(&mut self, yaml: &str) -> anyhow::Result<()> {
        self.index = put(&mut self.admin, &self.namespace, yaml).await?;
        Ok(())
    }

    async fn change(&mut self, service: char) -> anyhow::Result<()> {
        self.put(&change(self.kind, service)).await
    }

    /// The next response: all that is wanted where it must be whole, and what is new elsewhere.
    async fn expect(&mut self, all: &str, new: &str) -> anyhow::Result<Heard> {
        let heard = self.talk.take().await?;
        let whole = self.form == Form::StateOfTheWorld && matches!(self.kind, CDS | LDS);
        let names = self.resources(if whole { all } else { new });
        ensure!(
            heard.kind == self.kind && heard.names() == names,
            "{names:?} were expected: {heard:?}"
        );
        Ok(heard)
    }

    /// Waits until the server has read all that was said: what is newly wanted in the end is answered.
    async fn fence(&mut self, wanted: &str, service: char) -> anyhow::Result<()> {
        let all = format!("{wanted}{service}");
        self.want(&all).await?;
        let existing = all.replace('-', "");
        self.expect(&existing, &service.to_string()).await?;
        Ok(())
    }

    /// Nothing more is said of the case's type: the server has looked at everything, and waits for no acknowledgement.
    async fn quiet(&mut self) -> anyhow::Result<()> {
        // Nobody is told of this. Who has taken it has taken all before it, the answer to the last acknowledgement included.
        let after = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: after-{}}}\nspec: {{addresses: [192.0.2.1]}}\n",
            self.index
        );
        self.put(&after).await?;
        let node = self.client.id();
        loop {
            let clean = wait::until("all is acknowledged", QUIET_LIMIT, async || {
                let client = (&*node, &*self.client.agent);
                admin::acknowledged(&mut self.admin, client, self.index).await
            });
            tokio::select! {
                clean = clean => break clean?,
                heard = self.talk.take() => {
                    let heard = heard?;
                    ensure!(heard.kind != self.kind, "nothing was expected: {heard:?}");
                }
            }
        }
        let (requests, responses) = (self.talk.requests, self.talk.responses);
        ensure!(
            responses < requests,
            "{responses} responses to {requests} requests"
        );
        Ok(())
    }
}

/// Plays a row in every way; its clients begin with the resources of these services.
async fn play(
    site: &Site,
    cases: usize,
    (kinds, ways): (&[TypeUrl], &[Way]),
    first: &str,
    scenario: impl AsyncFn(&mut Case) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut played = 0;
    for kind in kinds {
        for way in ways {
            let case = async {
                let mut case = Case::start(site, *way, *kind, first).await?;
                scenario(&mut case).await?;
                case.quiet().await
            };
            let (form, aggregated) = way;
            let label = || format!("{} {form:?}, aggregated: {aggregated}", kind.short());
            case.await.with_context(label)?;
            played += 1;
        }
    }
    ensure!(played == cases, "{played} cases were played, not {cases}");
    Ok(())
}

/// Plays rows beside each other; what fails is told with its row's name.
macro_rules! play_all {
    ($site:expr, $($row:ident),+ $(,)?) => {
        tokio::try_join!($(async { $row($site).await.context(stringify!($row)) }),+)
    };
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_controller_passes_the_table() -> anyhow::Result<()> {
    let site = Site::found().await?;
    play_all!(
        &site,
        a_wildcard_brings_all_and_every_change_brings_all_again,
        a_subscription_brings_what_it_names,
        a_change_brings_the_whole_subset_or_what_changed,
        what_does_not_exist_comes_when_it_does,
        two_types_share_a_stream,
        a_nonce_of_another_type_is_ignored,
        what_is_left_is_not_sent_any_more,
        nothing_is_sent_when_all_is_left,
        in_deltas_one_name_after_the_other_is_sent,
        in_deltas_a_change_brings_what_changed,
        in_deltas_what_goes_is_said_and_comes_back,
    )?;
    Ok(())
}

async fn a_wildcard_brings_all_and_every_change_brings_all_again(
    site: &Site,
) -> anyhow::Result<()> {
    play(site, 1, (&[CDS], &[STATE[0]]), "", async |case| {
        case.expect("ab", "ab").await?;
        case.change('b').await?;
        case.expect("ab", "b").await?;
        case.put(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: a}\nspec: {parentRefs: [{kind: Service, name: a}], rules: [{backendRefs: [{name: a, port: 80}, {name: c, port: 80}]}]}\n",
        )
        .await?;
        case.expect("abc", "c").await?;
        Ok(())
    })
    .await
}

async fn a_subscription_brings_what_it_names(site: &Site) -> anyhow::Result<()> {
    play(site, 8, (&[LDS, RDS], &BOTH), "ab", async |case| {
        case.expect("ab", "ab").await?;
        Ok(())
    })
    .await
}

async fn a_change_brings_the_whole_subset_or_what_changed(site: &Site) -> anyhow::Result<()> {
    play(site, 8, (&ALL, &STATE), "ab", async |case| {
        let before = case.expect("ab", "ab").await?;
        case.change('b').await?;
        let after = case.expect("ab", "b").await?;
        ensure!(before.version != after.version && before.nonce != after.nonce);
        // Not asked for.
        case.change('c').await
    })
    .await
}

async fn what_does_not_exist_comes_when_it_does(site: &Site) -> anyhow::Result<()> {
    play(site, 16, (&ALL, &BOTH), "ax", async |case| {
        let heard = case.expect("a", "a").await?;
        ensure!(heard.missing == case.resources("x"), "{heard:?}");
        case.put(&service('x', "http")).await?;
        case.expect("ax", "x").await?;
        Ok(())
    })
    .await
}

async fn two_types_share_a_stream(site: &Site) -> anyhow::Result<()> {
    let kinds = [CDS, EDS, RDS];
    play(site, 6, (&kinds, &AGGREGATED), "a", async |case| {
        case.expect("a", "a").await?;
        case.change('a').await?;
        case.expect("a", "a").await?;
        case.put(&change(LDS, 'b')).await?;
        let heard = case.talk.take().await?;
        ensure!(heard.kind == LDS, "{heard:?}");
        Ok(())
    })
    .await
}

async fn a_nonce_of_another_type_is_ignored(site: &Site) -> anyhow::Result<()> {
    play(site, 1, (&[RDS], &[STATE[0]]), "a", async |case| {
        let heard = case.expect("a", "a").await?;
        case.talk.say(LDS, &heard.nonce).await?;
        case.put(&change(LDS, 'b')).await?;
        let heard = case.talk.take().await?;
        ensure!(heard.kind == LDS, "{heard:?}");
        Ok(())
    })
    .await
}

async fn what_is_left_is_not_sent_any_more(site: &Site) -> anyhow::Result<()> {
    play(site, 16, (&ALL, &BOTH), "ab", async |case| {
        case.expect("ab", "ab").await?;
        case.want("a").await?;
        case.fence("a", 's').await?;
        case.change('b').await?;
        case.quiet().await?;
        case.change('a').await?;
        case.expect("as", "a").await?;
        Ok(())
    })
    .await
}

async fn nothing_is_sent_when_all_is_left(site: &Site) -> anyhow::Result<()> {
    play(site, 8, (&ALL, &STATE), "ab", async |case| {
        case.expect("ab", "ab").await?;
        case.want("-").await?;
        case.fence("-", 's').await?;
        case.change('a').await?;
        case.change('b').await
    })
    .await
}

async fn in_deltas_one_name_after_the_other_is_sent(site: &Site) -> anyhow::Result<()> {
    play(site, 8, (&ALL, &DELTA), "a", async |case| {
        case.expect("a", "a").await?;
        case.want("ab").await?;
        case.expect("ab", "b").await?;
        case.want("abc").await?;
        case.expect("abc", "c").await?;
        Ok(())
    })
    .await
}

async fn in_deltas_a_change_brings_what_changed(site: &Site) -> anyhow::Result<()> {
    play(site, 8, (&ALL, &DELTA), "abc", async |case| {
        let before = case.expect("abc", "abc").await?;
        case.change('b').await?;
        let after = case.expect("abc", "b").await?;
        ensure!(before.version != after.version && before.nonce != after.nonce);
        Ok(())
    })
    .await
}

async fn in_deltas_what_goes_is_said_and_comes_back(site: &Site) -> anyhow::Result<()> {
    play(site, 8, (&ALL, &DELTA), "ab", async |case| {
        case.expect("ab", "ab").await?;
        let own = case.resources("b");
        case.index = cluster::delete(&mut case.admin, "Service", &case.namespace, "b").await?;
        let gone = case.talk.take_of(case.kind).await?;
        ensure!(gone.removed == own && gone.resources.is_empty(), "{gone:?}");
        case.put(&service('b', "http")).await?;
        let back = case.talk.take_of(case.kind).await?;
        ensure!(back.names() == own, "{back:?}");
        Ok(())
    })
    .await
}
