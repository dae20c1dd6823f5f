//! The client against a fake control plane: what it asks, what becomes usable when, what a restart keeps.
#![allow(clippy::unwrap_used)]

mod messages;

pub(crate) use messages::*;

use super::client::ANSWER_LIMIT;
use super::persist::SAVE_DELAY;
use super::{Answer, Settings, Workload, Xds, start};
use crate::control_plane::Controllers;
use crate::fakes::{Authority, Controller, TRUST_DOMAIN, eventually, front, front_on, spiffe};
use crate::identity::{self, Identity, Stored};
use crate::snapshot::{Directory, Resolution, Snapshot};
use crate::supervise::{Tasks, tasks};
use crate::testing::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Level;
use xds_api::delta::Verdict;
use xds_api::maille::v1::Upstream;
use xds_api::testing::FakeServer;
use xds_api::type_url::TypeUrl;

const OUT: &str = "out/240.0.0.1:80";
const PORT: &str = "shop/api:80";

/// A control plane, a certificate and a data directory that outlive proxies.
pub(crate) struct World {
    pub(crate) server: FakeServer,
    front: Controller,
    authority: Authority,
    directory: tempfile::TempDir,
}

/// One life of a proxy.
pub(crate) struct Life {
    pub(crate) xds: Xds,
    pub(crate) identity: Identity,
    tasks: Tasks,
}

impl World {
    pub(crate) async fn new() -> Self {
        let authority = Authority::new();
        let directory = tempfile::tempdir().unwrap();
        let credentials = authority.credentials(&spiffe("shop", "web"));
        Stored::new(directory.path()).save(&credentials).unwrap();
        let server = FakeServer::start().await.unwrap();
        let front = front(authority.controller(), server.address()).await;
        let world = Self {
            server,
            front,
            authority,
            directory,
        };
        let inbound = inbound(&spiffe("shop", "web"), Vec::new());
        world.server.set("in/shop/web-1", &inbound);
        world
    }

    /// A service whose closure is complete.
    pub(crate) fn service(&self) {
        self.server.set(PORT, &cluster(PORT));
        self.server.set(PORT, &endpoints(PORT, &["10.0.0.1:8080"]));
        self.server.set(OUT, &http_listener(OUT, PORT));
        self.server.set(PORT, &routes(PORT, PORT));
    }

    fn controllers(&self) -> Controllers {
        Controllers::new(vec![self.front.host_port()])
    }

    fn identity(&self, snapshots: watch::Receiver<Arc<Snapshot>>, tasks: &Tasks) -> Identity {
        let settings = identity::Settings {
            controllers: self.controllers(),
            joining: crate::identity::Joining::Once(None),
            trust_domain: Some(TRUST_DOMAIN.into()),
            namespace: "shop".into(),
            service_account: None,
            workload: "shop/web-1".into(),
            directory: self.directory.path().to_owned(),
        };
        identity::start(settings, snapshots, tasks).unwrap()
    }

    pub(crate) fn start(&self) -> Life {
        self.start_as(|snapshots, tasks| self.identity(snapshots, tasks))
    }

    /// The same with an identity that a test makes.
    fn start_as(
        &self,
        identity: impl FnOnce(watch::Receiver<Arc<Snapshot>>, &Tasks) -> Identity,
    ) -> Life {
        let (tasks, _) = tasks();
        let (publish, snapshots) = watch::channel(Arc::new(Snapshot::default()));
        let settings = Settings {
            controllers: self.controllers(),
            workload: Workload {
                namespace: "shop".into(),
                name: "web-1".into(),
                locality: "eu/a".into(),
            },
            directory: self.directory.path().to_owned(),
        };
        let identity = identity(snapshots, &tasks);
        let xds = start(settings, identity.clone(), publish, &tasks);
        Life {
            xds,
            identity,
            tasks,
        }
    }

