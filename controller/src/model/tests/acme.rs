//! ACME: the listeners that use it, their conditions, and the stored formats.

use super::{TestLog, key_pair};
use crate::model::gateway::resolve;
use crate::model::security::acme::{
    AcmeAccount, AcmeCertificate, AcmeChallenge, AcmeFailure, AcmeOrder, AcmeRecord, SealedKey,
    UpdateAcme,
};
use crate::model::{Command, Name, State};

pub(crate) const LISTENERS: &str = "{name: http, port: 80, protocol: HTTP}, {name: https, port: 443, protocol: HTTPS, hostname: a.example}";

/// Returns the Gateway `edge`, and its parameters with an ACME server.
pub(crate) fn gateway(listeners: &str) -> String {
    format!(
        "apiVersion: maille.dev/v1alpha1\nkind: GatewayParameters\nmetadata: {{name: edge}}\n\
         spec: {{acme: {{directory: 'https://ca.example/dir', agreeToTerms: true}}}}\n---\n\
         apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {{name: edge}}\n\
         spec: {{gatewayClassName: maille, listeners: [{listeners}], infrastructure: \
         {{parametersRef: {{group: maille.dev, kind: GatewayParameters, name: edge}}}}}}\n"
    )
}

fn edge() -> Name {
    Name::new("default", "edge")
}

/// Returns an update with an account, and a record of `a.example` in which every field is set.
pub(crate) fn update(chain: &str) -> UpdateAcme {
    let key = SealedKey {
        id: "i".to_owned(),
        ciphertext: "k".to_owned(),
    };
    let record = AcmeRecord {
        gateway: edge(),
        hostname: "a.example".to_owned(),
        certificate: Some(AcmeCertificate {
            directory: "d".to_owned(),
            chain: chain.to_owned(),
            key: key.clone(),
            not_after: 90,
            renew_at: 60,
        }),
        order: Some(AcmeOrder {
            url: "u".to_owned(),
            account: "a".to_owned(),
            key: key.clone(),
            created_at: 61,
            challenge: Some(AcmeChallenge {
                token: "t".to_owned(),
                key_authorization: "t.a".to_owned(),
            }),
        }),
        failure: Some(AcmeFailure {
            message: "down".to_owned(),
            retry_at: 70,
            rejections: 1,
            interruptions: 2,
            revision: "r".to_owned(),
            limited_by: "d".to_owned(),
        }),
    };
    let account = AcmeAccount {
        gateway: edge(),
        directory: "d".to_owned(),
        email: "e".to_owned(),
        key,
    };
    UpdateAcme {
        records: vec![record],
        accounts: vec![account],
        ..UpdateAcme::default()
    }
}

#[test]
fn acme_needs_level_3_a_hostname_and_an_http_listener() {
    let check = |level: u32, listeners: &str, expected: &str| {
        let mut log = TestLog::new();
        log.set_level(level);
        let found = format!("{:?}", log.put(&gateway(listeners)).into_result());
        assert!(found.contains(expected), "{found}");
    };
    check(3, LISTENERS, "Ok(");
    check(2, LISTENERS, "needs feature level 3");
    check(
        3,
        &LISTENERS.replace("a.example", "'*.example'"),
        "wildcard",
    );
    check(
        3,
        &LISTENERS.replace(", hostname: a.example", ""),
        "`hostname`",
    );
    check(
        3,
        &LISTENERS.replace("HTTP}", "TCP}"),
        "add an `HTTP` listener",
    );
    let named = LISTENERS.replace(
        "a.example",
        "a.example, tls: {certificateRefs: [{name: own}]}",
    );
    check(3, &named, "Secret default/own does not exist");
}

#[test]
fn a_listener_is_served_once_it_has_a_certificate() {
    let check = |edit: fn(&mut AcmeRecord), is_served: bool, reason: &str| {
        let mut log = TestLog::new();
        log.set_level(3);
        log.put(&gateway(LISTENERS)).into_result().unwrap();
        let mut update = update(&key_pair().0);
        edit(&mut update.records[0]);
        log.run(Command::UpdateAcme(update));
        let resolved = resolve(log.state.mesh(), &edge()).unwrap();
        let listener = &resolved.listeners[1];
        let find = |kind: &str| {
            listener
                .conditions
                .iter()
                .find(|it| it.kind == kind)
                .unwrap()
        };
        assert_eq!(
            (listener.is_served, find("Programmed").is_true),
            (is_served, is_served)
        );
        assert_eq!(find("CertificateReady").reason, reason);
        assert_eq!(resolved.certificates().count(), usize::from(is_served));
        assert_eq!(resolved.acme_challenges().count(), 1);
        let bytes: Vec<u8> = log.state.encode().flatten().collect();
        assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    };
    check(|_| (), true, "RenewalFailed");
    check(|it| it.failure = None, true, "CertificateReady");
    check(|it| it.certificate = None, false, "OrderFailed");
    check(
        |it| (it.certificate, it.failure) = (None, None),
        false,
        "Pending",
    );
}

#[test]
fn the_command_matches_its_level_3_bytes() {
    // Snapshots store the same messages.
    let golden = include_str!("../golden/level3/command_update_acme.hex").trim();
    let command = Command::UpdateAcme(update("c"));
    assert_eq!(hex::encode(command.encode()), golden);
    assert_eq!(
        Command::decode(hex::decode(golden).unwrap().into()).unwrap(),
        command
    );
}
