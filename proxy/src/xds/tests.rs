//! Tests of the xDS client against a fake control plane: subscriptions, warming and restarts.
#![allow(clippy::unwrap_used)]

pub(crate) use proxy_rules::testing::*;

use super::client::RESPONSE_TIMEOUT;
use super::persist::{POLICY_SAVE_TIMEOUT, SAVE_DELAY};
use super::{WorkloadInfo, XdsHandle, XdsLookup, XdsSettings, start};
use proxy_control::controllers::Controllers;
use proxy_control::identity;
use proxy_control::identity::{Identity, IdentityStore};
use proxy_control::testing::{FakeController, TestCa, tls_front, tls_front_on};
use proxy_core::testing::LogCapture;
use proxy_core::testing::eventually;
use proxy_core::util::supervise::{Tasks, tasks};
use proxy_rules::snapshot::{DestinationResolver, InboundStatus, Resolution, Snapshot};
use proxy_rules::testing::{TRUST_DOMAIN, spiffe};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Level;
use xds_api::delta::AckResult;
use xds_api::maille::v1::Upstream;
use xds_api::testing::FakeServer;
use xds_api::type_url::TypeUrl;

const OUT: &str = "out/240.0.0.1:80";
const PORT: &str = "shop/api:80";

/// A control plane, a certificate and a data directory that survive proxy restarts.
pub(crate) struct Fixture {
    pub(crate) server: FakeServer,
    front: FakeController,
    authority: TestCa,
    directory: tempfile::TempDir,
    gateway: Option<String>,
}

/// One run of a proxy.
pub(crate) struct ProxyRun {
    pub(crate) xds: XdsHandle,
    pub(crate) identity: Identity,
    tasks: Tasks,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        let authority = TestCa::new();
        let directory = tempfile::tempdir().unwrap();
        let credentials = authority.credentials(&spiffe("shop", "web"));
        IdentityStore::new(directory.path())
            .save(&credentials)
            .unwrap();
        let server = FakeServer::start().await.unwrap();
        let front = tls_front(authority.controller(), server.address()).await;
        let fixture = Self {
            server,
            front,
            authority,
            directory,
            gateway: None,
        };
        let inbound = inbound(&spiffe("shop", "web"), Vec::new());
        fixture.server.set("in/shop/web-1", &inbound);
        fixture
    }

    /// Adds a service with all its dependencies.
    pub(crate) fn add_service(&self) {
        self.server.set(PORT, &cluster(PORT));
        self.server.set(PORT, &endpoints(PORT, &["10.0.0.1:8080"]));
        self.server.set(OUT, &http_listener(OUT, PORT));
        self.server.set(PORT, &routes(PORT, PORT));
    }

    fn controllers(&self) -> Controllers {
        Controllers::new(vec![self.front.host_port()])
    }

    fn identity(&self, snapshots: watch::Receiver<Arc<Snapshot>>, tasks: &Tasks) -> Identity {
        let settings = identity::IdentitySettings {
            controllers: self.controllers(),
            join_method: proxy_control::identity::JoinMethod::Token(None),
            trust_domain: Some(TRUST_DOMAIN.into()),
            namespace: "shop".into(),
            service_account: None,
            workload: "shop/web-1".into(),
            directory: self.directory.path().to_owned(),
            jwt_file: None,
        };
        identity::start(settings, snapshots, tasks).unwrap()
    }

    pub(crate) fn start(&self) -> ProxyRun {
        self.start_as(|snapshots, tasks| self.identity(snapshots, tasks))
    }

    /// Like `start`, with a custom identity.
    fn start_as(
        &self,
        identity: impl FnOnce(watch::Receiver<Arc<Snapshot>>, &Tasks) -> Identity,
    ) -> ProxyRun {
        let (tasks, _) = tasks();
        let (publish, snapshots) = watch::channel(Arc::new(Snapshot::default()));
        let settings = XdsSettings {
            controllers: self.controllers(),
            workload: WorkloadInfo {
                namespace: "shop".into(),
                name: "web-1".into(),
                locality: "eu/a".into(),
            },
            directory: self.directory.path().to_owned(),
            gateway: self.gateway.clone(),
            handover: Default::default(),
            redirection: watch::Sender::default().subscribe(),
            digest: None,
            key_backup: Default::default(),
        };
        let identity = identity(snapshots, &tasks);
        let xds = start(settings, identity.clone(), publish, &tasks);
        ProxyRun {
            xds,
            identity,
            tasks,
        }
    }

    /// Waits until the config on disk has reached `index`.
    async fn wait_stored(&self, index: u64) {
        let disk = super::disk::ConfigCache::new(self.directory.path());
        let loaded = || {
            let saved = disk.load(&spiffe("shop", "web"), 0).ok()??;
            (saved.version.index >= index).then_some(())
        };
        eventually("the configuration on disk", loaded).await;
    }

    fn first_nack(&self) -> Option<String> {
        let verdicts = self.server.acks();
        let nack = |(_, verdict): &(TypeUrl, AckResult)| match verdict {
            AckResult::Rejected(text) => Some(text.clone()),
            AckResult::Accepted => None,
        };
        verdicts.borrow().iter().find_map(nack)
    }
}

