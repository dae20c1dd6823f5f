//! The DNS listener for software outside the mesh.

use std::net::SocketAddr;

use anyhow::ensure;
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use maille_tests::application::Application;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::json;
use tokio::net::UdpSocket;

use super::{TIMEOUT, await_endpoints, run};

/// Sends `NAME TYPE`, and returns the response code and the sorted data of all records.
async fn query(source: &str, server: SocketAddr, line: &str) -> anyhow::Result<String> {
    let (name, kind) = line.split_once(' ').unwrap();
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(
        Name::from_ascii(name)?,
        kind.parse::<RecordType>()?,
    ));
    let socket = UdpSocket::bind((source, 0)).await?;
    socket.send_to(&message.to_vec()?, server).await?;
    let mut buffer = [0; 512];
    let length = tokio::time::timeout(TIMEOUT, socket.recv(&mut buffer)).await??;

    let response = Message::from_vec(&buffer[..length])?;
    let records = response.answers.iter().chain(&response.additionals);
    let mut data = Vec::from_iter(records.map(|record| record.data.to_string()));
    data.sort();
    Ok(format!(
        "{:?} [{}]",
        response.metadata.response_code,
        data.join(", ")
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_networks_get_the_real_addresses_of_healthy_instances() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(1).await?;
    let application = Application::start("api").await?;
    let outside = ports::free();
    let mut hosts = Vec::new();
    for (number, target) in [
        (1, application.address()),
        (2, application.address()),
        (3, ports::free()),
    ] {
        let spec = SidecarSpec::server(NAMESPACE, &format!("api-{number}"), "http", target);
        let prepared = Sidecar::prepare(&cluster, spec.label("app", "api"), |config| {
            config["workload"]["addresses"] = json!([format!("192.0.2.{number}")]);
            if number == 1 {
                config["dnsServer"] = json!({"listen": [outside], "networks": ["127.0.0.1/32"]});
            }
        });
        let mut sidecar = prepared.await?;
        sidecar.restart().await?;
        hosts.push(sidecar);
    }
    let ports = json!([{"name": "web", "port": 8000, "targetPort": 80}]);
    let spec = json!({"selector": {"app": "api"}, "ports": ports});
    cluster.apply(&object("Service", "api", &spec)).await?;
    await_endpoints(&cluster, "api", &["healthy", "healthy", "unhealthy"]).await?;

    let srv = "NoError [1 1 80 api-1.instance.api.shop.mesh., 1 1 80 api-2.instance.api.shop.mesh., 192.0.2.1, 192.0.2.2]";
    let table = [
        ("api.shop.mesh. A", "NoError [192.0.2.1, 192.0.2.2]"),
        ("API.Shop.mesh. AAAA", "NoError []"),
        ("api.shop.mesh. SRV", srv),
        ("_web._tcp.api.shop.mesh. SRV", srv),
        ("_other._tcp.api.shop.mesh. SRV", "NXDomain []"),
        ("api-3.instance.api.shop.mesh. A", "NoError [192.0.2.3]"),
        ("api-4.instance.api.shop.mesh. A", "NXDomain []"),
        ("db.shop.mesh. A", "NXDomain []"),
        ("example.test. A", "Refused []"),
        ("1.2.0.192.in-addr.arpa. PTR", "Refused []"),
    ];
    let expect = async |source, server, line, expected: &str| {
        wait::until(line, TIMEOUT, async || {
            let found = query(source, server, line).await?;
            ensure!(found == expected, "{found}");
            Ok(())
        })
        .await
    };
    for (line, expected) in table {
        expect("127.0.0.1", outside, line, expected).await?;
    }
    expect("127.0.0.2", outside, "api.shop.mesh. A", "Refused []").await?;

    let meshed = hosts[0].dns;
    let virtual_ip = query("127.0.0.1", meshed, "api.shop.mesh. A").await?;
    ensure!(virtual_ip.starts_with("NoError [240."), "{virtual_ip}");
    expect(
        "127.0.0.1",
        meshed,
        "api.shop.mesh. SRV",
        "NoError [1 1 8000 api.shop.mesh.]",
    )
    .await?;

    let line = format!("maintenance start api-2 -n {NAMESPACE} --reason disk --wait 0s");
    run(&cluster, &line).await?;
    expect(
        "127.0.0.1",
        outside,
        "api.shop.mesh. A",
        "NoError [192.0.2.1]",
    )
    .await?;
    cluster.kill(0).await?;
    expect("127.0.0.1", outside, "new.shop.mesh. A", "ServFail []").await?;
    expect(
        "127.0.0.1",
        outside,
        "api.shop.mesh. A",
        "NoError [192.0.2.1]",
    )
    .await?;
    expect(
        "127.0.0.1",
        outside,
        "api-2.instance.api.shop.mesh. A",
        "NoError [192.0.2.2]",
    )
    .await
}
