//! Interop matrix: every client kind with every server kind, in every protocol. Checks that calls
//! succeed, the server sees the client's identity, the wire carries TLS 1.3, and another identity
//! is denied. With Envoy on either side, it also checks the route's weights.

use cli_core::failure::Outcome;
use serde_json::{Value, json};

use crate::app::CLOSED_AFTER_GREETING;
use crate::app::tally::Tally;
use crate::args::Dev;
use crate::demo::{DataPlane, NO_STRANGERS, WorkloadSet};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;

use super::denied::count_denials;
use super::encryption::{Flows, PacketCapture, WireStats, random_marker, restart_sidecar};
use super::traffic::{self, CallSummary, FAMILIES, PROTOCOLS, ProtocolCase};
use super::xfcc::forged_header;
use super::{DemoCheck, is_selected, proxyless, split};

/// The name prefix of all matrix checks.
pub(super) const PREFIX: &str = "matrix-";
/// Number of calls per protocol and IP family.
pub(super) const CALLS: u64 = 40;
/// Concurrent connections. On a port without a declared protocol, Envoy waits half a second for the
/// client's first bytes.
pub(super) const CONNECTIONS: u32 = 8;
/// Number of calls by the identity that is always denied.
pub(super) const DENIED_CALLS: u64 = 10;

pub(super) async fn run(args: &Dev, mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let mut checks = Vec::new();
    for client in mesh.sets {
        for server in mesh.sets {
            checks.extend(check_pair(args, mesh, (client, server)).await?);
            let name = check_name((client, server), "split-90-10");
            // The split between native sidecars is a separate check.
            let is_mixed = [client, server]
                .iter()
                .any(|one| one.kind == DataPlane::Envoy);
            if is_mixed && is_selected(args, &[&name]) {
                checks.push(split::measure(args, mesh, &name, (client, server)).await?);
            }
        }
    }
    checks.extend(proxyless::run(args, mesh).await?);
    Ok(checks)
}

fn check_name((client, server): (&WorkloadSet, &WorkloadSet), suffix: &str) -> String {
    format!(
        "{PREFIX}{}-{}-{suffix}",
        client.kind.name(),
        server.kind.name()
    )
}

/// Checks all protocols between two kinds. Every connection opens within one packet capture.
async fn check_pair(
    args: &Dev,
    mesh: &mut DemoMesh,
    pair: (&WorkloadSet, &WorkloadSet),
) -> Outcome<Vec<DemoCheck>> {
    let is_wanted = |case: &&ProtocolCase| is_selected(args, &[&check_name(pair, case.name)]);
    let protocols = PROTOCOLS.iter().filter(is_wanted).collect::<Vec<_>>();
    if protocols.is_empty() {
        return Ok(Vec::new());
    }
    let recording = PacketCapture::start(mesh, &check_name(pair, "wire")).await?;
    let (client, server) = pair;
    restart_sidecar(mesh, &client.web, server.api_http()).await?;
    let mut cells = Vec::new();
    for case in protocols {
        cells.push(MatrixCell::measure(mesh, pair, case).await?);
    }
    let flows = match recording {
        Some(recording) => Some(recording.stop().await?),
        None => None,
    };
    let checks = cells.into_iter().map(|cell| {
        let check = check_name(pair, cell.case.name);
        cell.evaluate(check, mesh, server, flows.as_ref())
    });
    Ok(checks.collect())
}

/// The results of one protocol between two kinds.
struct MatrixCell<'a> {
    case: &'a ProtocolCase,
    marker: String,
    /// One result per IP family.
    calls: Vec<CallSummary>,
    /// The calls of the denied identity.
    denied: Tally,
    /// Denials that the server side counted during those calls.
    denials: u64,
}

impl<'a> MatrixCell<'a> {
    async fn measure(
        mesh: &mut DemoMesh,
        (client, server): (&WorkloadSet, &WorkloadSet),
        case: &'a ProtocolCase,
    ) -> Outcome<MatrixCell<'a>> {
        let marker = random_marker();
        let load = |count| LoadSpec {
            body: marker.clone(),
            headers: vec![forged_header()],
            connections: CONNECTIONS,
            ..LoadSpec::batch(case.protocol, count)
        };
        let mut calls = Vec::new();
        for (_, family) in FAMILIES {
            let load = LoadSpec {
                family: Some(family),
                ..load(CALLS)
            };
            calls.push(traffic::call(mesh, &client.web, server, case, load).await?);
        }
        let (servers, denied_client) = ((case.servers)(server), client.denied_client);
        let before = count_denials(mesh, &servers, NO_STRANGERS, &denied_client).await?;
        let denied = traffic::call(mesh, &denied_client, server, case, load(DENIED_CALLS)).await?;
        let after = count_denials(mesh, &servers, NO_STRANGERS, &denied_client).await?;
        Ok(MatrixCell {
            case,
            marker,
            calls,
            denied: denied.tally,
            denials: after.saturating_sub(before),
        })
    }

    fn evaluate(
        self,
        name: String,
        mesh: &DemoMesh,
        server: &WorkloadSet,
        flows: Option<&Flows>,
    ) -> DemoCheck {
        let tally = Tally::sum(self.calls.iter().map(|result| &result.tally));
        let identity_ok = self.calls.iter().all(|result| result.identity_ok);
        let families = FAMILIES.iter().map(|(family, _)| family.to_string());
        let by_family = families.zip(self.calls.iter().map(|result| result.detail.clone()));
        let mut detail = json!({
            "calls": by_family.collect::<serde_json::Map<_, Value>>(),
            "denied": self.denied.summary(),
            "deniedByServer": self.denials,
            "asTheDeniedSawIt": self.denied.errors.first(),
        });
        let greeted = self
            .denied
            .errors
            .iter()
            .any(|text| text.ends_with(CLOSED_AFTER_GREETING));
        detail["deniedWasGreeted"] = json!(greeted);
        let none_succeeded = self.denied.ok == 0 && self.denied.sent == DENIED_CALLS;
        let denied = none_succeeded && !greeted && self.denials >= DENIED_CALLS;
        let wire_ok = flows.is_none_or(|flows| {
            let servers = (self.case.servers)(server);
            let stats = WireStats::from_flows(flows, mesh, &servers, self.marker.as_bytes());
            stats.report(&mut detail)
        });
        let check = DemoCheck::from_tally(&name, &tally, identity_ok && denied && wire_ok, detail);
        check.counts(self.denied.sent, self.denied.ok, self.denied.unsuccessful())
    }
}
