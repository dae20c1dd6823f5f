//! The controller that leads observes; every other waits for its turn.

mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::stream::BoxStream;
use kube::Client;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::etcd_restore;
use super::pending::{Book, Listed, Seen, Watched};
use super::reference_grant::Grants;
use super::resource_index::{Catalogue, Entries};
use super::versions::Versions;
use super::watch::{
    Localities, Sight, described, namespaces, nodes, pods, served, services, slices,
};
use super::writer::{Acknowledgements, Reporter};
use crate::consensus::Leading;
use crate::model::{Applied, Command, Kind, Name, Observe, Proposal, State};
use crate::supervise::Stage;
use crate::telemetry::Metrics;

use watches::Watches;

/// The pause after what was agreed on: a first change goes at once, and those of the next moment go together. A rollout is dozens of them within milliseconds.
const GATHER: Duration = Duration::from_millis(5);
/// After an observation that did not come through.
const RETRY: Duration = Duration::from_millis(200);

/// What a list was of.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    kind: &'static str,
}

/// What is counted.
#[derive(Debug, Clone, Default)]
pub struct ObserverMetrics {
    observations: Counter,
    parts: Counter,
    skipped: Counter,
    unaddressed: Gauge,
    doubted: Family<Labels, Gauge>,
    observing: Gauge,
}

impl ObserverMetrics {
    /// Registers them.
    pub fn new(metrics: &Metrics) -> Self {
        let own = Self::default();
        metrics.register(|registry| {
            let counters = [
                ("kubernetes_observations", "Batches of changes from Kubernetes that were committed to the Raft log", &own.observations),
                ("kubernetes_observed", "Objects in the committed batches of changes from Kubernetes", &own.parts),
                ("kubernetes_skipped", "Objects from Kubernetes that were skipped, because `maille apply` manages them or a newer version is stored", &own.skipped),
            ];
            for (name, text, counter) in counters {
                registry.register(name, text, counter.clone());
            }
            let gauges = [
                ("kubernetes_unaddressed", "Services without a virtual IP, because the vipRange of MeshSettings is exhausted", &own.unaddressed),
                ("kubernetes_observing", "1 if this controller is watching Kubernetes, otherwise 0", &own.observing),
            ];
            for (name, text, gauge) in gauges {
                registry.register(name, text, gauge.clone());
            }
            registry.register(
                "kubernetes_doubted",
                "Objects that were missing from a Kubernetes list and are retained until a second list confirms their deletion, by kind",
                own.doubted.clone(),
            );
        });
        own
    }

    /// Notes how many of a kind are doubted since its newest list.
    fn doubt(&self, kind: Watched, missing: usize) {
        let labels = Labels { kind: kind.name() };
        set(&self.doubted.get_or_create(&labels), missing);
    }

    /// Notes how many services have no address.
    fn lack(&self, unaddressed: usize) {
        if set(&self.unaddressed, unaddressed) < unaddressed {
            error!(
                services = unaddressed,
                "some services have no virtual IP, because the vipRange of MeshSettings is exhausted; widen the range"
            );
        }
    }
}

/// Answers what it was before.
fn set(gauge: &Gauge, count: usize) -> usize {
    let before = gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    usize::try_from(before).unwrap_or_default()
}

/// Watches Kubernetes while this controller leads.
pub struct Observer {
    client: Client,
    log: Arc<dyn Leading>,
    acknowledgements: Arc<dyn Acknowledgements>,
    author: String,
    metrics: ObserverMetrics,
}

impl std::fmt::Debug for Observer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Observer")
            .field("author", &self.author)
            .finish_non_exhaustive()
    }
}

impl Observer {
    /// One that has not begun.
    pub fn new(
        client: Client,
        log: Arc<dyn Leading>,
        acknowledgements: Arc<dyn Acknowledgements>,
        controller: &str,
        metrics: ObserverMetrics,
    ) -> Self {
        Self {
            client,
            log,
            acknowledgements,
            author: format!("controller {controller}"),
            metrics,
        }
    }

