//! Tests of root rotation: activation, cancellation, retirement and cross-signing.

use rustls::RootCertStore;

use super::super::rotation::{self, RotationStep};
use super::tls::handshake;
use super::*;
use crate::config::RootFiles;
use crate::security::tls::RotatingCertificate;
use controller_model::command::SetTrust;
use controller_model::{Revocation, Root, RootPhase, State};

fn phases(state: &State) -> Vec<RootPhase> {
    state.mesh().roots().iter().map(Root::phase).collect()
}

impl TestCa {
    fn set_trust(&self, trust: SetTrust) {
        self.write(Command::SetTrust(trust));
    }

    fn prepare(&self) {
        let trust = self
            .authority
            .prepare_root(&self.cluster.current())
            .unwrap();
        self.set_trust(trust);
    }

    fn next_step(&self) -> RotationStep {
        rotation::next_step(&self.cluster.current(), now())
    }

    /// Waits until newly issued certificates chain to `root`.
    async fn wait_until_signing_with(&self, root: &Root) {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            self.certify(&self.token(|_| {})).await.unwrap();
            let state = self.cluster.current();
            let record = state.issuance().records_from(0).last().unwrap().clone();
            if record.chains_to(root) {
                return;
            }
            assert!(tokio::time::Instant::now() < deadline, "{record:?}");
        }
    }

    fn revoke_leaves_of(&self, root: &Root) {
        let state = self.cluster.current();
        for record in state.valid_certificates(now()) {
            if record.chains_to(root) {
                self.write(Command::Revoke(Revocation {
                    subject: hex::encode(&record.leaf_sha256),
                    spiffe_id: record.spiffe_id.clone(),
                    reason: "it stands for one that has ended".to_owned(),
                    expires_at: record.not_after,
                    ..Revocation::default()
                }));
            }
        }
    }
}