    /// Waits until what is on disk has this many bytes or more than it had, and is quiet.
    async fn stored(&self, index: u64) {
        let disk = super::disk::Disk::new(self.directory.path());
        let loaded = || {
            let saved = disk.load(&spiffe("shop", "web"), 0).ok()??;
            (saved.version.index >= index).then_some(())
        };
        eventually("the configuration on disk", loaded).await;
    }

    fn refusal(&self) -> Option<String> {
        let verdicts = self.server.verdicts();
        let refusal = |(_, verdict): &(TypeUrl, Verdict)| match verdict {
            Verdict::Rejected(text) => Some(text.clone()),
            Verdict::Accepted => None,
        };
        verdicts.borrow().iter().find_map(refusal)
    }
}

impl Life {
    /// Calls the world's service, so that all of it is known.
    pub(crate) async fn call(&self) {
        assert!(matches!(
            self.resolve(OUT, SOON).await,
            Resolution::Found(_)
        ));
        self.until("the policy", |now| now.inbound.is_some()).await;
    }

    /// Waits for a snapshot that passes.
    async fn until(&self, what: &str, passes: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let mut snapshots = self.xds.snapshots().clone();
        let found = snapshots.wait_for(|snapshot| passes(snapshot));
        let found = tokio::time::timeout(Duration::from_secs(10), found).await;
        let found = found.unwrap_or_else(|_| panic!("{what}: not in ten seconds"));
        Arc::clone(&found.unwrap())
    }

    async fn resolve(&self, name: &str, limit: Duration) -> Resolution {
        self.xds.resolve(name, Instant::now() + limit).await
    }
}

const SOON: Duration = Duration::from_secs(10);
pub(crate) const MOMENT: Duration = Duration::from_millis(100);

#[tokio::test]
async fn nothing_is_known_before_the_first_answer_and_then_the_inbound_policy_is() {
    let world = World::new().await;
    let life = world.start();
    assert!(life.xds.current().inbound.is_none());
    let snapshot = life.until("the policy", |now| now.inbound.is_some()).await;
    let version = world.server.version();
    assert_eq!(
        (snapshot.incarnation, snapshot.index),
        (version.incarnation, version.index)
    );
    let first = &world.server.requests()[0];
    assert_eq!(first.type_url, TypeUrl::Listener.as_str());
    let node = first.node.as_ref().unwrap();
    assert_eq!(
        (node.id.as_str(), node.cluster.as_str()),
        ("shop/web-1", "web")
    );
}

#[tokio::test]
async fn without_a_certificate_there_is_nobody_to_ask() {
    let world = World::new().await;
    let (_none, credentials) = watch::channel(None);
    let life = world.start_as(|_, _| Identity::for_test(credentials));
    assert!(life.xds.shared.names.lost_since().is_some());
}

#[tokio::test]
async fn a_name_is_found_with_all_that_it_reaches() {
    let world = World::new().await;
    world.service();
    let life = world.start();
    let Resolution::Found(listener) = life.resolve(OUT, SOON).await else {
        panic!("not found");
    };
    assert_eq!(listener.routes.as_deref(), Some(PORT));
    let snapshot = life.xds.current();
    assert_eq!(snapshot.endpoints[PORT].endpoints.len(), 1);
    assert!(snapshot.clusters.contains_key(PORT) && snapshot.routes.contains_key(PORT));
}

#[tokio::test]
async fn a_missing_name_is_told_so_and_found_once_it_exists() {
    let world = World::new().await;
    let life = world.start();
    assert!(matches!(life.resolve(OUT, SOON).await, Resolution::Missing));
    assert!(matches!(
        life.resolve(OUT, MOMENT).await,
        Resolution::Missing
    ));
    world.service();
    life.until("the listener", |now| now.listeners.contains_key(OUT))
        .await;
    assert!(matches!(
        life.resolve(OUT, MOMENT).await,
        Resolution::Found(_)
    ));
}

