//! What a reusable token or a JWT admits, and what binds a host to its name and labels.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::issuer::TokenIssuer;
use maille_tests::mesh::{NAMESPACE, object_in, service};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{GroupToken, TIMEOUT, await_endpoints, labelled, run, status};

async fn start(
    cluster: &Cluster,
    token: &GroupToken,
    name: &str,
    customize: impl Fn(&mut Value),
) -> anyhow::Result<Sidecar> {
    let spec = SidecarSpec::server(NAMESPACE, name, "http", ports::free());
    let prepared = token.prepare(cluster, spec, |config| {
        config["workload"]["ports"][0]
            .as_object_mut()
            .unwrap()
            .remove("health");
        customize(config);
    });
    let mut sidecar = prepared.await?;
    sidecar.restart().await?;
    Ok(sidecar)
}

/// Waits until a sidecar has logged why it is refused, and is not ready.
async fn await_refusal(sidecar: &Sidecar, reason: &str) -> anyhow::Result<()> {
    wait::until(&format!("it is refused: {reason}"), TIMEOUT, async || {
        let log = sidecar.process.as_ref().unwrap().log();
        let ready = client::get(sidecar.metrics, "/ready").await;
        let is_ready = ready.is_ok_and(|response| response.status == 200);
        wait::ensure(log.contains(reason) && !is_ready, log)
    })
    .await
}

fn edit(sidecar: &Sidecar, change: impl Fn(&mut Value)) -> anyhow::Result<()> {
    let mut config = serde_json::from_slice(&std::fs::read(sidecar.config_path())?)?;
    change(&mut config);
    Ok(std::fs::write(sidecar.config_path(), config.to_string())?)
}

