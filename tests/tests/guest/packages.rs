//! The packages are installed, upgraded, rebooted and purged, while a meshed client calls the
//! guest's application and a client outside the mesh must not reach it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release, repository};
use maille_tests::cluster::Cluster;
use maille_tests::guest::{GUEST_ADDRESS, Guest, SHARED};
use maille_tests::hosts::{Host, run_in_netns, start_network};
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{client, process, wait};
use serde_json::json;

use crate::TIMEOUT;

/// An application that keeps listening during a shutdown, and a controller of another mesh.
const SET_UP: &str = r#"
mkdir /srv/www; echo hello > /srv/www/index.html
printf '%s\n' [Unit] After=network.target [Service] 'ExecStart=/usr/bin/busybox httpd -f -p 8080 -h /srv/www' \
    'ExecStop=/bin/sleep 10' [Install] WantedBy=multi-user.target > /etc/systemd/system/web.service
systemctl enable --now web
runuser -u maille -- maille-controller init --secrets /var/lib/maille/secrets \
    --admin-dir /var/lib/maille/admin --trust-domain guest.test --endpoint node2:4702
echo '{name: c1, trustDomain: guest.test, dataDir: /var/lib/maille/data, secrets: /var/lib/maille/secrets,
  adminSocket: /run/maille/admin.sock, peers: ["node2:4701"], bootstrapExpect: 1,
  advertise: {xds: "node2:4700", peers: "node2:4701", admin: "node2:4702"}}' > /etc/maille/controller.yaml
systemctl start maille-controller
install -m 0600 -o maille-proxy -g maille-proxy /mnt/proxy.token /etc/maille/proxy.token
sed s/10.0.0.11/10.99.0.12/ /usr/share/doc/maille-proxy/examples/proxy.yaml > /etc/maille/proxy.yaml
systemctl start maille-proxy
echo 'MAILLE_INIT_OPTIONS="--inbound-ports 8080"' > /etc/maille/init.conf
systemctl enable --now maille-init
"#;
const GUEST_CLI: &str = "maille --socket /run/maille/admin.sock";
const CALL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
struct Calls {
    served: AtomicU32,
    failed: AtomicU32,
    last_error: Mutex<String>,
}

#[test]
fn packages_are_installed_upgraded_rebooted_and_purged() {
    run_in_netns(async {
        let cluster = start_network().await?;
        let guest = boot(&cluster).await?;
        let install = async |packages: &str| {
            let install = format!("dpkg --force-confold --install {SHARED}/{packages}.deb");
            guest.run(&install).await
        };
        install("old/*").await?;
        guest.run(SET_UP).await?;
        let store = format!(
            "echo '{{apiVersion: v1, kind: Service, metadata: {{name: kept}}, spec: {{selector: {{a: b}}, ports: [{{port: 1}}]}}}}' | {GUEST_CLI} apply -f -"
        );
        wait::until_slow("the guest's controller works", TIMEOUT, async || {
            guest.run(&store).await
        })
        .await?;
        let mut caller = Host::create(&cluster, "front", 21, "").await?;
        caller
            .start_sidecar(&cluster, SidecarSpec::client(NAMESPACE, "front"), |_| ())
            .await?;
        let (meshed, outside) = (Arc::<Calls>::default(), Arc::<Calls>::default());
        tokio::spawn(caller.run(call("web.shop.mesh", meshed.clone())));
        await_more(&meshed).await?;
        tokio::spawn(call(GUEST_ADDRESS, outside.clone()));

        install("new/*").await?;
        // Under emulation, an idle controller takes half of a processor from the sidecar. The
        // reboot starts it again.
        guest.run("systemctl stop maille-controller").await?;
        await_more(&meshed).await?;
        let failed = meshed.failed.load(Relaxed);
        let sidecar = "systemctl show --property=MainPID maille-proxy";
        let before = guest.run(sidecar).await?;
        install("new/maille-proxy_*").await?;
        await_more(&meshed).await?;
        ensure!(
            guest.run(sidecar).await? != before,
            "the sidecar was not replaced"
        );
        ensure!(
            meshed.failed.load(Relaxed) == failed,
            "{meshed:?} after {failed} failures"
        );

        // The last release needed the port in init.conf too.
        guest.run(": > /etc/maille/init.conf").await?;
        guest.reboot().await?;
        await_more(&meshed).await?;
        let stored = format!("{GUEST_CLI} get service kept");
        wait::until_slow("the object is kept", TIMEOUT, async || {
            guest.run(&stored).await
        })
        .await?;
        let failures = guest
            .run("systemctl list-units --failed --no-legend 'maille*'")
            .await?;
        ensure!(failures.is_empty(), "{failures}");
        guest.run("systemctl stop maille-proxy maille-init").await?;
        let refused = outside.failed.load(Relaxed);
        wait::until_slow("the port stays closed", TIMEOUT, async || {
            ensure!(outside.failed.load(Relaxed) > refused + 1, "{outside:?}");
            Ok(())
        })
        .await?;
        ensure!(outside.served.load(Relaxed) == 0, "{outside:?}");
        ensure!(outside.failed.load(Relaxed) > 0);

        guest
            .run("dpkg --purge maille maille-controller maille-proxy")
            .await?;
        await_more(&outside).await?;
        let remains = "nft list ruleset; ip route show proto 74; ps -eo comm; ls /var/lib/maille-proxy || true";
        let remains = guest.run(remains).await?;
        ensure!(!remains.to_lowercase().contains("maille"), "{remains}");
        Ok(())
    });
}

