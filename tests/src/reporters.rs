//! A synthetic mesh: fake native proxies that register, renew their leases and report traffic that
//! never happened. They report to the first controller, do not reconnect, and ignore taps.

mod graph;
mod flows;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use xds_api::maille::v1 as api;
use xds_api::maille::v1::registration_client::RegistrationClient;
use xds_api::maille::v1::traffic_reporting_client::TrafficReportingClient;
use xds_api::maille::v1::traffic_request::{Granularity, Perspective};
use xds_api::node::{NATIVE_AGENT, NodeInfo};
use xds_api::traffic::WINDOW_SECONDS;

use crate::cluster::Cluster;
use crate::identity::{self, TestIdentity};
use crate::wait;
use flows::FlowSource;
pub(crate) use flows::log_normal;
use graph::{CallGraph, PORT, SyntheticWorkload};

/// A third of a lease.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// A debug build stores the first reports of 1,000 workloads within seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of offsets within the reporting interval, over which the workloads are spread.
const PHASES: u32 = 10;
const GENERATION: u64 = 1;
/// The idle workloads that renew their leases over one connection.
const WORKLOADS_PER_ACCOUNT: usize = 50;

/// Workloads that each have a Service of their name. Dropping this stops their reports, and lets
/// their leases expire.
#[derive(Debug)]
pub struct SyntheticMesh {
    tasks: JoinSet<()>,
}

impl SyntheticMesh {
    /// Starts the workloads, and waits until the controller has stored their first reports. Equal
    /// arguments yield equal meshes.
    ///
    /// # Errors
    /// Fails if there are more edges than pairs of workloads, or the controller rejects a request.
    pub async fn start(
        cluster: &Cluster,
        namespaces: usize,
        workloads: usize,
        edges: usize,
    ) -> anyhow::Result<SyntheticMesh> {
        let graph = CallGraph::generate(namespaces, workloads, edges)?;
        let services: Vec<String> = graph.workloads.iter().map(service_yaml).collect();
        cluster.apply_at(0, &services.join("---\n")).await?;
        let mut mesh = SyntheticMesh {
            tasks: JoinSet::new(),
        };
        // A peer that is reported before it has registered would not be resolved.
        let channels = mesh.register_all(cluster, &graph).await?;
        let opening = channels
            .into_iter()
            .map(|(index, channel)| ReportStream::open(channel, &graph, index));
        for stream in try_join_all(opening).await? {
            mesh.spawn("traffic reporting", stream.run());
        }
        wait_for_edges(cluster, &graph).await?;
        Ok(mesh)
    }

    /// Registers `replicas` workloads that report nothing, for each of the Services `service-0`,
    /// `service-1` and so on. Fails if the controller rejects one.
    pub async fn idle(
        cluster: &Cluster,
        namespace: &str,
        services: usize,
        replicas: usize,
    ) -> anyhow::Result<SyntheticMesh> {
        let mut mesh = SyntheticMesh {
            tasks: JoinSet::new(),
        };
        let workloads = (0..services * replicas).map(|number| SyntheticWorkload {
            namespace: namespace.to_owned(),
            name: format!("workload-{number}"),
            app: format!("service-{}", number / replicas),
            account: format!("account-{}", number / WORKLOADS_PER_ACCOUNT),
            address: format!("127.9.{}.{}", number / 250, number % 250 + 1),
        });
        let workloads: Vec<SyntheticWorkload> = workloads.collect();
        let yaml: Vec<String> = workloads
            .iter()
            .step_by(replicas)
            .map(service_yaml)
            .collect();
        cluster.apply(&yaml.join("---\n")).await?;
        for members in workloads.chunks(WORKLOADS_PER_ACCOUNT) {
            let caller = identity::obtain(cluster, namespace, &members[0].account).await?;
            let address = cluster.controllers[0].address("xds");
            let channel = identity::channel(caller.tls(b"h2")?, address).await?;
            for host in
                try_join_all(members.iter().map(|it| JoinedHost::register(cluster, it))).await?
            {
                mesh.spawn("lease renewal", renew(channel.clone(), host));
            }
        }
        Ok(mesh)
    }

    /// Registers the workloads. Returns each workload's index, and the connection of its identity.
    async fn register_all(
        &mut self,
        cluster: &Cluster,
        graph: &CallGraph,
    ) -> anyhow::Result<Vec<(usize, Channel)>> {
        let address = cluster.controllers[0].address("xds");
        let mut channels = Vec::new();
        for ((namespace, account), members) in graph.accounts() {
            let caller = identity::obtain(cluster, namespace, account).await?;
            let channel = identity::channel(caller.tls(b"h2")?, address).await?;
            let registering = members
                .iter()
                .map(|index| JoinedHost::register(cluster, &graph.workloads[*index]));
            let hosts = try_join_all(registering).await?;
            for (index, host) in members.into_iter().zip(hosts) {
                self.spawn("lease renewal", renew(channel.clone(), host));
                channels.push((index, channel.clone()));
            }
        }
        Ok(channels)
    }

    fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        self.tasks.spawn(async move {
            if let Err(error) = task.await {
                eprintln!("a synthetic workload's {name} stopped: {error:#}");
            }
        });
    }
}

fn service_yaml(workload: &SyntheticWorkload) -> String {
    let (namespace, name) = (&workload.namespace, &workload.app);
    format!(
        "apiVersion: v1
kind: Service
metadata: {{namespace: {namespace}, name: {name}}}
spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: {PORT}, appProtocol: http}}]}}
"
    )
}

/// A workload with the certificate that lets it register its name.
struct JoinedHost {
    workload: SyntheticWorkload,
    identity: TestIdentity,
    controller: SocketAddr,
}

