//! `ExternalAuthPolicy` in the server's sidecar, native or Envoy.

use maille_tests::cluster;
use maille_tests::mesh::{HOST, Mesh};

use super::*;

pub(super) async fn check_sidecar(mesh: &mut Mesh, authorizer: &Authorizer) -> anyhow::Result<()> {
    let client = EdgeClient::http(mesh.add_service("api", "one").await?);
    let is_envoy = mesh.servers["one"].sidecar.plan.kind == SidecarKind::Envoy;
    let (path, caller) = (
        Path(&client, mesh.application("one")),
        mesh.caller.identity(),
    );
    client.await_status("GET /", 200).await?;
    let mut spec = json!({"targetRef": {"name": "api"}, "backendRef": {"name": "api", "port": 80}});
    let error = mesh.cluster.apply(&policy(&spec)).await.err();
    ensure!(
        format!("{error:?}").contains("set `checkPath`"),
        "{error:?}"
    );
    spec["http"] = json!({"path": ""});
    let error = mesh.cluster.apply(&policy(&spec)).await.err();
    ensure!(
        format!("{error:?}").contains("its own authorizer"),
        "{error:?}"
    );

    spec["backendRef"] = http_authorizer();
    spec["http"] = json!({
        "checkPath": "/auth?a=b", "allowedHeaders": ["*"], "allowedResponseHeaders": ["x-user"],
    });
    let objects = [policy(&spec), grant("maille.dev", "ExternalAuthPolicy")];
    mesh.apply(&objects.join("\n---\n")).await?;
    path.check_decisions().await?;
    path.check("GET /a cookie=session=guest", 200).await?;
    path.check_paths(is_envoy).await?;
    let line = "GET /a cookie=session=visitor x-forwarded-host=admin.test";
    if is_envoy {
        let echoed = path.check(line, 200).await?.echoed()?;
        ensure!(echoed.header("x-forwarded-host").is_empty(), "{echoed:?}");
    } else {
        path.check(line, 403).await?;
    }
    let forged = format!("x-original-identity=root x-original-url=/ x-forwarded-host={HOST}:1");
    path.check(&format!("GET /a?b x-other=1 {forged}"), 401)
        .await?;
    authorizer.expect(&[
        ("path", "/auth?a=b"),
        ("host", HOST),
        ("x-other", "1"),
        ("x-original-identity", &caller),
        ("x-original-url", &format!("http://{HOST}/a?b")),
        ("x-forwarded-host", HOST),
    ])?;
    if is_envoy {
        path.check("GET / cookie=session=ann x_user=root", 403)
            .await?;
    } else {
        let hidden = "GET / cookie=session=ann x_user=root connection=x-user";
        let echoed = path.check(hidden, 200).await?.echoed()?;
        let seen = ["x-user", "x_user"].map(|name| echoed.header(name));
        ensure!(seen == ["ann", ""], "{seen:?}");
        let failed = path.check("GET / cookie=session=broken", 503).await?;
        ensure!(
            failed.header("maille-error") == "auth_unavailable",
            "{failed:?}"
        );
    }
    let mut admin = mesh.cluster.any_admin().await?;
    cluster::delete(&mut admin, "ReferenceGrant", AUTH, "externalauthpolicy").await?;
    client
        .await_status("GET / cookie=session=ann", if is_envoy { 403 } else { 503 })
        .await?;

    let spec =
        json!({"targetRef": {"name": "api"}, "protocol": "GRPC", "backendRef": grpc_authorizer()});
    mesh.apply(&policy(&spec)).await?;
    client.await_status("GET / cookie=session=ann", 200).await?;
    path.check_decisions().await?;
    path.check_paths(is_envoy).await?;
    let allowed = path
        .check("GET /a?secret=1&b=2 cookie=session=ann", 200)
        .await?;
    ensure!(allowed.echoed()?.field("path") == "/a?b=2", "{allowed:?}");
    if !is_envoy {
        authorizer.expect(&[("destination", "80")])?;
    }
    path.check("PUT /a?b x-n=1 x-n=2", 401).await?;
    authorizer.expect(&[
        ("method", "PUT"),
        ("path", "/a?b"),
        (":path", "/a?b"),
        ("host", HOST),
        ("x-n", "1,2"),
        ("principal", &caller),
    ])?;
    mesh.delete("ExternalAuthPolicy", "login").await?;
    client.await_status("GET /", 200).await.map(drop)
}