impl ProxyRun {
    /// Resolves the fixture's service, and waits for the inbound policy.
    pub(crate) async fn warm_up(&self) {
        assert!(matches!(
            self.resolve(OUT, LONG_TIMEOUT).await,
            Resolution::Found(_)
        ));
        self.until("the policy", |snapshot| snapshot.inbound.is_some())
            .await;
    }

    /// Waits for a snapshot that satisfies the predicate.
    async fn until(&self, what: &str, predicate: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let mut snapshots = self.xds.snapshots().clone();
        let found = snapshots.wait_for(|snapshot| predicate(snapshot));
        let found = tokio::time::timeout(Duration::from_secs(10), found).await;
        let found =
            found.unwrap_or_else(|_| panic!("timed out after ten seconds waiting for {what}"));
        Arc::clone(&found.unwrap())
    }

    async fn resolve(&self, name: &str, timeout: Duration) -> Resolution {
        self.xds.resolve(name, Instant::now() + timeout).await
    }
}

const LONG_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

#[tokio::test]
async fn the_inbound_policy_arrives_with_the_first_response() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    assert!(proxy.xds.current().inbound.is_none());
    let snapshot = proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    let version = fixture.server.version();
    assert_eq!(
        (snapshot.incarnation, snapshot.index),
        (version.incarnation, version.index)
    );
    let first = &fixture.server.requests()[0];
    assert_eq!(first.type_url, TypeUrl::Listener.as_str());
    let node = first.node.as_ref().unwrap();
    assert_eq!(
        (node.id.as_str(), node.cluster.as_str()),
        ("shop/web-1", "web")
    );
}

#[tokio::test]
async fn the_client_is_disconnected_without_a_certificate() {
    let fixture = Fixture::new().await;
    let (_none, credentials) = watch::channel(None);
    let proxy = fixture.start_as(|_, _| Identity::for_test(credentials));
    assert!(
        proxy
            .xds
            .shared
            .subscriptions
            .disconnected_since()
            .is_some()
    );
}

#[tokio::test]
async fn a_name_resolves_with_all_its_dependencies() {
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    let Resolution::Found(listener) = proxy.resolve(OUT, LONG_TIMEOUT).await else {
        panic!("not found");
    };
    assert_eq!(listener.routes.as_deref(), Some(PORT));
    let snapshot = proxy.xds.current();
    assert_eq!(snapshot.endpoints[PORT].endpoints.len(), 1);
    assert!(snapshot.clusters.contains_key(PORT) && snapshot.routes.contains_key(PORT));
}

#[tokio::test]
async fn a_missing_name_resolves_once_it_exists() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    assert!(matches!(
        proxy.resolve(OUT, LONG_TIMEOUT).await,
        Resolution::Missing
    ));
    assert!(matches!(
        proxy.resolve(OUT, SHORT_TIMEOUT).await,
        Resolution::Missing
    ));
    fixture.add_service();
    proxy
        .until("the listener", |snapshot| {
            snapshot.listeners.contains_key(OUT)
        })
        .await;
    assert!(matches!(
        proxy.resolve(OUT, SHORT_TIMEOUT).await,
        Resolution::Found(_)
    ));
}