#[tokio::test]
async fn a_listener_is_not_usable_before_its_closure_is_complete() {
    let world = World::new().await;
    world.server.set(PORT, &cluster(PORT));
    world.server.set(OUT, &http_listener(OUT, PORT));
    world.server.set(PORT, &routes(PORT, PORT));
    let life = world.start();
    life.until("the cluster", |now| now.clusters.contains_key(PORT))
        .await;
    assert!(matches!(
        life.resolve(OUT, MOMENT).await,
        Resolution::Unavailable
    ));
    world.server.set(PORT, &endpoints(PORT, &["10.0.0.1:8080"]));
    assert!(matches!(
        life.resolve(OUT, SOON).await,
        Resolution::Found(_)
    ));
}

#[tokio::test]
async fn the_log_says_once_why_a_controller_is_not_reached() {
    let log = Log::new(Level::DEBUG);
    let world = World::new().await;
    world.service();
    let life = world.start();
    life.call().await;
    world.front.stop().await;
    let warnings = eventually("five tries", || {
        let text = log.text();
        let tries = text
            .lines()
            .filter(|line| line.contains("xDS stream to controller failed"));
        let tries: Vec<&str> = tries.collect();
        let warnings = tries.iter().filter(|line| line.contains(" WARN "));
        (tries.len() >= 5).then(|| warnings.count())
    });
    assert_eq!(
        warnings.await,
        2,
        "the stream's end, and then that there is none"
    );
}

#[tokio::test]
async fn a_listener_keeps_its_old_form_while_the_new_one_is_not_complete() {
    let world = World::new().await;
    world.service();
    let life = world.start();
    assert!(matches!(
        life.resolve(OUT, SOON).await,
        Resolution::Found(_)
    ));
    world.server.set(OUT, &http_listener(OUT, "shop/other:80"));
    let index = world.server.version().index;
    let snapshot = life.until("the change", |now| now.index >= index).await;
    assert_eq!(snapshot.listeners[OUT].routes.as_deref(), Some(PORT));
    world
        .server
        .set("shop/other:80", &routes("shop/other:80", PORT));
    let moved = |now: &Snapshot| now.listeners[OUT].routes.as_deref() == Some("shop/other:80");
    life.until("the new form", moved).await;
}

#[tokio::test]
async fn a_listener_stays_while_a_cluster_that_its_routes_name_is_made() {
    let world = World::new().await;
    let made = "shop/made:80";
    world.service();
    world.server.set(PORT, &routes(PORT, made));
    let life = world.start();
    life.call().await;
    world.server.set(made, &cluster(made));
    let snapshot = life.until("the cluster", |now| now.clusters.contains_key(made));
    assert!(snapshot.await.listeners.contains_key(OUT));
}

#[tokio::test]
async fn what_is_not_understood_is_refused_by_field_and_the_rest_is_taken() {
    let world = World::new().await;
    let mut bad = cluster("shop/bad:80");
    bad.connect_timeout = None;
    world.server.set("shop/bad:80", &bad);
    world.service();
    let life = world.start();
    life.until("the good one", |now| now.clusters.contains_key(PORT))
        .await;
    let refusal = eventually("a NACK", || world.refusal()).await;
    assert_eq!(refusal, "CDS \"shop/bad:80\": connect_timeout: is missing");
    assert!(!life.xds.current().clusters.contains_key("shop/bad:80"));
    let status = life.xds.status().borrow().clone();
    assert_eq!(status.last_refusal.as_deref(), Some(refusal.as_str()));
}

#[tokio::test]
async fn a_policy_for_somebody_else_is_refused() {
    let world = World::new().await;
    world.server.set(
        "in/shop/web-1",
        &inbound(&spiffe("shop", "api"), Vec::new()),
    );
    let life = world.start();
    let refusal = eventually("a NACK", || world.refusal()).await;
    assert!(refusal.contains("sa/api, but this proxy is"), "{refusal}");
    assert!(life.xds.current().inbound.is_none());
}

