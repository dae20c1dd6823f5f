//! Checks that outside requests reach the frontend through the gateway, with the gateway's
//! identity instead of the one that they claim.

use cli_core::failure::Outcome;
use serde_json::json;

use crate::demo::GATEWAY;
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;
use crate::namespaces::HUB;

use super::{DemoCheck, xfcc};

pub(super) const NAME: &str = "ingress-gateway";
const REQUESTS: u64 = 50;

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let load = LoadSpec {
        headers: vec![xfcc::forged_header()],
        ..LoadSpec::http(REQUESTS)
    };
    let address = mesh.context.layout.gateway().to_string();
    let tally = mesh.run_client(HUB, &address, &load).await?;
    let is_authenticated = tally.identities.keys().eq([&GATEWAY.identity()]);
    let detail = json!({"seenByFrontend": tally.identities});
    let check = DemoCheck::from_tally(NAME, &tally, is_authenticated, detail);
    Ok(vec![check])
}