#[tokio::test]
async fn a_listener_is_unusable_until_its_dependencies_arrive() {
    let fixture = Fixture::new().await;
    fixture.server.set(PORT, &cluster(PORT));
    fixture.server.set(OUT, &http_listener(OUT, PORT));
    fixture.server.set(PORT, &routes(PORT, PORT));
    let proxy = fixture.start();
    proxy
        .until("the cluster", |snapshot| {
            snapshot.clusters.contains_key(PORT)
        })
        .await;
    assert!(matches!(
        proxy.resolve(OUT, SHORT_TIMEOUT).await,
        Resolution::Unavailable
    ));
    fixture
        .server
        .set(PORT, &endpoints(PORT, &["10.0.0.1:8080"]));
    assert!(matches!(
        proxy.resolve(OUT, LONG_TIMEOUT).await,
        Resolution::Found(_)
    ));
}

#[tokio::test]
async fn an_unreachable_controller_is_logged_once() {
    let log = LogCapture::new(Level::DEBUG);
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    proxy.warm_up().await;
    fixture.front.stop().await;
    let warnings = eventually("five attempts", || {
        let text = log.text();
        let attempts = text
            .lines()
            .filter(|line| line.contains("xDS stream to controller failed"));
        let attempts: Vec<&str> = attempts.collect();
        let warnings = attempts.iter().filter(|line| line.contains(" WARN "));
        (attempts.len() >= 5).then(|| warnings.count())
    });
    assert_eq!(
        warnings.await,
        2,
        "one for the closed stream, one for the failed connections"
    );
}

#[tokio::test]
async fn a_listener_keeps_its_old_version_until_the_new_one_is_complete() {
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    assert!(matches!(
        proxy.resolve(OUT, LONG_TIMEOUT).await,
        Resolution::Found(_)
    ));
    fixture
        .server
        .set(OUT, &http_listener(OUT, "shop/other:80"));
    let index = fixture.server.version().index;
    let snapshot = proxy
        .until("the change", |snapshot| snapshot.index >= index)
        .await;
    assert_eq!(snapshot.listeners[OUT].routes.as_deref(), Some(PORT));
    fixture
        .server
        .set("shop/other:80", &routes("shop/other:80", PORT));
    let moved =
        |snapshot: &Snapshot| snapshot.listeners[OUT].routes.as_deref() == Some("shop/other:80");
    proxy.until("the new version", moved).await;
}

#[tokio::test]
async fn a_listener_stays_usable_while_its_cluster_is_created() {
    let fixture = Fixture::new().await;
    let new_cluster = "shop/made:80";
    fixture.add_service();
    fixture.server.set(PORT, &routes(PORT, new_cluster));
    let proxy = fixture.start();
    proxy.warm_up().await;
    fixture.server.set(new_cluster, &cluster(new_cluster));
    let snapshot = proxy.until("the cluster", |snapshot| {
        snapshot.clusters.contains_key(new_cluster)
    });
    assert!(snapshot.await.listeners.contains_key(OUT));
}

#[tokio::test]
async fn an_invalid_resource_is_rejected_and_the_rest_is_accepted() {
    let fixture = Fixture::new().await;
    let mut bad = cluster("shop/bad:80");
    bad.connect_timeout = None;
    fixture.server.set("shop/bad:80", &bad);
    fixture.add_service();
    let proxy = fixture.start();
    proxy
        .until("the valid cluster", |snapshot| {
            snapshot.clusters.contains_key(PORT)
        })
        .await;
    let nack = eventually("a NACK", || fixture.first_nack()).await;
    assert_eq!(nack, "CDS \"shop/bad:80\": connect_timeout: is missing");
    assert!(!proxy.xds.current().clusters.contains_key("shop/bad:80"));
    let status = proxy.xds.status().borrow().clone();
    assert_eq!(status.last_refusal.as_deref(), Some(nack.as_str()));
}

#[tokio::test]
async fn a_policy_for_another_identity_is_rejected() {
    let fixture = Fixture::new().await;
    fixture.server.set(
        "in/shop/web-1",
        &inbound(&spiffe("shop", "api"), Vec::new()),
    );
    let proxy = fixture.start();
    let nack = eventually("a NACK", || fixture.first_nack()).await;
    assert!(nack.contains("sa/api, but this proxy is"), "{nack}");
    assert!(proxy.xds.current().inbound.is_none());
}