#[tokio::test]
async fn a_removed_policy_stays_in_force() {
    let world = World::new().await;
    let life = world.start();
    life.until("the policy", |now| now.inbound.is_some()).await;
    world.server.remove(TypeUrl::Listener, "in/shop/web-1");
    let index = world.server.version().index;
    let snapshot = life.until("the removal", |now| now.index >= index).await;
    assert!(snapshot.inbound.is_some());
}

#[tokio::test]
async fn explicit_upstreams_are_asked_for_before_anybody_calls_them() {
    let world = World::new().await;
    let name = "out/api.shop:80";
    world.service();
    world.server.set(name, &tcp_listener(name, PORT));
    let upstream = Upstream {
        listen: "127.0.0.1:9001".into(),
        namespace: "shop".into(),
        service: "api".into(),
        port: 80,
    };
    let policy = inbound(&spiffe("shop", "web"), vec![upstream]);
    world.server.set("in/shop/web-1", &policy);
    let life = world.start();
    life.until("the upstream", |now| now.listeners.contains_key(name))
        .await;
}

#[tokio::test]
async fn explicit_listeners_are_acknowledged_once_they_are_open() {
    let world = World::new().await;
    let life = world.start();
    let worker = life.xds.upstreams().worker();
    let first = life.until("the policy", |now| now.inbound.is_some()).await;
    worker.tell(first.inbound.as_ref(), &[]);
    let upstream = Upstream {
        listen: "127.0.0.1:9001".into(),
        namespace: "shop".into(),
        service: "api".into(),
        port: 80,
    };
    let policy = inbound(&spiffe("shop", "web"), vec![upstream]);
    world.server.set("in/shop/web-1", &policy);
    let is_told = |now: &Snapshot| {
        let inbound = now.inbound.as_ref();
        inbound.is_some_and(|inbound| !inbound.upstreams.is_empty())
    };
    let told = life.until("the upstream", is_told).await.inbound.clone();
    worker.tell(told.as_ref(), &["somebody else is there".into()]);
    let refusal = eventually("a NACK", || world.refusal()).await;
    assert_eq!(refusal, "somebody else is there");

    worker.tell(told.as_ref(), &[]);
    let is_again = |now: &Snapshot| {
        let (now, told) = (now.inbound.as_ref(), told.as_ref());
        now.map(Arc::as_ptr) != told.map(Arc::as_ptr)
    };
    let again = life.until("the same again", is_again).await;
    let accepted = || {
        let verdicts = world.server.verdicts();
        let accepted = (TypeUrl::Listener, Verdict::Accepted);
        let verdicts = verdicts.borrow();
        verdicts.iter().filter(|one| **one == accepted).count()
    };
    let before = accepted();
    worker.tell(again.inbound.as_ref(), &[]);
    eventually("an ACK", || (accepted() > before).then_some(())).await;
}

#[tokio::test]
async fn a_host_is_found_for_dns() {
    let world = World::new().await;
    world.server.set("host/api.shop", &host(&["240.0.0.1"]));
    let life = world.start();
    let Answer::Found(host) = life.xds.host("api.shop", Instant::now() + SOON).await else {
        panic!("not found");
    };
    assert_eq!(host.ttl_seconds, 7);
    let missing = life.xds.host("db.shop", Instant::now() + SOON).await;
    assert_eq!(missing, Answer::Missing);
}

