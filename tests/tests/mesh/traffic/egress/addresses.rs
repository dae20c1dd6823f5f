//! The address at which a listed destination is reached, also while the controller is down.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::gateway::{EdgeClient, TestAuthority};
use maille_tests::mesh::{Mesh, NAMESPACE, object, route, send_line};
use maille_tests::process::Process;
use maille_tests::{dns, process, tls, wait};
use serde_json::{Value, json};

use super::{CLIENT, RESOLVER, TIMEOUT, redirect_client, set_up_network, settings};
use crate::shared_host::run_in_netns;

/// The ports of `db.test`: HTTP, TLS, and TCP that happens to carry HTTP.
const PORTS: [(&str, u16); 3] = [("http", 80), ("https", 443), ("http", 5432)];

const fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, host)
}

#[test]
fn the_application_reaches_the_address_that_it_dialled() {
    run_in_netns(async {
        set_up_network().await?;
        // Nothing listens at the first two addresses.
        let records = [31, 32, 33, 34].map(|host| ("db.test", address(host)));
        let records = dns::serve((RESOLVER, 53).into(), &records).await?;
        let mut servers = Vec::new();
        for host in [33, 34, 35] {
            let (ip, name) = (address(host), host.to_string());
            for port in [80, 5432] {
                servers.push(Application::start_at(&name, (ip, port).into()).await?);
            }
            tls::terminate([443, 80].map(|port| (ip, port).into()), "DNS:db.test", None).await?;
        }
        let mut mesh = start_mesh().await?;
        for host in [34, 33, 34] {
            check_every_port(host).await?;
        }

        let client = EdgeClient {
            source: Some(CLIENT.parse()?),
            ..EdgeClient::http((address(34), 80).into())
        };
        let mut connection = client.connect().await?;
        let mut server = async || {
            let response = connection.send_line("GET / host=db.test").await?;
            anyhow::Ok(response.echoed()?.field("server"))
        };
        ensure!(server().await? == "34");
        records.send_replace(vec![("db.test", address(35))]);
        check_every_port(35).await?;
        wait::until("an open connection follows the name", TIMEOUT, async || {
            ensure!(server().await? == "35", "the old address still has it");
            anyhow::Ok(())
        })
        .await?;

        mesh.cluster.kill(0).await?;
        check_every_port(35).await?;
        // These addresses were never used: one of the listed network, and DNS over TCP.
        for (ip, port) in [(address(200), 6379), (RESOLVER, 53)] {
            let _server = Application::start_at("new", (ip, port).into()).await?;
            let body = curl(&format!("http://{ip}:{port}/")).await?;
            ensure!(body.contains(r#""server":"new""#), "{ip}: {body}");
        }
        let unlisted = Application::start_at("unlisted", (address(60), 6379).into()).await?;
        curl(&format!("http://{}/", unlisted.address())).await?;
        ensure!(unlisted.requests() == 0, "a request got around `Deny`");
        Ok(())
    });
}

#[test]
fn silent_addresses_and_a_failed_handshake_are_skipped() {
    run_in_netns(async {
        set_up_network().await?;
        let records = [32, 33, 34, 35, 36, 37].map(|host| ("db.test", address(host)));
        dns::serve((RESOLVER, 53).into(), &records).await?;
        super::run("iptables -A INPUT -d 192.0.2.32/30 -j DROP").await?;
        let _without_tls = Application::start_at("36", (address(36), 80).into()).await?;
        let addresses = [80, 8000].map(|port| SocketAddr::from((address(37), port)));
        let _server = Application::start_at("37", addresses[1]).await?;
        let root = tls::terminate(addresses, "DNS:db.test", None).await?;
        let mesh = start_mesh().await?;
        let target = json!({"group": "maille.dev", "kind": "ExternalService", "name": "db", "sectionName": "http"});
        let spec = json!({
            "targetRefs": [target],
            "validation": {"hostname": "db.test", "wellKnownCACertificates": "System"},
            "options": {"maille.dev/ca-certificates": root},
        });
        mesh.apply(&object("BackendTLSPolicy", "db", &spec)).await?;
        let body = curl(&format!("http://db.test/ --connect-to ::{}:", address(32))).await?;
        ensure!(body.contains(r#""server":"37""#), "{body}");
        Ok(())
    });
}

#[test]
fn a_link_local_host_is_reached_only_by_an_application_that_dials_it() {
    run_in_netns(async {
        set_up_network().await?;
        let ip = Ipv4Addr::new(169, 254, 77, 1);
        super::run(&format!("ip address add {ip}/32 dev lo")).await?;
        dns::serve((RESOLVER, 53).into(), &[("db.test", ip)]).await?;
        let server = Application::start_at("near", (ip, 80).into()).await?;
        let mut mesh = start_mesh().await?;
        let body = curl(&format!("http://db.test/ --connect-to ::{ip}:")).await?;
        ensure!(body.contains("status 200"), "{body}");

        let listen = mesh.add_services("http", &[("web", "none")]).await?[0];
        let backend =
            json!({"group": "maille.dev", "kind": "ExternalService", "name": "db", "port": 80});
        mesh.apply(&route("web", &json!([{"backendRefs": [backend]}])))
            .await?;
        let before = server.requests();
        let response = send_line(listen, "GET /").await?;
        ensure!(response.status == 503, "{response:?}");
        ensure!(server.requests() == before, "the route led to the server");
        Ok(())
    });
}

#[test]
fn origination_presents_a_client_certificate_also_after_a_restart_in_an_outage() {
    run_in_netns(async {
        set_up_network().await?;
        let ip = address(33);
        dns::serve((RESOLVER, 53).into(), &[("db.test", ip)]).await?;
        let _server = Application::start_at("33", (ip, 8000).into()).await?;
        let authority = TestAuthority::new("clients")?;
        let addresses = [80, 8000].map(|port| SocketAddr::from((ip, port)));
        let root = tls::terminate(addresses, "DNS:db.test", Some(&authority.pem())).await?;
        let mut mesh = start_mesh().await?;
        let target = json!({"group": "maille.dev", "kind": "ExternalService", "name": "db", "sectionName": "http"});
        let mut spec = json!({
            "targetRefs": [target],
            "validation": {"hostname": "db.test", "wellKnownCACertificates": "System"},
            "options": {"maille.dev/ca-certificates": root},
        });
        let await_body = async |expected: &str| {
            wait::until_slow(
                &format!("the response has {expected}"),
                TIMEOUT,
                async || {
                    let body = curl(&format!("http://db.test/ --connect-to ::{ip}:")).await?;
                    ensure!(body.contains(expected), "{body}");
                    anyhow::Ok(())
                },
            )
            .await
        };
        mesh.apply(&object("BackendTLSPolicy", "db", &spec)).await?;
        await_body("status 50").await?;

        spec["options"]["maille.dev/client-certificate"] = json!("client");
        let secret = authority.issue("caller.test")?.secret(NAMESPACE, "client");
        let policy = object("BackendTLSPolicy", "db", &spec);
        let result = mesh.apply(&format!("{secret}\n---\n{policy}")).await;
        ensure!(
            format!("{result:?}").contains("lacks the label"),
            "{result:?}"
        );
        let mut secret: Value = serde_json::from_str(&secret)?;
        secret["metadata"]["labels"] = json!({"maille.dev/client-certificate": "true"});
        mesh.apply(&format!("{secret}\n---\n{policy}")).await?;
        await_body("status 200").await?;

        mesh.cluster.kill(0).await?;
        let process = mesh
            .caller
            .process
            .take()
            .context("the sidecar is not running")?;
        process.stop(TIMEOUT).await?;
        mesh.caller.restart().await?;
        let result = await_body("status 200").await;
        result.with_context(|| {
            mesh.caller
                .process
                .as_ref()
                .map(Process::tail)
                .unwrap_or_default()
        })
    });
}

/// Starts a mesh that denies all egress but to `db.test` and to 192.0.2.192/26.
async fn start_mesh() -> anyhow::Result<Mesh> {
    let mesh = Mesh::start("http", &[]).await?;
    redirect_client(&mesh).await?;
    let ports = [("http", 80), ("tls", 443), ("tcp", 5432)];
    let ports = ports.map(|(name, port)| json!({"name": name, "port": port, "appProtocol": name}));
    let host = json!({"hosts": ["db.test"], "ports": ports});
    let port = json!({"port": 6379, "appProtocol": "tcp"});
    let network = json!({"networks": ["192.0.2.192/26"], "ports": [port]});
    let objects = [
        settings("Deny"),
        object("ExternalService", "db", &host),
        object("ExternalService", "caches", &network),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;
    Ok(mesh)
}

/// Dials one address of `db.test` with each protocol, and checks that its server responds.
async fn check_every_port(host: u8) -> anyhow::Result<()> {
    for (scheme, port) in PORTS {
        let line = format!(
            "{scheme}://db.test:{port}/ --connect-to ::{}:",
            address(host)
        );
        let body = curl(&line).await?;
        ensure!(
            body.contains(&format!(r#""server":"{host}""#)),
            "{line}: {body}"
        );
    }
    Ok(())
}

/// Returns the body of a response, followed by `status` and its status code.
pub(super) async fn curl(line: &str) -> anyhow::Result<String> {
    let line = format!("-q --silent --insecure --noproxy * -m 10 --interface {CLIENT} {line}");
    let mut arguments = vec!["-w", "status %{http_code}"];
    arguments.splice(..0, line.split_whitespace());
    Ok(process::run(Path::new("curl"), &arguments, TIMEOUT)
        .await?
        .stdout)
}
