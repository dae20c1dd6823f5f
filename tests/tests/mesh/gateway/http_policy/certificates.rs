//! Client certificates in policies and headers, the minimum TLS version, and unverified backends.

use std::path::Path;

use anyhow::ensure;
use maille_tests::gateway::{
    EdgeClient, GATEWAY, TestAuthority, http_route, https_listener, prefix_rule, unmeshed_service,
};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::{ports, process, tls};
use serde_json::{Value, json};

use super::gateway_policy;
use super::site::Site;
use crate::gateway::fixture::{Fixture, SECRET, TIMEOUT};

/// The subject of every certificate that a [`TestAuthority`] issues.
const SUBJECT: &str = "CN=rcgen self signed cert";

pub(super) async fn check_client_certificates(fixture: &mut Fixture) -> anyhow::Result<()> {
    let (partners, strangers) = (
        TestAuthority::new("partners, inc")?,
        TestAuthority::new("partners, inc")?,
    );
    let (till, desk) = (partners.issue("till.test")?, partners.issue("desk.test")?);
    let forged = strangers.issue("till.test")?;
    let roots = json!([{"group": "", "kind": "ConfigMap", "name": "partners"}]);
    let validation = json!({"caCertificateRefs": roots, "mode": "AllowInsecureFallback"});
    fixture.spec["tls"] = json!({"frontend": {"default": {"validation": validation}}});
    let allow = |condition: Value, path: &str| json!({"from": [{"clientCertificate": condition}], "to": [{"paths": [path]}]});
    let rules = [
        allow(
            json!({"dnsNames": ["till.test"], "subjects": [SUBJECT]}),
            "/till",
        ),
        allow(json!({}), "/partners"),
        json!({"to": [{"paths": ["/"]}]}),
    ];
    let authorization = json!({"targetRef": {"kind": "HTTPRoute", "name": "web"}, "rules": rules});
    let objects = [
        partners.config_map(NAMESPACE, "partners"),
        object("Gateway", GATEWAY, &fixture.spec),
        object("AuthorizationPolicy", "partners", &authorization),
        gateway_policy(json!({"clientCertificateHeaders": "Certificate"})),
    ];
    fixture.apply(&objects).await?;

    let client = |identity| {
        let config = fixture.authority.client_config(identity)?;
        anyhow::Ok(EdgeClient::https(fixture.https.address, config))
    };
    for (client, identity, verify, statuses) in [
        (client(Some(&till))?, Some(&till), "SUCCESS", [200, 200]),
        (client(Some(&desk))?, Some(&desk), "SUCCESS", [403, 200]),
        (
            client(Some(&forged))?,
            None,
            "FAILED:unable to verify the certificate",
            [403, 403],
        ),
        (client(None)?, None, "NONE", [403, 403]),
        (fixture.http.clone(), None, "NONE", [403, 403]),
    ] {
        let mut connection = client.connect().await?;
        for (line, status) in ["GET /till", "GET /partners"].into_iter().zip(statuses) {
            fixture.check(&mut connection, [line, ""], status).await?;
        }
        let claims = "GET / ssl-client-verify=SUCCESS ssl-client-subject-dn=CN=x ssl_client_cert=x";
        let echoed = connection.send_line(claims).await?.echoed()?;
        let mut actual = ["verify", "subject-dn", "issuer-dn", "cert"]
            .map(|it| echoed.header(&format!("ssl-client-{it}")));
        for (escape, text) in [
            ("%0A", "\n"),
            ("%20", " "),
            ("%2B", "+"),
            ("%2F", "/"),
            ("%3D", "="),
        ] {
            actual[3] = actual[3].replace(escape, text);
        }
        let pem = identity.map(|it| it.pem());
        let expected = match &pem {
            Some(pem) => [verify, SUBJECT, r"CN=partners\, inc", pem],
            None => [verify, "", "", ""],
        };
        ensure!(
            actual == expected && echoed.header("ssl_client_cert").is_empty(),
            "{echoed:?}"
        );
    }

    // An open connection loses its identity with its root.
    let mut connection = client(Some(&till))?.connect().await?;
    fixture
        .check(&mut connection, ["GET /till", ""], 200)
        .await?;
    fixture
        .apply(&[strangers.config_map(NAMESPACE, "partners")])
        .await?;
    fixture
        .check(&mut connection, ["GET /till", ""], 403)
        .await?;
    fixture
        .delete("AuthorizationPolicy", NAMESPACE, "partners")
        .await
}

pub(super) async fn check_min_version(fixture: &mut Fixture) -> anyhow::Result<()> {
    let (strict, ordinary) = (ports::free(), fixture.https.address);
    let mut listener = https_listener("strict", strict.port(), &[SECRET]);
    listener["tls"]["options"] = json!({"maille.dev/min-tls-version": "1.3"});
    let gateway = fixture.add_listener(listener);
    let invalid = fixture
        .apply(&[gateway.replace("\"1.3\"", "\"1.1\"")])
        .await;
    ensure!(
        format!("{invalid:?}").contains("cannot be `1.1`"),
        "{invalid:?}"
    );
    fixture.apply(&[gateway]).await?;
    for (address, option, expected) in [
        (strict, "-tls1_3", "version: TLSv1.3"),
        (strict, "-tls1_2", "alert protocol version"),
        (ordinary, "-tls1_2", "version: TLSv1.2"),
    ] {
        let arguments = [
            "s_client",
            "-brief",
            option,
            "-connect",
            &address.to_string(),
        ];
        let output = process::run(Path::new("openssl"), &arguments, TIMEOUT).await?;
        ensure!(
            output.stderr.contains(expected),
            "{address} with {option}: {output:?}"
        );
    }
    Ok(())
}

pub(super) async fn check_unverified_backend(fixture: &Fixture, site: &Site) -> anyhow::Result<()> {
    let address = ports::free();
    tls::terminate([address, site.address], "DNS:other.test", None).await?;
    let route = http_route("secure", &[prefix_rule("/site/short", "secure")]);
    for (skips, status) in [("false", 503), ("true", 200), ("false", 503)] {
        let spec = json!({
            "targetRefs": [{"group": "", "kind": "Service", "name": "secure"}],
            "validation": {"hostname": "secure.test", "wellKnownCACertificates": "System"},
            "options": {"maille.dev/insecure-skip-verify": skips},
        });
        let policy = json!({
            "apiVersion": "gateway.networking.k8s.io/v1", "kind": "BackendTLSPolicy",
            "metadata": {"name": "secure", "namespace": NAMESPACE}, "spec": spec,
        });
        let service = unmeshed_service("secure", "http", address);
        fixture
            .apply(&[service, route.clone(), policy.to_string()])
            .await?;
        fixture.http.await_status("GET /site/short", status).await?;
    }
    Ok(())
}