#[tokio::test]
async fn a_restart_without_controllers_serves_and_a_reconnect_sends_nothing_again() {
    let mut world = World::new().await;
    world.service();
    let life = world.start();
    assert!(matches!(
        life.resolve(OUT, SOON).await,
        Resolution::Found(_)
    ));
    world.stored(world.server.version().index).await;
    life.tasks.stop().await;
    let front_address = world.front.address;
    let dead = "127.0.0.1:1".parse().unwrap();
    world.front = front(world.authority.controller(), dead).await;

    let life = world.start();
    assert!(life.xds.current().inbound.is_some());
    assert!(matches!(
        life.resolve(OUT, MOMENT).await,
        Resolution::Found(_)
    ));
    assert!(matches!(
        life.resolve("out/240.9.9.9:80", MOMENT).await,
        Resolution::Unavailable
    ));
    life.tasks.stop().await;

    assert_ne!(front_address, world.front.address);
    world.front = front(world.authority.controller(), world.server.address()).await;
    let before = world.server.requests().len();
    let life = world.start();
    let connected = || life.xds.status().borrow().controller.clone();
    eventually("a stream", connected).await;
    let requests = eventually("all types", || {
        let requests = world.server.requests().split_off(before);
        (requests.len() >= 4).then_some(requests)
    });
    let requests = requests.await;
    let held = requests
        .iter()
        .map(|request| request.initial_resource_versions.len());
    assert_eq!(held.sum::<usize>(), 5, "{requests:?}");
    let metadata = requests[0]
        .node
        .as_ref()
        .unwrap()
        .metadata
        .as_ref()
        .unwrap();
    assert!(metadata.fields.contains_key("incarnation"));
}

#[tokio::test]
async fn what_is_stored_holds_as_long_as_a_certificate_that_came_between_two_streams() {
    let world = World::new().await;
    let id = spiffe("shop", "web");
    let mut first = Arc::into_inner(world.authority.credentials(&id)).unwrap();
    let end = identity::now() + 3_600;
    first.not_after = end;
    let (renew, credentials) = watch::channel(Some(Arc::new(first)));
    let life = world.start_as(|_, _| Identity::for_test(credentials));
    life.until("the policy", |now| now.inbound.is_some()).await;
    world.stored(1).await;

    world.front.stop().await;
    let alone = || life.xds.status().borrow().controller.is_none();
    eventually("the end of the stream", || alone().then_some(())).await;
    renew.send_replace(Some(world.authority.credentials(&id)));
    let disk = super::disk::Disk::new(world.directory.path());
    eventually("what holds longer", || disk.load(&id, end).ok()?).await;
}

#[tokio::test]
async fn a_configuration_that_the_disk_has_refused_is_stored_once_there_is_room() {
    let world = World::new().await;
    // Where the file is written before it is put in place.
    let obstacle = world.directory.path().join("configuration.new");
    std::fs::create_dir(&obstacle).unwrap();
    let life = world.start();
    life.until("the policy", |now| now.inbound.is_some()).await;
    world.front.stop().await;
    // At the end of each stream it is stored at the latest, and before the next is tried.
    let failure = || life.xds.status().borrow().last_error.clone();
    let tried = || failure().filter(|error| error.contains("cannot connect"));
    eventually("another try", tried).await;
    std::fs::remove_dir(&obstacle).unwrap();
    let disk = super::disk::Disk::new(world.directory.path());
    let stored = || disk.load(&spiffe("shop", "web"), 0).ok()?;
    eventually("the configuration on disk", stored).await;
}

#[tokio::test]
async fn a_disk_that_stands_still_keeps_nothing_back() {
    let world = World::new().await;
    // Whoever opens it to write waits for a reader.
    let obstacle = world.directory.path().join("configuration.new");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mkfifoat(rustix::fs::CWD, obstacle.as_path(), mode).unwrap();
    world.service();
    let life = world.start();
    life.call().await;
    let mut snapshots = life.xds.snapshots().clone();
    let changes = async {
        // The service is at the first one: what is set as it was is not sent.
        let (began, mut number) = (Instant::now(), 1_u8);
        while began.elapsed() < 2 * SAVE_DELAY {
            number = number.wrapping_add(1);
            let address = format!("10.0.0.{number}:8080");
            world
                .server
                .set(PORT, &endpoints(PORT, &[address.as_str()]));
            let index = world.server.version().index;
            let told = snapshots.wait_for(|now| now.index >= index);
            told.await.unwrap();
        }
    };
    let told = tokio::time::timeout(SOON, changes).await;
    // Lets go of whoever waits: the test would never end.
    let mut reader = std::fs::File::options();
    reader.read(true).write(true).open(&obstacle).unwrap();
    std::fs::remove_file(&obstacle).unwrap();
    assert!(told.is_ok(), "what was told waited for the disk");
}

