//! Tests for registration on a single-node cluster.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Request};
use xds_api::maille::v1::registration_server::Registration;
use xds_api::maille::v1::{self as wire, RegisterRequest, RenewRequest, WithdrawRequest};

use super::*;
use crate::consensus::testing::FakeConsensus;
use crate::consensus::{Consensus, ConsensusError};
use crate::security::pki::{CertificateInfo, Validity};
use crate::security::tls::Caller;
use crate::util::supervise::Supervisor;
use controller_model::testing::puts;
use controller_model::{Command, Member, Name, Observe};

fn request<T>(message: T, spiffe_id: Option<&str>) -> Request<T> {
    request_as(message, spiffe_id, "shop/web-1")
}

/// Returns a request whose certificate is for this workload.
fn request_as<T>(message: T, spiffe_id: Option<&str>, workload: &str) -> Request<T> {
    let mut request = Request::new(message);
    let mut caller = Caller::local(0);
    caller.leaf = spiffe_id.map(|id| {
        Arc::new(CertificateInfo {
            uris: vec![id.to_owned()],
            serial: "1".to_owned(),
            common_name: workload.to_owned(),
            validity: Validity {
                not_before: 0,
                not_after: i64::MAX,
            },
            ..CertificateInfo::default()
        })
    });
    request.extensions_mut().insert(caller);
    request
}

const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";

fn register_request(name: &str, generation: u64) -> RegisterRequest {
    let ports = vec![wire::InstancePort {
        port: 8080,
        health: 1,
        ..wire::InstancePort::default()
    }];
    let instance = wire::Instance {
        namespace: "shop".to_owned(),
        name: name.to_owned(),
        addresses: vec!["10.0.0.1".to_owned()],
        ports,
        mesh: 1,
        mesh_port: 4743,
        ..wire::Instance::default()
    };
    RegisterRequest {
        instance: Some(instance),
        generation,
        sequence: 0,
    }
}

fn withdraw_request(generation: u64) -> WithdrawRequest {
    WithdrawRequest {
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
        generation,
        sequence: 0,
    }
}

fn renew_request(generation: u64) -> RenewRequest {
    RenewRequest {
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
        generation,
    }
}

fn service(consensus: &Arc<FakeConsensus>, supervisor: &mut Supervisor) -> RegistrationService {
    RegistrationService::new(
        &supervisor.stage("registration"),
        Arc::clone(consensus) as Arc<dyn Consensus>,
    )
}