#[tokio::test]
async fn a_removed_policy_stays_in_effect() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    fixture.server.remove(TypeUrl::Listener, "in/shop/web-1");
    let index = fixture.server.version().index;
    let snapshot = proxy
        .until("the removal", |snapshot| snapshot.index >= index)
        .await;
    assert!(snapshot.inbound.is_some());
}

#[tokio::test]
async fn explicit_upstreams_are_subscribed_before_first_use() {
    let fixture = Fixture::new().await;
    let name = "out/api.shop:80";
    fixture.add_service();
    fixture.server.set(name, &tcp_listener(name, PORT));
    let upstream = Upstream {
        listen: "127.0.0.1:9001".into(),
        namespace: "shop".into(),
        service: "api".into(),
        port: 80,
    };
    let policy = inbound(&spiffe("shop", "web"), vec![upstream]);
    fixture.server.set("in/shop/web-1", &policy);
    let proxy = fixture.start();
    proxy
        .until("the upstream", |snapshot| {
            snapshot.listeners.contains_key(name)
        })
        .await;
}

#[tokio::test]
async fn explicit_listeners_are_acknowledged_once_they_are_open() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    let worker = proxy.xds.upstreams().register_worker();
    let first = proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    worker.report(first.inbound.as_ref(), &[]);
    let upstream = Upstream {
        listen: "127.0.0.1:9001".into(),
        namespace: "shop".into(),
        service: "api".into(),
        port: 80,
    };
    let policy = inbound(&spiffe("shop", "web"), vec![upstream]);
    fixture.server.set("in/shop/web-1", &policy);
    let has_upstream = |snapshot: &Snapshot| {
        let inbound = snapshot.inbound.as_ref();
        inbound.is_some_and(|inbound| !inbound.upstreams.is_empty())
    };
    let update = proxy
        .until("the upstream", has_upstream)
        .await
        .inbound
        .clone();
    worker.report(update.as_ref(), &["somebody else is there".into()]);
    let nack = eventually("a NACK", || fixture.first_nack()).await;
    assert_eq!(nack, "somebody else is there");

    worker.report(update.as_ref(), &[]);
    let is_resent = |snapshot: &Snapshot| {
        let (snapshot, update) = (snapshot.inbound.as_ref(), update.as_ref());
        snapshot.map(Arc::as_ptr) != update.map(Arc::as_ptr)
    };
    let resent = proxy.until("the resent listener", is_resent).await;
    let accepted = || {
        let verdicts = fixture.server.acks();
        let accepted = (TypeUrl::Listener, AckResult::Accepted);
        let verdicts = verdicts.borrow();
        verdicts
            .iter()
            .filter(|verdict| **verdict == accepted)
            .count()
    };
    let before = accepted();
    worker.report(resent.inbound.as_ref(), &[]);
    eventually("an ACK", || (accepted() > before).then_some(())).await;
}

#[tokio::test]
async fn a_host_is_found_for_dns() {
    let fixture = Fixture::new().await;
    fixture.server.set("host/api.shop", &host(&["240.0.0.1"]));
    let proxy = fixture.start();
    let XdsLookup::Found(host) = proxy
        .xds
        .host("api.shop", Instant::now() + LONG_TIMEOUT)
        .await
    else {
        panic!("not found");
    };
    assert_eq!(host.ttl_seconds, 7);
    let missing = proxy
        .xds
        .host("db.shop", Instant::now() + LONG_TIMEOUT)
        .await;
    assert_eq!(missing, XdsLookup::Missing);
}

