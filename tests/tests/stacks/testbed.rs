//! A mesh with several routes to one server.

use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{
    GATEWAY, TestAuthority, gateway_spec, https_listener, listener, unmeshed_service,
};
use maille_tests::mesh::{NAMESPACE, object, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::{Value, json};

use crate::client::{Target, TlsPort};
use crate::server::Server;
use crate::{TIMEOUT, Version};

const CALLER: &str = "caller";
const SECRET: &str = "localhost";

/// Every kind of proxy meets both versions on each of its sides. HTTP/2 clients buffer megabytes,
/// so an HTTP/2 server is held up most by HTTP/1 clients.
const ROUTES: [Route; 7] = {
    use Proxies::{GatewayAlone, GatewayAndSidecar, Sidecars};
    use Version::{Http1, Http2};
    [
        Route::new(Http1, Sidecars, Http1),
        Route::new(Http1, Sidecars, Http2),
        Route::new(Http2, Sidecars, Http2),
        Route::new(Http1, GatewayAndSidecar, Http1),
        Route::new(Http2, GatewayAndSidecar, Http2),
        Route::new(Http1, GatewayAlone, Http2),
        Route::new(Http2, GatewayAlone, Http1),
    ]
};

/// The proxies between the clients and the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Proxies {
    Sidecars,
    GatewayAndSidecar,
    GatewayAlone,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    client: Version,
    proxies: Proxies,
    server: Version,
}

impl Route {
    const fn new(client: Version, proxies: Proxies, server: Version) -> Route {
        Route {
            client,
            proxies,
            server,
        }
    }
}

/// A running mesh. Dropping it stops the proxies.
pub(crate) struct Testbed {
    /// The routes whose version the server supports.
    pub(crate) routes: Vec<(Route, Target)>,
    proxies: Vec<Sidecar>,
    _cluster: Cluster,
}

impl Testbed {
    pub(crate) async fn start(server: &Server) -> anyhow::Result<Testbed> {
        let cluster = Cluster::bootstrap(1).await?;
        let authority = TestAuthority::new("root")?;
        let root = cluster.path().join("root.pem");
        std::fs::write(&root, authority.pem())?;

        let mut manifests = Manifests::default();
        manifests
            .objects
            .push(authority.issue("localhost")?.secret(NAMESPACE, SECRET));
        let mut specs = Vec::new();
        for &(version, address) in &server.ports {
            specs.push(manifests.add_server(version, address));
        }
        let mut routes = Vec::new();
        for route in ROUTES {
            if server
                .ports
                .iter()
                .any(|(version, _)| *version == route.server)
            {
                let mut target = Target::plain(route.client, ports::free());
                if route.proxies != Proxies::Sidecars {
                    let port = ports::free().port();
                    let root = root.clone();
                    target.tls = Some(TlsPort { port, root });
                }
                manifests.add_route(route, &target);
                routes.push((route, target));
            }
        }
        cluster.apply(&manifests.finish()).await?;

        specs.push(SidecarSpec::client(NAMESPACE, CALLER));
        specs.push(SidecarSpec::gateway(NAMESPACE, GATEWAY));
        let mut proxies = Vec::new();
        for spec in specs {
            proxies.push(start_proxy(&cluster, spec).await?);
        }
        for (route, target) in &routes {
            wait::until(&format!("{route:?} is ready"), TIMEOUT, async || {
                let response = client::get(target.address, "/fast/empty").await?;
                ensure!(response.status == 200, "{response:?}");
                Ok(())
            })
            .await?;
        }
        Ok(Testbed {
            routes,
            proxies,
            _cluster: cluster,
        })
    }

    /// Fails if a proxy has exited.
    pub(crate) fn ensure_alive(&mut self) -> anyhow::Result<()> {
        let mut processes = self.proxies.iter_mut().flat_map(|proxy| &mut proxy.process);
        processes.try_for_each(|process| process.ensure_alive())
    }
}

async fn start_proxy(cluster: &Cluster, spec: SidecarSpec) -> anyhow::Result<Sidecar> {
    let port_count = spec.ports.len();
    let mut proxy = Sidecar::prepare(cluster, spec, |config| {
        // A health check could time out under load.
        for index in 0..port_count {
            config["workload"]["ports"][index]["health"].take();
        }
    })
    .await?;
    proxy.restart().await?;
    proxy.ready().await?;
    Ok(proxy)
}

/// The mesh's objects, while they are collected.
#[derive(Default)]
struct Manifests {
    objects: Vec<String>,
    upstreams: Vec<Value>,
    listeners: Vec<Value>,
}

impl Manifests {
    /// Adds a meshed and an unmeshed Service for a port of the server. Returns its sidecar.
    fn add_server(&mut self, version: Version, address: SocketAddr) -> SidecarSpec {
        let name = protocol(version);
        self.objects.push(service(name, name, name).to_string());
        self.objects
            .push(unmeshed_service(&format!("unmeshed-{name}"), name, address));
        SidecarSpec::server(NAMESPACE, name, name, address)
    }

    fn add_route(&mut self, route: Route, target: &Target) {
        let mut name = protocol(route.server).to_owned();
        if route.proxies == Proxies::GatewayAlone {
            name.insert_str(0, "unmeshed-");
        }
        let backend = json!({"name": name, "port": 80});
        if route.proxies == Proxies::Sidecars {
            self.upstreams
                .push(json!({"listen": target.address, "service": backend}));
            return;
        }

        let plain = format!("http-{}", target.address.port());
        let mut listeners = vec![listener(&plain, "HTTP", target.address.port())];
        if let Some(TlsPort { port, .. }) = target.tls {
            listeners.push(https_listener(&format!("https-{port}"), port, &[SECRET]));
        }
        let parent = |listener: &Value| json!({"name": GATEWAY, "sectionName": listener["name"]});
        let parents = Vec::from_iter(listeners.iter().map(parent));
        let spec = json!({"parentRefs": parents, "rules": [{"backendRefs": [backend]}]});
        self.objects.push(object("HTTPRoute", &plain, &spec));
        self.listeners.extend(listeners);
    }

    fn finish(mut self) -> String {
        let caller = json!({"serviceAccount": CALLER, "upstreams": self.upstreams});
        self.objects.push(object("Workload", CALLER, &caller));
        self.objects
            .push(object("Gateway", GATEWAY, &gateway_spec(&self.listeners)));
        self.objects.join("\n---\n")
    }
}

/// Returns a version's `appProtocol`, which also names its Service and its workload.
fn protocol(version: Version) -> &'static str {
    match version {
        Version::Http1 => "http",
        Version::Http2 => "http2",
    }
}
