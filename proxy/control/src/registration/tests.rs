//! Tests of registration and lease renewal against a fake controller.
#![allow(clippy::unwrap_used)]

use super::{Registration, RegistrationSettings, RegistrationState, start};
use crate::controllers::Controllers;
use crate::health::{Health, PortHealth};
use crate::identity;
use crate::identity::IdentityStore;
use crate::testing::{CallerIdentity, FakeController, TestCa, serve};
use parking_lot::Mutex;
use proxy_core::config::Config;
use proxy_core::testing::eventually;
use proxy_core::util::supervise::{Readiness, Tasks, tasks};
use proxy_rules::snapshot::{InboundStatus, Snapshot};
use proxy_rules::testing::spiffe;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use xds_api::maille::v1::registration_server::{Registration as Service, RegistrationServer};
use xds_api::maille::v1::{
    Mesh, RegisterRequest, RegisterResponse, RenewRequest, RenewResponse, WithdrawRequest,
    WithdrawResponse,
};

/// A fake registration service that records its calls.
#[derive(Default)]
struct FakeRegistry {
    calls: Mutex<Vec<String>>,
    /// Whether the next renewal fails with an expired lease.
    expire_lease: Mutex<bool>,
    /// Whether the next renewal hangs.
    hang_renewal: Mutex<bool>,
    /// Whether the next registration fails.
    fail_registration: Mutex<bool>,
    /// Whether all registrations hang.
    hang_registrations: bool,
    /// The addresses in each registration.
    addresses: Mutex<Vec<Vec<String>>>,
    /// The sequence number of the last write.
    sequence: Mutex<u64>,
}

impl FakeRegistry {
    fn record(&self, call: String) {
        self.calls.lock().push(call);
    }

    fn check_sequence(&self, sequence: u64) {
        let before = std::mem::replace(&mut *self.sequence.lock(), sequence);
        assert!(sequence > before, "{sequence} comes after {before}");
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }
}

#[tonic::async_trait]
impl Service for FakeRegistry {
    async fn register(
        &self,
        request: Request<RegisterRequest>,
    ) -> Result<Response<RegisterResponse>, Status> {
        let caller = request
            .extensions()
            .get::<CallerIdentity>()
            .unwrap()
            .0
            .clone();
        let message = request.into_inner();
        self.check_sequence(message.sequence);
        if std::mem::take(&mut *self.fail_registration.lock()) {
            self.record("unheard".into());
            return Err(Status::unavailable("the controller is gone"));
        }
        let instance = message.instance.unwrap();
        self.addresses.lock().push(instance.addresses);
        let ports = instance.ports.iter();
        let ports: Vec<_> = ports
            .map(|it| format!("{} {:?}", it.port, it.health()))
            .collect();
        let (namespace, name) = (instance.namespace, instance.name);
        let caller = caller.unwrap_or_default();
        let mesh = Mesh::try_from(instance.mesh).unwrap();
        assert_eq!((mesh, instance.mesh_port), (Mesh::Envoy, 4743));
        self.record(format!(
            "register {namespace}/{name} by {caller}: {}",
            ports.join(", ")
        ));
        if self.hang_registrations {
            std::future::pending::<()>().await;
        }
        Ok(Response::new(RegisterResponse {
            lease_seconds: 3,
            index: 5,
            controllers: vec!["127.0.0.1:8".into()],
            feature_level: 4,
        }))
    }

    async fn renew(&self, _: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        if std::mem::take(&mut *self.hang_renewal.lock()) {
            self.record("stuck".into());
            std::future::pending::<()>().await;
        }
        self.record("renew".into());
        if std::mem::take(&mut *self.expire_lease.lock()) {
            return Err(Status::not_found("the lease has ended"));
        }
        Ok(Response::new(RenewResponse {
            lease_seconds: 3,
            controllers: vec!["127.0.0.1:9".into()],
            feature_level: 4,
        }))
    }

    async fn withdraw(
        &self,
        request: Request<WithdrawRequest>,
    ) -> Result<Response<WithdrawResponse>, Status> {
        let message = request.into_inner();
        self.check_sequence(message.sequence);
        self.record(format!("withdraw {}", message.name));
        Ok(Response::new(WithdrawResponse { index: 6 }))
    }
}

struct Fixture {
    registry: Arc<FakeRegistry>,
    health: watch::Sender<PortHealth>,
    addresses: watch::Sender<Vec<IpAddr>>,
    registration: Registration,
    tasks: Tasks,
    controllers: Controllers,
    _controller: FakeController,
    _directory: tempfile::TempDir,
}

async fn fixture() -> Fixture {
    fixture_with(FakeRegistry::default(), None).await
}

async fn fixture_with(
    registry: FakeRegistry,
    inbound_status: Option<watch::Sender<InboundStatus>>,
) -> Fixture {
    fixture_at("addresses: [10.0.0.1], ", registry, inbound_status).await
}

