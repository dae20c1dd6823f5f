//! An imported root is rejected if proxies would reject its certificates.

use rcgen::{
    BasicConstraints, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyUsagePurpose, NameConstraints,
};

use super::*;
use crate::security::peer_ca::SERVER_NAME;
use crate::util::telemetry::error_chain;

const WEBHOOK: &str = "maille-webhook.maille-system.svc";
const CONSTRAINED: &str = "its name constraints reject the mesh's certificates";

fn write_root(directory: &Path, change: impl FnOnce(&mut CertificateParams)) -> RootFiles {
    let key = P256Key::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    root_files(directory, params.self_signed(&key).unwrap().der(), &key)
}

fn dns(name: &str) -> GeneralSubtree {
    GeneralSubtree::DnsName(name.to_owned())
}

fn permit(subtrees: Vec<GeneralSubtree>) -> impl FnOnce(&mut CertificateParams) {
    |params| {
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: subtrees,
            excluded_subtrees: Vec::new(),
        });
    }
}

/// Imports a root, and expects success or an error with the given text.
#[track_caller]
fn check(change: impl FnOnce(&mut CertificateParams), expected: Result<(), &str>) {
    let directory = tempfile::tempdir().unwrap();
    let files = write_root(directory.path(), change);
    let imported = root::import_or_generate("mesh.local", Some(&files), &[WEBHOOK.to_owned()]);
    match (imported.map(drop).map_err(|e| error_chain(&e)), expected) {
        (Ok(()), Ok(())) => {}
        (Err(error), Err(text)) if error.contains(text) && error.contains("root.crt") => {}
        (found, _) => panic!("{found:?} instead of {expected:?}"),
    }
}

#[test]
fn a_root_is_read_as_editors_save_it() {
    for form in 0..4 {
        let directory = tempfile::tempdir().unwrap();
        let files = write_root(directory.path(), |_| ());
        for path in [&files.certificate, &files.key] {
            let text = std::fs::read_to_string(path).unwrap().replace('\n', "\r\n");
            std::fs::write(path, &xds_api::testing::saved_forms(&text)[form]).unwrap();
        }
        root::import_or_generate("mesh.local", Some(&files), &[]).unwrap();
    }
}

#[test]
fn name_constraints_must_permit_every_name_of_the_mesh() {
    let mut company = DistinguishedName::new();
    company.push(DnType::OrganizationName, "Example");
    let company = GeneralSubtree::DirectoryName(company);
    let subnet = GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8));
    check(permit(vec![dns("example.com")]), Err(CONSTRAINED));
    check(permit(vec![dns(SERVER_NAME)]), Err(CONSTRAINED));
    check(permit(vec![company]), Err("use a"));
    check(permit(vec![dns(SERVER_NAME), dns("svc")]), Ok(()));
    check(permit(vec![subnet]), Ok(()));
}

#[test]
fn a_root_must_be_valid_and_allowed_to_sign_for_clients_and_servers() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    check(|_| (), Ok(()));
    check(
        |root| root.key_usages = vec![KeyUsagePurpose::DigitalSignature],
        Err("keyCertSign"),
    );
    check(
        |root| root.extended_key_usages = vec![ServerAuth],
        Err("clientAuth"),
    );
    check(
        |root| root.extended_key_usages = vec![ServerAuth, ClientAuth],
        Ok(()),
    );
    check(
        |root| root.not_before = rcgen::date_time_ymd(3000, 1, 1),
        Err("not valid yet"),
    );
}

#[tokio::test]
async fn a_constrained_root_is_rejected_at_bootstrap_and_at_rotation() {
    let directory = tempfile::tempdir().unwrap();
    let write_constrained = || write_root(directory.path(), permit(vec![dns(SERVER_NAME)]));
    let settings = AuthoritySettings {
        root: Some(write_constrained()),
        dns_names: vec![WEBHOOK.to_owned()],
        ..settings()
    };
    let ca = start(&FakeConsensus::new(), KEK, settings);
    let state = ca.wait_for_state(|state| *state != CaState::Waiting).await;
    assert!(
        matches!(&state, CaState::Sealed(reason) if reason.contains(CONSTRAINED)),
        "{state:?}"
    );
    assert_eq!(ca.cluster.current().mesh().roots().len(), 0);

    // Corrected files are picked up without a restart.
    write_root(directory.path(), |_| ());
    ca.wait_for_state(|state| *state == CaState::Issuing).await;

    write_constrained();
    let rotation = ca.authority.prepare_root(&ca.cluster.current());
    let error = rotation.unwrap_err().to_string();
    assert!(error.contains(CONSTRAINED), "{error}");
    ca.supervisor.stop().await;
}
