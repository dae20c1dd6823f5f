//! A gateway under systemd, set up as in `docs/guides/gateway.md`. No request fails while it is
//! reloaded, restarted or upgraded.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use maille_tests::application::Application;
use maille_tests::gateway::{
    EdgeClient, GATEWAY, SteadyLoad, TestAuthority, gateway_spec, http_route, https_listener,
    listener, prefix_rule, unmeshed_service,
};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::wait;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{CONTROLLER, Machine, TIMEOUT, boot_with_packages, skip};

/// Long enough for every client of a load to send a request.
const ROUND: Duration = Duration::from_millis(400);
const MAIN_PID: &str = "systemctl show --property MainPID --value maille-gateway";

/// Fails until the controllers have committed a root CA.
const TOKEN: &str = "
maille --socket /run/maille/admin.sock apply -f /mnt/edge.yaml
umask 077
maille --socket /run/maille/admin.sock token create --namespace shop --service-account edge-maille > /etc/maille/gateway.token
";

const START: &str = "
chown maille-proxy: /etc/maille/gateway.token
cp /usr/share/doc/maille-proxy/examples/gateway.yaml /etc/maille/gateway.yaml
echo 'drainDelay: 100ms' >> /etc/maille/gateway.yaml
systemctl enable --now maille-gateway
maille-proxy await
";

const FAILED_RELOAD: &str = "
echo 'unknown: 1' >> /etc/maille/gateway.yaml
if systemctl reload maille-gateway; then exit 1; fi
sed -i /^unknown/d /etc/maille/gateway.yaml
";

/// Each script replaces the gateway's process.
const RESTARTS: [&str; 6] = [
    "systemctl restart maille-gateway",
    "systemctl reload maille-gateway; systemctl reload maille-gateway",
    // The main process was not started by systemd, and must still get the time to drain.
    "systemctl restart maille-gateway; systemctl restart maille-gateway",
    // An upgrade.
    "dpkg --install /mnt/maille-proxy_*.deb",
    "systemctl stop maille-controller; systemctl restart maille-gateway",
    "systemctl reload maille-gateway; systemctl start maille-controller",
];

#[tokio::test]
async fn no_request_fails_while_systemd_replaces_the_gateway() {
    let directory = tempfile::tempdir().unwrap();
    let machine = match boot_with_packages(directory.path()).await {
        Ok(machine) => machine,
        Err(reason) => return skip(reason),
    };
    // The runtime's threads inherit the machine's network from the thread that starts them.
    let in_machine = || {
        let network = File::open(format!("/proc/{}/ns/net", machine.pid)).unwrap();
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(check(&machine, directory.path())).unwrap();
    };
    thread::scope(|scope| drop(scope.spawn(in_machine)));
}

async fn check(machine: &Machine, directory: &Path) -> anyhow::Result<()> {
    let application = Application::start("web").await?;
    let authority = TestAuthority::new("public root")?;
    let http = EdgeClient::http(local(80));
    let https = EdgeClient::https(local(443), authority.client_config(None)?);
    let listeners = [
        https_listener("https", 443, &["site"]),
        listener("http", "HTTP", 80),
    ];
    let objects = [
        object("Gateway", GATEWAY, &gateway_spec(&listeners)),
        authority.issue(HOST)?.secret(NAMESPACE, "site"),
        http_route("web", &[prefix_rule("/", "web")]),
        unmeshed_service("web", "http", application.address()),
    ];
    fs::write(directory.join("edge.yaml"), objects.join("\n---\n"))?;
    let only_https = object("Gateway", GATEWAY, &gateway_spec(&listeners[..1]));
    fs::write(directory.join("https.yaml"), only_https)?;
    machine.run(CONTROLLER);
    machine.until("the controller issues a token", TOKEN).await;
    machine.run(START);

    let loads = [&http, &https].map(|client| SteadyLoad::start_reconnecting(client, "GET /", 100));
    let before = machine.run(MAIN_PID);
    machine.run(FAILED_RELOAD);
    assert_eq!(machine.run(MAIN_PID), before);
    for restart in RESTARTS {
        let before = machine.run(MAIN_PID);
        machine.run(restart);
        assert_ne!(machine.run(MAIN_PID), before, "{restart}");
        for load in &loads {
            let result = load.continue_for(ROUND).await;
            result.map_err(|error| error.context(restart))?;
        }
    }
    for load in loads {
        load.finish().await?;
    }
    // systemd notices the crash of a process that a reload has started. Meanwhile a client waits.
    machine.run(&format!(
        "pid=$({MAIN_PID}); kill -KILL $pid; while test -e /proc/$pid; do sleep 0.01; done"
    ));
    assert_eq!(https.send_line("GET /").await?.status, 200);
    check_unused_ports_close(machine).await
}

/// Checks that systemd holds no port on which clients would wait in vain.
async fn check_unused_ports_close(machine: &Machine) -> anyhow::Result<()> {
    let remove = "maille --socket /run/maille/admin.sock apply -f /mnt/https.yaml";
    machine.until("a listener is removed", remove).await;
    await_refusal(80, remove).await?;
    for stop in [
        "systemctl stop maille-gateway",
        "echo 'unknown: 1' >> /etc/maille/gateway.yaml; ! systemctl restart maille-gateway",
    ] {
        machine.run("systemctl start maille-gateway; maille-proxy await");
        TcpStream::connect(local(443))?;
        machine.run(stop);
        await_refusal(443, stop).await?;
    }
    Ok(())
}

async fn await_refusal(port: u16, cause: &str) -> anyhow::Result<()> {
    let condition = format!("port {port} is closed after `{cause}`");
    wait::until(&condition, TIMEOUT, async || {
        let result = TcpStream::connect(local(port)).map_err(|error| error.kind());
        let is_refused = matches!(result, Err(ErrorKind::ConnectionRefused));
        wait::ensure(is_refused, format!("{result:?}"))
    })
    .await
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}