#[tokio::test]
async fn new_root_signs_once_active_and_old_root_retires_after_its_last_leaf() {
    let ca = TestCa::ready().await;
    ca.certify(&ca.token(|_| {})).await.unwrap();
    assert_eq!(ca.next_step(), RotationStep::Wait);
    ca.prepare();
    assert_eq!(ca.next_step(), RotationStep::Activate);
    let [old, new] = <[Root; 2]>::try_from(ca.cluster.current().mesh().roots().to_vec()).unwrap();
    ca.wait_until_signing_with(&old).await;

    ca.set_trust(rotation::activate(&ca.cluster.current(), now()));
    let state = ca.cluster.current();
    assert_eq!(phases(&state), [RootPhase::Retiring, RootPhase::Active]);
    ca.wait_until_signing_with(&new).await;
    assert_eq!(
        ca.next_step(),
        RotationStep::Wait,
        "the old root still has valid certificates"
    );

    ca.revoke_leaves_of(&old);
    assert_eq!(ca.next_step(), RotationStep::Retire);
    ca.set_trust(rotation::retire(&ca.cluster.current()));
    let state = ca.cluster.current();
    assert_eq!(phases(&state), [RootPhase::Active]);
    assert!(state.mesh().roots()[0].certificate == new.certificate);
    let sealed: Vec<&String> = state.sealed().keys().collect();
    let key = format!("root/{}", hex::encode(new.sha256()));
    assert_eq!(
        sealed,
        ["data-key", &key],
        "the old root's key must be removed"
    );
    ca.wait_until_signing_with(&new).await;
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn rotation_can_be_cancelled_only_before_activation() {
    let ca = TestCa::ready().await;
    let before = ca.cluster.current();
    let error = |cancel: bool| {
        let state = ca.cluster.current();
        let step = if cancel {
            ca.authority.cancel_rotation(&state)
        } else {
            ca.authority.prepare_root(&state)
        };
        step.unwrap_err().to_string()
    };
    assert!(error(true).contains("nothing to cancel"));
    ca.prepare();
    assert!(error(false).contains("already in progress"));
    ca.set_trust(ca.authority.cancel_rotation(&ca.cluster.current()).unwrap());
    let after = ca.cluster.current();
    assert_eq!(after.mesh().roots(), before.mesh().roots());
    assert_eq!(after.sealed(), before.sealed());

    ca.prepare();
    ca.set_trust(rotation::activate(&ca.cluster.current(), now()));
    assert!(error(true).contains("cannot cancel the rotation"));
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn client_with_only_the_old_root_accepts_a_controller_under_the_new_one() {
    let ca = TestCa::ready().await;
    let token = ca.token(|_| {});
    let mut old = RootCertStore::empty();
    let root = ca.cluster.current().mesh().roots()[0].certificate.to_vec();
    old.add(root.into()).unwrap();
    ca.prepare();
    ca.set_trust(rotation::activate(&ca.cluster.current(), now()));
    // This controller's certificates chain to the new root from the start.
    let second_ca = start(&ca.cluster, KEK, settings());
    second_ca.wait_until_ready().await;
    let no_certificate = RotatingCertificate::empty();
    let peer = handshake(&second_ca, old, no_certificate).await.unwrap();
    assert_eq!(peer, None);
    ca.certify(&token).await.unwrap();
    second_ca.supervisor.stop().await;
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn imported_root_rotates_to_the_next_one_in_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let files = RootFiles {
        certificate: dir.path().join("root.crt"),
        key: dir.path().join("root.key"),
    };
    let write_root = |name: &str| {
        let key = P256Key::generate().unwrap();
        let names = pki::SubjectNames {
            common_name: name.to_owned(),
            ..pki::SubjectNames::default()
        };
        let validity = pki::Validity {
            not_before: now() - 10,
            not_after: now() + 365 * 86_400,
        };
        let root = pki::self_signed(&names, validity, &key).unwrap();
        std::fs::write(&files.certificate, pki::to_pem(std::slice::from_ref(&root))).unwrap();
        std::fs::write(&files.key, key.to_pem().unwrap().as_bytes()).unwrap();
        root
    };
    write_root("Our first");
    let imported = AuthoritySettings {
        root: Some(files.clone()),
        ..settings()
    };
    let ca = start(&FakeConsensus::new(), KEK, imported);
    ca.wait_for_state(|state| *state == CaState::Issuing).await;
    let error = ca.authority.prepare_root(&ca.cluster.current());
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("replace them with the next root")
    );
    let second = write_root("Our second");
    ca.prepare();
    assert_eq!(
        ca.cluster.current().mesh().roots()[1].certificate,
        second[..]
    );
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn rotation_starts_when_the_root_nears_expiry() {
    let ca = TestCa::ready().await;
    let state = ca.cluster.current();
    let validity = pki::parse(&state.mesh().roots()[0].certificate)
        .unwrap()
        .validity;
    let third = (validity.not_after - validity.not_before) / 3;
    assert_eq!(
        rotation::next_step(&state, validity.not_after - third - 10),
        RotationStep::Wait
    );
    assert_eq!(
        rotation::next_step(&state, validity.not_after - third + 10),
        RotationStep::Prepare
    );
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn controller_on_a_retired_root_issues_nothing() {
    let ca = TestCa::ready().await;
    let old = ca.cluster.current().mesh().roots()[0].clone();
    // Drop the root keys, so that the controller cannot switch to the new root.
    ca.prepare();
    let mut lost = rotation::activate(&ca.cluster.current(), now());
    lost.sealed.retain(|secret| secret.name == "data-key");
    ca.set_trust(lost);
    ca.revoke_leaves_of(&old);
    ca.set_trust(rotation::retire(&ca.cluster.current()));
    let error = ca.certify(&ca.token(|_| {})).await.unwrap_err();
    assert!(matches!(error, IssueError::NotIssuing(_)), "{error}");
    ca.supervisor.stop().await;
}
