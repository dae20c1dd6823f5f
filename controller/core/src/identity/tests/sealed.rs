//! Tests that the root key and the data key never leave the process in plaintext, in the log or in
//! a snapshot.

use super::*;
use crate::identity::testing::{contains_secret, plaintext_keys, scalar, unsealed};
use controller_model::State;
use controller_model::command::SetTrust;

fn serialized(proposals: &[Proposal], state: &State) -> Vec<u8> {
    let mut bytes: Vec<u8> = proposals
        .iter()
        .flat_map(|proposal| proposal.encode().to_vec())
        .collect();
    for chunk in state.encode() {
        bytes.extend_from_slice(&chunk);
    }
    bytes.extend_from_slice(format!("{state:?} {proposals:?}").as_bytes());
    bytes
}

#[tokio::test]
async fn no_plaintext_key_in_log_snapshot_or_debug_output() {
    let ca = TestCa::ready().await;
    ca.certify(&ca.token(|_| {})).await.unwrap();
    let state = ca.cluster.current();
    let bytes = serialized(&ca.cluster.writes(), &state);
    for secret in plaintext_keys(&state, &Keyring::new(Kek::new(KEK))) {
        assert!(!contains_secret(&bytes, &secret));
    }
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn scan_finds_the_keys_if_sealing_is_bypassed() {
    let ca = TestCa::ready().await;
    let state = ca.cluster.current();
    let keyring = Keyring::new(Kek::new(KEK));
    let root = super::super::root::unseal(&state, &keyring).unwrap();
    let [root_scalar, data_key] = plaintext_keys(&state, &keyring);
    let sealed = vec![
        unsealed("data-key", &data_key),
        unsealed("root", &root.key.to_pkcs8().unwrap()),
    ];
    let before = ca.cluster.writes().len();
    let roots = state.mesh().roots().to_vec();
    ca.write(Command::SetTrust(SetTrust {
        expected_revision: state.trust_revision(),
        roots,
        sealed,
    }));
    let bytes = serialized(&ca.cluster.writes()[before..], &ca.cluster.current());
    assert!(contains_secret(&bytes, &root_scalar) && contains_secret(&bytes, &data_key));
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn wrong_kek_leaves_the_controller_sealed_and_is_reported() {
    let ca = TestCa::ready().await;
    let sealed = start(&ca.cluster, [1; 32], settings());
    let state = sealed
        .wait_for_state(|state| matches!(state, CaState::Sealed(_)))
        .await;
    let CaState::Sealed(reason) = state else {
        unreachable!()
    };
    assert!(reason.contains("copy the cluster's `kek`"), "{reason}");
    let error = sealed
        .certify(&ca.token(|_| {}))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("copy the cluster's `kek`"), "{error}");
    sealed.supervisor.stop().await;
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn restored_state_unseals_only_with_the_original_kek() {
    let ca = TestCa::ready().await;
    let restored = ca
        .cluster
        .current()
        .restored("0c6a3a3e-6b0c-4b8f-9a54-0000000000ff", 9);
    let unseal_with = |kek| super::super::check_kek(&restored, &Keyring::new(Kek::new(kek)));
    unseal_with(KEK).unwrap();
    let error = unseal_with([1; 32]).unwrap_err().to_string();
    assert!(error.contains("key-encryption key"), "{error}");
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn imported_root_is_used_only_with_its_matching_key() {
    let dir = tempfile::tempdir().unwrap();
    let ((root, key), other) = (generate_root(), P256Key::generate().unwrap());
    let imported = AuthoritySettings {
        root: Some(root_files(dir.path(), &root, &other)),
        ..settings()
    };
    let ca = start(&FakeConsensus::new(), KEK, imported.clone());
    let state = ca
        .wait_for_state(|state| matches!(state, CaState::Sealed(_)))
        .await;
    assert!(
        format!("{state:?}").contains("the key does not match the certificate"),
        "{state:?}"
    );
    ca.supervisor.stop().await;

    root_files(dir.path(), &root, &key);
    let ca = start(&FakeConsensus::new(), KEK, imported);
    ca.wait_for_state(|state| *state == CaState::Issuing).await;
    assert_eq!(
        root[..],
        ca.cluster.current().mesh().roots()[0].certificate[..]
    );
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn the_key_of_a_secret_is_sealed_repeatably_and_only_for_that_secret() {
    use controller_model::Name;
    use controller_model::kinds::SecretSpec;
    use controller_model::testing::key_pair;

    let ca = TestCa::ready().await;
    let (state, sealer) = (
        ca.cluster.current(),
        KeySealer::new(Keyring::new(Kek::new(KEK))),
    );
    let (certificate, key) = key_pair();
    let (plain, key) = SecretSpec::read(Some(certificate.as_bytes()), Some(key.as_bytes()), None);
    let (name, key) = (Name::new("shop", "tls"), key.unwrap());
    let [spec, again] = [plain.clone(), plain].map(|mut spec| {
        sealer.seal(&state, &name, &mut spec, &key).unwrap();
        spec
    });
    assert_eq!(spec, again);
    let stored = serde_json::to_vec(&spec).unwrap();
    assert!(!contains_secret(&stored, &scalar(key.der())));
    let unsealed = sealer.unseal(&state, &name, &spec).unwrap();
    assert_eq!(unsealed.as_slice(), key.der());
    let other = Name::new("bank", "tls");
    assert!(sealer.unseal(&state, &other, &spec).is_err());
}