/// Builds a fixture. `addresses_yaml` is the YAML that configures the workload's addresses.
async fn fixture_at(
    addresses_yaml: &str,
    registry: FakeRegistry,
    inbound_status: Option<watch::Sender<InboundStatus>>,
) -> Fixture {
    let authority = TestCa::new();
    let directory = tempfile::tempdir().unwrap();
    let credentials = authority.credentials(&spiffe("shop", "web"));
    IdentityStore::new(directory.path())
        .save(&credentials)
        .unwrap();
    let registry = Arc::new(registry);
    let routes = Routes::new(RegistrationServer::from_arc(registry.clone()));
    let controller = serve(authority.controller(), routes).await;
    let controllers = Controllers::new(vec![controller.host_port()]);
    let text = format!(
        "controllers: [c1:4700]\nworkload: {{namespace: shop, name: web-1, {addresses_yaml}ports: [{{port: 80}}, {{port: 81, health: {{}}}}]}}"
    );
    let config: Arc<Config> = Arc::new(text.parse().unwrap());
    let (tasks, _) = tasks();
    let settings = identity::IdentitySettings {
        controllers: controllers.clone(),
        join_method: crate::identity::JoinMethod::Token(None),
        trust_domain: None,
        namespace: "shop".into(),
        service_account: None,
        workload: config.workload.node(),
        directory: directory.path().to_owned(),
        jwt_file: None,
    };
    let (_, snapshots) = watch::channel(Arc::new(Snapshot::default()));
    let identity = identity::start(settings, snapshots, &tasks).unwrap();
    let ports = [(80, Health::Healthy.into()), (81, Health::Unknown.into())];
    let (health, receiver) = watch::channel(PortHealth::from(ports));
    let addresses = watch::Sender::new(config.workload.addresses.clone());
    let settings = RegistrationSettings {
        redirected_ports: watch::channel(None).1,
        controllers: controllers.clone(),
        config,
        addresses: addresses.clone(),
        mesh: Mesh::Envoy,
        inbound_status,
        readiness: Readiness::default(),
    };
    Fixture {
        registration: start(settings, identity, receiver, &tasks),
        registry,
        health,
        addresses,
        tasks,
        controllers,
        _controller: controller,
        _directory: directory,
    }
}

const FIRST: &str =
    "register shop/web-1 by spiffe://mesh.test/ns/shop/sa/web: 80 Healthy, 81 Unknown";

