//! Well-behaved xDS clients that ACK immediately and measure the latency of changes.

use std::time::{Duration, Instant};

use anyhow::Context;
use maille_tests::cluster::Cluster;
use maille_tests::identity;
use maille_tests::xds_stream::{self, XdsStream};
use tokio::task::JoinSet;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::type_url::TypeUrl;

/// The number of clients.
const COUNT: usize = 20;
/// The test fails if the controller does not serve them within this time.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Bystanders {
    streams: Vec<XdsStream>,
    changes: usize,
}

impl Bystanders {
    pub(super) async fn open(cluster: &Cluster) -> anyhow::Result<Bystanders> {
        cluster.apply(&backend(0)).await?;
        cluster.apply(SERVICE).await?;
        let tls = identity::obtain(cluster, "bench", "client")
            .await?
            .tls(b"h2")?;
        let mut streams = Vec::new();
        for number in 0..COUNT {
            let server = cluster.controllers[0].address("xds");
            let mut stream = XdsStream::open(tls.clone(), server).await?;
            for request in initial_requests(&format!("bench/client-{number}"), "client") {
                stream.send(&request)?;
            }
            wait_for_endpoints(&mut stream).await?;
            streams.push(stream);
        }
        Ok(Bystanders {
            streams,
            changes: 0,
        })
    }

    /// Changes an endpoint, and returns the time from the write until the last client's ACK.
    pub(super) async fn round(&mut self, cluster: &Cluster) -> anyhow::Result<Duration> {
        self.changes += 1;
        let start = Instant::now();
        cluster.apply(&backend(self.changes)).await?;
        let mut waiting = JoinSet::new();
        for mut stream in self.streams.drain(..) {
            waiting.spawn(async move {
                wait_for_endpoints(&mut stream).await?;
                anyhow::Ok(stream)
            });
        }
        while let Some(stream) = waiting.join_next().await {
            self.streams.push(stream??);
        }
        Ok(start.elapsed())
    }
}

/// ACKs responses until one contains endpoints.
async fn wait_for_endpoints(stream: &mut XdsStream) -> anyhow::Result<()> {
    let receive = async {
        loop {
            let response = stream.response().await?;
            stream.send(&xds_stream::ack(&response))?;
            let type_url = TypeUrl::parse(&response.type_url);
            if type_url == Some(TypeUrl::Endpoints) && !response.resources.is_empty() {
                return anyhow::Ok(());
            }
        }
    };
    let receive = tokio::time::timeout(TIMEOUT, receive).await;
    receive.with_context(|| format!("no endpoints within {TIMEOUT:?}"))?
}

/// Returns the initial requests of a client that subscribes to the Service.
pub(super) fn initial_requests(node: &str, account: &str) -> Vec<DeltaDiscoveryRequest> {
    let first = DeltaDiscoveryRequest {
        node: Some(xds_stream::node(node, account)),
        ..xds_stream::subscribe(TypeUrl::Listener, &["out/app.bench:80"])
    };
    let rest = [TypeUrl::Cluster, TypeUrl::Endpoints, TypeUrl::Route];
    let rest = rest
        .into_iter()
        .map(|type_url| xds_stream::subscribe(type_url, &[]));
    std::iter::once(first).chain(rest).collect()
}

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {namespace: bench, name: app}
spec:
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
";

/// Returns a Workload without a sidecar, with a different address for each `change`.
pub(super) fn backend(change: usize) -> String {
    let (high, low) = (change / 250, change % 250 + 1);
    format!(
        "
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {{namespace: bench, name: app, labels: {{app: app}}}}
spec: {{addresses: [\"127.9.{high}.{low}\"]}}
"
    )
}
