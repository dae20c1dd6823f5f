//! Certificates by ACME, from a real Pebble.

mod site;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::check::Checker;
use maille_tests::gateway::{AcmeFault, GATEWAY, PebbleSettings, SteadyLoad};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::wait;
use rustix::process::Signal;
use serde_json::json;

use site::{Site, TIMEOUT};

const PEBBLE: PebbleSettings = PebbleSettings {
    hostnames: &[HOST, "b.test", "c.test", "d.test"],
    lifetime: Duration::from_secs(90 * 24 * 3600),
    rejected_nonces_percent: 0,
    reused_authorizations_percent: 0,
    external_account: None,
};
/// The renewal starts after 20 s, which leaves it 10 s.
const SHORT_LIFETIME: Duration = Duration::from_secs(30);
/// Marks a P-256 private key in DER: the version of RFC 5915, and the header of the scalar.
const PRIVATE_KEY: &[u8] = &[0x30, 0x6b, 0x02, 0x01, 0x01, 0x04, 0x20];

#[tokio::test(flavor = "multi_thread")]
async fn one_certificate_is_issued_and_renewed_for_two_gateways_under_traffic() -> anyhow::Result<()>
{
    let settings = PebbleSettings {
        lifetime: SHORT_LIFETIME,
        rejected_nonces_percent: 20,
        ..PEBBLE
    };
    let site = Site::start(1, settings).await?;
    let front = &site.pebble.front;
    let rule = json!({"to": [{"paths": ["/.well-known/*"]}]});
    let target = json!({"kind": "Gateway", "name": GATEWAY});
    let denial = json!({"targetRef": target, "action": "Deny", "rules": [rule]});
    site.cluster
        .apply(&object("AuthorizationPolicy", "denial", &denial))
        .await?;

    // The server hears of the challenge only once the second proxy has it too.
    let frozen = site.proxies[1].process.as_ref().context("no process")?;
    frozen.signal(Signal::STOP)?;
    site.serve(&[HOST]).await?;
    let has_token = async || front.token().ok_or("the server has sent no challenge");
    let token = wait::until("there is a challenge", TIMEOUT, has_token).await?;
    let ([http, _], line) = (
        site.http(),
        format!("GET /.well-known/acme-challenge/{token}"),
    );
    let answer = http.await_status(&line, 200).await?;
    ensure!(answer.body.starts_with(&format!("{token}.")), "{answer:?}");
    http.await_status(&format!("{line}x"), 403).await?;
    http.await_status(&format!("{line} host=b.test"), 403)
        .await?;
    http.await_status("GET /", 302).await?;
    site.await_reason(HOST, ["Pending", "is ordering"]).await?;
    assert_eq!(front.count("/chalZ/", |_| true), 0);
    frozen.signal(Signal::CONT)?;

    let first = site.await_certificate(HOST, None).await?;
    let clients = site.https(HOST).await?;
    let loads = clients.map(|client| SteadyLoad::start_reconnecting(&client, "GET /", 40));
    let before = site.application.requests();
    site.await_reason(HOST, ["CertificateReady", "valid until"])
        .await?;
    http.await_status(&line, 403).await?;
    site.await_certificate(HOST, Some(&first)).await?;
    let mut succeeded = 0;
    for load in loads {
        load.continue_for(Duration::from_secs(1)).await?;
        succeeded += load.finish().await?.0.succeeded;
    }
    ensure!(succeeded > 200 && site.application.requests() - before > 200);
    let [accounts, orders, _, finalizations] = front.totals();
    assert_eq!([accounts, orders, finalizations], [1, 2, 2]);
    Checker::for_hosts(&site.cluster)
        .passes("objects-work")
        .await?;
    ensure!(!has_private_key(&site.cluster.controllers[0].data_dir())?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_survives_two_leaders_and_a_restart_places_none() -> anyhow::Result<()> {
    let mut site = Site::start(3, PEBBLE).await?;
    let front = site.pebble.front.clone();
    front.set_fault(AcmeFault::StalledValidation);
    site.serve(&[HOST]).await?;
    for (path, next) in [
        ("/chalZ/", AcmeFault::Processing(1)),
        ("/finalize-order/", AcmeFault::None),
    ] {
        let has_request = async || wait::ensure(front.count(path, |_| true) > 0, "no request");
        wait::until(path, TIMEOUT, has_request).await?;
        let leader = site.cluster.ready().await?;
        site.cluster.kill(leader).await?;
        front.set_fault(next);
        site.cluster.ready().await?;
        site.cluster.start(leader)?;
    }
    let certificate = site.await_certificate(HOST, None).await?;
    assert_eq!(front.totals(), [1; 4]);

    site.cluster.ready().await?;
    for index in 0..3 {
        site.cluster.kill(index).await?;
    }
    (0..3).try_for_each(|index| site.cluster.start(index))?;
    site.cluster.ready().await?;
    site.proxies[0].restart().await?;
    // A listener that returns has its certificate again.
    site.serve(&["b.test"]).await?;
    site.await_certificate("b.test", None).await?;
    site.serve(&[HOST, "b.test"]).await?;
    assert_eq!(site.await_certificate(HOST, None).await?, certificate);
    assert_eq!(front.totals(), [1, 2, 2, 2]);
    site.cluster.converged().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_certificate_serves_while_the_server_is_down() -> anyhow::Result<()> {
    let settings = PebbleSettings {
        lifetime: SHORT_LIFETIME,
        reused_authorizations_percent: 100,
        ..PEBBLE
    };
    let site = Site::start(1, settings).await?;
    let front = &site.pebble.front;
    site.serve(&[HOST]).await?;
    let first = site.await_certificate(HOST, None).await?;
    front.set_fault(AcmeFault::Unavailable);
    site.await_reason(HOST, ["RenewalFailed", "status 503"])
        .await?;
    assert_eq!(site.await_certificate(HOST, None).await?, first);
    let checker = Checker::for_hosts(&site.cluster);
    checker
        .warns("objects-work", &["cannot renew", HOST, "status 503"])
        .await?;

    front.set_fault(AcmeFault::None);
    site.await_certificate(HOST, Some(&first)).await?;
    checker.passes("objects-work").await?;
    // The second order reuses the authorization, so it has no validation.
    assert_eq!(front.totals(), [1, 2, 1, 2]);
    ensure!(front.count("/", |status| status == 503) <= 4, "no backoff");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_account_survives_a_404_and_renews_when_the_server_asks() -> anyhow::Result<()> {
    let key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
    let settings = PebbleSettings {
        external_account: Some(["shop", key]),
        ..PEBBLE
    };
    let mut site = Site::start(1, settings).await?;
    let front = site.pebble.front.clone();
    site.serve(&[HOST]).await?;
    site.await_reason(HOST, ["OrderFailed", "`acme.externalAccount`"])
        .await?;

    front.set_fault(AcmeFault::Lagging);
    let mut acme = json!({
        "directory": front.directory, "caCertificates": front.certificate, "agreeToTerms": true,
        "externalAccount": {"keyID": "shop", "secretName": "account"},
    });
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "account", "namespace": NAMESPACE},
        "stringData": {"acme-hmac": format!("{key}\n")},
    });
    let parameters = object("GatewayParameters", GATEWAY, &json!({"acme": acme}));
    site.cluster
        .apply(&format!("{secret}\n---\n{parameters}"))
        .await?;
    let has_missed = async || wait::ensure(front.count("/", |it| it == 404) > 1, "no second 404");
    wait::until("the order is missing", TIMEOUT, has_missed).await?;
    front.set_fault(AcmeFault::None);
    let first = site.await_certificate(HOST, None).await?;
    assert_eq!((front.totals(), front.replaced()), ([1; 4], None));

    // The account outlasts a new address, and a new leader asks for the window at once.
    acme["email"] = json!("web@shop.example");
    site.cluster
        .apply(&object(
            "GatewayParameters",
            GATEWAY,
            &json!({"acme": acme}),
        ))
        .await?;
    front.set_fault(AcmeFault::Revoking);
    site.cluster.kill(0).await?;
    site.cluster.start(0)?;
    site.await_certificate(HOST, Some(&first)).await?;
    assert_eq!(front.totals(), [1, 2, 2, 2]);
    let replaced = front.replaced().context("the order replaces nothing")?;
    ensure!(front.count(&format!("/renewal-info/{replaced}"), |_| true) > 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_failure_has_its_reason_and_blocks_no_other_hostname() -> anyhow::Result<()> {
    let mut site = Site::start(1, PEBBLE).await?;
    let front = site.pebble.front.clone();
    let rejected = site
        .serve(&["*.shop.test"])
        .await
        .err()
        .context("accepted")?;
    ensure!(
        format!("{rejected:#}").contains("cannot validate a wildcard"),
        "{rejected:#}"
    );

    site.allow_networks(&[]).await?;
    site.serve(&[HOST]).await?;
    site.await_reason(HOST, ["OrderFailed", "`acme.allowedNetworks`"])
        .await?;
    assert_eq!(front.count("/", |_| true), 0);
    site.allow_networks(&["127.0.0.1/32"]).await?;
    site.serve(&["a-unknown.test", HOST]).await?;
    site.await_certificate(HOST, None).await?;
    site.await_reason(
        "a-unknown.test",
        ["OrderFailed", "resolves to the gateways"],
    )
    .await?;
    let words = [
        "a-unknown.test",
        "the ACME server reports",
        "the next attempt is at",
    ];
    Checker::for_hosts(&site.cluster)
        .fails("objects-work", &words)
        .await?;

    // The server forgets the account.
    site.pebble.restart().await?;
    let accounts = front.totals()[0];
    site.serve(&["b.test"]).await?;
    site.await_certificate("b.test", None).await?;
    assert_eq!(front.totals()[0], accounts + 1);

    front.set_fault(AcmeFault::Processing(3_600));
    site.serve(&["c.test"]).await?;
    site.await_reason("c.test", ["OrderFailed", "still `processing`"])
        .await?;

    // An edit replaces an order whose validation does not finish, whatever the polling hint says.
    front.set_fault(AcmeFault::EndlessValidation);
    site.serve(&["stuck.test"]).await?;
    site.await_reason("stuck.test", ["OrderFailed", "still `pending`"])
        .await?;
    let orders = front.totals()[1];
    front.set_fault(AcmeFault::EmptyErrors);
    site.serve(&["stuck.test", HOST]).await?;
    let reason = "without a reason; check that the hostname resolves";
    site.await_reason("stuck.test", ["OrderFailed", reason])
        .await?;
    assert_eq!(front.totals()[1], orders + 1);

    front.set_fault(AcmeFault::RateLimited);
    site.serve(&["d.test"]).await?;
    let message = site
        .await_reason("d.test", ["OrderFailed", "too many new orders"])
        .await?;
    let retry_at: jiff::Timestamp = message.rsplit(' ').next().unwrap_or_default().parse()?;
    let delay = retry_at.duration_since(jiff::Timestamp::now());
    assert_eq!(
        delay.as_hours() + i64::from(delay.as_secs() % 3_600 > 0),
        24,
        "{message}"
    );
    // Neither a restart nor a change of the Gateway ends a delay that the server has asked for.
    front.set_fault(AcmeFault::None);
    site.cluster.kill(0).await?;
    site.cluster.start(0)?;
    site.cluster.ready().await?;
    site.serve(&["d.test", HOST, "e.test"]).await?;
    site.await_reason("e.test", ["OrderFailed", "resolves to the gateways"])
        .await?;
    assert_eq!(site.condition("d.test").await?["message"], message);
    Ok(())
}

fn has_private_key(path: &Path) -> anyhow::Result<bool> {
    if path.is_file() {
        let bytes = std::fs::read(path)?;
        let starts = bytes.split(|byte| *byte == PRIVATE_KEY[0]);
        return Ok(starts
            .skip(1)
            .any(|rest| rest.starts_with(&PRIVATE_KEY[1..])));
    }
    let mut entries = std::fs::read_dir(path).into_iter().flatten();
    entries.try_fold(false, |found, entry| {
        Ok(found || has_private_key(&entry?.path())?)
    })
}
