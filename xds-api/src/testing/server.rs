//! A fake ADS server that serves a table of resources filled by the test.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::QUEUE_CAPACITY;
use crate::envoy::config::core::v3::ControlPlane;
use crate::envoy::service::discovery::v3 as discovery;
use crate::envoy::service::discovery::v3::aggregated_discovery_service_server::{
    AggregatedDiscoveryService, AggregatedDiscoveryServiceServer,
};
use crate::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use crate::google::protobuf::Any;
use crate::xds::delta::{AckResult, Server, View};
use crate::xds::mesh_version::MeshVersion;
use crate::xds::resource::Resource;
use crate::xds::type_url::{Served, TypeUrl};

#[derive(Debug, Default, Clone)]
struct ResourceTable {
    version: MeshVersion,
    resources: BTreeMap<(TypeUrl, Arc<str>), Arc<Resource>>,
    control_plane: Option<ControlPlane>,
    refusal: Option<Status>,
}

impl View for ResourceTable {
    fn get(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        self.resources.get(&(kind, name.into())).cloned()
    }

    fn covers(&self, _: TypeUrl, _: &str, wildcard: bool) -> bool {
        wildcard
    }

    fn wildcard(&self, kind: TypeUrl) -> Vec<Arc<str>> {
        let of_kind = self
            .resources
            .keys()
            .filter(|(entry_kind, _)| *entry_kind == kind);
        of_kind.map(|(_, name)| name.clone()).collect()
    }

    fn ready(&self, _: TypeUrl) -> bool {
        true
    }
}

