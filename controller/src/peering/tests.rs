//! Tests of both ends of the stream, without a network.

#![allow(clippy::unwrap_used)]

use std::convert::Infallible;

use serde_json::json;
use tonic::body::Body;
use tower_service::Service;
use xds_api::maille::v1::trust_gap::Kind as GapKind;
use xds_api::maille::v1::{
    ExportUpdate, ExportedService, PeeringTrust, ReceivedTrustResponse, Revoked,
};

use super::dial::DialErrors;
use super::exporter::Exporter;
use super::importer::Importer;
use super::receipt::{LinkIndices, ProxyAcks, received_roots};
use super::{ForeignGuard, gaps};
use controller_core::security::pki;
use controller_core::security::tls::Caller;
use controller_model::peering::{PeeringLink, UpdateLink};
use controller_model::testing::peering::{export, peered_log, peering, remote, update_link};
use controller_model::testing::{TestLog, instance, service};
use controller_model::{Command, Kind, Revocation};

fn importer(log: &TestLog) -> Importer {
    let mesh = log.state.mesh();
    Importer::new(mesh, mesh.peered_mesh("east").unwrap())
}

/// Commits a list, and returns the imports as `<name>:<endpoints>`.
fn import(log: &mut TestLog, importer: &mut Importer, update: ExportUpdate) -> Vec<String> {
    importer.receive(update).unwrap();
    for command in importer.take_changes() {
        update_link(log, command);
    }
    let imports = log.state.mesh().imports_of("east");
    let texts = imports.map(|(name, it)| format!("{}:{}", name.name, it.ports[0].endpoints.len()));
    texts.collect()
}

fn list(services: Vec<ExportedService>, completes_list: bool) -> ExportUpdate {
    ExportUpdate {
        services,
        completes_list,
        ..ExportUpdate::default()
    }
}

#[test]
fn imports_are_removed_only_after_a_complete_list_and_never_rewritten() {
    let (mut log, [a, b]) = (peered_log(), ["a", "b"].map(|it| remote("shop", it, 80)));
    let mut first = importer(&log);
    import(&mut log, &mut first, list(vec![a.clone(), b], true));
    let (mut second, index) = (importer(&log), log.index);
    assert_eq!(
        import(&mut log, &mut second, list(vec![a], false)),
        ["a:1", "b:1"]
    );
    assert!(log.index == index && !second.is_current());
    assert_eq!(
        import(&mut log, &mut second, list(Vec::new(), true)),
        ["a:1"]
    );
}

#[test]
fn invalid_data_is_rejected_alone_and_reported() {
    let check = |edit: fn(&mut ExportedService), expected: &[&str], problem: &str| {
        let mut log = peered_log();
        log.put(&peering(
            json!({"networks": ["10.0.0.0/8"], "importNamespaces": ["shop"]}),
        ));
        let (mut importer, mut faulty) = (importer(&log), remote("shop", "b", 80));
        edit(&mut faulty);
        let update = list(vec![remote("shop", "a", 80), faulty], true);
        assert_eq!(import(&mut log, &mut importer, update), expected);
        let text = importer.problem();
        assert!(
            text.contains(problem) && text.is_empty() == problem.is_empty(),
            "{text}"
        );
    };
    check(|_| (), &["a:1", "b:1"], "");
    check(|it| it.namespace = "bank".into(), &["a:1"], "");
    check(|it| it.name = "b.external".into(), &["a:1"], "is rejected");
    check(
        |it| it.ports[0].port = 65_536,
        &["a:1"],
        "ports are invalid",
    );
    check(
        |it| it.ports[0].endpoints[0].identity = "spiffe://test.mesh/ns/shop/sa/b".into(),
        &["a:1", "b:0"],
        "no identity in that mesh",
    );
    check(
        |it| it.ports[0].endpoints[0].address = "192.0.2.1".into(),
        &["a:1", "b:0"],
        "192.0.2.1, which is outside",
    );
    check(
        |it| it.ports[0].endpoints[0].workload = "\x1b[2J".into(),
        &["a:1", "b:0"],
        "malformed",
    );
}

