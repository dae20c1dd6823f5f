//! A cut link, and a control plane that is down.

use crate::traffic::dashboard::Dashboard;
use crate::traffic::user::User;
use maille_tests::{binaries::Binaries, cluster::TRUST_DOMAIN, process};

use super::*;

/// Pairs two meshes as GitOps would.
async fn declare(west: &Site, east: &Site, fields: &Value) -> anyhow::Result<()> {
    for (site, other) in [(west, east), (east, west)] {
        let mut peering = other
            .json(&format!("peering manifest{}", other.addresses()))
            .await?;
        let spec = peering["spec"].as_object_mut().unwrap();
        spec.extend(fields.as_object().unwrap().clone());
        site.apply(&[peering.to_string()]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_link_is_reported_spares_local_traffic_and_heals() -> anyhow::Result<()> {
    let (west, east) = tokio::try_join!(Site::small("west.test", 1), Site::small("east.test", 1))?;
    declare(&west, &east, &json!({"connectTimeout": "1s"})).await?;
    east.export().await?;
    west.fail_over().await?;
    west.listen_for_import().await?;
    await_status(west.import, 200).await?;

    let set_cut = |is_cut| [&west, &east].map(|site| site.wires[0].set_cut(is_cut));
    set_cut(true);
    west.run("ca rotate").await?;
    let added = [
        service("api", "web", "http").to_string(),
        object("ServiceExport", "api", &json!({})),
    ];
    east.apply(&added).await?;
    west.await_text("check", "east.test: the link is down since")
        .await?;
    ensure!(west.run("check").await.is_err());
    let cluster = &west.mesh.cluster;
    let dashboard = Dashboard::start(&User::new(cluster, cluster.credentials.directory())).await?;
    let page = dashboard.page("control-plane").await?;
    ensure!(
        page.contains("east.test") && page.contains("the link is down since"),
        page
    );
    west.await_text("ca rotation", "peered meshes east.test")
        .await?;
    ensure!(send_line(west.service, "POST /").await?.status == 200);
    wait::until("the import fails with a reason", TIMEOUT, async || {
        let response = send_line(west.import, "GET /").await?;
        ensure!(
            response.status >= 500 && !response.header("maille-error").is_empty(),
            "{response:?}"
        );
        Ok(())
    })
    .await?;

    set_cut(false);
    west.await_text("get serviceimport api -n shop", "east.test 1/1")
        .await?;
    await_status(west.import, 200).await?;
    west.await_text("ca rotation", "all proxies trust it")
        .await?;

    declare(
        &west,
        &east,
        &json!({"connectTimeout": "1s", "expireAfter": "1s"}),
    )
    .await?;
    set_cut(true);
    west.await_text("get serviceimports -n shop -o json", r#""items": []"#)
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_outlives_both_control_planes_and_a_restart_of_its_proxies() -> anyhow::Result<()> {
    let (mut west, mut east) =
        tokio::try_join!(Site::small("west.test", 1), Site::small("east.test", 1))?;
    declare(&west, &east, &json!({})).await?;
    east.export().await?;
    west.listen_for_import().await?;
    await_status(west.import, 200).await?;
    // A write may fall between two resource types. Routes and listeners arrive after endpoints.
    let route = "RouteConfiguration\x12\x16shop/web.clusterset:80";
    let export_in_listener = "\x03\x0bshop/web:80";
    for (proxy, text) in [
        (&west.mesh.caller, "web@east.test"),
        (&west.mesh.caller, route),
        (&east.gateways[0], export_in_listener),
    ] {
        await_stored(proxy, text).await?;
    }

    west.mesh.cluster.kill(0).await?;
    east.mesh.cluster.kill(0).await?;
    ensure!(send_line(west.import, "POST /").await?.status == 200);
    west.mesh.caller.restart().await?;
    east.gateways[0].restart().await?;
    await_status(west.import, 200).await?;

    west.mesh.cluster.start(0)?;
    east.mesh.cluster.start(0)?;
    east.mesh.cluster.ready().await?;
    east.run("delete serviceexport web -n shop").await?;
    west.await_text("get serviceimports -n shop -o json", r#""items": []"#)
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn both_directions_resume_after_one_mesh_is_restored() -> anyhow::Result<()> {
    let (west, mut east) =
        tokio::try_join!(Site::small("west.test", 0), Site::small(TRUST_DOMAIN, 0))?;
    declare(&west, &east, &json!({})).await?;
    east.export().await?;
    west.listen_for_import().await?;
    let snapshot = east.mesh.cluster.path().join("snapshot");
    east.run(&format!("snapshot save {}", snapshot.display()))
        .await?;
    east.run("delete serviceexport web -n shop").await?;
    west.export().await?;
    west.await_text("get serviceimports -n shop", "west.test 1/1\n")
        .await?;
    east.await_text("get serviceimports -n shop", "west.test 1/1")
        .await?;

    let old = &mut east.mesh.cluster;
    old.kill(0).await?;
    let mut new = Cluster::prepare_for_restore(1, &old.path().join("secrets")).await?;
    let (file, config) = (new.config_file("c1"), &mut new.controllers[0].config);
    config["listen"]["xds"] = json!(old.controllers[0].address("xds"));
    std::fs::write(&file, config.to_string())?;
    let restore = [
        "restore",
        "--config",
        file.to_str().unwrap(),
        "--snapshot",
        snapshot.to_str().unwrap(),
    ];
    let restored = process::run(&Binaries::get().controller(), &restore, TIMEOUT).await?;
    ensure!(restored.code == Some(0), "{restored:?}");
    new.start(0)?;
    new.ready().await?;
    east.mesh.cluster = new;
    west.await_text("get serviceimports -n shop", "mesh.test 1/1")
        .await?;
    east.await_text("get serviceimports -n shop", "west.test 1/1")
        .await
}

/// Waits until a proxy's cache on disk contains a text.
async fn await_stored(proxy: &Sidecar, text: &str) -> anyhow::Result<()> {
    let file = proxy.config_path().with_file_name("data/configuration");
    wait::until("the config is stored", TIMEOUT, async || {
        let bytes = std::fs::read(&file)?;
        ensure!(String::from_utf8_lossy(&bytes).contains(text), "no {text}");
        Ok(())
    })
    .await
}