impl JoinedHost {
    async fn register(cluster: &Cluster, workload: &SyntheticWorkload) -> anyhow::Result<Self> {
        let joining = identity::obtain_for(
            cluster,
            &workload.namespace,
            &workload.account,
            &workload.name,
        );
        let host = Self {
            identity: joining.await?,
            workload: workload.clone(),
            controller: cluster.controllers[0].address("xds"),
        };
        register(&host).await?;
        Ok(host)
    }
}

async fn register(host: &JoinedHost) -> anyhow::Result<()> {
    let workload = &host.workload;
    let channel = identity::channel(host.identity.tls(b"h2")?, host.controller).await?;
    let port = api::InstancePort {
        name: "http".to_owned(),
        port: PORT,
        protocol: api::Protocol::Http1.into(),
        health: api::Health::Healthy.into(),
        ..api::InstancePort::default()
    };
    let instance = api::Instance {
        namespace: workload.namespace.clone(),
        name: workload.name.clone(),
        addresses: vec![workload.address.clone()],
        labels: [("app".to_owned(), workload.app.clone())].into(),
        ports: vec![port],
        mesh: api::Mesh::Native.into(),
        mesh_port: 4743,
        ..api::Instance::default()
    };
    let request = api::RegisterRequest {
        instance: Some(instance),
        generation: GENERATION,
        sequence: 0,
    };
    let response = RegistrationClient::new(channel).register(request).await;
    response.with_context(|| format!("cannot register {}", workload.name))?;
    Ok(())
}

/// Renews a lease forever, and registers again if it has expired.
async fn renew(channel: Channel, host: JoinedHost) -> anyhow::Result<()> {
    let workload = &host.workload;
    let mut client = RegistrationClient::new(channel);
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        let request = api::RenewRequest {
            namespace: workload.namespace.clone(),
            name: workload.name.clone(),
            generation: GENERATION,
        };
        let renewed = client.renew(request).await;
        if renewed.is_err_and(|status| status.code() == Code::NotFound) {
            register(&host).await?;
        }
    }
}

/// The `TrafficReporting` stream of one workload.
struct ReportStream {
    reports: mpsc::Sender<api::TrafficReport>,
    configs: Streaming<api::ReportingConfig>,
    source: FlowSource,
    interval: Duration,
    /// The length of the second period, which sets this workload's offset.
    offset: Duration,
}

impl ReportStream {
    /// Opens the stream, and reports one full interval at once.
    async fn open(channel: Channel, graph: &CallGraph, index: usize) -> anyhow::Result<Self> {
        let workload = &graph.workloads[index];
        let node = NodeInfo {
            namespace: workload.namespace.clone(),
            workload: workload.name.clone(),
            service_account: workload.account.clone(),
            agent: NATIVE_AGENT.to_owned(),
            level: Some(xds_api::node::LEVEL),
            ..NodeInfo::default()
        };
        let first = api::TrafficReport {
            node: Some(node.to_node()),
            ..api::TrafficReport::default()
        };
        let (reports, outgoing) = mpsc::channel(2);
        reports.send(first).await?;
        let mut client = TrafficReportingClient::new(channel);
        let response = client.stream_traffic(ReceiverStream::new(outgoing)).await;
        let response = response.with_context(|| format!("cannot report as {}", node.id()))?;
        let mut configs = response.into_inner();
        let interval = requested_interval(configs.message().await?)?;
        let mut source = FlowSource::new(graph, index);
        reports.send(source.next_report(interval)).await?;
        Ok(Self {
            reports,
            configs,
            source,
            interval,
            offset: interval * (u32::try_from(index)? % PHASES + 1) / PHASES,
        })
    }

    async fn run(mut self) -> anyhow::Result<()> {
        let mut period = self.offset;
        let mut due = Instant::now() + period;
        loop {
            tokio::select! {
                config = self.configs.message() => self.interval = requested_interval(config?)?,
                () = tokio::time::sleep_until(due) => {
                    let report = self.source.next_report(period);
                    self.reports.send(report).await?;
                    period = self.interval;
                    due += period;
                }
            }
        }
    }
}

fn requested_interval(config: Option<api::ReportingConfig>) -> anyhow::Result<Duration> {
    let config = config.context("the controller closed the stream")?;
    Ok(Duration::from_millis(config.interval_millis))
}

/// Waits until the controller has every edge from both its ends.
async fn wait_for_edges(cluster: &Cluster, graph: &CallGraph) -> anyhow::Result<()> {
    let mut admin = cluster.admin(0).await?;
    let workloads = graph.workloads.iter();
    let names: HashSet<(String, String)> = workloads
        .map(|it| (it.namespace.clone(), it.name.clone()))
        .collect();
    let is_synthetic = |row: &&api::TrafficRow| {
        let server = row.flow.as_ref().and_then(|flow| flow.server.as_ref());
        server.is_some_and(|it| names.contains(&(it.namespace.clone(), it.name.clone())))
    };
    for perspective in [Perspective::Server, Perspective::Client] {
        let request = api::TrafficRequest {
            window_seconds: *WINDOW_SECONDS.end(),
            perspective: perspective.into(),
            clients: Granularity::Workload.into(),
            servers: Granularity::Workload.into(),
            ..api::TrafficRequest::default()
        };
        wait::until_slow("every edge is reported", REPORT_TIMEOUT, async || {
            let rows = admin.traffic(request.clone()).await?.into_inner().rows;
            let (found, expected) = (rows.iter().filter(is_synthetic).count(), graph.edges.len());
            ensure!(found >= expected, "{found} of {expected} edges");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    Ok(())
}
