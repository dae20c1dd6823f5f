//! The two meshes in which the cells run, and the clients that send their requests.

use anyhow::ensure;
use bytes::Bytes;
use http_body_util::Full;
use hyper::Request;
use maille_tests::admin::Client as AdminClient;
use maille_tests::authorizer::Authorizer;
use maille_tests::cluster::new_writer_id;
use maille_tests::gateway::{
    EdgeClient, GATEWAY, HttpVersion, TestAuthority, gateway_spec, listener, unmeshed_service,
};
use maille_tests::identity::{self, TestIdentity};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::{Value, json};
use xds_api::generated::maille::v1 as api;

use super::super::{Site, TIMEOUT};
use super::table::{Cell, Client, PATH, Way};

/// The statuses with which a policy rejects a request.
const DENIALS: [u16; 4] = [401, 403, 413, 429];

/// The forbidden requests of one cell.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) cell: String,
    /// The `x-key` by which applications count them.
    key: String,
    allowance: u64,
}

/// `west` has the policies, the servers `web` and `next`, and a gateway. `east` exports its own
/// `web`, and calls the `alias` that `west` exports.
pub(super) struct Bench {
    west: Site,
    east: Site,
    admin: AdminClient,
    /// The sidecar's listener for `alias`.
    alias: EdgeClient,
    /// The gateway's listeners for HTTP, TLS and TCP.
    listeners: [EdgeClient; 3],
    /// The identity that calls the server's address.
    stranger: TestIdentity,
    probes: u64,
    gateway: Sidecar,
    _authorizer: Authorizer,
}