#[tokio::test]
async fn a_restart_serves_from_the_cache_and_a_reconnect_resends_nothing() {
    let mut fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    assert!(matches!(
        proxy.resolve(OUT, LONG_TIMEOUT).await,
        Resolution::Found(_)
    ));
    fixture.wait_stored(fixture.server.version().index).await;
    proxy.tasks.stop().await;
    let front_address = fixture.front.address;
    let dead = "127.0.0.1:1".parse().unwrap();
    fixture.front = tls_front(fixture.authority.controller(), dead).await;

    let proxy = fixture.start();
    assert!(proxy.xds.current().inbound.is_some());
    assert!(matches!(
        proxy.resolve(OUT, SHORT_TIMEOUT).await,
        Resolution::Found(_)
    ));
    assert!(matches!(
        proxy.resolve("out/240.9.9.9:80", SHORT_TIMEOUT).await,
        Resolution::Unavailable
    ));
    proxy.tasks.stop().await;

    assert_ne!(front_address, fixture.front.address);
    fixture.front = tls_front(fixture.authority.controller(), fixture.server.address()).await;
    let before = fixture.server.requests().len();
    let proxy = fixture.start();
    let connected = || proxy.xds.status().borrow().controller.clone();
    eventually("a stream", connected).await;
    let requests = eventually("all types", || {
        let requests = fixture.server.requests().split_off(before);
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
async fn a_renewal_between_two_streams_extends_the_cached_config() {
    let fixture = Fixture::new().await;
    let id = spiffe("shop", "web");
    let mut first = Arc::into_inner(fixture.authority.credentials(&id)).unwrap();
    let not_after = identity::now() + 3_600;
    first.not_after = not_after;
    let (renew, credentials) = watch::channel(Some(Arc::new(first)));
    let proxy = fixture.start_as(|_, _| Identity::for_test(credentials));
    proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    fixture.wait_stored(1).await;

    fixture.front.stop().await;
    let is_disconnected = || proxy.xds.status().borrow().controller.is_none();
    eventually("the end of the stream", || is_disconnected().then_some(())).await;
    renew.send_replace(Some(fixture.authority.credentials(&id)));
    let disk = super::disk::ConfigCache::new(fixture.directory.path());
    eventually("the extended expiry", || disk.load(&id, not_after).ok()?).await;
}

#[tokio::test]
async fn a_failed_config_write_is_retried() {
    let fixture = Fixture::new().await;
    // Block the temporary file that is written before the rename.
    let obstacle = fixture.directory.path().join("configuration.new");
    std::fs::create_dir(&obstacle).unwrap();
    let proxy = fixture.start();
    proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    fixture.front.stop().await;
    // A write is attempted at the latest when a stream closes, before the next one is opened.
    let failure = || proxy.xds.status().borrow().last_error.clone();
    let retried = || failure().filter(|error| error.contains("cannot connect"));
    eventually("another attempt", retried).await;
    std::fs::remove_dir(&obstacle).unwrap();
    let disk = super::disk::ConfigCache::new(fixture.directory.path());
    let stored = || disk.load(&spiffe("shop", "web"), 0).ok()?;
    eventually("the configuration on disk", stored).await;
}

#[tokio::test]
async fn an_acknowledged_policy_leaves_no_older_one_on_disk() {
    let fixture = Fixture::new().await;
    let _proxy = fixture.start();
    fixture.wait_stored(1).await;
    let path = fixture.directory.path().join("configuration");
    let change = async |marker: &str| {
        let mut acks = fixture.server.acks();
        let before = acks.borrow().len();
        let policy = xds_api::maille::v1::Inbound {
            namespace: "shop".into(),
            workload: "web-1".into(),
            identity: spiffe("shop", "web"),
            default_mtls: xds_api::maille::v1::Mtls::Strict.into(),
            default_audited_by: marker.into(),
            ..Default::default()
        };
        let mut listener = inbound("", Vec::new());
        listener.metadata = metadata(&policy);
        let started = Instant::now();
        fixture.server.set("in/shop/web-1", &listener);
        acks.wait_for(|acks| acks.len() > before).await.unwrap();
        assert_eq!(fixture.first_nack(), None);
        // A disk that is this slow does not hold the ACK.
        started.elapsed() >= POLICY_SAVE_TIMEOUT
    };
    let timed_out = change("shop/second").await;
    let stored = std::fs::read(&path).unwrap();
    assert!(timed_out || String::from_utf8_lossy(&stored).contains("shop/second"));

    // Block the temporary file that is written before the rename.
    let obstacle = || std::fs::create_dir(path.with_extension("new")).ok();
    eventually("the end of the write", obstacle).await;
    change("shop/third").await;
    eventually("the removal of the file", || (!path.exists()).then_some(())).await;
}

#[tokio::test]
async fn a_gateway_stores_a_shard_before_it_acknowledges_it() {
    use xds_api::envoy::config::route::v3::RouteConfiguration;
    use xds_api::gateway::{SHARDS, shard_name};

    let mut fixture = Fixture::new().await;
    fixture.gateway = Some("edge".to_owned());
    fixture.add_service();
    let gateway = gateway_resource(vec![gateway_listener("http", "")]);
    fixture.server.set(GATEWAY, &gateway);
    for number in 0..SHARDS {
        let empty = RouteConfiguration {
            name: shard_name("shop", "edge", number),
            virtual_hosts: Vec::new(),
        };
        fixture.server.set(&empty.name, &empty);
    }
    let _proxy = fixture.start();
    let acks = fixture.server.acks();
    let acked = async |count: usize| {
        let is_reached = || {
            let acks = acks.borrow();
            let routes = acks.iter().filter(|(kind, _)| *kind == TypeUrl::Route);
            (routes.count() >= count).then_some(())
        };
        eventually("the ACK of the shards", is_reached).await;
    };
    acked(1).await;
    let shard = gateway_shard("http", "stored.test", PORT);
    let started = Instant::now();
    fixture.server.set(&shard.name, &shard);
    acked(2).await;
    let timed_out = started.elapsed() >= POLICY_SAVE_TIMEOUT;
    let stored = std::fs::read(fixture.directory.path().join("configuration"));
    assert!(timed_out || String::from_utf8_lossy(&stored.unwrap()).contains("stored.test"));
}

#[tokio::test]
async fn an_unchanged_policy_is_sent_again_on_request() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    let status = proxy.xds.inbound_status();
    let reaches = async |expected| {
        eventually("the status", || {
            (*status.borrow() == expected).then_some(())
        })
        .await;
    };
    for expected in [InboundStatus::Received, InboundStatus::Missing] {
        reaches(expected).await;
        status.send_replace(InboundStatus::Requested);
        reaches(expected).await;
        status.send_replace(InboundStatus::Outdated);
        reaches(expected).await;
        let closed = proxy.xds.shared.status.borrow().last_error.clone();
        assert!(closed.unwrap().contains("reopening the stream"));
        fixture.server.remove(TypeUrl::Listener, "in/shop/web-1");
    }
    assert!(proxy.xds.current().inbound.is_some());
}

#[tokio::test]
async fn a_stalled_disk_does_not_delay_updates() {
    let fixture = Fixture::new().await;
    // Opening a FIFO for writing blocks until there is a reader.
    let obstacle = fixture.directory.path().join("configuration.new");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mkfifoat(rustix::fs::CWD, obstacle.as_path(), mode).unwrap();
    fixture.add_service();
    let proxy = fixture.start();
    proxy.warm_up().await;
    let mut snapshots = proxy.xds.snapshots().clone();
    let changes = async {
        // Start after the service's current address, because an unchanged resource is not sent.
        let (started, mut number) = (Instant::now(), 1_u8);
        while started.elapsed() < 2 * SAVE_DELAY {
            number = number.wrapping_add(1);
            let address = format!("10.0.0.{number}:8080");
            fixture
                .server
                .set(PORT, &endpoints(PORT, &[address.as_str()]));
            let index = fixture.server.version().index;
            let update = snapshots.wait_for(|snapshot| snapshot.index >= index);
            update.await.unwrap();
        }
    };
    let update = tokio::time::timeout(LONG_TIMEOUT, changes).await;
    // Unblock the writer, or the test would never finish.
    let mut reader = std::fs::File::options();
    reader.read(true).write(true).open(&obstacle).unwrap();
    // The writer may have removed it as a leftover.
    std::fs::remove_file(&obstacle).ok();
    assert!(update.is_ok(), "the updates waited for the disk");
}

#[tokio::test]
async fn a_corrupt_cached_config_is_ignored() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    fixture.wait_stored(1).await;
    proxy.tasks.stop().await;
    let path = fixture.directory.path().join("configuration");
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    drop(fixture.server);
    let (publish, snapshots) = watch::channel(Arc::new(Snapshot::default()));
    let (tasks, _) = tasks();
    let settings = XdsSettings {
        controllers: Controllers::new(vec!["127.0.0.1:1".parse().unwrap()]),
        workload: WorkloadInfo {
            namespace: "shop".into(),
            name: "web-1".into(),
            locality: String::new(),
        },
        directory: fixture.directory.path().to_owned(),
        gateway: None,
        handover: Default::default(),
        redirection: watch::Sender::default().subscribe(),
        digest: None,
        key_backup: Default::default(),
    };
    let identity = identity::start(
        identity::IdentitySettings {
            controllers: settings.controllers.clone(),
            join_method: proxy_control::identity::JoinMethod::Token(None),
            trust_domain: None,
            namespace: "shop".into(),
            service_account: None,
            workload: "shop/web-1".into(),
            directory: fixture.directory.path().to_owned(),
            jwt_file: None,
        },
        snapshots,
        &tasks,
    );
    let xds = start(settings, identity.unwrap(), publish, &tasks);
    assert!(xds.current().inbound.is_none());
}

#[tokio::test]
async fn a_failed_precondition_is_logged_and_retried_with_the_config_intact() {
    let log = LogCapture::new(Level::WARN);
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    proxy.warm_up().await;
    let message = "the feature level is too old";
    fixture
        .server
        .set_refusal(Some(tonic::Status::failed_precondition(message)));
    let address = fixture.front.stop().await;
    let tls = fixture.authority.controller();
    let _front = tls_front_on(address, tls, fixture.server.address()).await;
    let is_logged = || log.text().contains(message).then_some(());
    eventually("the logged refusal", is_logged).await;
    let snapshot = proxy.xds.current();
    assert!(snapshot.inbound.is_some() && snapshot.listeners.contains_key(OUT));

    fixture.server.set_refusal(None);
    let controller = || proxy.xds.status().borrow().controller.clone();
    eventually("a new stream", controller).await;
}

#[tokio::test]
async fn a_lagging_controller_is_rejected() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    let seen = proxy.xds.current().index;
    let address = fixture.front.stop().await;
    // An empty server with the same incarnation, at index 1.
    let stale = FakeServer::start().await.unwrap();
    let tls = fixture.authority.controller();
    let _front = tls_front_on(address, tls, stale.address()).await;
    let stale_error = || {
        let error = proxy.xds.status().borrow().last_error.clone()?;
        error.contains("behind").then_some(error)
    };
    let error = eventually("a rejection", stale_error).await;
    assert!(error.contains("1.1, behind version 1.2"), "{error}");
    assert_eq!(proxy.xds.current().index, seen);
    assert!(proxy.xds.current().inbound.is_some());
}

