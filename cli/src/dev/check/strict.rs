//! Checks strict mTLS: plaintext is served in permissive mode and rejected in strict mode, while
//! mesh traffic continues.

use std::time::Duration;

use serde_json::json;

use crate::args::dev::{Family, Protocol};
use crate::dev::demo::{self, API_V1, WEB};
use crate::dev::mesh::{Caller, DemoMesh, LoadSpec};
use crate::failure::Outcome;

use super::{DemoCheck, poll_until};

/// Number of requests per case.
const REQUESTS: u64 = 50;
/// How long a settings change may take to reach every sidecar.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn run(mesh: &mut DemoMesh) -> Outcome<Vec<DemoCheck>> {
    let plain = |mesh: &DemoMesh, count: u64| LoadSpec {
        reconnect: true,
        ..LoadSpec::batch(
            Protocol::Http1,
            mesh.context.layout.external_address(&API_V1, 8080),
            count,
        )
    };
    let permissive = match mesh.context.layout.has_namespaces() {
        true => {
            mesh.run_load(Caller::External, plain(mesh, REQUESTS))
                .await?
        }
        // Without redirection the only way in is the mesh port, which accepts plaintext only if it
        // was redirected.
        false => Default::default(),
    };
    mesh.apply(&[demo::settings(true, true)]).await?;
    poll_until(PROPAGATION_TIMEOUT, async || {
        let tally = mesh.run_load(Caller::External, plain(mesh, 1)).await?;
        Ok((tally.ok == 0, ()))
    })
    .await?;
    let strict = mesh
        .run_load(Caller::External, plain(mesh, REQUESTS))
        .await?;
    let meshed = mesh
        .run_load(
            Caller::Workload(WEB),
            LoadSpec::batch(
                Protocol::Http1,
                mesh.target(&WEB, demo::API, Family::V4),
                REQUESTS,
            ),
        )
        .await?;
    let failed =
        permissive.failed + permissive.refused + strict.ok + meshed.failed + meshed.refused;
    let rejected = strict.failed + strict.refused;
    let detail = json!({
        "plaintextOkWhilePermissive": permissive.ok,
        "plaintextOkWhileStrict": strict.ok,
        "meshOkWhileStrict": meshed.ok,
        "asTheClientSawIt": strict.errors.first(),
        "errors": ([permissive.errors, meshed.errors].concat()),
    });
    let sent = permissive.sent + strict.sent + meshed.sent;
    let passed = failed == 0 && rejected == REQUESTS;
    Ok(vec![DemoCheck {
        name: "strict-refuses-plaintext".into(),
        passed,
        sent,
        failed,
        refused: rejected,
        detail,
    }])
}