/// Boots the guest with the packages of the last release and of this build, in a strict mesh.
async fn boot(cluster: &Cluster) -> anyhow::Result<Guest> {
    let files = cluster.path().join("files");
    let released = Binaries::released(Release::LAST);
    // Without this file, the script of 0.4.0 would compile cargo-about.
    std::fs::write(released.directory().join("copyright"), "")?;
    for (name, script, binaries) in [
        ("old", Release::LAST.source("cli/packaging/deb"), &released),
        ("new", repository("cli/packaging/deb"), Binaries::get()),
    ] {
        let (epoch, none) = (Path::new("SOURCE_DATE_EPOCH=1700000000"), Path::new("none"));
        let arguments = [
            epoch,
            &script,
            binaries.directory(),
            &files.join(name),
            none,
        ];
        let output = process::run(Path::new("env"), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(0), "{output:?}");
    }
    std::fs::write(
        files.join("proxy.token"),
        cluster.token(NAMESPACE, "web").await?,
    )?;
    let service = json!({"selector": {"app": "web"}, "ports": [{"port": 8080}]});
    cluster.apply(&object("Service", "web", &service)).await?;
    // Under emulation, the first handshake of a new process takes seconds.
    let slow = json!({"targetRef": {"name": "web"}, "connectTimeout": "5s"});
    cluster
        .apply(&object("TrafficPolicy", "web", &slow))
        .await?;
    let strict = "{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, metadata: {name: default}, spec: {mtls: {mode: Strict}}}";
    cluster.apply(strict).await?;
    Guest::boot(cluster.path(), &files).await
}

/// Calls the application for ever, each time on a new connection.
async fn call(host: &'static str, calls: Arc<Calls>) -> anyhow::Result<()> {
    loop {
        let call = async {
            let mut addresses = tokio::net::lookup_host((host, 8080)).await?;
            let address = addresses.find(SocketAddr::is_ipv4).context("no address")?;
            let response = client::get(address, "/").await?;
            ensure!(response.status == 200, "{response:?}");
            Ok(())
        };
        let outcome = tokio::time::timeout(CALL_INTERVAL * 25, call).await;
        let counter = match outcome.context("no response").flatten() {
            Ok(()) => &calls.served,
            Err(error) => {
                *calls.last_error.lock().unwrap() = format!("{error:#}");
                &calls.failed
            }
        };
        counter.fetch_add(1, Relaxed);
        tokio::time::sleep(CALL_INTERVAL).await;
    }
}

async fn await_more(calls: &Calls) -> anyhow::Result<()> {
    let target = calls.served.load(Relaxed) + 20;
    wait::until("more calls succeed", TIMEOUT, async || {
        wait::ensure(calls.served.load(Relaxed) >= target, format!("{calls:?}"))
    })
    .await
}
