//! Tests of roots that an external CA signs.

use rcgen::{BasicConstraints, CertificateSigningRequestParams, DnType, IsCa, Issuer};

use super::super::external::renewal_time;
use super::super::rotation::{self, RotationStep};
use super::tls::handshake;
use super::*;
use crate::security::pki::{CertificatePurpose, SubjectNames, Validity};
use crate::security::tls::RotatingCertificate;
use controller_model::{RootRequest, SealedSecret, SetRootRequest, State};

const DAY: i64 = 86_400;

/// A company's CA.
struct Company {
    certificate: CertificateDer<'static>,
    key: P256Key,
}

fn set_validity(params: &mut CertificateParams, from_days: i64, to_days: i64) {
    let time = |days: i64| std::time::UNIX_EPOCH + Duration::from_secs((now() + days * DAY) as u64);
    (params.not_before, params.not_after) = (time(from_days).into(), time(to_days).into());
}

impl Company {
    fn new(change: impl FnOnce(&mut CertificateParams)) -> Self {
        let (mut params, key) = (CertificateParams::default(), P256Key::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self { certificate, key }
    }

    /// Returns another certificate for this CA's name and key, which expires in `days`.
    fn reissue(&self, issuer: &Self, days: i64) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        set_validity(&mut params, -9, days);
        let issuer = Issuer::from_ca_cert_der(&issuer.certificate, &issuer.key).unwrap();
        params.signed_by(&self.key, &issuer).unwrap().der().clone()
    }

    /// Signs a request for 90 days. Returns the chain in reverse, with a repetition.
    fn sign(
        &self,
        csr: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Vec<CertificateDer<'static>> {
        let mut request = CertificateSigningRequestParams::from_pem(csr).unwrap();
        set_validity(&mut request.params, 0, 90);
        change(&mut request.params);
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &self.key).unwrap();
        let signed = request.signed_by(&issuer).unwrap().der().clone();
        vec![self.certificate.clone(), signed, self.certificate.clone()]
    }
}

impl TestCa {
    fn request_root(&self) -> String {
        let state = self.cluster.current();
        let request = self.authority.root_request(&state).unwrap();
        let csr = self.authority.csr(&state, &request, None).unwrap();
        self.write(Command::SetRootRequest(SetRootRequest {
            expected_id: String::new(),
            request: Some(request),
        }));
        csr
    }