#[test]
fn a_host_local_endpoint_is_imported_only_if_the_peering_allows_it() {
    for (spec, address, expected) in [
        (json!({}), "127.0.0.1", "a:0"),
        (json!({}), "::ffff:169.254.7.7", "a:0"),
        (json!({"networks": ["127.0.0.0/8"]}), "127.0.0.1", "a:1"),
        (json!({"controllers": ["[::1]:1"]}), "127.0.0.1", "a:1"),
        (json!({"controllers": ["[::1]:1"]}), "fe80::7", "a:0"),
    ] {
        let mut log = peered_log();
        log.put(&peering(spec)).into_result().unwrap();
        let (mut importer, mut service) = (importer(&log), remote("shop", "a", 80));
        service.ports[0].endpoints[0].address = address.to_owned();
        let found = import(&mut log, &mut importer, list(vec![service], true));
        assert_eq!(found, [expected], "{address}");
    }
}

#[test]
fn a_mesh_revokes_only_its_own_identities_and_always_has_a_root() {
    let mut log = peered_log();
    let mut importer = importer(&log);
    let identities = ["east", "test.mesh"].map(|it| format!("spiffe://{it}/ns/a/sa/b"));
    let update = |roots| ExportUpdate {
        trust: Some(PeeringTrust {
            roots,
            revoked: Some(Revoked {
                identities: identities.to_vec(),
                certificates: Vec::new(),
            }),
            ..PeeringTrust::default()
        }),
        ..ExportUpdate::default()
    };
    assert!(importer.receive(update(Vec::new())).is_err());
    assert!(importer.receive(update(vec!["text".into()])).is_err());
    let roots = log.state.mesh().peered_mesh("east").unwrap().roots();
    import(&mut log, &mut importer, update(roots));
    let peered = log.state.mesh().peered_mesh("east").unwrap();
    assert_eq!(
        identities.map(|it| peered.has_revoked(&[], &it)),
        [true, false]
    );
}

#[test]
fn the_stream_has_only_changes_to_local_exports() {
    let (mut log, mut exporter) = (peered_log(), Exporter::default());
    let mut sent = |log: &TestLog| {
        let mesh = log.state.mesh();
        let mut texts = Vec::new();
        for update in exporter.advance(mesh, mesh.peered_mesh("east").unwrap()) {
            let count = |it: &ExportedService| it.ports[0].endpoints.len();
            texts.extend(
                update
                    .services
                    .iter()
                    .map(|it| format!("{}:{}", it.name, count(it))),
            );
            texts.extend(update.removed.iter().map(|it| format!("-{}", it.name)));
            texts.extend(update.completes_list.then(|| "end".to_owned()));
        }
        texts.join(" ")
    };
    log.put(&(service("web") + &service("db") + &export("default", "web")));
    assert_eq!(sent(&log), "web:0 end");
    log.run(Command::Register(instance("web-1", 1)));
    assert_eq!(sent(&log), "web:1");
    let mut importer = importer(&log);
    import(
        &mut log,
        &mut importer,
        list(vec![remote("default", "web", 80)], true),
    );
    assert_eq!(sent(&log), "");
    log.put(&peering(json!({"exportNamespaces": ["shop"]})));
    assert_eq!(sent(&log), "-web");
    log.put(&peering(json!({})));
    assert_eq!(sent(&log), "web:1");
    log.delete(Kind::ServiceExport, "default", "web");
    assert_eq!(sent(&log), "-web");
}

