//! Only native proxies learn of peered meshes.

use xds_api::type_url::TypeUrl;

use super::capabilities::manifest;
use crate::translate::translate;
use controller_capabilities::Dialect;
use controller_model::peering::UpdateLink;
use controller_model::testing::peering::{export, peered_log, remote, update_link};
use controller_model::testing::{instance, service};
use controller_model::{Command, Kind};

#[test]
fn other_clients_neither_trust_nor_call_a_peered_mesh() {
    let mut log = peered_log();
    let failover = "targetRef: {name: web}, failover: OtherClusters";
    let policy = manifest(Kind::TrafficPolicy, ("default", "web"), failover);
    let objects = service("web") + &export("default", "web") + &policy;
    log.put(&objects).into_result().unwrap();
    log.run(Command::Register(instance("web-1", 1)));
    let update = UpdateLink {
        services: vec![remote("default", "web", 80)],
        ..UpdateLink::default()
    };
    update_link(&mut log, update);

    let mesh = log.state.mesh();
    for (kind, name) in [
        (TypeUrl::Endpoints, "default/web:80"),
        (TypeUrl::Endpoints, "default/web.clusterset:80"),
        (TypeUrl::Listener, "in/default/web-1"),
    ] {
        let names_east = |dialect| {
            let found = translate(dialect, mesh, kind, &name.into(), None);
            found.is_some_and(|it| String::from_utf8_lossy(it.resource.body()).contains("east"))
        };
        assert!(names_east(Dialect::Native), "{name}");
        assert!(!names_east(Dialect::Envoy), "{name}");
        assert!(!names_east(Dialect::Grpc), "{name}");
    }
    let validator = crate::translate::authz::revoked::validator;
    assert!(validator(mesh).is_some());
}
