//! The canary guide, followed on a Service that has a policy.

use maille_tests::check::Checker;
use maille_tests::guide;
use maille_tests::issuer::inline_issuer_and_token;
use maille_tests::mesh::Mesh;
use maille_tests::sidecar::SidecarKind;

use super::*;

const GUIDE: &str = "guides/canary-releases.md";
const WARNING: &str = "extends JWTPolicy shop/web to port 80 of Service shop/web-next";

for_each_kind!(a_canary_enforces_the_policy_unless_it_is_exempt);

async fn a_canary_enforces_the_policy_unless_it_is_exempt(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["web", "next"]).await?;
    let stable = mesh.add_service("web", "web").await?;
    let canary = mesh.add_service("web-next", "next").await?;
    let (issuer, token) = inline_issuer_and_token()?;
    let policy = web_policy("JWTPolicy", &json!({"issuers": [issuer]}));
    mesh.apply(&policy).await?;
    await_status(stable, ["GET /", ""], 401).await?;
    check(canary, ["GET /", ""], 200).await?;

    // The client's Workload has the canary as an upstream, so the canary has a client of its own.
    let (cluster, checker) = (&mesh.cluster, Checker::for_hosts(&mesh.cluster));
    let route = guide::object(GUIDE, "HTTPRoute", "web")?.to_string();
    for command in ["diff", "apply"] {
        let output = cluster.cli_with_file(&[command], &route).await?;
        ensure!(output.stderr.contains(WARNING), "{command}: {output:?}");
    }
    checker.passes("policies-hold").await?;
    await_status(canary, ["GET /", ""], 401).await?;
    await_status(canary, ["GET /", &token], 200).await?;

    let exempt = json!({"issuers": [issuer], "routedBackends": "Exempt"});
    mesh.apply(&web_policy("JWTPolicy", &exempt)).await?;
    checker.passes("policies-hold").await?;
    await_status(canary, ["GET /", ""], 200).await?;
    mesh.apply(&policy).await?;
    await_status(canary, ["GET /", ""], 401).await?;

    let mut stable_only = guide::object(GUIDE, "HTTPRoute", "web")?;
    stable_only["spec"]["rules"][0]["backendRefs"] = json!([{"name": "web", "port": 80}]);
    let (staged, route) = (["apply", "--staged", "50%,100%"], stable_only.to_string());
    let output = cluster.cli_with_file(&staged, &route).await?;
    ensure!(output.code == Some(0), "{output:?}");
    await_status(canary, ["GET /", ""], 200).await
}
