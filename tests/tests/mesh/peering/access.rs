//! Who may call what across a peering.

use maille_tests::dns::DnsClient;
use maille_tests::mesh::route;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

pub(super) const CALLER: &str = "spiffe://west.test/ns/shop/sa/caller";

/// Starts two peered meshes, of which the first calls the export of the second.
pub(super) async fn peered(gateways: usize) -> anyhow::Result<(Site, Site, String)> {
    let (west, east) = tokio::try_join!(
        Site::small("west.test", gateways),
        Site::small("east.test", gateways)
    )?;
    let invitation = east.invite().await?;
    west.accept(&invitation).await?;
    east.export().await?;
    west.listen_for_import().await?;
    await_status(west.import, 200).await?;
    Ok((west, east, invitation))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_caller_keeps_its_identity_and_passes_only_rules_that_name_it()
-> anyhow::Result<()> {
    let (west, east, _) = peered(1).await?;
    let echoed = send_line(west.import, "GET /").await?.echoed()?;
    let certificate = echoed.header("x-forwarded-client-cert");
    ensure!(
        certificate.contains(CALLER) && west.served() == 0,
        "{echoed:?}"
    );
    let dns = DnsClient::new(west.mesh.caller.dns).await?;
    let (address, _) = dns.v4("web.shop.svc.clusterset.local").await?;
    let import = west.json("get serviceimport web -n shop").await?;
    ensure!(
        import["status"]["virtualIPs"][0] == json!(address),
        "{import}"
    );
    west.await_text("edges -n shop", "web@east.test").await?;
    east.await_text("edges -n shop", "caller@west.test").await?;
    wait::until_slow(
        "the Service counts its foreign callers",
        TIMEOUT,
        async || {
            let stat = east.json("stat svc/web -n shop").await?;
            ensure!(stat["rows"][0]["requests"].as_u64() > Some(0), "{stat}");
            Ok(())
        },
    )
    .await?;
    east.await_text("peering list", "connected").await?;
    east.run("check").await?;

    for (action, source, status) in [
        ("Allow", json!({"namespaces": ["shop"]}), 403),
        (
            "Allow",
            json!({"trustDomains": ["west.test"], "namespaces": ["shop"]}),
            200,
        ),
        ("Allow", json!({"notNamespaces": ["bank"]}), 403),
        ("Allow", json!({"identities": [CALLER]}), 200),
        ("Allow", json!({"identities": ["spiffe://*"]}), 403),
        ("Allow", json!({"networks": ["127.0.0.0/8"]}), 403),
        ("Deny", json!({"namespaces": ["shop"]}), 403),
        ("Deny", json!({"trustDomains": ["east.test"]}), 200),
    ] {
        let spec = json!({"action": action, "rules": [{"from": [source]}]});
        east.apply(&[object("AuthorizationPolicy", "web", &spec)])
            .await?;
        let response = send_line(west.import, "GET /").await?;
        ensure!(response.status == status, "{spec}: {response:?}");
    }

    let import = json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "web", "port": 80});
    west.apply(&[route("web", &json!([{"backendRefs": [import]}]))])
        .await?;
    await_status(west.service, 200).await?;
    ensure!(west.served() == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn trust_ends_with_a_revocation_an_export_or_the_peering() -> anyhow::Result<()> {
    let (west, east, _) = peered(0).await?;
    west.run(&format!("ca revoke {CALLER} --reason test"))
        .await?;
    wait::until("the revocation has crossed", TIMEOUT, async || {
        let response = send_line(west.import, "GET /").await?;
        let log = east.mesh.servers["web"]
            .sidecar
            .process
            .as_ref()
            .unwrap()
            .log();
        ensure!(
            response.status != 200 && log.contains("revoked certificates"),
            "{response:?}"
        );
        Ok(())
    })
    .await?;
    west.run(&format!("ca unrevoke {CALLER}")).await?;
    await_status(west.import, 200).await?;

    // The caller does not learn that the export is gone, so only the server can refuse.
    east.wires[0].set_cut(true);
    east.mesh.delete("ServiceExport", "web").await?;
    let response = send_line(west.import, "GET /").await?;
    ensure!(response.status == 403, "{response:?}");
    east.export().await?;
    await_status(west.import, 200).await?;

    east.mesh.application("web").hold(true);
    let served = east.served();
    let mut open = TcpStream::connect(west.import).await?;
    open.write_all(b"POST / HTTP/1.1\r\nhost: web\r\n\r\n")
        .await?;
    wait::until("the request is held", TIMEOUT, async || {
        wait::ensure(east.served() > served, "it has not arrived")
    })
    .await?;
    east.run("peering remove west.test").await?;
    let mut status = [0; 10];
    tokio::time::timeout(TIMEOUT, open.read_exact(&mut status)).await??;
    ensure!(
        status == *b"HTTP/1.1 5",
        "{}",
        String::from_utf8_lossy(&status)
    );
    east.mesh.application("web").hold(false);
    ensure!(send_line(west.import, "GET /").await?.status != 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_works_once_and_peering_is_not_transitive() -> anyhow::Result<()> {
    let ((mut west, east, used), north) =
        tokio::try_join!(peered(1), Site::small("north.test", 1))?;
    let invitation = west.invite().await?;
    for (site, text, expected) in [
        (&north, &used[..], "already used by `west.test`"),
        (&north, &invitation[..200], "copy all of it"),
        (&north, "maille1.abc", "not an invitation"),
        (&west, &invitation[..], "both meshes have the trust domain"),
        (&east, &invitation[..], "already exists"),
    ] {
        let error = site.accept(text).await.unwrap_err().to_string();
        ensure!(error.contains(expected), "{error}");
    }

    north.accept(&invitation).await?;
    west.export().await?;
    west.fail_over().await?;
    north.listen_for_import().await?;
    await_status(north.import, 200).await?;
    west.scale_to_zero().await?;
    await_status(west.service, 200).await?;
    west.await_text(
        "check --all",
        "every Service port in use has a healthy endpoint",
    )
    .await?;
    north
        .await_text("get serviceimports -n shop", "west.test 0/")
        .await?;
    let served = east.served();
    let response = send_line(north.import, "GET /").await?;
    ensure!(
        response.status >= 500 && east.served() == served,
        "{response:?}"
    );
    north.await_text("check", "shop/web.clusterset").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_cannot_work_are_reported() -> anyhow::Result<()> {
    let (west, east) = tokio::try_join!(Site::small("west.test", 1), Site::small("east.test", 0))?;
    let nowhere = format!("--gateway {}", ports::free());
    let accept = format!("peering accept {} {nowhere}", east.invite().await?);
    let error = west.run(&accept).await.unwrap_err().to_string();
    ensure!(error.contains("has not confirmed"), "{error}");
    east.await_text("check", "the link is down").await?;
    ensure!(east.run("peering invite --at 0.0.0.0:4700").await.is_err());

    let import = json!({"kind": "ServiceImport", "name": "web", "port": 80});
    let listener = json!({"kind": "Gateway", "name": "link0"});
    let source = json!({"trustDomains": ["east.test"]});
    let contradiction = json!({"trustDomains": ["east.test"], "identities": [CALLER]});
    for (manifest, expected) in [
        (
            west.caller(&[json!({"listen": west.import, "service": import})]),
            "ServiceImport shop/web does not exist",
        ),
        (
            object(
                "AuthorizationPolicy",
                "a",
                &json!({"targetRef": listener, "rules": [{"from": [source]}]}),
            ),
            "a gateway sees no mesh identity",
        ),
        (
            object(
                "AuthorizationPolicy",
                "a",
                &json!({"rules": [{"from": [contradiction]}]}),
            ),
            "in none of the `trustDomains`",
        ),
    ] {
        let file = west.mesh.cluster.path().join("object.json");
        std::fs::write(&file, manifest)?;
        let applied = west
            .mesh
            .cluster
            .cli(&["apply", "-f", file.to_str().unwrap()])
            .await?;
        ensure!(
            applied.code == Some(0) && applied.stderr.contains(expected),
            "{applied:?}"
        );
        west.await_text("check", expected).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pairing_lists_the_exports_before_it_shares_them() -> anyhow::Result<()> {
    let site = Site::small("east.test", 0).await?;
    site.export().await?;
    // The list precedes any attempt to redeem the invitation.
    for (line, is_listed) in [
        ("peering invite", true),
        ("peering accept invalid", true),
        ("peering invite --export-namespace bank", false),
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let output = site.mesh.cluster.cli(&words).await?;
        ensure!(
            output.stderr.contains("shop/web") == is_listed,
            "{line}: {output:?}"
        );
    }
    Ok(())
}
