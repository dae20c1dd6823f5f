//! Proxyless gRPC apps as clients and servers of every kind of workload, with both the C core (from
//! Python) and grpc-go. The full tier adds grpc-java and grpc-js.

mod full_tier;
mod grpc_routes;
mod routes;

use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::binaries::GrpcLibrary;
use maille_tests::cluster::Cluster;
use maille_tests::issuer::UNUSED_JWKS;
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::{Value, json};

use maille_tests::grpc_apps::{self, GrpcCall, GrpcServer, Tally, call_until, target};

macro_rules! for_each_library {
    ($($test:ident),+ $(,)?) => {
        mod c_core {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $test() -> anyhow::Result<()> {
                super::$test(maille_tests::binaries::GrpcLibrary::C).await
            })+
        }

        mod go {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $test() -> anyhow::Result<()> {
                super::$test(maille_tests::binaries::GrpcLibrary::Go).await
            })+
        }
    };
}
use for_each_library;

for_each_library!(
    an_app_calls_every_kind_of_server_with_its_identity,
    every_kind_of_sidecar_calls_an_app_with_its_identity,
    an_app_prefers_endpoints_in_its_locality,
    an_app_with_an_optional_token_admits_only_calls_without_one,
);

/// The status that a denied client receives.
const DENIED: &str = "PERMISSION_DENIED";

async fn an_app_calls_every_kind_of_server_with_its_identity(
    library: GrpcLibrary,
) -> anyhow::Result<()> {
    let servers = [
        (SidecarKind::Native, GrpcLibrary::C),
        (SidecarKind::Envoy, GrpcLibrary::C),
        (SidecarKind::Grpc, GrpcLibrary::C),
        (SidecarKind::Grpc, GrpcLibrary::Go),
    ];
    check_calls(library, &servers).await
}

/// Checks that each server sees the identity of a proxyless client, and can deny it.
async fn check_calls(
    library: GrpcLibrary,
    servers: &[(SidecarKind, GrpcLibrary)],
) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Grpc);
    let client = grpc_apps::start_sidecar(&cluster, plan, library).await?;
    for (index, &(kind, server_library)) in servers.iter().enumerate() {
        let name = format!("server-{index}");
        let server =
            GrpcServer::start(&cluster, grpc_apps::plan(&name, kind), server_library).await?;
        let call = GrpcCall::xds(library, &client, &target(&name));
        let counts = call_until(&call, "succeeds", |counts| counts.ok == 1).await?;
        let identities: Vec<_> = counts.identities.keys().collect();
        assert_eq!(
            identities,
            [&client.identity()],
            "{kind:?} {server_library:?}"
        );
        server.deny(&cluster, &client.identity()).await?;
        call_until(&call, "is denied", |counts| counts.failed_with(DENIED)).await?;
    }
    Ok(())
}

async fn every_kind_of_sidecar_calls_an_app_with_its_identity(
    library: GrpcLibrary,
) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let server = GrpcServer::start(
        &cluster,
        grpc_apps::plan("program", SidecarKind::Grpc),
        library,
    )
    .await?;
    for kind in [SidecarKind::Native, SidecarKind::Envoy] {
        let (client, listen) = start_sidecar_client(&cluster, kind, "program").await?;
        let call = GrpcCall::plain(library, listen);
        let counts = call_until(&call, "succeeds", |counts| counts.ok == 1).await?;
        let identities: Vec<_> = counts.identities.keys().collect();
        assert_eq!(identities, [&client.identity()], "{kind:?}");
        server.deny(&cluster, &client.identity()).await?;
        call_until(&call, "is denied", |counts| counts.failed_with(DENIED)).await?;
    }
    Ok(())
}

async fn an_app_with_an_optional_token_admits_only_calls_without_one(
    library: GrpcLibrary,
) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan = grpc_apps::plan("program", SidecarKind::Grpc);
    let _server = GrpcServer::start(&cluster, plan, library).await?;
    let (_client, listen) = start_sidecar_client(&cluster, SidecarKind::Native, "program").await?;
    let spec = json!({
        "ports": ["main"], "optional": true,
        "issuers": [{"issuer": "a", "audiences": ["web"], "jwks": UNUSED_JWKS}],
        "tokenSources": [{"header": "authorization"}, {"cookie": "id"}],
    });
    cluster.apply(&object("JWTPolicy", "jwt", &spec)).await?;
    let call = GrpcCall::plain(GrpcLibrary::Go, listen);
    for args in ["--header authorization:a", "--header cookie:id=a"] {
        let call = call.clone().with_args(args);
        call_until(&call, "is denied", |counts| counts.failed_with(DENIED)).await?;
    }
    call_until(&call, "succeeds", |counts| counts.ok == 1).await?;
    Ok(())
}

