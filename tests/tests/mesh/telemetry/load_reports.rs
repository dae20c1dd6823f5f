//! Load reporting: `maille stat` matches the requests of native, Envoy and proxyless gRPC clients,
//! before and after a controller dies.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::{Binaries, GrpcLibrary};
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, await_ok, object, send_line, service};
use maille_tests::ports;
use maille_tests::process::run;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};

use maille_tests::grpc_apps::{self, GrpcCall, GrpcServer, Tally, call_until, target};

/// Reports are sent once a second, and Envoy reopens a closed stream after 5 s.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The HTTP services. The first shows that a client reports, and the others get exact request
/// counts.
const SERVICES: [&str; 3] = ["first", "before", "after"];

/// Runs `maille stat` and parses its JSON output.
async fn stat(cluster: &Cluster, admin: &str, arguments: &[&str]) -> anyhow::Result<Value> {
    let directory = cluster.path().join(admin).to_string_lossy().into_owned();
    let mut args = vec!["--admin", &directory, "-o", "json", "stat", "-t", "300"];
    args.extend(arguments);
    let output = run(&Binaries::get().cli(), &args, TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(serde_json::from_str(&output.stdout)?)
}

/// Retries `stat` until at most `max_silent` controllers fail to respond. A busy one may miss a
/// query.
async fn stat_with_responses(
    cluster: &Cluster,
    max_silent: usize,
    arguments: &[&str],
) -> anyhow::Result<Value> {
    wait::until("the controllers respond", TIMEOUT, async || {
        let response = stat(cluster, "admin", arguments).await?;
        let silent = response["silentControllers"].as_array();
        let silent = silent.context("the output has no silentControllers")?.len();
        ensure!(silent <= max_silent, "{response:#}");
        Ok::<_, anyhow::Error>(response)
    })
    .await
}

/// Returns the named counters for one client and service, or zeros if there is no row.
async fn counts<const N: usize>(
    cluster: &Cluster,
    (client, service): (&str, &str),
    names: [&str; N],
) -> anyhow::Result<[u64; N]> {
    let arguments = ["-n", NAMESPACE, "--from", client, "--to", service];
    let response = stat(cluster, "admin", &arguments).await?;
    let rows = response["loads"]
        .as_array()
        .context("the output has no loads")?;
    ensure!(rows.len() < 2, "{response:#}");
    let count = |name| {
        rows.first()
            .map_or(0, |item: &Value| item[name].as_u64().unwrap())
    };
    Ok(names.map(count))
}

/// An application behind a native sidecar, its Services, and their clients.
struct Fixture {
    cluster: Cluster,
    application: Application,
    clients: Vec<(Sidecar, Vec<SocketAddr>)>,
    _server: Sidecar,
}

impl Fixture {
    async fn start(controllers: usize) -> anyhow::Result<Fixture> {
        let fast_reports = |config: &mut Value| config["loadReportSeconds"] = json!(1);
        let cluster = Cluster::bootstrap_with(controllers, fast_reports).await?;
        let address = ports::free();
        let application = Application::start_at("web", address).await?;
        let server = Sidecar::start(
            &cluster,
            SidecarSpec::server(NAMESPACE, "web", "http", address),
        )
        .await?;
        let services = SERVICES.map(|name| format!("{:#}", service(name, "web", "http")));
        cluster.apply(&services.join("\n---\n")).await?;
        let mut clients = Vec::new();
        for kind in [SidecarKind::Native, SidecarKind::Envoy] {
            clients.push(start_client(&cluster, kind).await?);
        }
        Ok(Fixture {
            cluster,
            application,
            clients,
            _server: server,
        })
    }

    /// Waits for every client's first report. Envoy does not count requests before that.
    async fn wait_for_first_reports(&self) -> anyhow::Result<()> {
        for (sidecar, listeners) in &self.clients {
            let name = &sidecar.plan.name;
            await_ok(listeners[0]).await?;
            wait::until("the first requests are reported", TIMEOUT, async || {
                send_line(listeners[0], "GET /").await?;
                let pair = (name.as_str(), SERVICES[0]);
                let [issued] = counts(&self.cluster, pair, ["issued"]).await?;
                ensure!(issued > 0, "{name} has reported nothing");
                Ok::<_, anyhow::Error>(())
            })
            .await?;
        }
        Ok(())
    }

    /// Sends exact numbers of successful and failing requests, and waits until the reports match.
    async fn send_and_check(
        &self,
        service_index: usize,
        succeeding: u64,
        failing: u64,
    ) -> anyhow::Result<()> {
        for (sidecar, listeners) in &self.clients {
            let key = format!("{}-{service_index}", sidecar.plan.name);
            for (count, line) in [
                (succeeding, format!("GET / x-key={key}")),
                (failing, format!("GET / x-key={key} x-reply-status=500")),
            ] {
                for _ in 0..count {
                    send_line(listeners[service_index], &line).await?;
                }
            }
            let reached = self.application.attempts(&key);
            ensure!(reached == succeeding + failing, "{key}: {reached} arrived");
        }
        for (sidecar, _) in &self.clients {
            let pair = (sidecar.plan.name.as_str(), SERVICES[service_index]);
            let names = ["issued", "succeeded", "failed", "inProgress"];
            let expected = [succeeding + failing, succeeding, failing, 0];
            wait::until(&format!("{pair:?} are counted"), TIMEOUT, async || {
                let actual = counts(&self.cluster, pair, names).await?;
                ensure!(actual == expected, "expected {expected:?}, got {actual:?}");
                Ok::<_, anyhow::Error>(())
            })
            .await?;
        }
        Ok(())
    }

    /// Returns the first controller that has an LRS stream.
    async fn controller_with_reporters(&self) -> anyhow::Result<usize> {
        for (index, controller) in self.cluster.controllers.iter().enumerate() {
            let metrics = client::get(controller.address("health"), "/metrics").await?;
            let mut rows = metrics.body.lines();
            let streams = rows.find_map(|line| line.split_once("load_streams "));
            let (_, streams) = streams.context("the load_streams metric is missing")?;
            if streams.trim() != "0" {
                return Ok(index);
            }
        }
        anyhow::bail!("no controller has an LRS stream")
    }
}

/// Starts a client with a listener for each service.
async fn start_client(
    cluster: &Cluster,
    kind: SidecarKind,
) -> anyhow::Result<(Sidecar, Vec<SocketAddr>)> {
    let name = format!("caller-{kind:?}").to_lowercase();
    let sidecar = Sidecar::start(
        cluster,
        SidecarSpec::client(NAMESPACE, &name).with_kind(kind),
    )
    .await?;
    let listeners = SERVICES.map(|_| ports::free());
    let upstreams: Vec<Value> = SERVICES
        .iter()
        .zip(listeners)
        .map(|(name, listen)| json!({"listen": listen, "service": {"name": name, "port": 80}}))
        .collect();
    let spec = json!({"serviceAccount": name, "upstreams": upstreams});
    let index = cluster.apply(&object("Workload", &name, &spec)).await?;
    sidecar.wait_for_ack(cluster, index).await?;
    Ok((sidecar, listeners.to_vec()))
}

#[tokio::test(flavor = "multi_thread")]
async fn native_and_envoy_load_reports_are_exact_and_survive_a_failover() -> anyhow::Result<()> {
    let mut fixture = Fixture::start(3).await?;
    fixture.wait_for_first_reports().await?;
    fixture.send_and_check(1, 20, 5).await?;

    let timed = ["meanAnswerSeconds", "requestsPerSecond", "successRate"];
    for (client, has_latency) in [("caller-native", true), ("caller-envoy", false)] {
        let arguments = ["-n", NAMESPACE, "--from", client, "--to", SERVICES[1]];
        let response = stat_with_responses(&fixture.cluster, 0, &arguments).await?;
        let line = &response["loads"][0];
        let [mean, rate, success] = timed.map(|name| line[name].as_f64());
        ensure!(
            mean.is_some_and(|mean| mean > 0.0) == has_latency,
            "{line:#}"
        );
        ensure!(success == Some(0.8), "{line:#}");
        ensure!(rate.is_some_and(|rate| rate > 25.0 / 300.0), "{line:#}");
    }

    let dead = fixture.controller_with_reporters().await?;
    fixture.cluster.kill(dead).await?;
    fixture.send_and_check(2, 8, 3).await?;
    let response = stat_with_responses(&fixture.cluster, 1, &["-n", NAMESPACE]).await?;
    let name = &fixture.cluster.controllers[dead].name;
    ensure!(
        response["silentControllers"] == json!([name]),
        "{response:#}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxyless_client_reports_its_load() -> anyhow::Result<()> {
    let fast_reports = |config: &mut Value| config["loadReportSeconds"] = json!(1);
    let cluster = Cluster::bootstrap_with(1, fast_reports).await?;
    let agent = Sidecar::start(
        &cluster,
        SidecarSpec::client(NAMESPACE, "program").with_kind(SidecarKind::Grpc),
    )
    .await?;
    let plan = grpc_apps::plan("greeter", SidecarKind::Native);
    let server = GrpcServer::start(&cluster, plan, GrpcLibrary::C).await?;
    let call = GrpcCall::xds(GrpcLibrary::C, &agent, &target("greeter"));
    call_until(&call, "succeeds", |result| result.ok == 1).await?;
    let succeeding = ["--count 20 --stay 4", "succeeded"];
    call_and_check(&cluster, &call, succeeding, |result| result.ok).await?;
    server.deny(&cluster, &agent.identity()).await?;
    call_until(&call, "is denied", |result| result.refused == 1).await?;
    let denied = ["--count 5 --stay 4", "failed"];
    call_and_check(&cluster, &call, denied, |result| result.refused).await
}

/// Makes calls and waits until they are reported with `outcome`. The app must keep running, because
/// it reports nothing if it exits immediately.
async fn call_and_check(
    cluster: &Cluster,
    call: &GrpcCall,
    [line, outcome]: [&str; 2],
    count_of: impl Fn(&Tally) -> u64,
) -> anyhow::Result<()> {
    let pair = ("program", "greeter");
    let names = ["issued", "succeeded", "failed"];
    let before = counts(cluster, pair, names).await?;
    let result = call.clone().with_args(line).execute().await?;
    ensure!(count_of(&result) == result.sent, "{result:?}");
    let increase = |name: &str| {
        if name == "issued" || name == outcome {
            result.sent
        } else {
            0
        }
    };
    wait::until("the calls are counted", TIMEOUT, async || {
        let actual = counts(cluster, pair, names).await?;
        for ((name, before), actual) in names.iter().zip(before).zip(actual) {
            ensure!(
                actual == before + increase(name),
                "{name}: {before}, then {actual}"
            );
        }
        Ok::<_, anyhow::Error>(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn native_and_envoy_reporters_are_listed_and_a_viewer_sees_its_namespaces()
-> anyhow::Result<()> {
    let fixture = Fixture::start(1).await?;
    fixture.wait_for_first_reports().await?;
    let agent = SidecarSpec::client(NAMESPACE, "mute").with_kind(SidecarKind::Grpc);
    let _agent = Sidecar::start(&fixture.cluster, agent).await?;
    let reporters = async |admin: &str| {
        let response = stat(&fixture.cluster, admin, &["-A"]).await?;
        let rows = response["loads"].as_array().context("lines")?.len();
        let entries = response["reporters"]
            .as_array()
            .context("reporters")?
            .clone();
        let to_pair = |item: Value| (item["client"].to_string(), item["reports"] == true);
        Ok::<_, anyhow::Error>((rows, entries.into_iter().map(to_pair).collect::<Vec<_>>()))
    };
    let (rows, listed) = reporters("admin").await?;
    let quoted = |name: &str| format!("\"{NAMESPACE}/{name}\"");
    ensure!(rows == 2, "{rows}");
    for (name, reports) in [("caller-native", true), ("caller-envoy", true)] {
        ensure!(listed.contains(&(quoted(name), reports)), "{listed:?}");
    }
    for (namespace, visible) in [(NAMESPACE, 2), ("other", 0)] {
        let admin =
            crate::clients::csds::issue_viewer_certificate(&fixture.cluster, namespace).await?;
        let (rows, listed) = reporters(&admin).await?;
        ensure!(
            rows == visible && listed.is_empty() == (visible == 0),
            "{listed:?}"
        );
    }
    let invalid = ["--admin", "nowhere", "stat", "-t", "9"];
    let output = run(&Binaries::get().cli(), &invalid, TIMEOUT).await?;
    ensure!(
        output.code == Some(2) && output.stderr.contains("9"),
        "{output:?}"
    );
    Ok(())
}