    /// Observes until the stage stops.
    pub fn start(self, stage: &Stage) {
        let stopping = stage.stopping();
        stage.vital("kubernetes", self.run(stopping));
    }

    async fn run(self, stopping: CancellationToken) {
        let mut terms = self.log.term();
        loop {
            self.metrics.observing.set(0);
            self.metrics.doubted.clear();
            self.metrics.lack(0);
            let term = tokio::select! {
                () = stopping.cancelled() => return,
                led = terms.wait_for(Option::is_some) => match led {
                    Ok(term) => *term,
                    Err(_) => return,
                },
            };
            let Some(term) = term else { continue };
            self.metrics.observing.set(1);
            info!(term, "watching Kubernetes");
            tokio::select! {
                () = stopping.cancelled() => return,
                lost = terms.wait_for(|now| *now != Some(term)) => if lost.is_err() { return },
                () = self.lead(term) => {}
            }
        }
    }

    /// Observes in one term, from a fresh list of everything on, and again from one where Kubernetes' storage was restored.
    async fn lead(&self, term: u64) {
        let mut states = self.log.state();
        // What the leaders before have written must be here: a list is compared with it.
        while let Err(failure) = self.log.read().await {
            debug!(term, %failure, "waiting for the entries of earlier terms to be applied");
            tokio::time::sleep(RETRY).await;
        }
        // Names of accounts are known by it only; it is there from the cluster's first entry on.
        let known = states.wait_for(|state| !state.mesh().trust_domain().is_empty());
        let Ok(trust_domain) = known
            .await
            .map(|state| state.mesh().trust_domain().to_owned())
        else {
            return;
        };
        let mut version = etcd_restore::newest(&agreed_on(&states));
        let mut book = Book::default();
        loop {
            let mut turn = Turn::new(self, term, trust_domain.clone());
            turn.book = book;
            let reporter = Reporter {
                client: self.client.clone(),
                acknowledgements: Arc::clone(&self.acknowledgements),
                entries: turn.entries.subscribe(),
                states: self.log.state(),
            };
            let restored = etcd_restore::restored(&self.client, version);
            let restored = tokio::select! {
                restored = turn.observe(&mut states, restored) => restored,
                () = reporter.run() => None,
            };
            let Some(restored) = restored else { return };
            version = restored;
            book = Book::of_restored(etcd_restore::newest(&agreed_on(&states)));
        }
    }

    /// Answers what became of it.
    async fn propose(&self, observe: Observe) -> Result<Applied, String> {
        let (count, term) = (observe.len() as u64, observe.term);
        let proposal = Proposal {
            author: self.author.clone(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: Command::Observe(observe),
        };
        let applied = self.log.propose_leading(proposal).await;
        let applied = applied.map_err(|failure| failure.to_string())?;
        let applied = applied.accepted().map_err(|refusal| refusal.message)?;
        self.metrics.observations.inc();
        self.metrics.parts.inc_by(count);
        self.metrics.skipped.inc_by(applied.skipped.into());
        debug!(term, count, skipped = applied.skipped, "observed");
        Ok(applied)
    }
}

/// One term of observing.
struct Turn<'a> {
    observer: &'a Observer,
    term: u64,
    trust_domain: String,
    localities: Localities,
    catalogue: Catalogue,
    /// What the statuses are written by.
    entries: watch::Sender<Entries>,
    book: Book,
    /// The nodes that pods run on.
    places: BTreeMap<Name, String>,
    versions: Versions,
    /// What is to be listed and watched from its beginning.
    anew: BTreeSet<Watched>,
    /// After an observation that failed: when the next is made.
    again: Option<Instant>,
}