#[test]
fn a_receipt_shows_what_the_other_mesh_lacks() {
    let (mut log, identity) = (peered_log(), "spiffe://test.mesh/ns/shop/sa/web");
    let revoke = Command::Revoke(Revocation {
        subject: identity.to_owned(),
        spiffe_id: identity.to_owned(),
        reason: "leaked".to_owned(),
        ..Revocation::default()
    });
    log.run(revoke).into_result().unwrap();
    let mesh = log.state.mesh();
    let peered = mesh.peered_mesh("east").unwrap();
    let check = |edit: fn(&mut ReceivedTrustResponse), expected: &[(GapKind, bool)]| {
        let mut receipt = ReceivedTrustResponse {
            revoked: Some(controller_xds::revoked_peers(mesh)),
            is_connected: true,
            ..ReceivedTrustResponse::default()
        };
        edit(&mut receipt);
        let found = gaps::in_receipt(mesh, peered, &receipt).into_iter();
        let found: Vec<_> = found.map(|gap| (gap.kind(), gap.is_unsafe)).collect();
        assert_eq!(found, expected);
    };
    check(|_| (), &[]);
    check(|it| it.is_connected = false, &[(GapKind::LinkDown, true)]);
    check(
        |it| it.revoked = None,
        &[(GapKind::MissingRevocations, true)],
    );
    check(
        |it| it.roots.push("old".into()),
        &[(GapKind::RemovedRoot, true)],
    );
    check(
        |it| it.lagging_proxies = 1,
        &[(GapKind::LaggingProxies, true)],
    );
    check(
        |it| it.offline_proxies = 1,
        &[(GapKind::OfflineProxies, false)],
    );

    let errors = DialErrors(vec![("a:1".to_owned(), tonic::Status::unavailable(""))]);
    assert!(gaps::without_receipt(peered, &errors).is_unsafe);
}

#[test]
fn offline_proxies_delay_a_rotation_but_not_a_new_peering() {
    let check = |[lagging, offline, acked]: [usize; 3], expected: usize| {
        let mut link = PeeringLink {
            trust: Some(PeeringTrust {
                roots: vec!["old".into(), "new".into()],
                ..PeeringTrust::default()
            }),
            ..PeeringLink::default()
        };
        let roots = received_roots(&link);
        link.acked_roots = roots[..acked].to_vec();
        let nodes = |count: usize| (0..count).map(|it| it.to_string()).collect();
        let acks = ProxyAcks {
            total: 1,
            lagging: nodes(lagging),
            offline: nodes(offline),
        };
        assert_eq!(acks.confirmable_roots(&link), roots[..expected]);
    };
    check([0, 0, 1], 2);
    check([1, 0, 0], 0);
    check([0, 1, 1], 0);
    check([0, 1, 0], 1);
    check([0, 1, 2], 2);
}

#[test]
fn proxies_need_only_the_index_at_which_the_trust_arrived() {
    let (mut log, indices) = (peered_log(), LinkIndices::default());
    let receive = |log: &mut TestLog, gateway_epoch| {
        let update = UpdateLink {
            trust: Some(PeeringTrust {
                gateway_epoch,
                ..PeeringTrust::default()
            }),
            ..UpdateLink::default()
        };
        update_link(log, update);
    };
    let index = |log: &TestLog| {
        let mesh = log.state.mesh();
        indices.index_of(mesh, mesh.peered_mesh("east").unwrap())
    };
    receive(&mut log, 1);
    let first = index(&log);
    log.put(&service("web"));
    assert_eq!(index(&log), first);
    receive(&mut log, 2);
    receive(&mut log, 1);
    assert_eq!(index(&log), log.state.mesh().index());
}

#[tokio::test]
async fn a_foreign_controller_reaches_only_the_peering_service() {
    let mut guard = ForeignGuard::new("west", Accepting);
    for (domain, path, is_allowed) in [
        ("east", "/maille.v1.PeeringLink/WatchExports", true),
        ("east", "/maille.v1.Identity/Certify", false),
        ("west", "/maille.v1.Identity/Certify", true),
    ] {
        let pem = controller_model::testing::peering::root();
        let mut leaf = pki::parse(&pki::parse_pem(pem.as_bytes()).unwrap()[0]).unwrap();
        leaf.uris = vec![controller_core::identity::controller_identity(domain)];
        let caller = Caller {
            leaf: Some(leaf.into()),
            ..Caller::local(0)
        };
        let request = http::Request::post(path).extension(caller);
        let response = guard.call(request.body(Body::empty()).unwrap()).await;
        let is_denied = response.unwrap().headers().contains_key("grpc-status");
        assert_eq!(is_denied, !is_allowed, "{domain} {path}");
    }
}

/// A service that responds to everything.
struct Accepting;

impl Service<http::Request<Body>> for Accepting {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = std::future::Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(
        &mut self,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Result<(), Infallible>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        std::future::ready(Ok(http::Response::new(Body::empty())))
    }
}