async fn an_app_prefers_endpoints_in_its_locality(library: GrpcLibrary) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Grpc);
    let client = grpc_apps::start_sidecar(&cluster, plan, library).await?;
    let mut servers = Vec::new();
    for name in ["one", "two"] {
        let plan = grpc_apps::plan(name, SidecarKind::Native).label("group", "spread");
        servers.push(GrpcServer::start(&cluster, plan, GrpcLibrary::C).await?);
    }
    let spread = grpc_apps::service("spread", ("group", "spread"));
    let mut zonal: serde_json::Value = serde_json::from_str(&spread)?;
    zonal["spec"]["trafficDistribution"] = json!("PreferSameZone");
    let located = |name: &str, locality: &str| {
        let spec = json!({"serviceAccount": name, "locality": locality});
        object("Workload", name, &spec)
    };
    let objects = [
        zonal.to_string(),
        located("caller", "eu/a"),
        located("one", "eu/a"),
        located("two", "eu/b"),
    ];
    cluster.apply(&objects.join("\n---\n")).await?;
    let call = GrpcCall::xds(library, &client, &target("spread")).with_args("--count 20");
    let all_from =
        |name: &'static str| move |counts: &Tally| counts.ok == 20 && counts.share(name) == 1.0;
    call_until(&call, "succeeds in its zone", all_from("one")).await?;
    cluster.apply(&spread).await?;
    let from_both = |counts: &Tally| counts.share("one") > 0.0 && counts.share("two") > 0.0;
    call_until(&call, "succeeds in both zones", from_both).await?;
    cluster.apply(&located("one", "us/a")).await?;
    call_until(&call, "succeeds in its region", all_from("two")).await?;
    cluster.apply(&located("caller", "us/b")).await?;
    call_until(&call, "succeeds at the new location", all_from("one")).await?;
    Ok(())
}

/// grpc-java and grpc-js reach the agent this way.
#[tokio::test(flavor = "multi_thread")]
async fn an_app_joins_the_mesh_through_its_agents_tcp_port() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let _server = GrpcServer::start(
        &cluster,
        grpc_apps::plan("server", SidecarKind::Grpc),
        GrpcLibrary::C,
    )
    .await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Grpc);
    let agent = ports::free();
    let customize = |config: &mut Value| config["agent"]["port"] = json!(agent.port());
    let mut client = Sidecar::prepare(&cluster, plan, customize).await?;
    client.restart().await?;
    client.ready().await?;
    let bootstrap = std::fs::read_to_string(client.grpc_bootstrap())?;
    let server = format!("\"server_uri\": \"{agent}\"");
    ensure!(bootstrap.contains(&server), "{bootstrap}");
    let call = GrpcCall::xds(GrpcLibrary::C, &client, &target("server"));
    let counts = call_until(&call, "succeeds", |counts| counts.ok == 1).await?;
    let identities: Vec<_> = counts.identities.keys().collect();
    assert_eq!(identities, [&client.identity()]);
    Ok(())
}

/// Starts a sidecar for a client without xDS, with a listener for one service.
async fn start_sidecar_client(
    cluster: &Cluster,
    kind: SidecarKind,
    service: &str,
) -> anyhow::Result<(Sidecar, SocketAddr)> {
    let name = format!("caller-{kind:?}").to_lowercase();
    let sidecar = Sidecar::start(
        cluster,
        SidecarSpec::client(NAMESPACE, &name).with_kind(kind),
    )
    .await?;
    let listen = ports::free();
    let upstream = json!({"listen": listen, "service": {"name": service, "port": 80}});
    let spec = json!({"serviceAccount": name, "upstreams": [upstream]});
    cluster.apply(&object("Workload", &name, &spec)).await?;
    Ok((sidecar, listen))
}
