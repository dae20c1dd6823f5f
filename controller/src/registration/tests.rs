//! Registrations over a cluster of one, and the lease table over a clock that the test moves.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Code, Request};
use xds_api::maille::v1::registration_server::Registration;
use xds_api::maille::v1::{self as wire, RegisterRequest, RenewRequest, WithdrawRequest};

use super::table::{Lease, Table};
use super::*;
use crate::consensus::alone::Alone;
use crate::consensus::{Agreement, AgreementError};
use crate::model::{Command, Instance, Member, Name, Observe, Source};
use crate::pki::{Facts, Term};
use crate::supervise::Supervisor;
use crate::tls::Caller;

fn request<T>(message: T, spiffe_id: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    let mut caller = Caller::local(0);
    caller.leaf = spiffe_id.map(|id| {
        Arc::new(Facts {
            uris: vec![id.to_owned()],
            serial: "1".to_owned(),
            term: Term {
                not_before: 0,
                not_after: i64::MAX,
            },
            ..Facts::default()
        })
    });
    request.extensions_mut().insert(caller);
    request
}

const WEB: &str = "spiffe://mesh.local/ns/shop/sa/web";

fn registering(name: &str, generation: u64) -> RegisterRequest {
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

fn withdrawing(generation: u64) -> WithdrawRequest {
    WithdrawRequest {
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
        generation,
        sequence: 0,
    }
}

fn renewing(generation: u64) -> RenewRequest {
    RenewRequest {
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
        generation,
    }
}

fn service(alone: &Arc<Alone>, supervisor: &mut Supervisor) -> RegistrationService {
    RegistrationService::new(
        &supervisor.stage("registration"),
        Arc::clone(alone) as Arc<dyn Agreement>,
    )
}

#[tokio::test]
async fn an_instance_comes_once_is_renewed_without_a_write_and_goes() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let first = service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    let again = service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    let writes = alone.writes().len();
    service
        .renew(request(renewing(5), Some(WEB)))
        .await
        .unwrap();
    assert_eq!((first.index, writes), (again.index, alone.writes().len()));
    assert_eq!(15, first.lease_seconds);
    let name = Name {
        namespace: "shop".to_owned(),
        name: "web-1".to_owned(),
    };
    assert_eq!(WEB, alone.now().mesh().instances()[&name].instance.identity);

    let until = tokio::time::Instant::now() + Duration::from_secs(20);
    while alone.renewed().is_empty() {
        assert!(tokio::time::Instant::now() < until, "no renewal came");
        tokio::task::yield_now().await;
    }
    assert_eq!(
        ("web-1", 5),
        (
            alone.renewed()[0].name.as_str(),
            alone.renewed()[0].generation
        )
    );

    service
        .withdraw(request(withdrawing(5), Some(WEB)))
        .await
        .unwrap();
    assert!(alone.now().mesh().instances().is_empty());
    service
        .withdraw(request(withdrawing(5), Some(WEB)))
        .await
        .unwrap();
    let ended = service
        .renew(request(renewing(5), Some(WEB)))
        .await
        .unwrap_err();
    assert_eq!(Code::NotFound, ended.code());
    supervisor.stop().await;
}

