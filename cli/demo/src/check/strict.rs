//! Checks strict mTLS: plaintext is served in permissive mode and rejected in strict mode, while
//! mesh traffic continues.

use std::time::Duration;

use cli_core::failure::Outcome;
use serde_json::json;

use crate::app::tally::Tally;
use crate::demo::{self, API_V1, WEB};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;
use crate::namespaces::HUB;

use super::{DemoCheck, poll_until};

/// Number of requests per case.
const REQUESTS: u64 = 50;
/// How long a settings change may take to reach every sidecar.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let address = mesh.context.layout.external_address(&API_V1, 8080);
    let plain = |count| LoadSpec::http(count).reconnecting();
    // Without redirection the only way in is the mesh port, which accepts plaintext only if it was
    // redirected.
    let permissive = if mesh.context.layout.has_namespaces() {
        mesh.run_client(HUB, &address, &plain(REQUESTS)).await?
    } else {
        Tally::default()
    };
    mesh.apply(&[demo::settings(true, true)]).await?;
    let probe = async || mesh.run_client(HUB, &address, &plain(1)).await;
    poll_until(PROPAGATION_TIMEOUT, probe, |tally| tally.ok == 0).await?;
    let strict = mesh.run_client(HUB, &address, &plain(REQUESTS)).await?;
    let load = LoadSpec::http(REQUESTS);
    let meshed = mesh.run_load(&WEB, demo::API, &load).await?;
    let failed = permissive.unsuccessful() + strict.ok + meshed.unsuccessful();
    let rejected = strict.unsuccessful();
    let detail = json!({
        "plaintextOkWhilePermissive": permissive.ok,
        "plaintextOkWhileStrict": strict.ok,
        "meshOkWhileStrict": meshed.ok,
        "asTheClientSawIt": strict.errors.first(),
        "errors": ([permissive.errors, meshed.errors].concat()),
    });
    let sent = permissive.sent + strict.sent + meshed.sent;
    let passed = failed == 0 && rejected == REQUESTS;
    let check = DemoCheck::new("strict-refuses-plaintext", passed, detail);
    Ok(vec![check.counts(sent, failed, rejected)])
}
