//! A simulated sidecar that acknowledges its configuration, reports traffic and responds to taps.
//! Unlike those of the benchmark `scale`, it is otherwise quiet, so that the controller's CPU time
//! is that of the measured operation.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use maille_tests::cluster::TRUST_DOMAIN;
use maille_tests::grpc_stream::GrpcStream;
use maille_tests::identity::{self, TestIdentity};
use maille_tests::simulation::TRAFFIC_PATH;
use maille_tests::xds_stream::DELTA_ADS_PATH;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use xds_api::delta::Client;
use xds_api::maille::v1::{self as api, Direction};
use xds_api::node::{NATIVE_AGENT, NodeInfo};
use xds_api::type_url::TypeUrl;

use crate::estate::{Application, PORT};

/// The application whose sidecar hangs on request.
const HANGING: usize = 1;
/// Shorter than the window of 15 minutes that the rows query.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// The requests of each flow in one report.
const REQUESTS: u64 = 100;

pub(crate) struct QuietSidecar {
    application: Application,
    xds: Client,
    configs: GrpcStream,
    reports: GrpcStream,
    _connection: AbortOnDropHandle<Result<(), h2::Error>>,
}

impl QuietSidecar {
    /// Gets a certificate, and opens the streams.
    pub(crate) async fn connect(
        controller: SocketAddr,
        application: Application,
    ) -> anyhow::Result<Self> {
        let identity = certify(controller, application).await?;
        let tls = identity.connect(controller, "maille-controller", b"h2");
        let (sender, connection) = h2::client::handshake(tls.await?).await?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let node = NodeInfo {
            namespace: application.namespace(),
            workload: application.pod_name(),
            service_account: application.name(),
            agent: NATIVE_AGENT.to_owned(),
            level: Some(application.level()),
            ..NodeInfo::default()
        };
        let mut xds = subscribe(application);
        let mut configs = GrpcStream::open(sender.clone(), DELTA_ADS_PATH).await?;
        for request in xds.connect(node.to_node()) {
            configs.send(&request)?;
        }
        let mut reports = GrpcStream::open(sender, TRAFFIC_PATH).await?;
        reports.send(&api::TrafficReport {
            node: Some(node.to_node()),
            ..api::TrafficReport::default()
        })?;
        reports.next().await?;
        Ok(Self {
            application,
            xds,
            configs,
            reports,
            _connection: connection,
        })
    }

    /// Runs until a stream fails.
    pub(crate) async fn run(
        mut self,
        mut is_hung: watch::Receiver<bool>,
    ) -> anyhow::Result<Infallible> {
        let mut ticks = tokio::time::interval(REPORT_INTERVAL);
        loop {
            tokio::select! {
                response = self.configs.message() => {
                    if self.application.number == HANGING {
                        is_hung.wait_for(|is_hung| !is_hung).await?;
                    }
                    let received = self.xds.receive(response?);
                    let received = received.map_err(|it| anyhow::anyhow!(it.reason))?;
                    self.configs.send(&self.xds.accept(received))?;
                }
                config = self.reports.message() => self.respond_to_taps(config?)?,
                _ = ticks.tick() => self.report()?,
            }
        }
    }

    fn report(&mut self) -> anyhow::Result<()> {
        self.reports.send(&api::TrafficReport {
            period: Some(api::TrafficPeriod {
                duration_millis: 10_000,
                flows: flows(self.application),
            }),
            ..api::TrafficReport::default()
        })
    }

    /// Sends one event or one count for each tap.
    fn respond_to_taps(&mut self, config: api::ReportingConfig) -> anyhow::Result<()> {
        for tap in config.taps {
            let observed = flows(self.application).swap_remove(0);
            let mut report = api::TapReport {
                id: tap.id,
                ..api::TapReport::default()
            };
            if tap.count {
                report.counts.push(observed);
            } else {
                report.events.push(api::TapEvent {
                    direction: observed.direction,
                    flow: observed.flow,
                    method: "GET".to_owned(),
                    path: "/items".to_owned(),
                    status: 200,
                    ..api::TapEvent::default()
                });
            }
            self.reports.send(&api::TrafficReport {
                taps: vec![report],
                ..api::TrafficReport::default()
            })?;
        }
        Ok(())
    }
}

async fn certify(controller: SocketAddr, application: Application) -> anyhow::Result<TestIdentity> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::default().serialize_request(&key)?;
    let account = application.name();
    let namespace = application.namespace();
    let request = api::CertifyRequest {
        csr: csr.der().to_vec().into(),
        service_account_token: format!("{namespace}:{account}/{}", application.pod_name()),
        level: application.level(),
        ..api::CertifyRequest::default()
    };
    let issued = identity::certify(controller, request).await??;
    TestIdentity::new(&account, issued, &key)
}

fn subscribe(application: Application) -> Client {
    let namespace = application.namespace();
    let inbound = format!("in/{namespace}/{}", application.pod_name());
    let mut listeners: Vec<Arc<str>> = vec![inbound.into()];
    for server in application.servers() {
        listeners.push(format!("out/{}.{namespace}:80", server.name()).into());
    }
    let mut client = Client::new();
    client.subscribe(TypeUrl::Listener, &listeners);
    client.subscribe(TypeUrl::Secret, &[format!("roots/{TRUST_DOMAIN}").into()]);
    for kind in [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route] {
        client.subscribe_all(kind);
    }
    client
}

/// Returns the inbound flows, and then the outbound ones.
fn flows(application: Application) -> Vec<api::ObservedFlow> {
    let inbound = application.clients().map(|it| flow(it, Direction::Inbound));
    let outbound = application
        .servers()
        .map(|it| flow(it, Direction::Outbound));
    inbound.chain(outbound).collect()
}

fn flow(peer: Application, direction: Direction) -> api::ObservedFlow {
    let party = Some(api::Party {
        identity: peer.identity(),
        address: peer.address().to_string(),
        ..api::Party::default()
    });
    let mut flow = api::Flow {
        port: PORT,
        mtls: true,
        protocol: api::flow::Protocol::Http.into(),
        operation: "GET /items".to_owned(),
        ..api::Flow::default()
    };
    if direction == Direction::Inbound {
        flow.client = party;
    } else {
        flow.server = party;
        flow.service = format!("{}/{}:80", peer.namespace(), peer.name());
        flow.backend.clone_from(&flow.service);
    }
    let mut latency = api::LatencyHistogram::default();
    for millis in 1..=REQUESTS {
        latency.observe(Duration::from_millis(millis));
    }
    api::ObservedFlow {
        direction: direction.into(),
        flow: Some(flow),
        stats: Some(api::TrafficStats {
            requests: REQUESTS,
            latency: Some(latency),
            statuses: Some(api::StatusCounts {
                codes: vec![200],
                counts: vec![REQUESTS],
            }),
            ..api::TrafficStats::default()
        }),
        reported_by_server: direction == Direction::Outbound,
    }
}