#[tokio::test]
async fn a_damaged_configuration_is_not_used() {
    let world = World::new().await;
    let life = world.start();
    life.until("the policy", |now| now.inbound.is_some()).await;
    world.stored(1).await;
    life.tasks.stop().await;
    let path = world.directory.path().join("configuration");
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    drop(world.server);
    let (publish, snapshots) = watch::channel(Arc::new(Snapshot::default()));
    let (tasks, _) = tasks();
    let settings = Settings {
        controllers: Controllers::new(vec!["127.0.0.1:1".parse().unwrap()]),
        workload: Workload {
            namespace: "shop".into(),
            name: "web-1".into(),
            locality: String::new(),
        },
        directory: world.directory.path().to_owned(),
    };
    let identity = identity::start(
        identity::Settings {
            controllers: settings.controllers.clone(),
            joining: crate::identity::Joining::Once(None),
            trust_domain: None,
            namespace: "shop".into(),
            service_account: None,
            workload: "shop/web-1".into(),
            directory: world.directory.path().to_owned(),
        },
        snapshots,
        &tasks,
    );
    let xds = start(settings, identity.unwrap(), publish, &tasks);
    assert!(xds.current().inbound.is_none());
}

#[tokio::test]
async fn a_controller_that_is_behind_is_not_listened_to() {
    let world = World::new().await;
    let life = world.start();
    life.until("the policy", |now| now.inbound.is_some()).await;
    let seen = life.xds.current().index;
    let address = world.front.stop().await;
    // The same incarnation at index 1, with nothing in it.
    let behind = FakeServer::start().await.unwrap();
    let tls = world.authority.controller();
    let _front = front_on(address, tls, behind.address()).await;
    let refused = || {
        let error = life.xds.status().borrow().last_error.clone()?;
        error.contains("behind").then_some(error)
    };
    let error = eventually("a refusal", refused).await;
    assert!(error.contains("1.1, behind version 1.2"), "{error}");
    assert_eq!(life.xds.current().index, seen);
    assert!(life.xds.current().inbound.is_some());
}

#[tokio::test]
async fn a_controller_that_is_cut_off_serves_and_does_not_count_as_heard() {
    let world = World::new().await;
    world.service();
    world.server.cut_off(Some("c3 is cut off"));
    let life = world.start();
    life.call().await;
    let told = || life.xds.status().borrow().cut_off.clone();
    assert_eq!(eventually("its words", told).await, "c3 is cut off");
    assert_eq!(life.xds.heard_at(), 0);
    world.server.cut_off(None);
    world.server.set(PORT, &endpoints(PORT, &["10.0.0.2:8080"]));
    eventually("a response as ever", || told().is_none().then_some(())).await;
    assert!(life.xds.heard_at() > 0);
}

#[tokio::test]
async fn a_controller_that_does_not_answer_a_question_is_left_for_another() {
    let world = World::new().await;
    world.service();
    let life = world.start();
    life.call().await;
    world.front.hush();
    world.server.set(PORT, &endpoints(PORT, &["10.0.0.2:8080"]));
    life.xds.doubt(OUT);
    life.xds.settled(OUT, Instant::now() + SOON).await;
    let snapshot = life.xds.current();
    let address = snapshot.endpoints[PORT].endpoints[0].address;
    assert_eq!(address.to_string(), "10.0.0.2:8080");
}

