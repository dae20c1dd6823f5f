//! `GRPCRoute` with real gRPC apps, both proxyless and behind each kind of sidecar.

use maille_tests::binaries::GrpcLibrary;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::{Value, json};

use maille_tests::grpc_apps::{self, GrpcCall, GrpcServer, Tally, call_until, target};

super::for_each_library!(a_call_follows_the_most_specific_rule);

fn backend_refs(server: &str) -> Value {
    json!([{"name": server, "port": 80}])
}

fn only(server: &'static str) -> impl Fn(&Tally) -> bool {
    move |counts| counts.failed == 0 && counts.ok > 0 && counts.share(server) == 1.0
}

async fn a_call_follows_the_most_specific_rule(library: GrpcLibrary) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Grpc);
    let agent = Sidecar::start(&cluster, plan).await?;
    let mut servers = Vec::new();
    for name in ["one", "two", "three"] {
        let plan = grpc_apps::plan(name, SidecarKind::Native);
        servers.push(GrpcServer::start(&cluster, plan, library).await?);
    }
    cluster
        .apply(&grpc_apps::service("called", ("app", "one")))
        .await?;
    let (_native, via_native) =
        super::start_sidecar_client(&cluster, SidecarKind::Native, "called").await?;
    let (_envoy, via_envoy) =
        super::start_sidecar_client(&cluster, SidecarKind::Envoy, "called").await?;
    let calls = || {
        [
            (
                GrpcCall::xds(library, &agent, &target("called")),
                "UNAVAILABLE",
            ),
            (GrpcCall::plain(library, via_native), "UNIMPLEMENTED"),
            (GrpcCall::plain(library, via_envoy), "UNIMPLEMENTED"),
        ]
    };
    for (call, _) in calls() {
        call_until(&call, "succeeds", |counts| counts.ok == 1).await?;
    }
    let rules = json!([
        {"matches": [{"method": {"service": "demo.Greeter"}}], "backendRefs": backend_refs("one")},
        {"matches": [{"method": {"service": "demo.Greeter", "method": "Other"}}], "backendRefs": backend_refs("two")},
        {"matches": [{"method": {"service": "demo.Greeter"}, "headers": [{"name": "x-who", "value": "me"}]}], "backendRefs": backend_refs("three")},
    ]);
    let spec = json!({"parentRefs": [{"kind": "Service", "name": "called"}], "rules": rules});
    cluster.apply(&object("GRPCRoute", "called", &spec)).await?;
    for (call, unmatched) in calls() {
        let with = |line: &str| call.clone().with_args(line);
        call_until(&with("--header x-who:me"), "goes by header", only("three")).await?;
        call_until(
            &with("--method /demo.Greeter/Other --header x-who:me"),
            "goes by method",
            only("two"),
        )
        .await?;
        call_until(&with(""), "goes by service", only("one")).await?;
        let other = with("--method /demo.Greeters/Hello");
        call_until(&other, "is refused", |counts| counts.failed_with(unmatched)).await?;
    }
    Ok(())
}