#[tokio::test]
async fn workload_is_registered_renewed_and_withdrawn() {
    let fixture = fixture().await;
    let renewed = || (fixture.registry.calls().len() >= 2).then_some(());
    eventually("a renewal", renewed).await;
    assert!(*fixture.registration.registered().borrow());
    let state = fixture.registration.state();
    assert_eq!(*state.borrow(), RegistrationState::Registered);
    assert_eq!(fixture.registry.calls()[..2], [FIRST, "renew"]);
    assert!(fixture.registration.withdraw(Duration::from_secs(5)).await);
    assert_eq!(fixture.registry.calls().last().unwrap(), "withdraw web-1");
    assert!(!*fixture.registration.registered().borrow());
    assert_eq!(*state.borrow(), RegistrationState::Withdrawn);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn every_response_updates_the_controller_list() {
    // The next call proves that the previous response has been processed.
    let check = async |hang_renewal: bool, calls: usize, expected: &str| {
        let fixture = fixture().await;
        *fixture.registry.hang_renewal.lock() = hang_renewal;
        let called = || (fixture.registry.calls().len() >= calls).then_some(());
        eventually("the next call", called).await;
        let known = fixture.controllers.shuffled().await;
        assert!(known.contains(&expected.parse().unwrap()), "{known:?}");
        fixture.tasks.stop().await;
    };
    tokio::join!(
        check(true, 2, "127.0.0.1:8"),
        check(false, 3, "127.0.0.1:9")
    );
}

#[tokio::test]
async fn changed_host_address_is_registered() {
    let fixture = fixture_at("", FakeRegistry::default(), None).await;
    let check = async |expected: &[&str]| {
        let addresses = || fixture.registry.addresses.lock().concat();
        let registered = || (addresses().len() >= expected.len()).then(addresses);
        assert_eq!(eventually("a registration", registered).await, expected);
    };
    // This is the source address towards the controller.
    check(&["127.0.0.1"]).await;
    // Simulate an address change after which the channel has reconnected.
    fixture.addresses.send_replace(vec![[10, 0, 0, 9].into()]);
    check(&["127.0.0.1", "127.0.0.1"]).await;
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn health_change_is_registered_at_once() {
    let fixture = fixture().await;
    eventually("the registration", || {
        (!fixture.registry.calls().is_empty()).then_some(())
    })
    .await;
    fixture.health.send_modify(|ports| {
        ports.insert(81, Health::Unhealthy.into());
    });
    let calls = || {
        let calls = fixture.registry.calls();
        calls
            .into_iter()
            .find(|it| it.ends_with("80 Healthy, 81 Unhealthy"))
    };
    eventually("the change", calls).await;
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn uncommitted_health_change_is_sent_again() {
    let fixture = fixture().await;
    eventually("the registration", || {
        (!fixture.registry.calls().is_empty()).then_some(())
    })
    .await;
    *fixture.registry.fail_registration.lock() = true;
    fixture.health.send_modify(|ports| {
        ports.insert(81, Health::Unhealthy.into());
    });
    let after = || {
        let calls = fixture.registry.calls();
        let unheard = calls.iter().position(|it| it == "unheard")?;
        calls.into_iter().skip(unheard + 1).find(|it| it != "renew")
    };
    let next = eventually("the next call", after).await;
    assert!(next.ends_with("80 Healthy, 81 Unhealthy"), "{next}");
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn workload_with_a_lease_does_not_wait_for_its_policies_again() {
    let status = watch::Sender::new(InboundStatus::Missing);
    let fixture = fixture_with(FakeRegistry::default(), Some(status.clone())).await;
    let called = async |suffix: &str| {
        let found = || {
            let calls = fixture.registry.calls();
            calls.into_iter().find(|it| it.ends_with(suffix))
        };
        eventually("a registration", found).await;
    };
    status.send_replace(InboundStatus::Received);
    called(FIRST).await;
    // Neither a failed RPC nor a rejected update takes the healthy port from its clients.
    status.send_replace(InboundStatus::Missing);
    *fixture.registry.fail_registration.lock() = true;
    fixture.health.send_modify(|ports| {
        ports.insert(81, Health::Unhealthy.into());
    });
    called("80 Healthy, 81 Unhealthy").await;
    assert_eq!(*status.borrow(), InboundStatus::Missing);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn no_port_is_healthy_before_the_current_policy_arrives() {
    let status = watch::Sender::new(InboundStatus::Missing);
    let fixture = fixture_with(FakeRegistry::default(), Some(status.clone())).await;
    let requested = || {
        let status = *status.borrow();
        matches!(status, InboundStatus::Requested | InboundStatus::Outdated).then_some(())
    };
    let check = async |response, expected: &str| {
        fixture.registry.calls.lock().clear();
        status.send_replace(response);
        let registered = || {
            fixture
                .registry
                .calls()
                .into_iter()
                .find(|it| it != "renew")
        };
        let found = eventually("a registration", registered).await;
        assert!(found.ends_with(expected), "{found}");
    };
    // First after the start, and then after the lease has expired.
    for _ in 0..2 {
        eventually("a request for the policy", requested).await;
        check(InboundStatus::Missing, "80 Unknown, 81 Unknown").await;
        check(InboundStatus::Received, "80 Healthy, 81 Unknown").await;
        *fixture.registry.expire_lease.lock() = true;
    }
    // A workload whose policy is current stays healthy.
    eventually("a request for the policy", requested).await;
    check(InboundStatus::Received, "80 Healthy, 81 Unknown").await;
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn expired_lease_is_registered_again() {
    let fixture = fixture().await;
    *fixture.registry.expire_lease.lock() = true;
    let again = || {
        let calls = fixture.registry.calls();
        (calls.len() >= 3).then_some(calls)
    };
    let calls = eventually("a registration", again).await;
    assert_eq!(calls[..3], [FIRST, "renew", FIRST]);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn withdrawal_does_not_wait_for_a_hung_renewal() {
    let fixture = fixture().await;
    *fixture.registry.hang_renewal.lock() = true;
    let hang_renewal = || {
        fixture
            .registry
            .calls()
            .into_iter()
            .find(|it| it == "stuck")
    };
    eventually("a hung renewal", hang_renewal).await;
    assert!(fixture.registration.withdraw(Duration::from_secs(3)).await);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn pending_registration_is_withdrawn() {
    let hang_registrations = FakeRegistry {
        hang_registrations: true,
        ..FakeRegistry::default()
    };
    let fixture = fixture_with(hang_registrations, None).await;
    eventually("the registration", || {
        (!fixture.registry.calls().is_empty()).then_some(())
    })
    .await;
    assert!(*fixture.registration.registered().borrow());
    assert!(fixture.registration.withdraw(Duration::from_secs(3)).await);
    assert_eq!(fixture.registry.calls(), [FIRST, "withdraw web-1"]);
    fixture.tasks.stop().await;
}

#[tokio::test]
async fn withdrawal_times_out_without_a_controller() {
    let fixture = fixture().await;
    eventually("the registration", || {
        (!fixture.registry.calls().is_empty()).then_some(())
    })
    .await;
    drop(fixture._controller);
    assert!(
        !fixture
            .registration
            .withdraw(Duration::from_millis(50))
            .await
    );
    fixture.tasks.stop().await;
}