#[tokio::test]
async fn a_partitioned_controller_serves_but_does_not_count_as_fresh() {
    let fixture = Fixture::new().await;
    fixture.add_service();
    fixture.server.set_partitioned(Some("c3 is cut off"));
    let proxy = fixture.start();
    proxy.warm_up().await;
    let update = || proxy.xds.status().borrow().cut_off.clone();
    assert_eq!(
        eventually("the partition notice", update).await,
        "c3 is cut off"
    );
    assert_eq!(proxy.xds.last_response_at(), 0);
    fixture.server.set_partitioned(None);
    fixture
        .server
        .set(PORT, &endpoints(PORT, &["10.0.0.2:8080"]));
    eventually("a normal response", || update().is_none().then_some(())).await;
    assert!(proxy.xds.last_response_at() > 0);
}

#[tokio::test]
async fn an_unanswered_revalidation_causes_a_failover() {
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    proxy.warm_up().await;
    fixture.front.stall();
    fixture
        .server
        .set(PORT, &endpoints(PORT, &["10.0.0.2:8080"]));
    proxy.xds.revalidate(OUT);
    proxy
        .xds
        .revalidated(OUT, Instant::now() + LONG_TIMEOUT)
        .await;
    let snapshot = proxy.xds.current();
    let address = snapshot.endpoints[PORT].endpoints[0].address;
    assert_eq!(address.to_string(), "10.0.0.2:8080");
}

