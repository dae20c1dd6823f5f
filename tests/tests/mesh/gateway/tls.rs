//! TLS termination: versions, key types, selection by SNI, and client certificates.

use std::path::Path;

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, GATEWAY, TestAuthority, https_listener};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::{ports, process};
use serde_json::json;

use super::fixture::{Fixture, SECRET, TIMEOUT};

const DUAL_HOST: &str = "dual.test";

/// Adds a listener with two certificates to the port of `https`, and connects with OpenSSL.
pub(super) async fn check_versions_and_key_types(fixture: &mut Fixture) -> anyhow::Result<()> {
    let mut listener = https_listener("dual", fixture.https.address.port(), &["ecdsa", "rsa"]);
    listener["hostname"] = json!(DUAL_HOST);
    let (ecdsa, rsa) = (
        fixture.authority.issue(DUAL_HOST)?,
        fixture.authority.issue_rsa(DUAL_HOST)?,
    );
    let objects = [
        fixture.add_listener(listener),
        ecdsa.secret(NAMESPACE, "ecdsa"),
        rsa.secret(NAMESPACE, "rsa"),
    ];
    fixture.apply(&objects).await?;
    let root = fixture.mesh.cluster.path().join("public-root.pem");
    std::fs::write(&root, fixture.authority.pem())?;
    let (address, root) = (fixture.https.address, root.display());

    for (host, options, expected) in [
        (DUAL_HOST, "-tls1_3 -sigalgs ECDSA+SHA256", "type: ECDSA"),
        (DUAL_HOST, "-tls1_3 -sigalgs RSA-PSS+SHA256", "type: RSA"),
        (DUAL_HOST, "-tls1_2 -cipher ECDHE+aECDSA", "type: ECDSA"),
        (DUAL_HOST, "-tls1_2 -cipher ECDHE+aRSA", "type: RSA"),
        (DUAL_HOST, "-tls1_2 -sigalgs RSA+SHA256", "type: RSA"),
        (HOST, "-tls1_2", "type: ECDSA"),
        (HOST, "-tls1_3 -sigalgs RSA-PSS+SHA256", ""),
        (HOST, "-tls1_1 -cipher DEFAULT@SECLEVEL=0", ""),
    ] {
        let line = format!(
            "s_client -brief -connect {address} -servername {host} -verify_hostname {host} \
             -verify_return_error {options} -CAfile"
        );
        let mut arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        arguments.push(root.to_string());
        let output = process::run(Path::new("openssl"), &arguments, TIMEOUT).await?;
        let is_connected = output.stderr.contains("Verification: OK");
        ensure!(
            is_connected != expected.is_empty() && output.stderr.contains(expected),
            "{host} with {options}: {output:?}"
        );
    }

    let dual = EdgeClient {
        server_name: DUAL_HOST.to_owned(),
        ..fixture.https.clone()
    };
    // The second request belongs to the other listener, whose certificate the client has not seen.
    for (line, status) in [("GET / host=dual.test", 200), ("GET /", 421)] {
        let mut connection = dual.connect().await?;
        fixture.check(&mut connection, [line, ""], status).await?;
    }
    Ok(())
}

pub(super) async fn check_client_certificates(fixture: &mut Fixture) -> anyhow::Result<()> {
    let partners = TestAuthority::new("partner root")?;
    let partner = partners.issue("partner.test")?;
    let stranger = TestAuthority::new("partner root")?.issue("partner.test")?;
    let address = ports::free();
    fixture.add_listener(https_listener("partners", address.port(), &[SECRET]));
    for (mode, admits_all) in [("AllowValidOnly", false), ("AllowInsecureFallback", true)] {
        let roots = json!([{"group": "", "kind": "ConfigMap", "name": "partners"}]);
        let validation = json!({"caCertificateRefs": roots, "mode": mode});
        let port = json!({"port": address.port(), "tls": {"validation": validation}});
        fixture.spec["tls"] = json!({"frontend": {"default": {}, "perPort": [port]}});
        let objects = [
            partners.config_map(NAMESPACE, "partners"),
            object("Gateway", GATEWAY, &fixture.spec),
        ];
        fixture.apply(&objects).await?;
        for (name, identity, is_admitted) in [
            ("partner", Some(&partner), true),
            ("stranger", Some(&stranger), admits_all),
            ("anonymous", None, admits_all),
        ] {
            let client = EdgeClient::https(address, fixture.authority.client_config(identity)?);
            let key = format!("{mode}-{name}");
            let result = client.send_line(&format!("GET / x-key={key}")).await;
            let received = fixture.mesh.application("one").attempts(&key);
            ensure!(
                (result.is_ok(), received) == (is_admitted, u64::from(is_admitted)),
                "{key} reached the application {received} times: {result:?}"
            );
        }
        // The other port needs no certificate.
        let mut connection = fixture.https.connect().await?;
        fixture.check(&mut connection, ["GET /", ""], 200).await?;
    }
    Ok(())
}
