//! A test harness: an xDS server on top of a log that the test writes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::InterceptorLayer;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use xds_api::maille::v1::LeaseId;
use xds_api::mesh_version::MeshVersion;
use xds_api::node::{NATIVE_AGENT, NodeInfo};
use xds_api::testing::FakeClient;
use xds_api::type_url::TypeUrl;

use super::*;
use crate::LoadReportService;
use crate::translate::native::tests::sample;
use controller_core::consensus::ConsensusError;
use controller_core::security::pki::{CertificateInfo, Validity};
use controller_core::security::tls::{Caller, DrainHandle};
use controller_core::util::supervise::Supervisor;
use controller_model::testing::TestLog;
use controller_model::{ApplyResult, Proposal};

pub(super) const WEB: &str = "spiffe://test.mesh/ns/shop/sa/web";

/// Consensus over a state that the test sets, with or without a quorum.
#[derive(Debug)]
pub(super) struct FakeConsensus {
    pub(super) state: watch::Sender<Arc<State>>,
    pub(super) quorum: AtomicBool,
}

impl Consensus for FakeConsensus {
    fn state(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    fn leader_watch(&self) -> watch::Receiver<bool> {
        watch::Sender::new(true).subscribe()
    }

    fn propose(&self, _: Proposal) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>> {
        Box::pin(async {
            Err(ConsensusError::Unavailable(
                "nothing is written here".to_owned(),
            ))
        })
    }

    fn read(&self) -> BoxFuture<'static, Result<Arc<State>, ConsensusError>> {
        let quorum = self.quorum.load(Ordering::SeqCst);
        let state = self.state.borrow().clone();
        Box::pin(async move {
            if quorum {
                Ok(state)
            } else {
                Err(ConsensusError::Unavailable("no leader".to_owned()))
            }
        })
    }

    fn renew_leases(&self, _: Vec<LeaseId>) -> BoxFuture<'static, Result<(), ConsensusError>> {
        Box::pin(async { Ok(()) })
    }
}

/// An xDS server on a loopback port.
pub(super) struct TestServer {
    log: TestLog,
    pub(super) consensus: Arc<FakeConsensus>,
    pub(super) xds: XdsServer,
    pub(super) loads: LoadReportService,
    address: SocketAddr,
    pub(super) supervisor: Supervisor,
}

impl TestServer {
    /// Starts a server that authenticates every caller as `identity`.
    pub(super) async fn start(identity: Option<&str>) -> Self {
        Self::start_with_expiry(identity, 4_000_000_000).await
    }

    /// Like `start`, with client certificates that expire at `not_after` (Unix seconds).
    pub(super) async fn start_with_expiry(identity: Option<&str>, not_after: i64) -> Self {
        let log = sample();
        let consensus = Arc::new(FakeConsensus {
            state: watch::Sender::new(Arc::new(log.state.clone())),
            quorum: AtomicBool::new(true),
        });
        let mut supervisor = Supervisor::new();
        let stage = supervisor.stage("xds");
        let xds = XdsServer::start(&stage, consensus.clone(), "c1", &Metrics::new());
        let (interval, metrics) = (Duration::from_secs(10), Metrics::new());
        let traffic =
            controller_core::traffic::Traffic::new(consensus.state(), "c1", interval, &metrics);
        let loads = LoadReportService::new(&stage, traffic, "c1", &metrics);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let caller = caller(identity, not_after);
        let drain = DrainHandle::new(&stage.stopping());
        let identify = move |mut request: Request<()>| {
            request.extensions_mut().insert(caller.clone());
            request.extensions_mut().insert(drain.clone());
            Ok::<_, Status>(request)
        };
        let server = tonic::transport::Server::builder().layer(InterceptorLayer::new(identify));
        let services = xds.service(Routes::new(loads.server()));
        let stopping = stage.stopping();
        stage.spawn("serve", async move {
            let incoming = TcpListenerStream::new(listener);
            server
                .serve_with_incoming_shutdown(services, incoming, stopping.cancelled_owned())
                .await
                .unwrap();
        });
        Self {
            log,
            consensus,
            xds,
            loads,
            address,
            supervisor,
        }
    }

    pub(super) fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.address))
            .unwrap()
            .connect_lazy()
    }

    pub(super) async fn connect(&self, client: &mut FakeClient) -> Result<(), Status> {
        client.reconnect(self.channel()).await
    }

    /// Returns a connected client with a native proxy's subscriptions.
    pub(super) async fn proxy(&self, listeners: &[&str]) -> FakeClient {
        let mut client = FakeClient::new(claim().to_node());
        client
            .subscribe(TypeUrl::Listener, listeners)
            .await
            .unwrap();
        for kind in [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route] {
            client.subscribe_all(kind).await.unwrap();
        }
        self.connect(&mut client).await.unwrap();
        client
    }

    pub(super) fn set_health(&mut self, health: i32) {
        self.log.set_health("web-1", health);
        self.publish();
    }

    /// Writes an object in the namespace `shop`.
    pub(super) fn put(&mut self, yaml: &str) {
        let yaml = yaml.replace("metadata: {", "metadata: {namespace: shop, ");
        self.log.put(&yaml).into_result().unwrap();
        self.publish();
    }

    fn publish(&self) {
        self.consensus
            .state
            .send_replace(Arc::new(self.log.state.clone()));
    }

    pub(super) fn version(&self) -> MeshVersion {
        let mesh = self.log.state.mesh();
        MeshVersion {
            incarnation: mesh.incarnation(),
            index: mesh.index(),
        }
    }

    /// Waits until the only connected client satisfies `predicate`.
    pub(super) async fn wait_for_client(&self, predicate: impl Fn(&Proxy) -> bool) -> Proxy {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
        loop {
            let proxies = self.xds.proxies();
            if let [proxy] = &proxies[..]
                && predicate(proxy)
            {
                return proxy.clone();
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "last seen: {proxies:?}"
            );
            tokio::task::yield_now().await;
        }
    }
}

pub(super) fn caller(identity: Option<&str>, not_after: i64) -> Caller {
    let certificate = |identity: &str| {
        Arc::new(CertificateInfo {
            uris: vec![identity.to_owned()],
            serial: "01".to_owned(),
            validity: Validity {
                not_before: 0,
                not_after,
            },
            ..CertificateInfo::default()
        })
    };
    Caller {
        leaf: identity.map(certificate),
        ..Caller::local(0)
    }
}

pub(super) fn claim() -> NodeInfo {
    NodeInfo {
        namespace: "shop".into(),
        workload: "web-1".into(),
        service_account: "web".into(),
        agent: NATIVE_AGENT.into(),
        agent_version: "1.2.3".into(),
        level: Some(xds_api::node::LEVEL),
        ..NodeInfo::default()
    }
}
