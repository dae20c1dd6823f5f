//! Fixtures for a Gateway whose certificates come from ACME.

use crate::Name;
use crate::security::acme::{
    AcmeAccount, AcmeCertificate, AcmeChallenge, AcmeFailure, AcmeOrder, AcmeRecord, SealedKey,
    UpdateAcme,
};

pub const LISTENERS: &str = "{name: http, port: 80, protocol: HTTP}, {name: https, port: 443, protocol: HTTPS, hostname: a.example}";

/// Returns the Gateway `edge`, and its parameters with an ACME server.
pub fn gateway(listeners: &str) -> String {
    format!(
        "apiVersion: maille.dev/v1alpha1\nkind: GatewayParameters\nmetadata: {{name: edge}}\n\
         spec: {{acme: {{directory: 'https://ca.example/dir', agreeToTerms: true}}}}\n---\n\
         apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {{name: edge}}\n\
         spec: {{gatewayClassName: maille, listeners: [{listeners}], infrastructure: \
         {{parametersRef: {{group: maille.dev, kind: GatewayParameters, name: edge}}}}}}\n"
    )
}

pub(crate) fn edge() -> Name {
    Name::new("default", "edge")
}

/// Returns an update with an account, and a record of `a.example` in which every field is set.
pub fn update(chain: &str) -> UpdateAcme {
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
