//! Short-lived pods, as those of Jobs: each gets a certificate, reports once and disconnects. They
//! share one key and few connections, so that they cost the test far less than the controller.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::ClientConfig;
use tonic::Code;
use xds_api::envoy::service::load_stats::v3::LoadStatsRequest;
use xds_api::load_metrics::SEND_ALL_CLUSTERS;
use xds_api::maille::v1::{CertifyRequest, CertifyResponse, ReportingConfig, TrafficReport};
use xds_api::node::LEVEL;

use super::dial::{ControllerConnection, Dialer};
use super::proxy::CERTIFY_PATH;
use super::reports::{LOADS_PATH, TRAFFIC_PATH, load_report, traffic_report};
use super::topology::{SimulatedPod, SimulatedService};
use crate::grpc_stream::frame;
use crate::identity::{self, TestIdentity};
use crate::wait;

/// The Services with which a pod has traffic in each direction.
const PEERS: u32 = 16;
const PERIOD: Duration = Duration::from_secs(10);
/// The Services whose pods run at the same time.
const CONCURRENT_SERVICES: usize = 4;
/// Outlasts several elections on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The sequence number of a pod's only traffic report.
const SEQUENCE: u64 = 1;

/// The sidecars of short-lived pods, which all use one controller.
#[derive(Debug)]
pub struct SimulatedJobs {
    controller: SocketAddr,
    key: KeyPair,
    csr: Bytes,
    /// The reports, which are encoded only once.
    traffic: Bytes,
    loads: Bytes,
}

impl SimulatedJobs {
    /// Prepares sidecars for the controller with this xDS address. Fails without a key.
    pub fn new(controller: SocketAddr) -> anyhow::Result<Self> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let csr = CertificateParams::default().serialize_request(&key)?;
        let peers = Vec::from_iter((0..PEERS).map(SimulatedService));
        Ok(Self {
            controller,
            key,
            csr: csr.der().to_vec().into(),
            traffic: frame(&traffic_report(&peers, PERIOD, SEQUENCE))?,
            loads: frame(&load_report(&peers, PERIOD))?,
        })
    }

    /// Runs the sidecars of some pods, until the controller has stored their reports. Fails if it
    /// rejects one.
    pub async fn run(&self, pods: &[SimulatedPod]) -> anyhow::Result<()> {
        let anonymous = self.connect(&identity::anonymous()?).await?;
        let services = pods.chunk_by(|left, right| left.service().0 == right.service().0);
        stream::iter(services)
            .map(|replicas| self.run_replicas(&anonymous, replicas))
            .buffer_unordered(CONCURRENT_SERVICES)
            .try_collect()
            .await
    }

    /// Runs pods of one Service. They have the same identity, so they can share a connection.
    async fn run_replicas(
        &self,
        anonymous: &ControllerConnection,
        pods: &[SimulatedPod],
    ) -> anyhow::Result<()> {
        let certifying = pods.iter().map(|pod| {
            let certify = async move || self.certify(anonymous, *pod).await;
            wait::until("a pod gets its certificate", TIMEOUT, certify)
        });
        let issued = try_join_all(certifying).await?.swap_remove(0);
        let identity = TestIdentity::new(&pods[0].service().name(), issued, &self.key)?;
        let connection = self.connect(&identity.tls(b"h2")?).await?;
        let reporting = pods.iter().map(async |pod| {
            let traffic = self.report_traffic(&connection, *pod);
            tokio::try_join!(traffic, self.report_loads(&connection, *pod))
        });
        let reported = tokio::time::timeout(TIMEOUT, try_join_all(reporting)).await;
        reported.context("the reports timed out")??;
        Ok(())
    }

    async fn connect(&self, tls: &Arc<ClientConfig>) -> anyhow::Result<ControllerConnection> {
        let dialer = Dialer {
            controllers: [self.controller].into(),
            slot: 0,
        };
        let connect = async || dialer.connect(self.controller, tls, TIMEOUT, || ()).await;
        wait::until("a pod connects", TIMEOUT, connect).await
    }

    async fn certify(
        &self,
        connection: &ControllerConnection,
        pod: SimulatedPod,
    ) -> anyhow::Result<CertifyResponse> {
        let mut call = connection.open(CERTIFY_PATH).await?;
        call.send(&CertifyRequest {
            csr: self.csr.clone(),
            service_account_token: pod.token(),
            level: LEVEL,
            ..CertifyRequest::default()
        })?;
        call.close()?;
        Ok(call.message().await?)
    }

    async fn report_traffic(
        &self,
        connection: &ControllerConnection,
        pod: SimulatedPod,
    ) -> anyhow::Result<()> {
        let mut stream = connection.open(TRAFFIC_PATH).await?;
        stream.send(&TrafficReport {
            node: Some(pod.xds_node()),
            ..TrafficReport::default()
        })?;
        stream.send_raw(self.traffic.clone())?;
        while stream.message::<ReportingConfig>().await?.acknowledged < SEQUENCE {}
        Ok(())
    }

    async fn report_loads(
        &self,
        connection: &ControllerConnection,
        pod: SimulatedPod,
    ) -> anyhow::Result<()> {
        let mut node = pod.xds_node();
        node.client_features.push(SEND_ALL_CLUSTERS.to_owned());
        let mut stream = connection.open(LOADS_PATH).await?;
        stream.send(&LoadStatsRequest {
            node: Some(node),
            cluster_stats: Vec::new(),
        })?;
        stream.send_raw(self.loads.clone())?;
        stream.close()?;
        // LRS has no acknowledgements, but the status follows the last report.
        loop {
            if let Err(status) = stream.next().await {
                ensure!(status.code() == Code::Ok, "load report: {status}");
                return Ok(());
            }
        }
    }
}