/// Revalidates the fixture's service, and checks that any response keeps the stream open.
async fn assert_stays_connected(proxy: &ProxyRun) {
    proxy.xds.revalidate(OUT);
    proxy
        .xds
        .revalidated(OUT, Instant::now() + LONG_TIMEOUT)
        .await;
    let mut status = proxy.xds.status();
    let disconnected = status.wait_for(|status| status.controller.is_none());
    let disconnected = tokio::time::timeout(RESPONSE_TIMEOUT + SHORT_TIMEOUT, disconnected).await;
    assert!(
        disconnected.is_err(),
        "{:?}",
        disconnected.unwrap().unwrap().last_error
    );
}

#[tokio::test]
async fn an_answered_revalidation_keeps_the_stream_open() {
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    proxy.warm_up().await;
    assert_stays_connected(&proxy).await;
}

#[tokio::test]
async fn a_rejected_revalidation_response_keeps_the_stream_open() {
    let fixture = Fixture::new().await;
    fixture.add_service();
    let proxy = fixture.start();
    proxy.warm_up().await;
    let mut bad = http_listener(OUT, PORT);
    bad.filter_chains.clear();
    fixture.server.set(OUT, &bad);
    eventually("a NACK", || fixture.first_nack()).await;
    assert_stays_connected(&proxy).await;
}

