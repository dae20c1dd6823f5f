//! Prints the per-object results of a write.

use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint};
use serde::Serialize;
use xds_api::generated::maille::v1::{self as api, object_result};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ApplyOutput {
    index: u64,
    dry_run: bool,
    results: Vec<ObjectOutcome>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectOutcome {
    kind: String,
    namespace: String,
    name: String,
    outcome: &'static str,
}

/// Prints the response to a write.
pub(crate) fn print(
    printer: Printer,
    index: u64,
    results: Vec<api::ObjectResult>,
    warnings: Vec<String>,
    dry_run: bool,
) -> Outcome {
    warn(&warnings);
    print_results(printer, index, results, warnings, dry_run)
}

/// Prints warnings on stderr.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        eprint(&format!("warning: {warning}"));
    }
}

/// As [`print`], once the warnings have been printed. Structured output still includes them.
pub(crate) fn print_results(
    printer: Printer,
    index: u64,
    results: Vec<api::ObjectResult>,
    warnings: Vec<String>,
    dry_run: bool,
) -> Outcome {
    let results = results.into_iter().map(to_row).collect();
    let output = ApplyOutput {
        index,
        dry_run,
        results,
        warnings,
    };
    printer.result(&output, || {
        let mut rows = Rows::new(["kind", "namespace", "name", "outcome"]);
        for row in &output.results {
            rows.push([&row.kind, &row.namespace, &row.name, row.outcome]);
        }
        rows
    })?;
    if !printer.is_structured() {
        eprint(&if dry_run {
            "nothing was written (--dry-run)".to_string()
        } else {
            format!("applied at mesh index {index}")
        });
    }
    Ok(())
}

fn to_row(result: api::ObjectResult) -> ObjectOutcome {
    let outcome = match result.outcome() {
        object_result::Outcome::Unchanged => "unchanged",
        object_result::Outcome::Created => "created",
        object_result::Outcome::Configured => "configured",
        object_result::Outcome::Deleted => "deleted",
    };
    ObjectOutcome {
        kind: result.kind,
        namespace: result.namespace,
        name: result.name,
        outcome,
    }
}
