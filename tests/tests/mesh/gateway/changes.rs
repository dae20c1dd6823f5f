//! Under steady load, no request fails and no connection closes while routes and listeners change,
//! the certificate is renewed, or all controllers are down.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, SteadyLoad, http_route, listener, prefix_rule};
use maille_tests::mesh::{HOST, NAMESPACE};
use maille_tests::{ports, tier};

use super::fixture::{Fixture, SECRET};

/// Long enough for every client of the load to send a request at the lower rate.
const ROUND: Duration = Duration::from_millis(200);

pub(super) async fn check_no_request_fails(fixture: &mut Fixture) -> anyhow::Result<()> {
    // The second server must be healthy before a route sends requests to it.
    fixture.mesh.add_service("two", "two").await?;
    // Debug builds that share two cores with other tests cannot serve 1,000 requests a second.
    let rate: u32 = tier::short_or_full(250, 1_000);
    let load = SteadyLoad::start(&fixture.https, "GET / x-key=load", rate);
    load.continue_for(ROUND).await?;
    change_routes(fixture, &load).await?;
    add_listener(fixture, &load).await?;
    renew_certificate(fixture, &load).await?;
    for index in fixture.mesh.cluster.running() {
        fixture.mesh.cluster.kill(index).await?;
    }
    for _ in 0..tier::short_or_full(2, 30) {
        load.continue_for(Duration::from_secs(1)).await?;
    }

    let (counts, achieved) = load.finish().await?;
    let received = ["one", "two"].map(|name| fixture.mesh.application(name).attempts("load"));
    ensure!(
        received.iter().sum::<u64>() == counts.succeeded && !received.contains(&0),
        "the applications received {received:?} of {counts:?}"
    );
    ensure!(counts.reconnects == 0, "connections closed: {counts:?}");
    // Only the full tier has the cores to itself.
    if tier::short_or_full(false, true) {
        ensure!(
            achieved >= 0.9 * f64::from(rate),
            "the load reached only {achieved:.0} requests a second"
        );
    }
    Ok(())
}

/// Moves the route between two backends, while other routes come and go.
async fn change_routes(fixture: &Fixture, load: &SteadyLoad) -> anyhow::Result<()> {
    let mut open = fixture.https.connect().await?;
    let backends = ["two", "one"].into_iter().cycle();
    for backend in backends.take(tier::short_or_full(4, 40)) {
        let routes = [
            http_route("web", &[prefix_rule("/", backend)]),
            http_route("other", &[prefix_rule("/other", backend)]),
        ];
        fixture.apply(&routes).await?;
        let server = open.send_line("GET /").await?.echoed()?.field("server");
        ensure!(server == backend, "reached {server}, expected {backend}");
        fixture.delete("HTTPRoute", NAMESPACE, "other").await?;
        load.continue_for(ROUND).await?;
    }
    Ok(())
}

async fn add_listener(fixture: &mut Fixture, load: &SteadyLoad) -> anyhow::Result<()> {
    let client = EdgeClient::http(ports::free());
    let gateway = fixture.add_listener(listener("added", "HTTP", client.address.port()));
    fixture.apply(&[gateway]).await?;
    let mut connection = client.connect().await?;
    fixture.check(&mut connection, ["GET /", ""], 200).await?;
    load.continue_for(ROUND).await
}

/// Checks that new connections get the new certificate, and that open ones keep working.
async fn renew_certificate(fixture: &Fixture, load: &SteadyLoad) -> anyhow::Result<()> {
    for _ in 0..tier::short_or_full(2, 10) {
        let mut open = fixture.https.connect().await?;
        fixture.check(&mut open, ["GET /", ""], 200).await?;
        let renewed = fixture.authority.issue(HOST)?;
        fixture.apply(&[renewed.secret(NAMESPACE, SECRET)]).await?;
        let mut new = fixture.https.connect().await?;
        ensure!(
            new.certificate == Some(renewed.der),
            "the gateway has ACKed the new certificate, but serves the old one"
        );
        for connection in [&mut open, &mut new] {
            fixture.check(connection, ["GET /", ""], 200).await?;
        }
        load.continue_for(ROUND).await?;
    }
    Ok(())
}
