//! The load reports and traffic statistics of a simulated proxy.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::config::endpoint::v3::{ClusterStats, UpstreamLocalityStats};
use xds_api::envoy::service::load_stats::v3::LoadStatsRequest;
use xds_api::google::protobuf;
use xds_api::load_metrics::SEND_ALL_CLUSTERS;
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::{
    Direction, Flow, ObservedFlow, Party, ReportingConfig, ResentPeriod, StatusCounts,
    TrafficPeriod, TrafficReport, TrafficStats,
};
use xds_api::traffic::{MAX_HOLDERS, MAX_RESENT_PERIODS};

use super::dial::ControllerConnection;
use super::topology::SimulatedService;
use crate::cluster::TRUST_DOMAIN;
use crate::grpc_stream::GrpcStream;
use crate::reporters::log_normal;

/// The gRPC method of load reports.
pub(super) const LOADS_PATH: &str =
    "/envoy.service.load_stats.v3.LoadReportingService/StreamLoadStats";
/// The gRPC method of traffic reports.
pub const TRAFFIC_PATH: &str = "/maille.v1.TrafficReporting/StreamTraffic";
/// The Services with which a proxy has traffic in each direction.
const ACTIVE_PEERS: usize = 5;
/// The requests of each flow in one report.
const REQUESTS: u64 = 10;

/// The end of each recent period, oldest first, with the tables that have received it.
pub(super) type ReportHistory = VecDeque<(Instant, Vec<u64>)>;

/// The two open report streams of a connection.
pub(super) struct ReportStreams {
    loads: GrpcStream,
    traffic: GrpcStream,
    interval: Duration,
    table: u64,
    /// The start of the current period.
    since: Instant,
}

impl ReportStreams {
    /// Opens the streams, and waits until the controller has accepted them.
    pub(super) async fn open(
        connection: &ControllerConnection,
        mut node: Node,
    ) -> anyhow::Result<Self> {
        let since = Instant::now();
        node.client_features.push(SEND_ALL_CLUSTERS.to_owned());
        let mut loads = connection.open(LOADS_PATH).await?;
        loads.send(&LoadStatsRequest {
            node: Some(node.clone()),
            cluster_stats: Vec::new(),
        })?;
        loads.next().await?;
        let mut traffic = connection.open(TRAFFIC_PATH).await?;
        traffic.send(&TrafficReport {
            node: Some(node),
            ..TrafficReport::default()
        })?;
        let config: ReportingConfig = traffic.message().await?;
        Ok(Self {
            loads,
            traffic,
            interval: Duration::from_millis(config.interval_millis),
            table: config.table_id,
            since,
        })
    }

    /// Sends the periods that the controller lacks.
    fn resend(
        &mut self,
        peers: &[SimulatedService],
        history: &mut ReportHistory,
    ) -> anyhow::Result<()> {
        history.retain(|(_, holders)| holders.len() < MAX_HOLDERS);
        let mut report = traffic_report(peers, self.interval, 1);
        let period = report.period.take();
        for (ended, holders) in history.iter_mut().filter(|it| !it.1.contains(&self.table)) {
            report.resent.push(ResentPeriod {
                period: period.clone(),
                age_millis: ended.elapsed().as_millis() as u64,
                holders: holders.clone(),
            });
            holders.push(self.table);
        }
        if report.resent.is_empty() {
            return Ok(());
        }
        self.traffic.send(&report)
    }

    /// Reports until a stream fails.
    pub(super) async fn run(
        mut self,
        peers: &[SimulatedService],
        history: &mut ReportHistory,
    ) -> anyhow::Result<Infallible> {
        let mut ticks = interval_at(Instant::now() + self.interval, self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (peers, mut sequence) = (&peers[..ACTIVE_PEERS], 1);
        self.resend(peers, history)?;
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    sequence += 1;
                    let period = std::mem::replace(&mut self.since, Instant::now()).elapsed();
                    self.loads.send(&load_report(peers, period))?;
                    self.traffic.send(&traffic_report(peers, period, sequence))?;
                    if history.len() == MAX_RESENT_PERIODS {
                        history.pop_front();
                    }
                    history.push_back((self.since, vec![self.table]));
                }
                response = self.loads.next() => drop(response?),
                response = self.traffic.next() => drop(response?),
            }
        }
    }
}

pub(super) fn load_report(peers: &[SimulatedService], period: Duration) -> LoadStatsRequest {
    let stats = |service: &SimulatedService| ClusterStats {
        cluster_name: service.cluster(),
        upstream_locality_stats: vec![UpstreamLocalityStats {
            total_issued_requests: REQUESTS,
            total_successful_requests: REQUESTS,
            ..UpstreamLocalityStats::default()
        }],
        load_report_interval: Some(protobuf::Duration {
            seconds: period.as_secs().cast_signed(),
            nanos: 0,
        }),
        ..ClusterStats::default()
    };
    LoadStatsRequest {
        node: None,
        cluster_stats: peers.iter().map(stats).collect(),
    }
}

pub(super) fn traffic_report(
    peers: &[SimulatedService],
    period: Duration,
    sequence: u64,
) -> TrafficReport {
    let stats = TrafficStats {
        requests: REQUESTS,
        latency: Some(log_normal(Duration::from_millis(20), REQUESTS)),
        statuses: Some(StatusCounts {
            codes: vec![200],
            counts: vec![REQUESTS],
        }),
        ..TrafficStats::default()
    };
    let flows = peers.iter().flat_map(|peer| {
        [Direction::Inbound, Direction::Outbound].map(|direction| ObservedFlow {
            direction: direction.into(),
            flow: Some(flow(*peer, direction)),
            stats: Some(stats.clone()),
            reported_by_server: direction == Direction::Outbound,
        })
    });
    TrafficReport {
        sequence,
        period: Some(TrafficPeriod {
            duration_millis: period.as_millis() as u64,
            flows: flows.collect(),
        }),
        ..TrafficReport::default()
    }
}

fn flow(peer: SimulatedService, direction: Direction) -> Flow {
    let (namespace, account) = (peer.namespace(), peer.name());
    let party = Some(Party {
        identity: format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/sa/{account}"),
        address: peer.first_pod().ip().to_string(),
        ..Party::default()
    });
    let mut flow = Flow {
        port: 8080,
        mtls: true,
        protocol: Protocol::Http.into(),
        operation: "GET /items/{id}".to_owned(),
        ..Flow::default()
    };
    if direction == Direction::Inbound {
        flow.client = party;
    } else {
        (flow.server, flow.service, flow.backend) = (party, peer.cluster(), peer.cluster());
    }
    flow
}