impl<'a> Turn<'a> {
    fn new(observer: &'a Observer, term: u64, trust_domain: String) -> Self {
        Self {
            observer,
            term,
            trust_domain,
            localities: Localities::default(),
            catalogue: Catalogue::default(),
            entries: watch::Sender::default(),
            book: Book::default(),
            places: BTreeMap::new(),
            versions: Versions::default(),
            anew: BTreeSet::new(),
            again: None,
        }
    }

    /// Answers what `restored` does, between two proposals: none may come after what is seen next. None where there is nothing left to observe.
    async fn observe(
        &mut self,
        states: &mut watch::Receiver<Arc<State>>,
        restored: impl Future<Output = u64>,
    ) -> Option<u64> {
        let mut watches = Watches::default();
        let kinds = [
            Watched::Nodes,
            Watched::Namespaces,
            Watched::Pods,
            Watched::Slices,
            Watched::Versions,
        ];
        // Gateway API's follow as soon as their versions are known.
        let objects = Kind::ALL.into_iter().filter(|kind| !kind.is_route());
        let objects = objects.map(Watched::Objects);
        for kind in kinds.into_iter().chain(objects) {
            watches.insert(kind, self.watch(kind));
        }
        self.follow(watches, states, restored).await
    }

    /// The same by what these watches say.
    async fn follow(
        &mut self,
        mut watches: Watches,
        states: &mut watch::Receiver<Arc<State>>,
        restored: impl Future<Output = u64>,
    ) -> Option<u64> {
        let mut restored = std::pin::pin!(restored);
        loop {
            let unaddressed = states.borrow().mesh().unaddressed();
            self.observer.metrics.lack(unaddressed);
            tokio::select! {
                next = watches.next() => match next {
                    Some(sights) => self.take(sights, &agreed_on(states)),
                    None => return None,
                },
                // What people have written may have been in the way of what is pending.
                changed = states.changed() => match changed {
                    Ok(()) if self.book.is_empty() => continue,
                    Ok(()) => {}
                    Err(_) => return None,
                },
                version = &mut restored => return Some(version),
                () = reached(self.again) => self.again = None,
            }
            // Who may name what has changed, and with it some routes.
            for seen in self.catalogue.granted() {
                self.book.saw(seen);
            }
            let entries = self.catalogue.entries();
            self.entries.send_if_modified(|told| {
                let differs = !told.ptr_eq(entries);
                told.clone_from(entries);
                differs
            });
            for kind in std::mem::take(&mut self.anew) {
                watches.insert(kind, self.watch(kind));
            }
            if watches.during(self.agree(states)).await {
                watches.during(tokio::time::sleep(GATHER)).await;
            }
        }
    }

