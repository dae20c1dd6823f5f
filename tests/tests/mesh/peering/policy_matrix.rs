//! Every kind of policy, on every target that it accepts, on every way to a server: a forbidden
//! request reaches an application if, and only if, `apply` has named that gap.
//!
//! A gateway's policy forbids only the requests that pass the gateway, so its rows have no other
//! client. The test is in this module because imports and failover need a second mesh.

mod bench;
mod table;

use anyhow::{Context, ensure};
use serde_json::json;

use bench::{Bench, Probe};
use table::{Cell, Client, POLICIES, Policy, Target, WITHOUT_DENIALS, Way};

#[test]
fn every_policy_kind_has_a_row() -> anyhow::Result<()> {
    // A test keeps this page equal to the controller's list of kinds.
    let page = maille_tests::binaries::repository("docs/reference/resources.md");
    let page = std::fs::read_to_string(page)?;
    let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
    let mut kinds: Vec<&str> = headings.filter(|it| it.ends_with("Policy")).collect();
    let rows = POLICIES.iter().map(|it| it.kind);
    let mut rows: Vec<&str> = rows.chain(WITHOUT_DENIALS).collect();
    kinds.sort_unstable();
    rows.sort_unstable();
    rows.dedup();
    ensure!(kinds == rows, "the kinds are {kinds:?}, the rows {rows:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_forbidden_request_arrives_unless_apply_has_said_so() -> anyhow::Result<()> {
    let mut bench = Bench::start().await?;
    for policy in &POLICIES {
        check_targets(&mut bench, policy).await?;
    }
    let (mut blocked, mut faults) = (Vec::new(), Vec::new());
    for way in Way::ALL {
        if way == Way::Failover {
            bench.stop_local_server().await?;
        }
        for client in [Client::Sidecar, Client::Gateway] {
            for cell in Cell::all(client, way) {
                let result = check(&mut bench, &cell, &mut blocked).await;
                faults.extend(result.with_context(|| format!("{cell:?}"))?);
            }
        }
    }
    let leaked = blocked.iter().filter(|probe| bench.has_leaked(probe));
    faults.extend(leaked.map(|probe| format!("{}: not named, but it arrived", probe.cell)));
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

/// Checks that a row lists exactly the targets on which the controller puts its kind into effect.
async fn check_targets(bench: &mut Bench, policy: &'static Policy) -> anyhow::Result<()> {
    for target in Target::ALL {
        let cell = Cell {
            policy: Some(policy),
            target,
            client: target.clients()[0],
            way: Way::Service,
        };
        let result = bench.dry_run(&cell.objects(&cell.spec())).await;
        let is_refused = |warning: &String| warning.contains("spec.targetRef: only gateways");
        let is_accepted = (result.as_ref()).is_ok_and(|it| !it.warnings.iter().any(is_refused));
        ensure!(
            is_accepted == policy.targets.contains(&target),
            "{cell:?}: {result:?}"
        );
    }
    Ok(())
}

/// Runs a cell, and returns its fault. Adds the requests that must never arrive to `blocked`.
async fn check(
    bench: &mut Bench,
    cell: &Cell,
    blocked: &mut Vec<Probe>,
) -> anyhow::Result<Option<String>> {
    let mut policy = cell.spec();
    let objects = cell.objects(&policy);
    let warnings = bench.apply(&objects).await?;
    let is_named = if (cell.target, cell.way) == (Target::NamedPort, Way::Failover) {
        // Only the stopped server could resolve the name.
        warnings
            .iter()
            .any(|it| it.contains("shop/guard may protect"))
    } else {
        names_gap(&warnings)
    };
    let probe = bench.send_forbidden(cell).await?;
    let mut fault = None;
    if cell.policy.is_none() || is_named {
        bench.await_leak(&probe).await?;
    } else {
        blocked.push(probe);
    }
    if is_named && cell.is_extensible() && cell.target == Target::NamedPort {
        // An extension needs the port in the form of the Service's `targetPort`.
        policy["ports"] = json!(["main", 80]);
        let warnings = bench.apply(&cell.objects(&policy)).await?;
        fault = names_gap(&warnings).then(|| format!("{cell:?}: extended, but {warnings:?}"));
        blocked.push(bench.send_forbidden(cell).await?);
    } else if is_named && cell.is_extensible() {
        fault = Some(format!("{cell:?}: not extended: {warnings:?}"));
    }
    bench.delete(&objects).await?;
    Ok(fault)
}

fn names_gap(warnings: &[String]) -> bool {
    let mut warnings = warnings.iter();
    warnings.any(|it| it.contains("Policy shop/guard protects") || it.contains("does not restrict"))
}
