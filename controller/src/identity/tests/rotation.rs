//! One root after another: who signs when, what can be taken back, and who still finds their way.

use rustls::RootCertStore;

use super::super::rotation::{self, Due};
use super::tls::shake;
use super::*;
use crate::config::RootFiles;
use crate::model::command::SetTrust;
use crate::model::{Revocation, Root, RootPhase, State};
use crate::tls::RotatingCertificate;

fn phases(state: &State) -> Vec<RootPhase> {
    state.mesh().roots().iter().map(Root::phase).collect()
}

impl Site {
    fn set(&self, trust: SetTrust) {
        self.write(Command::SetTrust(trust));
    }

    fn prepare(&self) {
        let trust = self.authority.prepare_root(&self.alone.now()).unwrap();
        self.set(trust);
    }

    fn due(&self) -> Due {
        rotation::due(&self.alone.now(), now())
    }

    /// Waits until a new certificate leads to this root.
    async fn signs_with(&self, root: &Root) {
        let until = tokio::time::Instant::now() + LIMIT;
        loop {
            self.certify(&self.token(|_| {})).await.unwrap();
            let state = self.alone.now();
            let record = state.issuance().records_from(0).last().unwrap().clone();
            if record.leads_to(root) {
                return;
            }
            assert!(tokio::time::Instant::now() < until, "{record:?}");
        }
    }

    fn revoke_all_of(&self, root: &Root) {
        let state = self.alone.now();
        for record in state.good_certificates(now()) {
            if record.leads_to(root) {
                self.write(Command::Revoke(Revocation {
                    subject: hex::encode(&record.leaf_sha256),
                    spiffe_id: record.spiffe_id.clone(),
                    reason: "it stands for one that has ended".to_owned(),
                    ends_at: record.not_after,
                    ..Revocation::default()
                }));
            }
        }
    }
}

#[tokio::test]
async fn a_new_root_signs_from_its_activation_on_and_the_old_one_goes_after_its_last_certificate() {
    let site = Site::issuing().await;
    site.certify(&site.token(|_| {})).await.unwrap();
    assert_eq!(site.due(), Due::Nothing);
    site.prepare();
    assert_eq!(site.due(), Due::Activate);
    let [old, new] = <[Root; 2]>::try_from(site.alone.now().mesh().roots().to_vec()).unwrap();
    site.signs_with(&old).await;

    site.set(rotation::activate(&site.alone.now(), now()));
    let state = site.alone.now();
    assert_eq!(phases(&state), [RootPhase::Retiring, RootPhase::Active]);
    site.signs_with(&new).await;
    assert_eq!(
        site.due(),
        Due::Nothing,
        "certificates of the old one are good"
    );

    site.revoke_all_of(&old);
    assert_eq!(site.due(), Due::Retire);
    site.set(rotation::retire(&site.alone.now()));
    let state = site.alone.now();
    assert_eq!(phases(&state), [RootPhase::Active]);
    assert!(state.mesh().roots()[0].certificate == new.certificate);
    let sealed: Vec<&String> = state.sealed().keys().collect();
    let key = format!("root/{}", hex::encode(new.sha256()));
    assert_eq!(sealed, ["data-key", &key], "the old root's key is gone");
    site.signs_with(&new).await;
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_new_root_is_taken_back_only_while_it_signs_nothing() {
    let site = Site::issuing().await;
    let before = site.alone.now();
    let refused = |abandon: bool| {
        let state = site.alone.now();
        let step = match abandon {
            true => site.authority.abandon_root(&state),
            false => site.authority.prepare_root(&state),
        };
        step.unwrap_err().to_string()
    };
    assert!(refused(true).contains("nothing to cancel"));
    site.prepare();
    assert!(refused(false).contains("already in progress"));
    site.set(site.authority.abandon_root(&site.alone.now()).unwrap());
    let after = site.alone.now();
    assert_eq!(after.mesh().roots(), before.mesh().roots());
    assert_eq!(after.sealed(), before.sealed());

    site.prepare();
    site.set(rotation::activate(&site.alone.now(), now()));
    assert!(refused(true).contains("cannot cancel the rotation"));
    site.supervisor.stop().await;
}

#[tokio::test]
async fn who_knows_only_the_old_root_still_reaches_a_controller_that_the_new_one_certifies() {
    let site = Site::issuing().await;
    let token = site.token(|_| {});
    let mut old = RootCertStore::empty();
    let root = site.alone.now().mesh().roots()[0].certificate.to_vec();
    old.add(root.into()).unwrap();
    site.prepare();
    site.set(rotation::activate(&site.alone.now(), now()));
    // Its certificates are of the new root from the start.
    let another = start(&site.alone, KEK, settings());
    another.served().await;
    let nobody = RotatingCertificate::empty();
    let seen = shake(&another, old, nobody).await.unwrap();
    assert_eq!(seen, None);
    site.certify(&token).await.unwrap();
    another.supervisor.stop().await;
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_root_that_was_brought_along_is_followed_by_the_next_one_in_the_files() {
    let here = tempfile::tempdir().unwrap();
    let files = RootFiles {
        certificate: here.path().join("root.crt"),
        key: here.path().join("root.key"),
    };
    let put = |name: &str| {
        let key = P256Key::generate().unwrap();
        let names = pki::Names {
            common_name: name.to_owned(),
            ..pki::Names::default()
        };
        let term = pki::Term {
            not_before: now() - 10,
            not_after: now() + 365 * 86_400,
        };
        let root = pki::self_signed(&names, term, &key).unwrap();
        std::fs::write(&files.certificate, pki::to_pem(std::slice::from_ref(&root))).unwrap();
        std::fs::write(&files.key, key.to_pem().unwrap().as_bytes()).unwrap();
        root
    };
    put("Our first");
    let brought = AuthoritySettings {
        root: Some(files.clone()),
        ..settings()
    };
    let site = start(&Alone::new(), KEK, brought);
    site.stands(|standing| *standing == Standing::Issuing).await;
    let refused = site.authority.prepare_root(&site.alone.now());
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("replace them with the next root")
    );
    let second = put("Our second");
    site.prepare();
    assert_eq!(site.alone.now().mesh().roots()[1].certificate, second[..]);
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_root_that_grows_old_is_followed_by_another_one() {
    let site = Site::issuing().await;
    let state = site.alone.now();
    let term = pki::parse(&state.mesh().roots()[0].certificate)
        .unwrap()
        .term;
    let third = (term.not_after - term.not_before) / 3;
    assert_eq!(
        rotation::due(&state, term.not_after - third - 10),
        Due::Nothing
    );
    assert_eq!(
        rotation::due(&state, term.not_after - third + 10),
        Due::Prepare
    );
    site.supervisor.stop().await;
}

#[tokio::test]
async fn a_controller_that_still_signs_with_a_root_that_is_gone_hands_nothing_out() {
    let site = Site::issuing().await;
    let old = site.alone.now().mesh().roots()[0].clone();
    // Without the key it cannot follow.
    site.prepare();
    let mut lost = rotation::activate(&site.alone.now(), now());
    lost.sealed.retain(|secret| secret.name == "data-key");
    site.set(lost);
    site.revoke_all_of(&old);
    site.set(rotation::retire(&site.alone.now()));
    let refused = site.certify(&site.token(|_| {})).await.unwrap_err();
    assert!(matches!(refused, IssueError::NotIssuing(_)), "{refused}");
    site.supervisor.stop().await;
}