/// Doubts the world's service, and sees that the answer, whatever it is, keeps the controller.
async fn keeps_its_controller(life: &Life) {
    life.xds.doubt(OUT);
    life.xds.settled(OUT, Instant::now() + SOON).await;
    let mut status = life.xds.status();
    let left = status.wait_for(|status| status.controller.is_none());
    let left = tokio::time::timeout(ANSWER_LIMIT + MOMENT, left).await;
    assert!(left.is_err(), "{:?}", left.unwrap().unwrap().last_error);
}

#[tokio::test]
async fn a_controller_that_answers_a_question_is_kept() {
    let world = World::new().await;
    world.service();
    let life = world.start();
    life.call().await;
    keeps_its_controller(&life).await;
}

#[tokio::test]
async fn a_controller_whose_answer_is_refused_is_kept() {
    let world = World::new().await;
    world.service();
    let life = world.start();
    life.call().await;
    let mut bad = http_listener(OUT, PORT);
    bad.filter_chains.clear();
    world.server.set(OUT, &bad);
    eventually("a NACK", || world.refusal()).await;
    keeps_its_controller(&life).await;
}

#[tokio::test]
async fn another_incarnation_is_followed_from_its_beginning() {
    let world = World::new().await;
    let life = world.start();
    life.until("the policy", |now| now.inbound.is_some()).await;
    world.server.restore();
    world.service();
    let address = world.front.stop().await;
    let tls = world.authority.controller();
    let _front = front_on(address, tls, world.server.address()).await;
    let version = world.server.version();
    let snapshot = life.until("the new life", |now| now.incarnation == version.incarnation);
    assert!(snapshot.await.inbound.is_some());
    assert!(matches!(
        life.resolve(OUT, SOON).await,
        Resolution::Found(_)
    ));
}

#[test]
fn a_workload_with_a_new_name_does_not_keep_the_policy_of_the_old_one() {
    use super::disk::Disk;
    use super::state::State;
    let directory = tempfile::tempdir().unwrap();
    let golden = include_bytes!("golden/configuration.v1");
    std::fs::write(directory.path().join("configuration"), golden).unwrap();
    let identity = spiffe("shop", "web");
    let saved = Disk::new(directory.path()).load(&identity, 1_000);
    let saved = saved.unwrap().unwrap();
    let renamed = "in/shop/web-2".into();
    let mut state = State::new(identity.into(), renamed, "roots/x".into());
    state.restore(saved.version, saved.resources);
    let snapshot = state.snapshot();
    assert!(snapshot.inbound.is_none() && snapshot.listeners.contains_key(OUT));
}

/// A file that version 1 wrote. It must be readable for as long as version 1 is.
#[test]
fn the_stored_configuration_of_a_released_version_can_be_read() {
    use super::disk::{Disk, Owner};
    use super::state::State;
    let golden = include_bytes!("golden/configuration.v1");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("configuration");
    std::fs::write(&path, golden).unwrap();
    let disk = Disk::new(directory.path());
    let identity: Arc<str> = spiffe("shop", "web").into();
    let saved = disk.load(&identity, 1_000).unwrap().unwrap();
    assert_eq!(saved.version.to_string(), "1.6");
    let mut state = State::new(identity.clone(), "in/shop/web-1".into(), "roots/x".into());
    state.restore(saved.version, saved.resources);
    let snapshot = state.snapshot();
    assert!(snapshot.inbound.is_some() && snapshot.listeners.contains_key(OUT));
    let not_after = 2_000;
    let owner = Owner {
        identity,
        not_after,
    };
    disk.store(&Disk::encode(&owner, saved.version, state.held()))
        .unwrap();
    let written = std::fs::read(&path).unwrap();
    assert_eq!(written, golden, "the format changed; give it a new version");
    assert!(
        disk.load(&spiffe("shop", "web"), 2_000).is_err(),
        "it ends with its certificate"
    );
    assert!(
        disk.load(&spiffe("shop", "api"), 1_000).is_err(),
        "it is somebody else's"
    );
}
