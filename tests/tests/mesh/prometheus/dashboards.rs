//! Extracts the queries of the chart's dashboards, and substitutes variables as Grafana does.

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use serde_json::Value;

use super::items;

/// The values to select for each dashboard variable. Each Service has one kind of traffic.
const SELECTIONS: [(&str, &[&str]); 3] = [
    ("namespace", &["shop"]),
    ("pod", &[".*"]),
    (
        "service",
        &["shop/web:80", "shop/empty:80", "shop/rpc:80", "shop/db:80"],
    ),
];

/// The query of a panel or of a variable.
#[derive(Debug)]
pub(super) struct Query {
    /// The PromQL expression, once for each selection of the variables that it uses.
    pub(super) expressions: Vec<String>,
    /// The labels that the legend or the variable shows.
    labels: Vec<String>,
}

impl Query {
    /// Returns whether a series of the result has a finite value and every label to show.
    pub(super) fn can_display(&self, series: &Value) -> bool {
        let value = series["value"][1].as_str().unwrap_or_default();
        let mut labels = self.labels.iter();
        value.parse::<f64>().is_ok_and(f64::is_finite)
            && labels.all(|label| series["metric"][label].is_string())
    }
}

/// Reads the queries of all dashboards.
pub(super) fn queries() -> anyhow::Result<Vec<Query>> {
    let mut queries = Vec::new();
    for entry in std::fs::read_dir(repository("charts/maille/dashboards"))? {
        let path = entry?.path();
        let found = parse(&std::fs::read_to_string(&path)?);
        queries.extend(found.with_context(|| path.display().to_string())?);
    }
    ensure!(!queries.is_empty(), "the chart has no dashboard");
    Ok(queries)
}

fn parse(text: &str) -> anyhow::Result<Vec<Query>> {
    let dashboard: Value = serde_json::from_str(text)?;
    let variables = &dashboard["templating"]["list"];
    let mut queries = Vec::new();
    // A collapsed row contains its panels.
    let nested = items(&dashboard["panels"]).flat_map(|row| items(&row["panels"]));
    let panels = items(&dashboard["panels"]).chain(nested);
    for target in panels.flat_map(|panel| items(&panel["targets"])) {
        let expression = target["expr"].as_str().context("a target has no expr")?;
        let legend = target["legendFormat"].as_str().unwrap_or_default();
        let labels = legend.split("{{").filter_map(|part| part.split_once("}}"));
        queries.push(Query {
            expressions: substitute(expression, variables)?,
            labels: labels.map(|(label, _)| label.to_owned()).collect(),
        });
    }
    for variable in items(variables).filter(|variable| variable["type"] == "query") {
        let (selector, label) = variable["query"]
            .as_str()
            .and_then(|query| query.strip_prefix("label_values("))
            .and_then(|arguments| arguments.strip_suffix(')'))
            .and_then(|arguments| arguments.rsplit_once(", "))
            .with_context(|| format!("expected `label_values(SELECTOR, LABEL)`: {variable}"))?;
        queries.push(Query {
            expressions: substitute(selector, variables)?,
            labels: vec![label.to_owned()],
        });
    }
    Ok(queries)
}

/// Returns an expression for each selection. Fails if it uses a variable that is not declared.
fn substitute(expression: &str, variables: &Value) -> anyhow::Result<Vec<String>> {
    let mut expressions = vec![expression.replace("$__rate_interval", "1m")];
    for (name, values) in SELECTIONS {
        let reference = format!("${name}");
        let is_declared = items(variables).any(|variable| variable["name"] == name);
        if is_declared && expression.contains(&reference) {
            for text in std::mem::take(&mut expressions) {
                expressions.extend(values.iter().map(|value| text.replace(&reference, value)));
            }
        }
    }
    let is_complete = expressions.iter().all(|text| !text.contains('$'));
    ensure!(is_complete, "unknown variable in {expression}");
    Ok(expressions)
}