/// A delta ADS server on a loopback port. `*` covers all resources of a type. Stops when dropped.
#[derive(Debug)]
pub struct FakeServer {
    shared: Arc<Shared>,
    address: SocketAddr,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct Shared {
    table: watch::Sender<ResourceTable>,
    requests: Mutex<Vec<DeltaDiscoveryRequest>>,
    acks: watch::Sender<Vec<(TypeUrl, AckResult)>>,
}

impl FakeServer {
    /// Starts a server on an ephemeral port, with an empty mesh at version 1.1.
    pub async fn start() -> std::io::Result<Self> {
        Self::start_at(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await
    }

    /// Starts a server at a given address, for example that of a stopped one.
    pub async fn start_at(address: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let version = MeshVersion {
            incarnation: 1,
            index: 1,
        };
        let shared = Arc::new(Shared {
            table: watch::Sender::new(ResourceTable {
                version,
                ..ResourceTable::default()
            }),
            requests: Mutex::default(),
            acks: watch::Sender::new(Vec::new()),
        });
        let service = AggregatedDiscoveryServiceServer::new(FakeAds(shared.clone()));
        let task = tokio::spawn(async move {
            let server = tonic::transport::Server::builder().add_service(service);
            if let Err(error) = server
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
            {
                panic!("the fake ADS server failed: {error}");
            }
        });
        Ok(Self {
            shared,
            address,
            task,
        })
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets a resource and increments the mesh index.
    pub fn set<M: Served>(&self, name: &str, message: &M) {
        let resource = Resource::new(name.into(), message);
        self.update(|table| {
            table
                .resources
                .insert((M::TYPE, name.into()), Arc::new(resource));
        });
    }

    /// Deletes a resource and increments the mesh index.
    pub fn remove(&self, kind: TypeUrl, name: &str) {
        self.update(|table| {
            table.resources.remove(&(kind, name.into()));
        });
    }

    /// Starts a new incarnation at index 1.
    pub fn restore(&self) {
        self.update(|table| {
            table.version = MeshVersion {
                incarnation: table.version.incarnation + 1,
                index: 0,
            };
        });
    }

    /// Makes every response report a partition with this message. `None` clears it.
    pub fn set_partitioned(&self, message: Option<&str>) {
        let control_plane = message.map(|message| ControlPlane {
            identifier: message.to_owned(),
        });
        self.update(|table| table.control_plane = control_plane);
    }

    /// Makes new streams fail with this status. `None` accepts them again.
    pub fn set_refusal(&self, refusal: Option<Status>) {
        self.shared
            .table
            .send_modify(|table| table.refusal = refusal);
    }

    /// Returns the mesh version being served.
    pub fn version(&self) -> MeshVersion {
        self.shared.table.borrow().version
    }

    /// Every request so far, in order of arrival.
    pub fn requests(&self) -> Vec<DeltaDiscoveryRequest> {
        self.shared.requests().clone()
    }

    /// Returns a watch of all ACKs and NACKs, in order of arrival.
    pub fn acks(&self) -> watch::Receiver<Vec<(TypeUrl, AckResult)>> {
        self.shared.acks.subscribe()
    }

    fn update(&self, apply: impl FnOnce(&mut ResourceTable)) {
        self.shared.table.send_modify(|table| {
            apply(table);
            table.version.index += 1;
        });
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    fn requests(&self) -> MutexGuard<'_, Vec<DeltaDiscoveryRequest>> {
        self.requests
            .lock()
            .expect("the request list's lock is not poisoned")
    }
}

struct FakeAds(Arc<Shared>);

#[tonic::async_trait]
impl AggregatedDiscoveryService for FakeAds {
    type DeltaAggregatedResourcesStream = ReceiverStream<Result<DeltaDiscoveryResponse, Status>>;

    async fn delta_aggregated_resources(
        &self,
        request: Request<Streaming<DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        if let Some(refusal) = &self.0.table.borrow().refusal {
            return Err(refusal.clone());
        }
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let stream = AdsStream {
            table: self.0.table.subscribe(),
            shared: self.0.clone(),
            server: Server::new(),
            sender,
        };
        tokio::spawn(stream.run(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// One client's stream.
struct AdsStream {
    shared: Arc<Shared>,
    table: watch::Receiver<ResourceTable>,
    server: Server,
    sender: mpsc::Sender<Result<DeltaDiscoveryResponse, Status>>,
}

impl AdsStream {
    async fn run(mut self, mut requests: Streaming<DeltaDiscoveryRequest>) {
        loop {
            tokio::select! {
                request = requests.message() => match request {
                    Ok(Some(request)) => {
                        if let Err(status) = self.request(request) {
                            return drop(self.sender.send(Err(status)).await);
                        }
                    }
                    Ok(None) | Err(_) => return,
                },
                changed = self.table.changed() => match changed {
                    Ok(()) => self.server.changed_all(),
                    Err(_) => return,
                },
            }
            let table = {
                let table = self.table.borrow_and_update();
                // The table may have changed just as a request arrived.
                if table.has_changed() {
                    self.server.changed_all();
                }
                table.clone()
            };
            while let Some(response) = self.server.next(&table) {
                if self
                    .sender
                    .send(Ok(to_proto(response, &table)))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        }
    }

    fn request(&mut self, request: DeltaDiscoveryRequest) -> Result<(), Status> {
        self.shared.requests().push(request.clone());
        let to_status =
            |error: crate::xds::delta::RequestError| Status::invalid_argument(error.to_string());
        let outcome = self.server.request(request).map_err(to_status)?;
        if let (Some(kind), Some(verdict)) = (outcome.kind, outcome.verdict) {
            self.shared
                .acks
                .send_modify(|acks| acks.push((kind, verdict)));
        }
        Ok(())
    }
}

fn to_proto(
    response: crate::xds::delta::Response,
    table: &ResourceTable,
) -> DeltaDiscoveryResponse {
    let type_url = response.kind.to_string();
    let resource = |entry: &Arc<Resource>| discovery::Resource {
        name: entry.name().to_string(),
        version: entry.version().to_string(),
        resource: Some(Any {
            type_url: type_url.clone(),
            value: entry.body().clone(),
        }),
        ..Default::default()
    };
    DeltaDiscoveryResponse {
        system_version_info: table.version.to_string(),
        nonce: response.nonce.to_string(),
        resources: response.resources.iter().map(resource).collect(),
        removed_resources: response
            .removed
            .iter()
            .map(|name| name.to_string())
            .collect(),
        type_url,
        control_plane: table.control_plane.clone(),
        ..Default::default()
    }
}
