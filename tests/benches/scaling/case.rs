//! The dimensions in which a mesh grows, and the work that grows each.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Request;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use maille_tests::mesh::{self, Mesh, NAMESPACE};
use serde_json::json;
use tokio::net::TcpStream;

/// The workload with a sidecar, and its Service.
pub(crate) const SERVER: &str = "server";
/// The Service that gets the endpoints. The client subscribes to it, but never calls it.
const LARGE_SERVICE: &str = "large";
/// The objects of a case arrive in this many writes of equal size.
const WRITES: usize = 10;
/// Connections that are being opened at once.
const CONCURRENCY: usize = 32;

type Connection = SendRequest<Empty<Bytes>>;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Case {
    /// Services of one namespace, each with one endpoint.
    Services,
    /// Endpoints of one Service.
    Endpoints,
    /// Authorization policies of one workload.
    AuthorizationPolicies,
    /// A traffic policy and a rate limit policy for each of as many Services.
    ServicePolicies,
    /// Connections to the client's sidecar, which stay open after one request.
    Connections,
}

/// The measured part of a case.
pub(crate) enum Work {
    Apply(Vec<String>),
    Connect(SocketAddr, usize),
}

impl Case {
    pub(crate) const ALL: [Self; 5] = [
        Self::Services,
        Self::Endpoints,
        Self::AuthorizationPolicies,
        Self::ServicePolicies,
        Self::Connections,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Services => "services",
            Self::Endpoints => "endpoints",
            Self::AuthorizationPolicies => "authorization",
            Self::ServicePolicies => "service-policies",
            Self::Connections => "connections",
        }
    }

    /// Creates what the case depends on, and returns the work to measure.
    pub(crate) async fn prepare(self, mesh: &mut Mesh, size: usize) -> anyhow::Result<Work> {
        let listen = mesh.add_service(SERVER, SERVER).await?;
        Ok(match self {
            Self::Services => writes(size, |number| {
                let name = service_name(number);
                vec![service(&name), workload(number, &name)]
            }),
            Self::Endpoints => {
                let services = [(LARGE_SERVICE, LARGE_SERVICE)];
                mesh.add_services("http", &services).await?;
                writes(size, |number| vec![workload(number, LARGE_SERVICE)])
            }
            Self::AuthorizationPolicies => writes(size, |number| vec![authorization(number)]),
            Self::ServicePolicies => {
                let services = writes(size, |number| vec![service(&service_name(number))]);
                services.run(mesh).await?;
                writes(size, |number| service_policies(&service_name(number)))
            }
            Self::Connections => Work::Connect(listen, size),
        })
    }
}

impl Work {
    /// Applies each write until both sidecars have ACKed it, or opens the connections.
    pub(crate) async fn run(self, mesh: &Mesh) -> anyhow::Result<Vec<Connection>> {
        match self {
            Self::Apply(writes) => {
                for yaml in writes {
                    mesh.apply(&yaml).await?;
                }
                Ok(Vec::new())
            }
            Self::Connect(listen, count) => {
                let connecting = stream::iter(0..count).map(|_| connect(listen));
                connecting.buffer_unordered(CONCURRENCY).try_collect().await
            }
        }
    }
}

fn writes(size: usize, objects: impl Fn(usize) -> Vec<String>) -> Work {
    let documents: Vec<String> = (0..size).flat_map(objects).collect();
    let chunks = documents.chunks(documents.len() / WRITES);
    Work::Apply(chunks.map(|chunk| chunk.join("\n---\n")).collect())
}

async fn connect(listen: SocketAddr) -> anyhow::Result<Connection> {
    let socket = TokioIo::new(TcpStream::connect(listen).await?);
    let (mut sender, connection) = http1::handshake(socket).await?;
    tokio::spawn(connection);
    let request = Request::get("/").header("host", SERVER);
    let response = sender.send_request(request.body(Empty::new())?).await?;
    let status = response.status();
    ensure!(status.is_success(), "the response has the status {status}");
    response.collect().await?;
    Ok(sender)
}

fn service_name(number: usize) -> String {
    format!("service-{number}")
}

fn service(name: &str) -> String {
    mesh::service(name, name, "http").to_string()
}

/// Builds a workload without a sidecar, at a loopback address of its own.
fn workload(number: usize, app: &str) -> String {
    let address = Ipv4Addr::new(127, 9, (number / 250) as u8, (number % 250 + 1) as u8);
    let name = format!("workload-{number}");
    let workload = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
        "metadata": {"namespace": NAMESPACE, "name": name, "labels": {"app": app}},
        "spec": {"addresses": [address]},
    });
    workload.to_string()
}

fn authorization(number: usize) -> String {
    let identity = format!("spiffe://mesh.test/ns/{NAMESPACE}/sa/client-{number}");
    let spec = json!({
        "selector": {"matchLabels": {"app": SERVER}},
        "rules": [{"from": [{"identities": [identity]}]}],
    });
    mesh::object("AuthorizationPolicy", &format!("policy-{number}"), &spec)
}

fn service_policies(service: &str) -> Vec<String> {
    let limit = json!({"targetRef": {"name": service}, "total": {"requests": 1000}});
    vec![
        mesh::policy(service, &json!({"timeout": "5s"})),
        mesh::object("RateLimitPolicy", service, &limit),
    ]
}
