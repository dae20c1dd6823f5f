//! The verdicts and the manifests that every migration prints.

use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{Printer, Rows, print_data};
use controller_ingress::{Finding, Severity};
use serde::Serialize;
use serde_json::json;

pub(super) const REFUSED: &str = "Refused";

pub(super) fn verdict(findings: &[Finding]) -> &'static str {
    match findings.iter().map(|it| it.severity).max() {
        None | Some(Severity::Note) => "Works",
        Some(Severity::Difference) => "Differs",
        Some(Severity::Refusal) => REFUSED,
    }
}

/// Adds a row for each finding. Only the first row has the cells that describe the object.
pub(super) fn push_findings(rows: &mut Rows, object: &[&str], findings: &[Finding]) {
    let mut details = findings.iter().map(|finding| match finding.severity {
        Severity::Note => format!("note: {finding}"),
        Severity::Difference | Severity::Refusal => finding.to_string(),
    });
    let first = details.next().unwrap_or_else(|| "-".to_owned());
    rows.push(object.iter().copied().chain([first.as_str()]));
    details.for_each(|detail| rows.push(object.iter().map(|_| "").chain([detail.as_str()])));
}

pub(super) fn print_objects(objects: &[impl Serialize], printer: Printer) -> Outcome {
    if printer.is_structured() {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        return printer.text(&list, String::new);
    }
    let mut text = String::new();
    for object in objects {
        text += "---\n";
        text += &serde_saphyr::to_string(object).context("cannot write the result as YAML")?;
    }
    print_data(&text)
}
