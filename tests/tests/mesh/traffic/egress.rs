//! Egress policy, counted at servers outside the mesh. Each test runs in its own network namespace,
//! with its own DNS server. In this file, the client always dials the unlisted server's address.

mod addresses;
mod authorizer;
mod collector;
mod gateway;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::mesh::{Mesh, NAMESPACE, object, object_in};
use maille_tests::sidecar::SidecarKind;
use maille_tests::{dns, process, tls, wait};
use serde_json::json;

use super::dashboard::Dashboard;
use super::fixture::TIMEOUT;
use super::live::LiveCommand;
use super::user::User;
use crate::shared_host::run_in_netns;

const LISTED: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 10);
const UNLISTED: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 20);
const RESOLVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);
/// Only connections from this address are redirected to the sidecar.
const CLIENT: &str = "192.0.2.100";
const RECORDS: [(&str, Ipv4Addr); 3] = [
    ("api.test", LISTED),
    ("a.cdn.test", LISTED),
    ("wrong.test", UNLISTED),
];

/// A URL with further arguments for curl, the status (0 for no response), and the number of
/// requests that the listed server receives.
type EgressCase = (&'static str, u16, u64);

const UNDER_DENY: [EgressCase; 10] = [
    ("http://api.test/", 200, 1),
    ("https://api.test/", 200, 1),
    ("http://blocked.test/", 403, 0),
    ("https://blocked.test/", 0, 0),
    ("http://192.0.2.20/", 403, 0),
    ("http://api.test:81/", 0, 0),
    ("http://api.test/ -H x-reply-status:503", 503, 3),
    ("http://api.test/slow -H x-reply-delay:5000", 504, 1),
    // The sidecar originates TLS on this port. The certificate of `wrong.test` has another name.
    ("http://api.test:8080/", 200, 1),
    ("http://wrong.test:8080/", 503, 0),
];
const WILDCARDS: [EgressCase; 3] = [
    ("http://a.cdn.test/", 200, 1),
    ("https://a.cdn.test/", 200, 1),
    ("http://a.cdn.test:8080/", 200, 1),
];
/// Envoy cannot resolve a wildcard, so it fails closed.
const ENVOY_WILDCARDS: [EgressCase; 3] = [
    ("http://a.cdn.test/", 403, 0),
    ("https://a.cdn.test/", 0, 0),
    ("http://a.cdn.test:8080/", 503, 0),
];

#[test]
fn native_sidecar_reaches_only_listed_hosts() {
    run_in_netns(check_egress(SidecarKind::Native));
}

#[test]
fn envoy_reaches_only_listed_hosts() {
    // The namespace has no network from which to install Envoy.
    let _envoy = Binaries::get().envoy();
    run_in_netns(check_egress(SidecarKind::Envoy));
}

#[test]
fn envoy_serves_the_mesh_while_its_name_server_is_silent() {
    let _envoy = Binaries::get().envoy();
    run_in_netns(async {
        set_up_network().await?;
        let _silent = tokio::net::UdpSocket::bind((RESOLVER, 53)).await?;
        let mut mesh = Mesh::start_with_kinds([SidecarKind::Envoy; 2], "http", &["one"]).await?;
        let port = json!({"port": 80, "appProtocol": "http"});
        let service = json!({"hosts": ["api.test"], "ports": [port]});
        mesh.apply(&object("ExternalService", "api", &service))
            .await?;
        mesh.add_service("web", "one").await.map(drop)
    });
}

async fn check_egress(kind: SidecarKind) -> anyhow::Result<()> {
    set_up_network().await?;
    dns::serve((RESOLVER, 53).into(), &RECORDS).await?;
    let (listed, first) = start_server(LISTED, &["api.test", "*.cdn.test"]).await?;
    let (unlisted, second) = start_server(UNLISTED, &["blocked.test"]).await?;
    let mut mesh = Mesh::start_with_kinds([kind; 2], "http", &[]).await?;
    redirect_client(&mesh).await?;

    mesh.apply(&objects(&format!("{first}{second}"))).await?;
    mesh.apply(&settings("Audit")).await?;
    await_status("http://blocked.test/", 200).await?;
    await_status("https://blocked.test/", 200).await?;
    ensure!(
        unlisted.requests() >= 2,
        "audit mode must allow the traffic"
    );

    mesh.apply(&settings("Deny")).await?;
    let is_native = kind == SidecarKind::Native;
    let wildcards = if is_native {
        WILDCARDS
    } else {
        ENVOY_WILDCARDS
    };
    let mut cases = [UNDER_DENY.as_slice(), wildcards.as_slice()].concat();
    if is_native {
        // It also serves HTTP on an unlisted port, to give the reason.
        cases[5].1 = 403;
    }
    // Envoy ACKs a listener before its workers use it.
    for (line, status, _) in &cases {
        await_status(line, *status).await?;
    }
    if is_native {
        check_names(&mesh).await?;
    }
    let before = unlisted.requests();
    mesh.cluster.kill(0).await?;
    for (index, (line, status, requests)) in cases.iter().enumerate() {
        let key = format!("case-{index}");
        let found = curl(&format!("{line} -H x-key:{key}")).await?;
        let found = (found, listed.attempts(&key));
        ensure!(found == (*status, *requests), "{line}: {found:?}");
    }
    ensure!(unlisted.requests() == before, "a request got around `Deny`");
    Ok(())
}

/// Makes 192.0.2.0/24 local, and `RESOLVER` the name server.
async fn set_up_network() -> anyhow::Result<()> {
    let resolvers = tempfile::NamedTempFile::new()?;
    std::fs::write(&resolvers, format!("nameserver {RESOLVER}\n"))?;
    let path = resolvers.path().display();
    run(&format!("mount --bind {path} /etc/resolv.conf")).await?;
    run("ip address add 192.0.2.1/24 dev lo").await
}

async fn redirect_client(mesh: &Mesh) -> anyhow::Result<()> {
    let port = mesh.caller.outbound.port();
    let rule = format!("-p tcp -s {CLIENT} ! -d {CLIENT} -j REDIRECT --to-ports {port}");
    run(&format!("iptables -t nat -A OUTPUT {rule}")).await
}

async fn check_names(mesh: &Mesh) -> anyhow::Result<()> {
    let admin = User::new(&mesh.cluster, mesh.cluster.credentials.directory());
    let tap = LiveCommand::start(&admin, "tap --denied -o json", 1).await?;
    curl("http://blocked.test/").await?;
    curl("https://blocked.test/").await?;
    let server = json!({"kind": "Host", "name": "blocked.test"});
    let event = json!({"server": server, "denied": true, "error": "egress_denied"});
    tap.await_events(&json!([event, event])).await?;
    let dashboard = Dashboard::start(&admin).await?;
    wait::until_slow("`edges` names the hosts", TIMEOUT, async || {
        let edges = admin.run("edges").await?.stdout;
        for host in ["api.test", "a.cdn.test", "blocked.test"] {
            ensure!(edges.contains(host), "{edges}");
        }
        let stat = admin.json("stat workload").await?;
        ensure!(
            stat["rows"][0]["errors"]["egress_denied"].is_u64(),
            "{stat}"
        );
        let errors = dashboard.errors("graph?find=blocked.test").await?;
        ensure!(errors == ["egress_denied"], "{errors:?}");
        anyhow::Ok(())
    })
    .await
}

fn objects(roots: &str) -> String {
    let service = json!({
        "hosts": ["api.test", "*.cdn.test", "wrong.test"],
        "ports": [
            {"name": "plain", "port": 80, "appProtocol": "http"},
            {"name": "upgraded", "port": 8080, "targetPort": 443, "appProtocol": "http"},
            {"name": "secure", "port": 443, "appProtocol": "tls"},
        ],
    });
    let reference = |field: &str, value: serde_json::Value| {
        let mut target = json!({"group": "maille.dev", "kind": "ExternalService", "name": "api"});
        target[field] = value;
        target
    };
    let tls = json!({
        "targetRefs": [reference("sectionName", json!("upgraded"))],
        "validation": {"hostname": "api.test", "wellKnownCACertificates": "System"},
        "options": {"maille.dev/ca-certificates": roots},
    });
    let plain = reference("port", json!(80));
    let route = json!({"parentRefs": [plain], "rules": [
        {"matches": [{"path": {"value": "/slow"}}], "timeouts": {"request": "500ms"},
         "retry": {"codes": [500]}, "backendRefs": [plain]},
        {"backendRefs": [plain]},
    ]});
    let retries = json!({"attempts": 2, "on": ["gateway-error"], "backoff": {"base": "1ms"}});
    let policy = json!({"targetRef": plain, "retries": retries});
    let objects = [
        object("ExternalService", "api", &service),
        object("BackendTLSPolicy", "api", &tls),
        object("HTTPRoute", "api", &route),
        object("TrafficPolicy", "api", &policy),
    ];
    objects.join("\n---\n")
}

fn settings(mode: &str) -> String {
    let spec = json!({"egress": {"overrides": [{"namespace": NAMESPACE, "mode": mode}]}});
    object_in("maille-system", "MeshSettings", "default", &spec)
}

/// Starts an application on port 80, and a TLS terminator for it on port 443. Returns the
/// application and the self-signed certificate.
async fn start_server(ip: Ipv4Addr, names: &[&str]) -> anyhow::Result<(Application, String)> {
    let plain = SocketAddr::from((ip, 80));
    let application = Application::start_at(names[0], plain).await?;
    let names = format!("DNS:{}", names.join(",DNS:"));
    let certificate = tls::terminate([(ip, 443).into(), plain], &names, None).await?;
    Ok((application, certificate))
}

async fn await_status(line: &str, expected: u16) -> anyhow::Result<()> {
    wait::until(&format!("{line} gives {expected}"), TIMEOUT, async || {
        let status = curl(line).await?;
        ensure!(status == expected, "status {status}");
        anyhow::Ok(())
    })
    .await
}

/// Sends a request to the unlisted server's address, whatever host it names. Returns the status.
async fn curl(line: &str) -> anyhow::Result<u16> {
    let options = "-q --silent --insecure --noproxy * --max-time 10 -o /dev/null -w %{http_code}";
    let line = format!("{options} --interface {CLIENT} --connect-to ::{UNLISTED}: {line}");
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let output = process::run(Path::new("curl"), &arguments, TIMEOUT).await?;
    let status = output.stdout.trim().parse::<u16>();
    status.with_context(|| format!("{output:?}"))
}

async fn run(line: &str) -> anyhow::Result<()> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let output = process::run(Path::new(words[0]), &words[1..], TIMEOUT).await?;
    ensure!(output.code == Some(0), "{line}: {output:?}");
    Ok(())
}