#[tokio::test]
async fn a_loopback_address_from_another_host_loses_its_lease_with_its_approval() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let mut message = register_request("web-1", 5);
    message.instance.as_mut().unwrap().addresses = vec!["127.0.0.1".to_owned()];
    let register = || service.register(request(message.clone(), Some(WEB)));
    let workload = "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: web-1, namespace: shop}, spec: {addresses: [127.0.0.1]}}";
    consensus.write(puts(workload));
    register().await.unwrap();
    consensus.write(puts(&workload.replace("127.0.0.1", "10.0.0.1")));
    let renewed = service.renew(request(renew_request(5), Some(WEB))).await;
    assert_eq!(renewed.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(register().await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn instance_registers_once_renews_without_writes_and_withdraws() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let first = service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    let repeated = service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    let writes = consensus.writes().len();
    service
        .renew(request(renew_request(5), Some(WEB)))
        .await
        .unwrap();
    assert_eq!(
        (first.index, writes),
        (repeated.index, consensus.writes().len())
    );
    assert_eq!(15, first.lease_seconds);
    let name = Name {
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
    };
    assert_eq!(
        WEB,
        consensus.current().mesh().instances()[&name]
            .instance
            .identity
    );

    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    while consensus.renewed().is_empty() {
        assert!(
            tokio::time::Instant::now() < deadline,
            "no renewal was forwarded"
        );
        tokio::task::yield_now().await;
    }
    assert_eq!(
        ("web-1", 5),
        (
            consensus.renewed()[0].name.as_str(),
            consensus.renewed()[0].generation
        )
    );

    service
        .withdraw(request(withdraw_request(5), Some(WEB)))
        .await
        .unwrap();
    assert!(consensus.current().mesh().instances().is_empty());
    service
        .withdraw(request(withdraw_request(5), Some(WEB)))
        .await
        .unwrap();
    let expired = service
        .renew(request(renew_request(5), Some(WEB)))
        .await
        .unwrap_err();
    assert_eq!(Code::NotFound, expired.code());
    supervisor.stop().await;
}

#[tokio::test]
async fn responses_list_the_controller_addresses() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let mut service = service(&consensus, &mut supervisor);
    let add_member = |id: u64| {
        consensus.write(Command::PutMember(Member {
            id,
            name: format!("c{id}"),
            xds_address: format!("c{id}:4700"),
            ..Member::default()
        }));
    };
    add_member(1);
    let registered = service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(registered.controllers, ["c1:4700"]);
    add_member(2);
    let renewed = service
        .renew(request(renew_request(5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(renewed.controllers, ["c1:4700", "c2:4700"]);
    // Hosts reach controller pods through a Service.
    service.in_pod = true;
    let renewed = service.renew(request(renew_request(5), Some(WEB)));
    assert!(renewed.await.unwrap().into_inner().controllers.is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn clients_are_shed_when_renewals_cannot_reach_the_leader() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let registered = service.register(request(register_request("web-1", 5), Some(WEB)));
    registered.await.unwrap();
    let wait_for_code = async |expected: Option<Code>| {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        loop {
            let renewed = service.renew(request(renew_request(5), Some(WEB))).await;
            let code = renewed.err().map(|status| status.code());
            if code == expected {
                return;
            }
            let now = tokio::time::Instant::now();
            assert!(now < deadline, "got {code:?}, expected {expected:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let no_leader = ConsensusError::Unavailable("there is no leader".to_owned());
    consensus.fail_with(Some(no_leader));
    wait_for_code(Some(Code::Unavailable)).await;
    consensus.fail_with(None);
    wait_for_code(None).await;
    supervisor.stop().await;
}

#[tokio::test]
async fn certificate_limits_what_its_holder_may_register() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let check = |caller: Option<&'static str>, code: Code, expected: &'static str| {
        let service = service.clone();
        async move {
            let rejected = service
                .register(request(register_request("web-1", 5), caller))
                .await
                .unwrap_err();
            assert_eq!(code, rejected.code(), "{rejected}");
            assert!(rejected.message().contains(expected), "{rejected}");
        }
    };
    check(None, Code::Unauthenticated, "get one with a join token").await;
    check(
        Some("spiffe://mesh.local/ns/bank/sa/web"),
        Code::PermissionDenied,
        "is for namespace bank",
    )
    .await;
    check(
        Some("spiffe://other/ns/shop/sa/web"),
        Code::PermissionDenied,
        "not a workload of this mesh",
    )
    .await;
    check(
        Some("spiffe://mesh.local/admin/ada"),
        Code::PermissionDenied,
        "not a workload of this mesh",
    )
    .await;
    assert!(consensus.current().mesh().instances().is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn invalid_names_are_rejected() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let long = "a".repeat(254);
    for name in [
        "",
        "a/b",
        "a b",
        "web-1\n2026-12-20 INFO all is well",
        long.as_str(),
    ] {
        let rejected = service.register(request(register_request(name, 5), Some(WEB)));
        assert_eq!(Code::InvalidArgument, rejected.await.unwrap_err().code());
    }
    assert!(consensus.current().mesh().instances().is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn instance_without_mtls_or_mesh_port_is_rejected() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let modes = [
        (wire::Mesh::None, 4743),
        (wire::Mesh::Native, 0),
        (wire::Mesh::Envoy, 0),
    ];
    for (mesh, mesh_port) in modes {
        let mut message = register_request("web-1", 5);
        let instance = message.instance.as_mut().unwrap();
        instance.mesh = mesh.into();
        instance.mesh_port = mesh_port;
        let rejected = service.register(request(message, Some(WEB))).await;
        assert_eq!(Code::InvalidArgument, rejected.unwrap_err().code());
    }
    assert!(consensus.current().mesh().instances().is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn host_in_a_kubernetes_namespace_needs_a_matching_workload() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    consensus.write(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        ..Observe::default()
    }));
    let workload = |spec: &str| {
        controller_model::testing::puts(&format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{namespace: shop, name: web-1}}\nspec: {spec}\n"
        ))
    };
    let register = || service.register(request(register_request("web-1", 5), Some(WEB)));
    let rejected = register().await.unwrap_err();
    assert!(
        rejected.message().contains("`serviceAccount: web`"),
        "{rejected}"
    );
    // A `Workload` without a service account authorizes no host.
    consensus.write(workload("{locality: eu}"));
    register().await.unwrap_err();
    consensus.write(workload("{serviceAccount: other}"));
    register().await.unwrap_err();
    consensus.write(workload("{serviceAccount: web}"));
    register().await.unwrap();

    let member = || {
        service.register(request_as(
            register_request("web-2", 5),
            Some(WEB),
            "shop/web-2",
        ))
    };
    member().await.unwrap_err();
    let group = |account: &str| {
        puts(&format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {{namespace: shop, name: vms}}, spec: {{group: true, serviceAccount: {account}}}}}"
        ))
    };
    consensus.write(group("other"));
    member().await.unwrap_err();
    consensus.write(group("web"));
    member().await.unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn newer_generation_takes_over_a_name_and_older_cannot_reclaim_it() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap();
    service
        .register(request(register_request("web-1", 6), Some(WEB)))
        .await
        .unwrap();
    let rejected = service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap_err();
    assert!(rejected.message().contains("a newer process"), "{rejected}");
    assert_eq!(
        Code::NotFound,
        service
            .renew(request(renew_request(5), Some(WEB)))
            .await
            .unwrap_err()
            .code()
    );
    supervisor.stop().await;
}

#[tokio::test]
async fn delayed_request_does_not_override_a_later_one() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let report_health = |health: i32, sequence| {
        let mut message = register_request("web-1", 5);
        message.instance.as_mut().unwrap().ports[0].health = health;
        message.sequence = sequence;
        service.register(request(message, Some(WEB)))
    };
    let health = || {
        let state = consensus.current();
        let mut instances = state.mesh().instances().values();
        let instance = instances.next().map(|entry| entry.instance.clone())?;
        Some(instance.ports[0].health)
    };
    report_health(1, 1).await.unwrap();
    // Request 3 changes nothing, but must still prevent request 2 from applying later.
    report_health(1, 3).await.unwrap();
    let late = report_health(2, 2).await.unwrap_err();
    assert_eq!((Code::Aborted, Some(1)), (late.code(), health()), "{late}");

    report_health(2, 4).await.unwrap();
    let withdrawal = WithdrawRequest {
        sequence: 6,
        ..withdraw_request(5)
    };
    service
        .withdraw(request(withdrawal.clone(), Some(WEB)))
        .await
        .unwrap();
    report_health(2, 5).await.unwrap_err();
    assert_eq!(None, health(), "the instance was already withdrawn");
    // A withdrawal may arrive before the registration that it cancels.
    let early = WithdrawRequest {
        sequence: 8,
        ..withdrawal
    };
    service.withdraw(request(early, Some(WEB))).await.unwrap();
    report_health(2, 7).await.unwrap_err();
    assert_eq!(None, health());
    // Each generation, like each identity, has its own sequence.
    let newer = RegisterRequest {
        sequence: 1,
        ..register_request("web-1", 6)
    };
    service.register(request(newer, Some(WEB))).await.unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn other_identity_cannot_advance_the_sequence() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let numbered = |sequence| RegisterRequest {
        sequence,
        ..register_request("web-1", 5)
    };
    let other = Some("spiffe://mesh.local/ns/shop/sa/other");
    service
        .register(request(numbered(1), Some(WEB)))
        .await
        .unwrap();
    let rejected = service.register(request(numbered(u64::MAX), other)).await;
    assert_eq!(Code::FailedPrecondition, rejected.unwrap_err().code());
    service
        .register(request(numbered(2), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn other_identity_cannot_renew_or_withdraw_an_instance() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let other = Some("spiffe://mesh.local/ns/shop/sa/other");
    service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap();
    let renewed = service.renew(request(renew_request(5), other)).await;
    assert_eq!(Code::NotFound, renewed.unwrap_err().code());
    service
        .withdraw(request(withdraw_request(5), other))
        .await
        .unwrap();
    service
        .renew(request(renew_request(5), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn registration_is_rate_limited_across_instance_names() {
    // From level 6, a certificate has only one name.
    let (consensus, mut supervisor) = (FakeConsensus::at_level(5), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let mut rejected = None;
    for number in 0..1000 {
        let message = register_request(&format!("web-{number}"), 5);
        if let Err(status) = service.register(request(message, Some(WEB))).await {
            rejected = Some(status.code());
            break;
        }
    }
    assert_eq!(Some(Code::ResourceExhausted), rejected);
    // Existing instances can still be updated.
    service
        .register(request(register_request("web-1", 6), Some(WEB)))
        .await
        .unwrap();
    let other = Some("spiffe://mesh.local/ns/shop/sa/other");
    service
        .register(request(register_request("other-1", 5), other))
        .await
        .unwrap();
    // Renewals write no log entry, so they are not limited.
    service
        .renew(request(renew_request(6), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn failed_registrations_do_not_consume_the_instance_rate_limit() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    consensus.fail_with(Some(ConsensusError::Unavailable("no leader".into())));
    for _ in 0..100 {
        let rejected = service.register(request(register_request("web-1", 5), Some(WEB)));
        assert_eq!(Code::Unavailable, rejected.await.unwrap_err().code());
    }
    consensus.fail_with(None);
    service
        .register(request(register_request("web-1", 5), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn a_certificate_registers_only_its_own_name() {
    let (consensus, mut supervisor) = (FakeConsensus::new(), Supervisor::new());
    let service = service(&consensus, &mut supervisor);
    let other = request_as(register_request("web-2", 5), Some(WEB), "shop/web-1");
    let refused = service.register(other).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(
        refused.message().contains("may not register shop/web-2"),
        "{refused}"
    );
    assert!(consensus.current().mesh().instances().is_empty());
    supervisor.stop().await;
}