#[tokio::test]
async fn a_new_incarnation_is_accepted_at_any_index() {
    let fixture = Fixture::new().await;
    let proxy = fixture.start();
    proxy
        .until("the policy", |snapshot| snapshot.inbound.is_some())
        .await;
    fixture.server.restore();
    fixture.add_service();
    let address = fixture.front.stop().await;
    let tls = fixture.authority.controller();
    let _front = tls_front_on(address, tls, fixture.server.address()).await;
    let version = fixture.server.version();
    let snapshot = proxy.until("the new incarnation", |snapshot| {
        snapshot.incarnation == version.incarnation
    });
    assert!(snapshot.await.inbound.is_some());
    assert!(matches!(
        proxy.resolve(OUT, LONG_TIMEOUT).await,
        Resolution::Found(_)
    ));
}

#[test]
fn a_renamed_workload_drops_its_cached_policy() {
    use super::disk::ConfigCache;
    use super::state::XdsState;
    let directory = tempfile::tempdir().unwrap();
    let golden = include_bytes!("golden/configuration.v1");
    std::fs::write(directory.path().join("configuration"), golden).unwrap();
    let identity = spiffe("shop", "web");
    let saved = ConfigCache::new(directory.path()).load(&identity, 1_000);
    let saved = saved.unwrap().unwrap();
    let renamed = "in/shop/web-2".into();
    let mut state = XdsState::new(identity.into(), renamed, "roots/x".into());
    state.restore(saved.version, saved.resources);
    let snapshot = state.snapshot();
    assert!(snapshot.inbound.is_none() && snapshot.listeners.contains_key(OUT));
}

/// The golden file was written by format version 1, and must load while that version is supported.
#[test]
fn reads_the_cached_config_of_a_released_version() {
    use super::disk::{CacheOwner, ConfigCache};
    use super::state::XdsState;
    let golden = include_bytes!("golden/configuration.v1");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("configuration");
    std::fs::write(&path, golden).unwrap();
    let disk = ConfigCache::new(directory.path());
    let identity: Arc<str> = spiffe("shop", "web").into();
    let saved = disk.load(&identity, 1_000).unwrap().unwrap();
    assert_eq!(saved.version.to_string(), "1.6");
    let mut state = XdsState::new(identity.clone(), "in/shop/web-1".into(), "roots/x".into());
    state.restore(saved.version, saved.resources);
    let snapshot = state.snapshot();
    assert!(snapshot.inbound.is_some() && snapshot.listeners.contains_key(OUT));
    let not_after = 2_000;
    let owner = CacheOwner {
        identity,
        not_after,
        digest: None,
    };
    disk.store(&ConfigCache::encode(&owner, saved.version, state.store()))
        .unwrap();
    let written = std::fs::read(&path).unwrap();
    assert_eq!(written, golden, "the format changed; give it a new version");
    assert!(
        disk.load(&spiffe("shop", "web"), 2_000).is_err(),
        "it expires with its certificate"
    );
    assert!(
        disk.load(&spiffe("shop", "api"), 1_000).is_err(),
        "it belongs to another identity"
    );
}