    fn import_error(&self, chain: &[CertificateDer<'_>]) -> String {
        let result = self.authority.import_root(&self.cluster.current(), chain);
        result.unwrap_err().to_string()
    }

    fn activate_external(&self, chain: &[CertificateDer<'_>]) -> Arc<State> {
        let trust = self.authority.import_root(&self.cluster.current(), chain);
        self.write(Command::SetTrust(trust.unwrap()));
        self.write(Command::SetTrust(rotation::activate(
            &self.cluster.current(),
            now(),
        )));
        self.cluster.current()
    }
}

#[tokio::test]
async fn faults_anywhere_in_the_chain_are_named() {
    let ca = TestCa::ready().await;
    let (company, csr) = (Company::new(|_| ()), ca.request_root());
    let check = |chain: Vec<_>, expected: &str| {
        let error = ca.import_error(&chain);
        assert!(error.contains(expected), "{error}");
    };
    let short = Company::new(|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)));
    check(
        short.sign(&csr, |_| ()),
        "path length of 1, but needs at least 2",
    );
    let expired = Company::new(|it| set_validity(it, -9, -1));
    check(expired.sign(&csr, |_| ()), "has expired");
    check(
        company.sign(&csr, |it| set_validity(it, 1, 90)),
        "is not valid before",
    );
    let usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
    check(
        company.sign(&csr, |it| it.key_usages = usages),
        "keyCertSign",
    );
    let mut unknown = rcgen::CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
    unknown.set_criticality(true);
    check(
        company.sign(&csr, |it| it.custom_extensions.push(unknown)),
        "critical extension 1.2.3.4",
    );
    let issuer = CertificateParams::default().distinguished_name;
    check(
        company.sign(&csr, |it| it.distinguished_name = issuer),
        "a subject of its own",
    );
    // It has the name of the real CA.
    let impostor = vec![Company::new(|_| ()).certificate];
    check(
        [company.sign(&csr, |_| ()), impostor].concat(),
        "is not among the issuers",
    );
    let state = ca.cluster.current();
    let current = &state.mesh().active_root().unwrap().certificate;
    let imitate = |it: &mut CertificateParams| {
        let info = pki::parse(current).unwrap();
        it.distinguished_name
            .push(DnType::CommonName, info.common_name);
        it.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(info.key_sha256[..20].to_vec());
    };
    check(company.sign(&csr, imitate), "tell the two apart");
    check(vec![b"text"[..].into()], "not a valid X.509");
    check(
        (0..17).map(|_| Company::new(|_| ()).certificate).collect(),
        "at most 6",
    );
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn the_valid_path_that_lasts_longest_is_chosen_in_any_order() {
    let ca = TestCa::ready().await;
    let (new, old) = (Company::new(|_| ()), Company::new(|_| ()));
    let signed = new.sign(&ca.request_root(), |_| ()).remove(1);
    let check = |expected: &[&CertificateDer<'static>], others: &[CertificateDer<'static>]| {
        let expected: Vec<_> = [&[&signed], expected]
            .concat()
            .into_iter()
            .cloned()
            .collect();
        let mut given = [&expected[..], others].concat();
        let expected: Vec<_> = expected.iter().map(|der| &der[..]).collect();
        for _ in 0..given.len() {
            given.rotate_left(1);
            let trust = ca
                .authority
                .import_root(&ca.cluster.current(), &given)
                .unwrap();
            let chain = &trust.roots[1].external_chain;
            assert_eq!(*chain, expected);
            assert_eq!(external_chain::presented(chain).len(), chain.len() - 1);
        }
    };
    let (root, crossed) = (&new.certificate, new.reissue(&old, 900));
    check(
        &[root],
        &[-3, -2, -1, 2, 40, 400].map(|days| new.reissue(&new, days)),
    );
    check(&[root], &[crossed.clone(), old.reissue(&old, -1)]);
    check(&[root], &[crossed.clone(), old.reissue(&old, 40)]);
    check(
        &[&crossed, &old.certificate],
        &[root.clone(), old.reissue(&new, 900)],
    );
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn a_root_may_have_a_repeated_attribute() {
    let ca = TestCa::ready().await;
    let chain = Company::new(|_| ()).sign(&ca.request_root(), |it| {
        let common_name = DnType::CustomDnType(vec![2, 5, 4, 3]);
        it.distinguished_name.push(common_name, "second");
    });
    ca.activate_external(&chain);
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn the_companys_other_cas_cannot_issue_mesh_identities() {
    let (ca, company) = (TestCa::ready().await, Company::new(|_| ()));
    let chain = company.sign(&ca.request_root(), |_| ());
    let state = ca.activate_external(&chain);
    assert_eq!(state.root_request(), None);
    assert!(ca.import_error(&chain).contains("no request is pending"));
    let active = state.mesh().active_root().unwrap();
    assert_eq!(active.external_chain, [&chain[1][..], &chain[0][..]]);

    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let key = P256Key::generate().unwrap();
    let own = loop {
        let issued = ca.certify_key(&ca.token(|_| {}), &key).await.unwrap();
        if issued.chain.get(2..) == Some(&chain[1..2]) {
            break issued.chain;
        }
        assert!(tokio::time::Instant::now() < deadline, "{issued:?}");
    };
    let names = SubjectNames {
        common_name: "shop/web-1".to_owned(),
        uris: vec!["spiffe://mesh.local/ns/shop/sa/web".to_owned()],
        ..SubjectNames::default()
    };
    let (leaf, validity) = (CertificatePurpose::Leaf, Validity::starting_at(now(), DAY));
    let forged = pki::issue(
        &names,
        leaf,
        validity,
        &key,
        &company.certificate,
        &company.key,
    );
    let forged = [vec![forged.unwrap()], chain].concat();
    for (chain, is_accepted) in [(own, true), (forged, false)] {
        let certificate = RotatingCertificate::empty();
        certificate.set(chain, key.clone());
        assert_eq!(
            handshake(&ca, roots(&ca), certificate).await.is_ok(),
            is_accepted
        );
    }
    ca.supervisor.stop().await;
}

#[tokio::test]
async fn renewal_follows_the_earliest_expiry_and_never_generates_a_root() {
    let (ca, company) = (
        TestCa::ready().await,
        Company::new(|it| set_validity(it, 0, 30)),
    );
    let state = ca.activate_external(&company.sign(&ca.request_root(), |_| ()));
    let due_in_days = |renew_before: Option<u64>| {
        let renew_before = renew_before.map(|days| Duration::from_secs(days * 86_400));
        (renewal_time(&state, renew_before).unwrap() - now() + DAY / 2) / DAY
    };
    assert_eq!([None, Some(5), Some(60)].map(due_in_days), [20, 25, 20]);

    let mut trust = rotation::retire(&state);
    trust.expected_revision = 0;
    let retired = FakeConsensus::new();
    retired.write(Command::SetTrust(trust));
    let late = now() + 29 * DAY;
    assert_eq!(
        rotation::next_step(&retired.current(), late),
        RotationStep::Wait
    );
    ca.supervisor.stop().await;
}

#[test]
fn a_request_keeps_its_level_3_bytes_and_survives_a_snapshot() {
    let request = RootRequest {
        id: "a".to_owned(),
        key: SealedSecret {
            name: "n".to_owned(),
            ..SealedSecret::default()
        },
        created_at: 7,
        failure: "f".to_owned(),
    };
    let command = Command::SetRootRequest(SetRootRequest {
        expected_id: String::new(),
        request: Some(request.clone()),
    });
    assert_eq!(
        hex::encode(command.encode()),
        "001a0001120d0a016112030a016e1807220166"
    );
    let cluster = FakeConsensus::new();
    cluster.write(command.clone());
    let snapshot: Vec<u8> = cluster.current().encode().flatten().collect();
    let restored = State::decode(&snapshot[..]).unwrap();
    assert_eq!(restored.root_request(), Some(&request));
    // A second request must not replace the key that is being signed.
    restored.dry_run("", command).1.into_result().unwrap_err();
}
