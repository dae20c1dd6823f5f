//! Checks that a forged `x-forwarded-client-cert` (XFCC) header never reaches the application.

use cli_core::failure::Outcome;
use serde_json::json;

use crate::app::tally::Tally;
use crate::demo::{self, API_V1, TRUST_DOMAIN, WEB};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;
use crate::namespaces::HUB;

use super::DemoCheck;

/// Number of requests per case.
const REQUESTS: u64 = 100;

fn forged_identity() -> String {
    format!("spiffe://{TRUST_DOMAIN}/ns/demo/sa/forged")
}

/// Returns an XFCC header that claims another identity.
pub(super) fn forged_header() -> String {
    let forged = forged_identity();
    format!("x-forwarded-client-cert: By=spiffe://x/y;Hash=00;URI={forged}")
}

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let (forged, header) = (forged_identity(), forged_header());
    let load = LoadSpec {
        headers: vec![header],
        ..LoadSpec::http(REQUESTS)
    };
    let meshed = mesh.run_load(&WEB, demo::API, &load).await?;
    let is_genuine = meshed
        .identities
        .keys()
        .all(|identity| *identity == WEB.identity());
    let mut detail = json!({"forged": forged, "seenFromMesh": meshed.identities});
    let mut sum = meshed.clone();
    let mut stripped = is_genuine;
    // Without redirection, a client outside the mesh cannot reach an application through its
    // sidecar.
    if mesh.context.layout.has_namespaces() {
        let address = mesh.context.layout.external_address(&API_V1, 8080);
        let plain = mesh.run_client(HUB, &address, &load).await?;
        stripped &= plain.identities.keys().all(|identity| identity == "-");
        detail["seenFromOutside"] = json!(plain.identities);
        sum = Tally::sum([&sum, &plain]);
    }
    Ok(vec![DemoCheck::from_tally(
        "forged-xfcc",
        &sum,
        stripped,
        detail,
    )])
}