async fn cluster_with_services() -> anyhow::Result<Cluster> {
    let cluster = Cluster::bootstrap(1).await?;
    for name in ["api", "db"] {
        cluster
            .apply(&service(name, name, "http").to_string())
            .await?;
    }
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_admits_only_its_identity_labels_and_network_while_it_is_valid()
-> anyhow::Result<()> {
    let cluster = cluster_with_services().await?;
    let expiring = GroupToken::create(&cluster, "--lifetime 1s").await?;
    // An expiry is a whole second.
    let expired_at = Instant::now() + Duration::from_secs(2);
    let token = GroupToken::create(&cluster, "--network 127.0.0.0/8").await?;
    let mut admitted = start(&cluster, &token, "a", |_| ()).await?;
    admitted.ready().await?;

    let claims = [
        ("labels", json!({"app": "db"}), "and not app=db"),
        ("serviceAccount", json!("db"), "sa/api"),
        ("namespace", json!("bank"), "bank"),
    ];
    for (field, value, reason) in claims {
        let customize = |config: &mut Value| config["workload"][field] = value.clone();
        let refused = start(&cluster, &token, &field.to_lowercase(), customize).await?;
        await_refusal(&refused, reason).await?;
    }
    let elsewhere = GroupToken::create(&cluster, "--network 192.0.2.0/24").await?;
    await_refusal(
        &start(&cluster, &elsewhere, "b", |_| ()).await?,
        "outside 192.0.2.0/24",
    )
    .await?;

    let revoked = run(&cluster, &format!("token revoke {}", token.id)).await?;
    ensure!(revoked.contains("joined: shop/a\n"), "{revoked}");
    await_refusal(
        &start(&cluster, &token, "c", |_| ()).await?,
        "unknown join token",
    )
    .await?;
    tokio::time::sleep_until(expired_at).await;
    let late = start(&cluster, &expiring, "d", |_| ()).await?;
    await_refusal(&late, "expired").await?;

    admitted.restart().await?;
    admitted.ready().await?;
    await_endpoints(&cluster, "api", &["healthy"]).await?;
    await_endpoints(&cluster, "db", &[]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwt_admits_only_the_group_of_its_rule() -> anyhow::Result<()> {
    let cluster = cluster_with_services().await?;
    let issuer = TokenIssuer::start(cluster.path()).await?;
    let jwt =
        json!({"allowedUrls": [format!("{}/*", issuer.url)], "allowedNetworks": ["127.0.0.0/8"]});
    let settings = object_in(
        "maille-system",
        "MeshSettings",
        "default",
        &json!({"jwt": jwt}),
    );
    cluster.apply(&settings).await?;
    let rule = format!(
        "--jwt-issuer {} --jwt-audience web --jwt-claim group=api",
        issuer.url
    );
    let token = GroupToken::create(&cluster, &rule).await?;
    let present = async |name: &str, key: &str, claims: Value| {
        let file = cluster.path().join(format!("{name}.jwt"));
        // As `curl` and editors save it.
        std::fs::write(&file, issuer.sign(key, &claims).await? + "\r\n")?;
        start(&cluster, &token, name, |config| {
            config["joinJwtFile"] = json!(file)
        })
        .await
    };

    let mut admitted = present("a", "RS256", json!({"group": "api"})).await?;
    admitted.ready().await?;
    let refused = [
        ("RS256", json!({"group": "db"})),
        ("RS256", json!({})),
        ("RS256", json!({"group": "api", "aud": "other"})),
        (
            "RS256",
            json!({"group": "api", "iss": "https://other.test"}),
        ),
        ("RS256", json!({"group": "api", "exp": 1})),
        ("forged", json!({"group": "api"})),
        ("none", json!({"group": "api"})),
    ];
    for (number, (key, claims)) in refused.into_iter().enumerate() {
        let sidecar = present(&format!("b{number}"), key, claims).await?;
        await_refusal(&sidecar, "the JWT is not accepted").await?;
    }
    await_refusal(
        &start(&cluster, &token, "c", |_| ()).await?,
        "set `joinJwtFile`",
    )
    .await?;

    run(&cluster, &format!("token revoke {}", token.id)).await?;
    let late = present("d", "RS256", json!({"group": "api"})).await?;
    await_refusal(&late, "unknown join token").await?;
    await_endpoints(&cluster, "api", &["healthy"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_survives_two_root_rotations() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap_with(1, |config| config["leafLifetime"] = json!("1m")).await?;
    let token = GroupToken::create(&cluster, "").await?;
    for _ in 0..2 {
        run(&cluster, "ca rotate").await?;
        wait::until_slow("the old root is retired", 3 * TIMEOUT, async || {
            let roots = run(&cluster, "ca roots").await?;
            ensure!(
                !roots.contains("prepared") && !roots.contains("retiring"),
                "{roots}"
            );
            Ok(())
        })
        .await?;
    }
    start(&cluster, &token, "a", |_| ()).await?.ready().await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_workload_or_a_new_token_changes_a_name_or_labels() -> anyhow::Result<()> {
    let cluster = cluster_with_services().await?;
    let mut host = Sidecar::start(
        &cluster,
        SidecarSpec::server(NAMESPACE, "api", "http", ports::free()),
    )
    .await?;
    let mut restart = async |change: fn(&mut Value), refusal: Option<&str>| {
        host.process.take().unwrap().stop(TIMEOUT).await?;
        edit(&host, change)?;
        host.restart().await?;
        match refusal {
            Some(reason) => await_refusal(&host, reason).await,
            None => host.ready().await,
        }
    };
    restart(
        |config| config["workload"]["labels"]["app"] = json!("db"),
        Some("and not app=db"),
    )
    .await?;
    await_endpoints(&cluster, "db", &[]).await?;
    cluster
        .apply(&labelled("api", &json!({"app": "db"})))
        .await?;
    restart(|_| (), None).await?;
    await_endpoints(&cluster, "db", &["unhealthy"]).await?;

    restart(
        |config| config["workload"]["name"] = json!("db"),
        Some("may not register shop/db"),
    )
    .await?;
    let token_file = cluster.path().join("proxy-shop-api/token");
    std::fs::write(token_file, cluster.token(NAMESPACE, "api").await?)?;
    restart(|_| (), None).await?;
    await_endpoints(&cluster, "db", &["unhealthy"]).await?;
    let renamed = status(&cluster, "workload", "db").await?;
    ensure!(renamed["services"] == json!(["db"]), "{renamed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_with_one_name_are_reported() -> anyhow::Result<()> {
    let cluster = cluster_with_services().await?;
    let token = GroupToken::create(&cluster, "").await?;
    let rename = |config: &mut Value| config["workload"]["name"] = json!("clone");
    let mut first = start(&cluster, &token, "a", rename).await?;
    first.ready().await?;
    let mut second = start(&cluster, &token, "b", rename).await?;
    second.ready().await?;
    await_refusal(&first, "a newer process has registered as shop/clone").await?;
    wait::until_slow("check names the conflict", TIMEOUT, async || {
        let output = cluster.cli(&["check"]).await?;
        ensure!(
            output.code != Some(0) && output.stdout.contains("a newer process"),
            "{output:?}"
        );
        Ok(())
    })
    .await?;

    second.process.take().unwrap().stop(TIMEOUT).await?;
    first.ready().await?;
    Checker::for_hosts(&cluster)
        .passes("proxies-connected")
        .await?;
    await_endpoints(&cluster, "api", &["healthy"]).await
}
