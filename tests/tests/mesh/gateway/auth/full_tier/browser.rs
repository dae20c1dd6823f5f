//! Chromium logs in through oauth2-proxy and an OpenID provider. The steps in the browser are in
//! `tests/browser/login.js`.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::Context;
use maille_tests::binaries::{peer, repository};
use maille_tests::gateway::{http_route, prefix_rule};
use maille_tests::process::{Process, run};
use maille_tests::{client, ports, wait};

use super::super::super::fixture::TIMEOUT;
use super::super::*;

/// Chromium shares two cores with other tests.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread")]
async fn chromium_logs_in_through_oauth2_proxy() -> anyhow::Result<()> {
    let fixture = Fixture::start(Cluster::bootstrap(1).await?, &["one"]).await?;
    let (directory, node) = (fixture.mesh.cluster.path(), std::path::Path::new("node"));
    let (issuer, listen) = (ports::free(), ports::free());
    let site = format!("http://{}", fixture.http.address);
    let callback = format!("{site}/oauth2/callback");
    let arguments: [OsString; 3] = [
        repository("tests/peers/node/oidc.js").into(),
        issuer.port().to_string().into(),
        callback.as_str().into(),
    ];
    let provider = Process::start("provider", directory, node, &arguments)?;
    wait::until("the provider listens", TIMEOUT, async || {
        let response = client::get(issuer, "/jwks").await;
        response.with_context(|| provider.tail())
    })
    .await?;
    let arguments = format!(
        "--provider=oidc --oidc-issuer-url=http://{issuer} --client-id=portal \
         --client-secret=secret --code-challenge-method=S256 --redirect-url={callback} \
         --http-address={listen} --reverse-proxy --set-xauthrequest --email-domain=* \
         --whitelist-domain=127.0.0.1:* --cookie-secure=false --cookie-secret={}",
        "0123456789abcdef"
    );
    let (program, arguments) = (peer("oauth2-proxy", "oauth2-proxy"), arguments.split(' '));
    let login = Process::start(
        "oauth2-proxy",
        directory,
        &program,
        &Vec::from_iter(arguments),
    )?;

    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web"},
        "http": {
            "checkPath": "/oauth2/auth", "signInUrl": "http://$http_host/oauth2/start",
            "allowedResponseHeaders": ["X-Auth-Request-Email"],
        },
    });
    let objects = [
        unmeshed_service("oauth2-proxy", "http", listen),
        http_route("oauth2", &[prefix_rule("/oauth2", "oauth2-proxy")]),
        policy(&spec),
    ];
    fixture.apply(&objects).await?;
    let redirected = fixture.http.await_status("GET /", 302).await;
    redirected.with_context(|| login.tail())?;

    let script = repository("tests/browser/login.js");
    let pid = login.pid().context("oauth2-proxy has exited")?.to_string();
    let output = run(
        node,
        &[&*script.to_string_lossy(), &site, &pid],
        BROWSER_TIMEOUT,
    )
    .await?;
    let log = login.tail();
    ensure!(
        output.code == Some(0),
        "{}{}{log}",
        output.stdout,
        output.stderr
    );
    Ok(())
}
