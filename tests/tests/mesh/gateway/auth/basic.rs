//! `BasicAuthPolicy`.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maille_tests::check::Checker;
use maille_tests::mesh::request;

use super::*;

/// Every user has the password `secret`. The file is saved as on Windows.
pub(super) const FILE: &str = "\u{feff}# staff\r\n\
    ann:$apr1$yv/0qjY7$.MgODy0ZonhCByRL15NE3/\r\n\r\n\
    bob:$2y$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a\r\n\
    eve:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";

pub(super) fn secret(file: &str) -> String {
    let metadata = json!({"name": "users", "namespace": NAMESPACE});
    let data = json!({"auth": STANDARD.encode(file)});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}).to_string()
}

pub(super) fn policy() -> String {
    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web"}, "secretRef": {"name": "users"},
        "realm": "Zoë's \"staff\"", "exempt": [{"paths": ["/healthz"]}],
    });
    object("BasicAuthPolicy", "staff", &spec)
}

/// Sends a request with `credentials`, which are `user:password`.
pub(super) async fn send(
    client: &EdgeClient,
    line: &str,
    credentials: &str,
) -> anyhow::Result<HttpResponse> {
    let mut request = request(line)?;
    let value = format!("Basic {}", STANDARD.encode(credentials));
    request
        .headers_mut()
        .insert("authorization", value.parse()?);
    client.connect().await?.send(request).await
}

pub(super) async fn check_passwords(fixture: &Fixture) -> anyhow::Result<()> {
    let (cluster, client) = (&fixture.mesh.cluster, &fixture.https);
    let path = Path(client, fixture.mesh.application("one"));
    let check = async |credentials: &str, status: u16| {
        let response = send(client, "GET /", credentials).await?;
        ensure!(response.status == status, "{credentials}: {response:?}");
        ensure!(!response.body.contains("Basic"), "{response:?}");
        Ok(())
    };
    fixture.apply(&[policy()]).await?;
    check("ann:secret", 503).await?;
    let checker = Checker::for_hosts(cluster);
    checker
        .fails("objects-work", &["Secret shop/users"])
        .await?;
    let invalid = secret(&format!("{FILE}\nmax:plain"));
    let output = cluster.cli_with_file(&["apply"], &invalid).await?;
    ensure!(
        output.code == Some(0)
            && output.stderr.contains("line 6")
            && !output.stderr.contains("plain"),
        "{output:?}"
    );
    // This waits until the gateway has that file.
    fixture.apply(&[invalid]).await?;
    check("ann:secret", 200).await?;
    check("max:plain", 401).await?;

    fixture.apply(&[secret(FILE)]).await?;
    for user in ["ann", "bob", "eve", "bob"] {
        check(&format!("{user}:secret"), 200).await?;
        check(&format!("{user}:wrong"), 401).await?;
    }
    check("max:secret", 401).await?;
    let challenge = path.check("GET /", 401).await?.header("www-authenticate");
    ensure!(
        challenge == r#"Basic realm="Zoë's \"staff\"""#,
        "{challenge}"
    );
    path.check("GET /healthz", 200).await?;
    let shown = cluster.cli(&["get", "secrets", "-A", "-o", "yaml"]).await?;
    ensure!(
        shown.stdout.contains("users") && !shown.stdout.contains("auth:"),
        "{shown:?}"
    );

    // The gateway remembers verified passwords, but not across a change of the file.
    fixture
        .apply(&[secret(&FILE.replace("bob:", "max:"))])
        .await?;
    check("bob:secret", 401).await?;
    check("max:secret", 200).await?;
    let error = cluster.apply(&secret("# nobody")).await;
    ensure!(format!("{error:?}").contains("has no user"), "{error:?}");
    fixture.delete("BasicAuthPolicy", NAMESPACE, "staff").await
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_and_tls_work_while_the_clusters_secrets_rotate() -> anyhow::Result<()> {
    let fixture = Fixture::start(Cluster::bootstrap(3).await?, &["one"]).await?;
    fixture.apply(&[secret(FILE), policy()]).await?;
    let check = async || {
        for (credentials, status) in [("ann:secret", 200), ("ann:wrong", 401)] {
            let response = send(&fixture.https, "GET /", credentials).await?;
            ensure!(response.status == status, "{credentials}: {response:?}");
        }
        Ok(())
    };
    let is_done = AtomicBool::new(false);
    let requests = async {
        while !is_done.load(Ordering::Relaxed) {
            check().await?;
        }
        check().await
    };
    let rotations = async {
        for _ in 0..2 {
            let output = fixture.mesh.cluster.cli(&["ca", "rotate-secrets"]).await?;
            ensure!(output.code == Some(0), "{output:?}");
        }
        is_done.store(true, Ordering::Relaxed);
        Ok(())
    };
    tokio::try_join!(requests, rotations).map(drop)
}
