//! A change of the key-encryption key and the data key.

use controller_model::kinds::SecretSpec;
use controller_model::security::acme::account_name;
use controller_model::{AnyObject, Kind, Name, SetRootRequest, State, testing as model};

use super::*;

const NEW_KEK: [u8; 32] = [0x33; 32];

impl TestCa {
    /// Commits the new keys, and forgets the old key-encryption key.
    fn rekey(&self, is_compromised: bool) {
        let (sealer, new) = (self.authority.key_sealer(), Kek::new(NEW_KEK));
        self.write(Command::SetTrust(
            rekey::announce(&self.cluster.current(), &new).unwrap(),
        ));
        sealer.keyring.replace(vec![Kek::new(KEK), new.clone()]);
        let trust = sealer.commit_data_key(&self.cluster.current(), is_compromised);
        self.write(Command::SetTrust(trust.unwrap()));
        sealer.keyring.replace(vec![new]);
    }

    fn reseal(&self) {
        let commands = || {
            self.authority
                .key_sealer()
                .reseal(&self.cluster.current())
                .unwrap()
        };
        commands().into_iter().for_each(|it| self.write(it));
        assert_eq!(commands(), []);
    }

    /// Stores a Secret and three ACME keys, sealed with the data key of `state`.
    fn store_keys(&self, state: &State, sealer: &KeySealer) {
        let Command::WriteObjects(mut write) = model::puts(&model::tls_secret("shop", "tls"))
        else {
            panic!("expected a write");
        };
        let mut object = AnyObject::from_json(Kind::Secret, &write.puts[0].json).unwrap();
        if let AnyObject::Secret(secret) = &mut object {
            let (certificate, key) = model::key_pair();
            let (mut spec, key) =
                SecretSpec::read(Some(certificate.as_bytes()), Some(key.as_bytes()), None);
            sealer
                .seal(state, &Name::new("shop", "tls"), &mut spec, &key.unwrap())
                .unwrap();
            Arc::make_mut(secret).spec = spec;
        }
        write.puts[0].json = object.to_json();
        self.write(Command::WriteObjects(write));

        let mut acme = model::acme::update("");
        let seal = |owner, id: &str| {
            sealer
                .seal_key(state, &owner, id.to_owned(), id.as_bytes())
                .unwrap()
        };
        let record = &mut acme.records[0];
        record.certificate.as_mut().unwrap().key = seal(record.name(), "issued");
        record.order.as_mut().unwrap().key = seal(record.name(), "ordered");
        acme.accounts[0].key = seal(account_name(&record.gateway), "account");
        self.write(Command::UpdateAcme(acme));
    }
}

#[tokio::test]
async fn the_old_keys_open_nothing_and_the_new_ones_everything() {
    let ca = TestCa::ready().await;
    let (stolen, old) = (
        ca.cluster.current(),
        KeySealer::new(Keyring::new(Kek::new(KEK))),
    );
    ca.rekey(false);
    // These writes began before the change.
    ca.store_keys(&stolen, &old);
    let plaintexts = || -> Vec<_> {
        let (state, sealer) = (ca.cluster.current(), ca.authority.key_sealer());
        let values = state.sealed_values().into_iter();
        values
            .map(|(owner, key)| sealer.unseal_key(&state, &owner, &key).unwrap())
            .collect()
    };
    let (before, ciphertexts) = (plaintexts(), ca.cluster.current().sealed_values());
    ca.reseal();
    assert_eq!((before.len(), plaintexts()), (4, before));

    let state = ca.cluster.current();
    check_kek(&state, &Keyring::new(Kek::new(NEW_KEK))).unwrap();
    check_kek(&state, &old.keyring).unwrap_err();
    let old_key = old.keyring.data_key(&stolen).unwrap();
    assert!(state.sealed().values().all(|it| old_key.open(it).is_err()));
    for (owner, key) in state.sealed_values() {
        old.unseal_key(&stolen, &owner, &key).unwrap_err();
    }
    let everything = format!("{state:?}");
    for (owner, key) in ciphertexts {
        assert!(!everything.contains(&key.ciphertext), "{owner}");
    }
}

#[tokio::test]
async fn a_grant_under_the_old_data_key_is_rejected() {
    let ca = TestCa::ready().await;
    let [namespace, name, pod, uid] = ["shop", "web", "web-1", "1"].map(str::to_owned);
    let (sealer, account) = (
        ca.authority.key_sealer(),
        ServiceAccount {
            namespace,
            name,
            pod,
            uid,
        },
    );
    let grant = sealer.grant(&ca.cluster.current(), account, 0).unwrap();
    ca.rekey(false);
    sealer
        .review_grant(&ca.cluster.current(), &grant, 0)
        .unwrap()
        .unwrap_err();
}

#[tokio::test]
async fn only_a_compromise_discards_the_keys_of_future_roots() {
    for is_compromised in [false, true] {
        let ca = TestCa::ready().await;
        let request = ca.authority.root_request(&ca.cluster.current()).ok();
        ca.write(Command::SetRootRequest(SetRootRequest {
            expected_id: String::new(),
            request,
        }));
        ca.write(Command::SetTrust(
            ca.authority.prepare_root(&ca.cluster.current()).unwrap(),
        ));
        ca.rekey(is_compromised);
        ca.reseal();
        let state = ca.cluster.current();
        assert_eq!(inactive_root(&state).is_none(), is_compromised);
        assert_eq!(state.root_request().is_none(), is_compromised);
    }
}

#[tokio::test]
async fn after_a_compromise_only_recorded_certificates_are_renewed() {
    for is_compromised in [false, true] {
        let ca = TestCa::ready().await;
        let issued = ca.certify(&ca.token(|_| ())).await.unwrap();
        let recorded = pki::parse(&issued.chain[0]).unwrap();
        let forged = CertificateInfo {
            sha256: [1; 32],
            ..recorded.clone()
        };
        ca.rekey(is_compromised);
        let csr = rcgen::CertificateParams::default()
            .serialize_request(&P256Key::generate().unwrap())
            .unwrap();
        let renew = |leaf| {
            let (csr, leaf) = (csr.der(), Some(leaf));
            ca.authority.certify(CertifyInput {
                csr,
                leaf,
                token: "",
                account_token: "",
                expired: None,
                workload: "",
                jwt: "",
                source: None,
            })
        };
        renew(&recorded).await.unwrap();
        assert_eq!(renew(&forged).await.is_err(), is_compromised);
    }
}