    fn watch(&self, kind: Watched) -> BoxStream<'static, Vec<Sight>> {
        let client = self.observer.client.clone();
        match kind {
            Watched::Namespaces => namespaces(client),
            Watched::Objects(Kind::Service) => services(client),
            Watched::Objects(_) | Watched::Grants => {
                described(client, kind, &self.versions.of(kind))
            }
            Watched::Versions => served(client),
            Watched::Pods => pods(client, self.trust_domain.clone(), self.localities.clone()),
            Watched::Slices => slices(client),
            Watched::Nodes => nodes(client, self.localities.clone()),
        }
    }

    fn take(&mut self, sights: Vec<Sight>, state: &State) {
        for sight in sights {
            match sight {
                Sight::Saw(seen) => self.book.saw(seen),
                Sight::Lost(key) => self.book.lost(key),
                Sight::List(kind, mut seen) => {
                    if kind == Watched::Pods {
                        self.place(&mut seen, state);
                    }
                    self.list(kind, seen, state);
                }
                Sight::PodAt(name, Some(node)) => drop(self.places.insert(name, node)),
                Sight::PodAt(name, None) => drop(self.places.remove(&name)),
                Sight::NodeAt(node, locality) => self.move_node(&node, &locality, state),
                Sight::Zones(zones) => self.book.know(zones),
                Sight::Found(Watched::Objects(kind), objects) => {
                    let seen = self.catalogue.list(kind, objects);
                    self.list(Watched::Objects(kind), seen, state);
                }
                Sight::Put(Watched::Objects(kind), object) => {
                    match self.catalogue.put(kind, *object) {
                        Ok(seen) => self.book.saw(seen),
                        Err(key) => self.book.lost(key),
                    }
                }
                Sight::Gone(Watched::Objects(kind), object) => {
                    self.book.lost(self.catalogue.remove(kind, &object));
                }
                Sight::Found(_, grants) => self.catalogue.grant(|all| all.list(grants)),
                Sight::Put(_, grant) => self.catalogue.grant(|all| all.put(*grant)),
                Sight::Gone(_, grant) => self.catalogue.grant(|all| all.remove(&grant)),
                Sight::NoKind(Watched::Grants) => self.catalogue.grant(Grants::none),
                Sight::NoKind(_) => {}
                Sight::Served(served) => {
                    for kind in self.versions.choose(&served) {
                        info!(
                            ?kind,
                            version = self.versions.of(kind),
                            "watching this API version"
                        );
                        self.anew.insert(kind);
                    }
                    for kind in self.versions.gone(&served) {
                        self.forget(kind, state);
                    }
                }
            }
        }
    }

    /// Nothing is left of a kind that is gone.
    fn forget(&mut self, kind: Kind, state: &State) {
        if state.observed().keys().any(|key| key.kind() == kind) {
            let none = self.catalogue.list(kind, Vec::new());
            self.list(Watched::Objects(kind), none, state);
        }
    }

    fn list(&mut self, kind: Watched, seen: Vec<Seen>, state: &State) {
        let count = seen.len();
        match self.book.list(kind, seen, state) {
            Listed::Taken => {
                self.observer.metrics.doubt(kind, 0);
                info!(?kind, count, "listed");
            }
            Listed::Doubted { missing, of } => {
                self.observer.metrics.doubt(kind, missing);
                self.anew.insert(kind);
                error!(
                    ?kind,
                    missing,
                    of,
                    "too many known objects are missing from a Kubernetes list; deleting nothing until a second list confirms it"
                );
            }
        }
    }

    /// The pods of a complete list stand where their nodes do by now: a node may have come, or moved, while the list was read. Those of a node that is not
    /// known yet stay where they were.
    fn place(&mut self, seen: &mut [Seen], state: &State) {
        let known = self.localities.lock();
        let known = known.unwrap_or_else(PoisonError::into_inner);
        self.places.clear();
        for one in seen {
            let Seen::Pod(pod) = one else { continue };
            let before = state.mesh().instances().get(&pod.name);
            let before = before.map(|entry| &entry.instance);
            let before = before.filter(|before| before.node == pod.node);
            let locality = known.get(&pod.node);
            let locality = locality.or(before.map(|before| &before.locality));
            pod.locality = locality.cloned().unwrap_or_default();
            self.places.insert(pod.name.clone(), pod.node.clone());
        }
    }

    /// The pods on a node stand where it stands.
    fn move_node(&mut self, node: &str, locality: &str, state: &State) {
        let here = self.places.iter().filter(|(_, at)| at.as_str() == node);
        for name in here.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            if let Some(mut pod) = self.book.pod(&name, state)
                && pod.locality != locality
            {
                pod.locality = locality.to_owned();
                self.book.saw(Seen::Pod(Box::new(pod)));
            }
        }
    }

    /// Proposes until nothing differs from what is agreed on, or something fails: what the watches say meanwhile may be the remedy. Answers whether anything
    /// was agreed on.
    async fn agree(&mut self, states: &mut watch::Receiver<Arc<State>>) -> bool {
        let mut has_agreed = false;
        while self.again.is_none() {
            let state = states.borrow().clone();
            let observe = self.book.observation(self.term, &state);
            if observe.is_empty() {
                break;
            }
            match self.observer.propose(observe.clone()).await {
                Ok(applied) => {
                    has_agreed = true;
                    self.book.agreed(&observe);
                    if applied.skipped as usize == observe.len() {
                        self.book.skipped(&observe);
                    }
                    // The next difference is one from what it has become.
                    let here = states.wait_for(|state| state.mesh().index() >= applied.index);
                    if here.await.is_err() {
                        break;
                    }
                }
                Err(failure) => {
                    warn!(term = self.term, %failure, "cannot commit changes from Kubernetes; retrying");
                    self.again = Some(Instant::now() + RETRY);
                }
            }
        }
        has_agreed
    }
}