#[tokio::test]
async fn every_answer_says_where_the_controllers_are() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let mut service = service(&alone, &mut supervisor);
    let joins = |id: u64| {
        alone.write(Command::PutMember(Member {
            id,
            name: format!("c{id}"),
            xds_address: format!("c{id}:4700"),
            ..Member::default()
        }));
    };
    joins(1);
    let registered = service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(registered.controllers, ["c1:4700"]);
    joins(2);
    let renewed = service
        .renew(request(renewing(5), Some(WEB)))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(renewed.controllers, ["c1:4700", "c2:4700"]);
    // Hosts come to pods by a Service.
    service.in_pod = true;
    let renewed = service.renew(request(renewing(5), Some(WEB)));
    assert!(renewed.await.unwrap().into_inner().controllers.is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn who_renews_where_the_leader_does_not_hear_of_it_is_sent_elsewhere() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let registered = service.register(request(registering("web-1", 5), Some(WEB)));
    registered.await.unwrap();
    let until = async |expected: Option<Code>| {
        let limit = tokio::time::Instant::now() + Duration::from_secs(20);
        loop {
            let renewed = service.renew(request(renewing(5), Some(WEB))).await;
            let code = renewed.err().map(|status| status.code());
            if code == expected {
                return;
            }
            let now = tokio::time::Instant::now();
            assert!(now < limit, "{code:?} in the place of {expected:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let silent = AgreementError::Unavailable("there is no leader".to_owned());
    alone.refuse(Some(silent));
    until(Some(Code::Unavailable)).await;
    alone.refuse(None);
    until(None).await;
    supervisor.stop().await;
}

#[tokio::test]
async fn a_certificate_bounds_what_its_holder_may_register() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let check = |caller: Option<&'static str>, code: Code, words: &'static str| {
        let service = service.clone();
        async move {
            let refused = service
                .register(request(registering("web-1", 5), caller))
                .await
                .unwrap_err();
            assert_eq!(code, refused.code(), "{refused}");
            assert!(refused.message().contains(words), "{refused}");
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
    assert!(alone.now().mesh().instances().is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn what_is_no_name_is_not_registered() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let long = "a".repeat(254);
    for name in [
        "",
        "a/b",
        "a b",
        "web-1\n2026-12-20 INFO all is well",
        long.as_str(),
    ] {
        let refused = service.register(request(registering(name, 5), Some(WEB)));
        assert_eq!(Code::InvalidArgument, refused.await.unwrap_err().code());
    }
    assert!(alone.now().mesh().instances().is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn who_does_not_say_how_to_reach_it_is_not_registered() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let modes = [
        (wire::Mesh::None, 4743),
        (wire::Mesh::Native, 0),
        (wire::Mesh::Envoy, 0),
    ];
    for (mesh, mesh_port) in modes {
        let mut message = registering("web-1", 5);
        let instance = message.instance.as_mut().unwrap();
        instance.mesh = mesh.into();
        instance.mesh_port = mesh_port;
        let refused = service.register(request(message, Some(WEB))).await;
        assert_eq!(Code::InvalidArgument, refused.unwrap_err().code());
    }
    assert!(alone.now().mesh().instances().is_empty());
    supervisor.stop().await;
}

#[tokio::test]
async fn in_a_namespace_of_kubernetes_a_host_needs_a_workload_with_its_account() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    alone.write(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        ..Observe::default()
    }));
    let workload = |spec: &str| {
        crate::model::tests::puts(&format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{namespace: shop, name: web-1}}\nspec: {spec}\n"
        ))
    };
    let register = || service.register(request(registering("web-1", 5), Some(WEB)));
    let refused = register().await.unwrap_err();
    assert!(
        refused.message().contains("`serviceAccount: web`"),
        "{refused}"
    );
    // One that is not bound to an identity binds nobody.
    alone.write(workload("{locality: eu}"));
    register().await.unwrap_err();
    alone.write(workload("{serviceAccount: other}"));
    register().await.unwrap_err();
    alone.write(workload("{serviceAccount: web}"));
    register().await.unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn a_newer_process_takes_a_name_over_and_an_older_one_cannot_take_it_back() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap();
    service
        .register(request(registering("web-1", 6), Some(WEB)))
        .await
        .unwrap();
    let refused = service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap_err();
    assert!(refused.message().contains("a newer process"), "{refused}");
    assert_eq!(
        Code::NotFound,
        service
            .renew(request(renewing(5), Some(WEB)))
            .await
            .unwrap_err()
            .code()
    );
    supervisor.stop().await;
}

#[tokio::test]
async fn what_is_passed_on_late_does_not_undo_what_was_said_later() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let said = |health: i32, sequence| {
        let mut message = registering("web-1", 5);
        message.instance.as_mut().unwrap().ports[0].health = health;
        message.sequence = sequence;
        service.register(request(message, Some(WEB)))
    };
    let health = || {
        let state = alone.now();
        let mut instances = state.mesh().instances().values();
        let instance = instances.next().map(|entry| entry.instance.clone())?;
        Some(instance.ports[0].health)
    };
    said(1, 1).await.unwrap();
    // The third says what is there already: the second must not come after it all the same.
    said(1, 3).await.unwrap();
    let late = said(2, 2).await.unwrap_err();
    assert_eq!((Code::Aborted, Some(1)), (late.code(), health()), "{late}");

    said(2, 4).await.unwrap();
    let gone = WithdrawRequest {
        sequence: 6,
        ..withdrawing(5)
    };
    service
        .withdraw(request(gone.clone(), Some(WEB)))
        .await
        .unwrap();
    said(2, 5).await.unwrap_err();
    assert_eq!(None, health(), "it was withdrawn before");
    // A withdrawal may come before the registration that it is to undo.
    let early = WithdrawRequest {
        sequence: 8,
        ..gone
    };
    service.withdraw(request(early, Some(WEB))).await.unwrap();
    said(2, 7).await.unwrap_err();
    assert_eq!(None, health());
    // Another process is another writer, and so is another identity.
    let newer = RegisterRequest {
        sequence: 1,
        ..registering("web-1", 6)
    };
    service.register(request(newer, Some(WEB))).await.unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn another_identity_cannot_be_ahead_of_a_process() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let numbered = |sequence| RegisterRequest {
        sequence,
        ..registering("web-1", 5)
    };
    let other = Some("spiffe://mesh.local/ns/shop/sa/other");
    service
        .register(request(numbered(1), Some(WEB)))
        .await
        .unwrap();
    let refused = service.register(request(numbered(u64::MAX), other)).await;
    assert_eq!(Code::FailedPrecondition, refused.unwrap_err().code());
    service
        .register(request(numbered(2), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn nobody_keeps_or_ends_what_another_identity_has_registered() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let other = Some("spiffe://mesh.local/ns/shop/sa/other");
    service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap();
    let kept = service.renew(request(renewing(5), other)).await;
    assert_eq!(Code::NotFound, kept.unwrap_err().code());
    service
        .withdraw(request(withdrawing(5), other))
        .await
        .unwrap();
    service
        .renew(request(renewing(5), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn who_writes_again_and_again_is_told_to_wait_whatever_names_it_takes() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    let mut refused = None;
    for number in 0..1000 {
        let registering = registering(&format!("web-{number}"), 5);
        if let Err(status) = service.register(request(registering, Some(WEB))).await {
            refused = Some(status.code());
            break;
        }
    }
    assert_eq!(Some(Code::ResourceExhausted), refused);
    // What it has it may still change.
    service
        .register(request(registering("web-1", 6), Some(WEB)))
        .await
        .unwrap();
    let other = Some("spiffe://mesh.local/ns/shop/sa/other");
    service
        .register(request(registering("other-1", 5), other))
        .await
        .unwrap();
    // A lease costs no entry.
    service
        .renew(request(renewing(6), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

#[tokio::test]
async fn who_waits_for_a_leader_waits_no_longer_for_having_asked() {
    let (alone, mut supervisor) = (Alone::new(), Supervisor::new());
    let service = service(&alone, &mut supervisor);
    alone.refuse(Some(AgreementError::Unavailable("no leader".into())));
    for _ in 0..100 {
        let refused = service.register(request(registering("web-1", 5), Some(WEB)));
        assert_eq!(Code::Unavailable, refused.await.unwrap_err().code());
    }
    alone.refuse(None);
    service
        .register(request(registering("web-1", 5), Some(WEB)))
        .await
        .unwrap();
    supervisor.stop().await;
}

/// A mesh with so many instances.
fn mesh(count: u64) -> Arc<Alone> {
    let alone = Alone::new();
    for number in 0..count {
        let instance = Instance {
            name: Name {
                namespace: "shop".to_owned(),
                name: format!("web-{number:03}"),
            },
            addresses: vec!["10.0.0.1".to_owned()],
            identity: WEB.to_owned(),
            generation: 1,
            ..Instance::default()
        };
        alone.write(Command::Register(instance));
    }
    alone
}

/// Looks every second; `renews` says which instances renew. Answers the most that ended at once, and how many are held.
fn run(
    table: &mut Table,
    alone: &Alone,
    from: Instant,
    seconds: u64,
    renews: impl Fn(usize) -> bool,
) -> (usize, usize) {
    let state = alone.now();
    let all: Vec<Lease> = state
        .mesh()
        .instances()
        .keys()
        .map(|name| Lease {
            name: name.clone(),
            generation: 1,
        })
        .collect();
    let (mut ended, mut held) = (0, 0);
    for second in 0..=seconds {
        let now = from + Duration::from_secs(second);
        for (number, lease) in all.iter().enumerate() {
            if renews(number) && (second + number as u64).is_multiple_of(5) {
                table.renew(lease.clone(), now);
            }
        }
        let found = table.look(state.mesh(), now);
        ended = ended.max(found.ended.len());
        held = found.held;
    }
    (ended, held)
}

#[test]
fn one_that_stops_renewing_ends_after_a_lease_and_the_others_stay() {
    let alone = mesh(20);
    let start = Instant::now();
    let mut table = Table::default();
    assert_eq!(
        (0, 0),
        run(&mut table, &alone, start, 14, |number| number != 7)
    );
    let found = run(
        &mut table,
        &alone,
        start + Duration::from_secs(15),
        0,
        |number| number != 7,
    );
    assert_eq!((1, 0), found);
}

#[test]
fn an_end_that_could_not_be_written_counts_once() {
    let renews = |number: usize| number >= 4;
    // The mesh here keeps them, as it does while there is no majority.
    let found = run(&mut Table::default(), &mesh(20), Instant::now(), 20, renews);
    assert_eq!((4, 0), found);
}

#[test]
fn when_too_many_stop_at_once_all_are_kept() {
    assert_eq!(
        (0, 20),
        run(&mut Table::default(), &mesh(20), Instant::now(), 60, |_| {
            false
        })
    );
}

#[test]
fn when_most_others_renew_many_that_stopped_at_once_are_kept_for_a_while_only() {
    let (alone, start) = (mesh(12), Instant::now());
    let mut table = Table::default();
    let renews = |number: usize| number >= 4;
    assert_eq!((0, 4), run(&mut table, &alone, start, 50, renews));
    let later = start + Duration::from_secs(51);
    // The mesh here keeps them, so that they are seen again.
    assert_eq!((4, 4), run(&mut table, &alone, later, 15, renews));
}

#[test]
fn a_new_leader_and_a_process_that_stood_still_give_everybody_a_whole_lease() {
    let alone = mesh(2);
    let start = Instant::now();
    let mut table = Table::default();
    run(&mut table, &alone, start, 10, |_| true);
    table.clear();
    assert_eq!(
        (0, 0),
        run(
            &mut table,
            &alone,
            start + Duration::from_secs(10),
            14,
            |_| false
        )
    );
    // 24 s after the start the leases are a second from their end; then nothing runs for a minute.
    let later = start + Duration::from_secs(84);
    assert_eq!((0, 0), run(&mut table, &alone, later, 14, |_| false));
    assert_eq!(
        (2, 0),
        run(
            &mut table,
            &alone,
            later + Duration::from_secs(15),
            0,
            |_| false
        )
    );
}

#[test]
fn a_pod_has_no_lease_that_could_end() {
    let alone = Alone::new();
    let pod = |number: u64| Instance {
        name: Name::new("shop", format!("web-{number}")),
        addresses: vec!["10.0.0.1".to_owned()],
        source: Some(Source {
            uid: format!("u{number}"),
            version: 1,
        }),
        ..Instance::default()
    };
    let observed = Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        pods: (0..4).map(pod).collect(),
        ..Observe::default()
    };
    alone.write(Command::Observe(observed));
    assert_eq!(4, alone.now().mesh().instances().len());
    let ended = run(&mut Table::default(), &alone, Instant::now(), 60, |_| false);
    assert_eq!((0, 0), ended);
}