impl Bench {
    pub(super) async fn start() -> anyhow::Result<Bench> {
        let (mut west, east) =
            tokio::try_join!(Site::small("west.test", 0), Site::small("east.test", 0))?;
        let next = SidecarSpec::server(NAMESPACE, "next", "http", ports::free());
        west.mesh.add_server(next).await?;
        west.accept(&east.invite().await?).await?;
        east.apply(&[service("web", "web")]).await?;
        east.export().await?;

        let (authorizer, authority) = (Authorizer::start().await?, TestAuthority::new("edge")?);
        let [alias, http, tls, tcp] = [(); 4].map(|()| ports::free());
        let mut terminating = listener("tls", "TLS", tls.port());
        terminating["tls"] = json!({"mode": "Terminate", "certificateRefs": [{"name": "site"}]});
        let listeners = [
            listener("http", "HTTP", http.port()),
            terminating,
            listener("tcp", "TCP", tcp.port()),
        ];
        let users = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users", "namespace": NAMESPACE},
            "stringData": {"auth": "eve:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="},
        });
        west.apply(&[
            service("web", "web"),
            service("next", "next"),
            service("alias", "web"),
            object("ServiceExport", "alias", &Value::Null),
            unmeshed_service("auth", "http", authorizer.address),
            users.to_string(),
            authority.issue(HOST)?.secret(NAMESPACE, "site"),
            object("Gateway", GATEWAY, &gateway_spec(&listeners)),
            west.caller(&[json!({"listen": alias, "service": {"name": "alias", "port": 80}})]),
        ])
        .await?;
        west.await_text("get serviceimports -n shop", "east.test 1/1")
            .await?;
        east.await_text("get serviceimports -n shop", "west.test 1/1")
            .await?;
        let import = json!({"kind": "ServiceImport", "name": "alias", "port": 80});
        east.apply(&[east.caller(&[json!({"listen": east.import, "service": import})])])
            .await?;

        let cluster = &west.mesh.cluster;
        Ok(Bench {
            admin: cluster.any_admin().await?,
            alias: EdgeClient::http(alias),
            listeners: [
                EdgeClient::http(http),
                EdgeClient::https(tls, authority.client_config(None)?),
                EdgeClient::http(tcp),
            ],
            stranger: identity::obtain(cluster, NAMESPACE, "stranger").await?,
            probes: 0,
            gateway: Sidecar::start(cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?,
            _authorizer: authorizer,
            west,
            east,
        })
    }

    pub(super) async fn stop_local_server(&mut self) -> anyhow::Result<()> {
        self.west.scale_to_zero().await
    }

    pub(super) async fn dry_run(&mut self, objects: &str) -> anyhow::Result<api::ApplyResponse> {
        self.write(objects, true).await
    }

    /// Applies objects, and returns the warnings once every proxy has them.
    pub(super) async fn apply(&mut self, objects: &str) -> anyhow::Result<Vec<String>> {
        let api::ApplyResponse {
            index, warnings, ..
        } = self.write(objects, false).await?;
        let request = api::AwaitLiveRequest {
            index,
            limit_millis: 30_000,
        };
        let live = self.admin.await_live(request).await?.into_inner();
        ensure!(live.behind == 0, "{live:?}");
        Ok(warnings)
    }

    async fn write(&mut self, objects: &str, dry_run: bool) -> anyhow::Result<api::ApplyResponse> {
        let request = api::ApplyRequest {
            documents: documents(objects),
            client: new_writer_id(),
            sequence: 1,
            dry_run,
            ..Default::default()
        };
        Ok(self.admin.apply(request).await?.into_inner())
    }

    pub(super) async fn delete(&mut self, objects: &str) -> anyhow::Result<()> {
        let request = api::DeleteRequest {
            documents: documents(objects),
            client: new_writer_id(),
            sequence: 1,
            ..Default::default()
        };
        self.admin.delete(request).await?;
        Ok(())
    }

    /// Sends one request more than the cell's policy allows. Each is repeated until it is served or
    /// denied, so that a missing endpoint does not pass for a denial.
    pub(super) async fn send_forbidden(&mut self, cell: &Cell) -> anyhow::Result<Probe> {
        self.probes += 1;
        let probe = Probe {
            cell: format!("{cell:?}"),
            key: self.probes.to_string(),
            allowance: cell.policy.map_or(0, |it| it.allowance),
        };
        let kind = cell.target.route_kind();
        let is_mirrored = cell.way == Way::Mirror && cell.is_enforced_by_server();
        for _ in 0..=probe.allowance {
            let copies = if is_mirrored {
                self.mirrored(cell).await?
            } else {
                0
            };
            wait::until("the request is served or denied", TIMEOUT, async || {
                match self.send(cell, &probe.key).await {
                    Ok(status) => ensure!(status == 200 || DENIALS.contains(&status), "{status}"),
                    // A denied connection is closed.
                    Err(_) if cell.policy.is_some() && matches!(kind, "TLSRoute" | "TCPRoute") => {}
                    Err(error) => return Err(error),
                }
                Ok(())
            })
            .await?;
            if is_mirrored {
                wait::until("the copy has been sent", TIMEOUT, async || {
                    ensure!(self.mirrored(cell).await? > copies);
                    Ok(())
                })
                .await?;
            }
        }
        Ok(probe)
    }

    /// Returns the number of mirrored requests that the cell's client has completed.
    async fn mirrored(&self, cell: &Cell) -> anyhow::Result<u64> {
        let proxy = match cell.client {
            Client::Sidecar => &self.west.mesh.caller,
            Client::Gateway => &self.gateway,
        };
        let metrics = proxy.metrics().await?;
        let series = metrics
            .lines()
            .filter(|it| it.starts_with("maille_mirrored_total"));
        Ok(series
            .filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok())
            .sum())
    }

    /// Returns the status of one request.
    async fn send(&self, cell: &Cell, key: &str) -> anyhow::Result<u16> {
        let kind = cell.target.route_kind();
        let mut request = Request::post(PATH)
            .header("host", HOST)
            .header("x-key", key)
            .header("x-canary", "yes");
        if kind == "GRPCRoute" {
            request = request.header("content-type", "application/grpc");
        }
        let body = Bytes::from_static(&[0; 5]);
        let [http, tls, tcp] = &self.listeners;
        let client = match (cell.client, cell.way, kind) {
            (Client::Gateway, _, "TLSRoute") => tls.clone(),
            (Client::Gateway, _, "TCPRoute") => tcp.clone(),
            (Client::Gateway, ..) => http.clone(),
            (_, Way::SecondService, _) => self.alias.clone(),
            (_, Way::Export, _) => EdgeClient::http(self.east.import),
            (_, Way::PodAddress, _) => return self.send_to_address(request.body(())?, body).await,
            _ => EdgeClient::http(self.west.service),
        };
        let client = match kind {
            "GRPCRoute" => client.with_version(HttpVersion::Http2),
            _ => client,
        };
        let mut connection = client.connect().await?;
        let response = connection.send(request.body(Full::new(body))?).await?;
        // gRPC reports `UNAVAILABLE` and `UNIMPLEMENTED` with the HTTP status 200.
        let is_unserved = matches!(&*response.grpc_status(), "14" | "12");
        Ok(if is_unserved { 503 } else { response.status })
    }

    async fn send_to_address(&self, mut request: Request<()>, body: Bytes) -> anyhow::Result<u16> {
        let address = self.west.mesh.servers["web"].sidecar.mesh;
        let tls = self
            .stranger
            .connect(address, "80.maille", b"maille/1.1")
            .await?;
        let (send, connection) = h2::client::handshake(tls).await?;
        request.headers_mut().insert("maille-port", 80.into());
        let exchange = async {
            let (response, mut stream) = send.ready().await?.send_request(request, false)?;
            stream.send_data(body, true)?;
            Ok(response.await?.status().as_u16())
        };
        tokio::select! {
            biased;
            status = exchange => status,
            closed = connection => anyhow::bail!("the connection closed: {closed:?}"),
        }
    }

    /// Returns whether an application has received more of the requests than the policy allows.
    pub(super) fn has_leaked(&self, probe: &Probe) -> bool {
        let mut servers = self
            .west
            .mesh
            .servers
            .values()
            .chain(self.east.mesh.servers.values());
        servers.any(|server| server.application.attempts(&probe.key) > probe.allowance)
    }

    pub(super) async fn await_leak(&self, probe: &Probe) -> anyhow::Result<()> {
        let check = async || wait::ensure(self.has_leaked(probe), "it was blocked");
        wait::until("the request reaches an application", TIMEOUT, check).await
    }
}

/// Builds a Service without a protocol, which suits every kind of route.
fn service(name: &str, app: &str) -> String {
    let spec = json!({"selector": {"app": app}, "ports": [{"name": "main", "port": 80}]});
    object("Service", name, &spec)
}

fn documents(text: &str) -> Vec<api::Document> {
    vec![api::Document {
        file: "cell.yaml".into(),
        text: text.into(),
    }]
}