/// What is agreed on by now, and no longer borrowed: while it is, no entry can be applied, and soon all of Raft waits. A list that takes long would cost an
/// election, and the next leader begins with the same list.
fn agreed_on(states: &watch::Receiver<Arc<State>>) -> Arc<State> {
    states.borrow().clone()
}

/// Waits for a time; for ever where there is none.
async fn reached(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures_util::future::BoxFuture;
    use futures_util::{FutureExt, StreamExt, stream};
    use http::StatusCode;
    use serde_json::json;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;
    use xds_api::maille::v1::Proxy;

    use super::*;
    use crate::consensus::alone::Alone;
    use crate::consensus::{Agreement, AgreementError};
    use crate::k8s::stub;
    use crate::model::tests::observe::{observed, pod, source};
    use crate::model::{Instance, ObjectKey, ObservedObject};

    struct Nobody;

    impl Acknowledgements for Nobody {
        fn all(&self) -> BoxFuture<'_, Vec<Proxy>> {
            Box::pin(async { Vec::new() })
        }
    }

    /// Such a cluster's observer, which is asked nothing of Kubernetes.
    fn observer(log: &Arc<Alone>) -> Observer {
        observer_of(stub::client(|path, _| unreachable!("{path}")), log)
    }

    fn observer_of(client: Client, log: &Arc<Alone>) -> Observer {
        let metrics = ObserverMetrics::default();
        Observer::new(client, log.clone(), Arc::new(Nobody), "c1", metrics)
    }

    /// One look at what is to be agreed on. It ends, whatever comes of it: the watches are read next.
    async fn agree(turn: &mut Turn<'_>, log: &Alone) {
        let mut states = log.state();
        let ends = tokio::time::timeout(Duration::from_secs(10), turn.agree(&mut states));
        ends.await.unwrap();
    }

    #[tokio::test]
    async fn a_first_change_is_agreed_on_at_once() {
        let log = Alone::new();
        let observer = observer(&log);
        let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
        let seen = vec![Sight::Saw(Seen::Namespace("shop".to_owned()))];
        let says = stream::iter([seen]).chain(stream::pending());
        let mut watches = Watches::default();
        watches.insert(Watched::Namespaces, says.boxed());
        let mut states = log.state();
        let following = turn.follow(watches, &mut states, std::future::pending());
        let mut following = std::pin::pin!(following);
        // No timer can end between these: the runtime has no turn.
        for _ in 0..5 {
            assert!(futures_util::poll!(&mut following).is_pending());
        }
        assert!(log.now().mesh().is_of_kubernetes("shop"));
    }

    #[tokio::test]
    async fn changes_that_a_connection_hands_over_one_by_one_are_agreed_on_together() {
        const CHANGES: usize = 1_000;
        let log = Alone::new();
        let observer = observer(&log);
        let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
        let (connection, watch) = mpsc::channel(1);
        let mut watches = Watches::default();
        watches.insert(Watched::Namespaces, ReceiverStream::new(watch).boxed());
        let (mut states, mut agreed) = (log.state(), log.state());
        let changing = async {
            for number in 0..CHANGES {
                let seen = Sight::Saw(Seen::Namespace(format!("shop-{number}")));
                connection.send(vec![seen]).await.unwrap();
            }
            let all = agreed.wait_for(|state| state.mesh().kubernetes().len() == CHANGES);
            all.await.unwrap();
        };
        tokio::select! {
            _ = turn.follow(watches, &mut states, std::future::pending()) => panic!("it observes no longer"),
            known = tokio::time::timeout(Duration::from_secs(60), changing) => known.unwrap(),
        }
        let entries = usize::try_from(observer.metrics.observations.get()).unwrap();
        assert!(entries < CHANGES / 4, "{entries} entries of the log");
    }

    #[tokio::test]
    async fn a_list_that_takes_long_holds_up_no_write() {
        let log = Alone::new();
        let observer = observer(&log);
        let localities = Localities::default();
        let (written, heard) = std::sync::mpsc::channel();
        let limit = Duration::from_secs(10);
        std::thread::scope(|scope| {
            // Without it no list of pods can be taken.
            let held = localities.lock().unwrap();
            scope.spawn(|| {
                let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
                turn.localities = Arc::clone(&localities);
                let kinds = [Watched::Slices, Watched::Pods];
                let lists = kinds.map(|kind| Sight::List(kind, Vec::new()));
                let says = stream::iter([Vec::from(lists)]).chain(stream::pending());
                let mut watches = Watches::default();
                watches.insert(Watched::Pods, says.boxed());
                let mut states = log.state();
                let following = turn.follow(watches, &mut states, std::future::pending());
                assert!(following.now_or_never().is_none());
            });
            // The list before it is told as soon as it is taken.
            let kind = Watched::Slices.name();
            let begun = Instant::now();
            while observer.metrics.doubted.get(&Labels { kind }).is_none() {
                assert!(begun.elapsed() < limit, "no list is taken");
                std::thread::yield_now();
            }
            scope.spawn(|| {
                log.write(Command::Tick);
                written.send(()).unwrap();
            });
            let in_time = heard.recv_timeout(limit);
            drop(held);
            in_time.expect("the write waits for the list");
        });
    }

    #[tokio::test]
    async fn an_outage_is_waited_out_while_the_watches_are_read() {
        let log = Alone::new();
        let observer = observer(&log);
        let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
        turn.book.saw(Seen::Namespace("shop".to_owned()));
        let is_known = || log.now().mesh().is_of_kubernetes("shop");
        log.refuse(Some(AgreementError::Unavailable("no majority".to_owned())));
        agree(&mut turn, &log).await;
        log.refuse(None);
        // Not before the pause is over.
        agree(&mut turn, &log).await;
        assert!(!is_known());
        assert!(turn.again.take().is_some());
        agree(&mut turn, &log).await;
        assert!(is_known());
    }

    #[tokio::test]
    async fn a_service_that_may_be_another_and_is_skipped_holds_up_nothing() {
        let log = Alone::new();
        let observer = observer(&log);
        let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
        turn.book.saw(Seen::Namespace("shop".to_owned()));
        let newer = observed("web", "10.96.0.1", source("web", 2));
        turn.book.saw(Seen::Object(newer));
        agree(&mut turn, &log).await;
        assert_eq!(log.now().mesh().services().len(), 1);
        let older = observed("web", "10.96.0.2", source("web", 1));
        turn.book.saw(Seen::Auto(Box::new([older.clone(), older])));
        agree(&mut turn, &log).await;
        assert!(turn.book.is_empty());
    }

    #[tokio::test]
    async fn routes_that_went_with_their_kind_while_nobody_watched_go_once_that_is_sure() {
        let log = Alone::new();
        let key = ObjectKey::new(Kind::HttpRoute, Name::new("shop", "web"));
        let json = r#"{"apiVersion":"gateway.networking.k8s.io/v1","kind":"HTTPRoute","metadata":{"name":"web","namespace":"shop"},"spec":{"parentRefs":[{"kind":"Service","name":"web"}],"rules":[]}}"#;
        let route = ObservedObject {
            key: key.clone(),
            json: json.to_owned(),
            source: source("r1", 1),
        };
        log.write(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            objects: vec![route],
            ..Observe::default()
        }));
        let observer = observer(&log);
        let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
        let mut looks = 0;
        while log.now().mesh().stored(&key).is_some() {
            assert!(looks < 100, "it stays for ever");
            turn.take(vec![Sight::Served(BTreeMap::new())], &log.now());
            agree(&mut turn, &log).await;
            looks += 1;
        }
        assert!(looks > 1, "{looks}");
    }

    #[tokio::test]
    async fn listed_pods_stand_where_their_nodes_do_however_the_lists_overlap() {
        let log = Alone::new();
        let observer = observer(&log);
        let mut turn = Turn::new(&observer, 1, "mesh.local".to_owned());
        turn.book.saw(Seen::Namespace("shop".to_owned()));
        // It went while nobody watched.
        let (gone, here) = (Name::new("shop", "web-0"), Name::new("shop", "web-1"));
        turn.places.insert(gone, "n1".to_owned());
        // The node is known at the list's end, has moved by then, and is not known yet.
        for (node, expected) in [
            (Some("eu/a"), "eu/a"),
            (Some("eu/b"), "eu/b"),
            (None, "eu/b"),
        ] {
            let node = node.map(|at| ("n1".to_owned(), at.to_owned()));
            *turn.localities.lock().unwrap() = node.into_iter().collect();
            let read = Instance {
                node: "n1".to_owned(),
                locality: String::new(),
                ..pod("web-1", source("p1", 1))
            };
            let list = Sight::List(Watched::Pods, vec![Seen::Pod(Box::new(read))]);
            turn.take(vec![list], &log.now());
            agree(&mut turn, &log).await;
            let now = log.now();
            let locality = &now.mesh().instances().get(&here).unwrap().instance.locality;
            assert_eq!(locality, expected);
            assert!(turn.places.keys().eq([&here]));
        }
    }

    #[tokio::test]
    async fn what_kubernetes_has_after_a_restore_holds_though_its_versions_are_lower() {
        let log = Alone::new();
        log.write(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            objects: vec![observed("web", "10.96.0.1", source("web", 900))],
            ..Observe::default()
        }));
        let client = stub::silent_client(|path, _| {
            let (kind, item) = match path {
                "/api/v1/namespaces" => ("NamespaceList", json!({"metadata": {"name": "shop"}})),
                "/api/v1/services" => {
                    let service = json!({
                        "metadata": {"namespace": "shop", "name": "web", "uid": "web", "resourceVersion": "400"},
                        "spec": {"clusterIPs": ["10.96.0.2"], "selector": {"app": "web"}, "ports": [{"port": 80}]},
                    });
                    ("ServiceList", service)
                }
                _ if path.ends_with("?watch") => return None,
                _ => return Some((StatusCode::NOT_FOUND, json!({}))),
            };
            let list = json!({
                "apiVersion": "v1", "kind": kind, "metadata": {"resourceVersion": "500"}, "items": [item],
            });
            Some((StatusCode::OK, list))
        });
        let observer = observer_of(client, &log);
        let key = ObjectKey::new(Kind::Service, Name::new("shop", "web"));
        let mut states = log.state();
        let moved = states.wait_for(|state| {
            let stored = state.mesh().stored(&key);
            stored.is_some_and(|stored| stored.json.contains("10.96.0.2"))
        });
        tokio::select! {
            () = observer.lead(1) => panic!("it observes no longer"),
            seen = tokio::time::timeout(Duration::from_secs(30), moved) => drop(seen.unwrap().unwrap()),
        }
    }

    #[test]
    fn a_good_list_of_one_kind_says_nothing_of_another_that_is_doubted() {
        let metrics = ObserverMetrics::default();
        metrics.doubt(Watched::Pods, 20);
        metrics.doubt(Watched::Objects(Kind::Service), 0);
        let doubted = |kind| metrics.doubted.get_or_create(&Labels { kind }).get();
        assert_eq!((doubted("pods"), doubted("services")), (20, 0));
    }
}
