//! The Helm charts embedded from `charts/`. Renders the same manifests as Helm does.

mod template;
mod manifest;
mod schema;
mod set;
mod values;

use std::collections::BTreeSet;

use cli_core::failure::{Diagnostic, Exit, Failure, FailureContext, Outcome};
use serde_json::{Map, Value, json};
use xds_api::log_filter;

use crate::template::Templates;

pub use manifest::{Manifest, plural};
pub use values::{ValueOverrides, overlay};

/// Every file under `charts/`, with its path.
static FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/charts.rs"));

/// The files that Helm omits from `.Files`, in addition to the templates.
const SPECIAL_FILES: [&str; 3] = ["Chart.yaml", "values.yaml", "values.schema.json"];

/// One chart. File paths are relative to its directory.
#[derive(Debug)]
pub struct Chart {
    name: &'static str,
    files: Vec<(&'static str, &'static str)>,
}

impl Chart {
    /// Returns the chart with Maille's CRDs.
    pub fn crds() -> Chart {
        Chart::named("maille-crds")
    }

    /// Returns the chart of the control plane and the injector.
    pub fn control_plane() -> Chart {
        Chart::named("maille")
    }

    /// Returns the chart of the CNI plugin.
    pub fn cni() -> Chart {
        Chart::named("maille-cni")
    }

    /// Returns the chart of the node daemon.
    pub fn node() -> Chart {
        Chart::named("maille-node")
    }

    /// Returns the kinds of policy among the chart's CRDs.
    pub fn policy_kinds(&self) -> Vec<&'static str> {
        let lines = self.files.iter().flat_map(|(_, text)| text.lines());
        let kinds = lines.filter_map(|line| line.strip_prefix("    kind: "));
        kinds.filter(|kind| kind.ends_with("Policy")).collect()
    }

    fn named(name: &'static str) -> Chart {
        let in_chart = |(path, text): &(&'static str, &'static str)| {
            let path = path.strip_prefix(name)?.strip_prefix('/')?;
            Some((path, *text))
        };
        let files = FILES.iter().filter_map(in_chart).collect();
        Chart { name, files }
    }

    /// Parses one of the chart's YAML files, such as `values.yaml`. A missing file is an empty map.
    ///
    /// # Errors
    /// The file is not valid YAML, which means that the binary is corrupt.
    pub fn values(&self, file: &str) -> Outcome<Value> {
        let found = self.files.iter().find(|(path, _)| *path == file);
        let text = found.map_or("{}", |(_, text)| text);
        values::read(text, &format!("{}/{file}", self.name))
    }

    /// Returns the `apiVersion` and `kind` of every object that the templates can install.
    pub fn installable_kinds(&self) -> BTreeSet<(&'static str, &'static str)> {
        let templates = self
            .files
            .iter()
            .filter(|(path, _)| path.ends_with(".yaml"));
        let documents = templates.flat_map(|(_, text)| text.split("\n---\n"));
        let installed = documents.filter(|document| !document.contains("helm.sh/hook"));
        let field = |document: &'static str, name: &str| {
            document.lines().find_map(|line| line.strip_prefix(name))
        };
        let kinds = installed.filter_map(|document| {
            let version = field(document, "apiVersion: ")?;
            Some((version, field(document, "kind: ")?))
        });
        kinds.collect()
    }

    /// Renders the manifests with these overrides, in apply order. Omits the `helm test` hooks.
    ///
    /// # Errors
    /// The chart's schema or a template refuses the values, or a template is invalid.
    pub fn render(&self, overrides: &Value, namespace: &str) -> Outcome<Vec<Manifest>> {
        let data = self.data(&self.merge_values(overrides)?, namespace)?;
        let is_template = |path: &str| path.starts_with("templates/") && !path.ends_with(".txt");
        let templates = self.files.iter().filter(|(path, _)| is_template(path));
        let mut engine = Templates::default();
        let mut names = Vec::new();
        for (path, text) in templates {
            let name = format!("{}/{path}", self.name);
            engine.add(&name, text).map_err(render_error)?;
            if path.ends_with(".yaml") {
                names.push(name);
            }
        }
        let mut manifests = Vec::new();
        for name in &names {
            let text = engine.render(name, &data);
            // A test renders the charts, so only the values can make a template fail.
            let text = text.map_err(|error| self.invalid_values().caused_by(error))?;
            manifests.extend(manifest::split(&text, name)?);
        }
        manifests.retain(|manifest| !manifest.is_hook());
        manifests.sort_by_key(Manifest::rank);
        Ok(manifests)
    }

    /// Returns the root object of the chart's templates.
    fn data(&self, values: &Value, namespace: &str) -> Outcome<Value> {
        let chart = self.values("Chart.yaml")?;
        let mut files = Map::new();
        for &(path, text) in &self.files {
            if !path.starts_with("templates/") && !SPECIAL_FILES.contains(&path) {
                files.insert(path.to_owned(), Value::from(text));
            }
        }
        Ok(json!({
            "Values": values,
            "Files": files,
            "Release": {"Name": self.name, "Namespace": namespace},
            "Chart": {"Name": self.name, "Version": chart["version"], "AppVersion": chart["appVersion"]},
        }))
    }

    /// Merges the overrides into the chart's defaults, and validates the result against the schema.
    fn merge_values(&self, overrides: &Value) -> Outcome<Value> {
        let values = values::strip_nulls(overlay(self.values("values.yaml")?, overrides.clone()));
        let schema = self.values("values.schema.json")?;
        let mut problems = schema::validate(&schema, &values);
        // JSON Schema cannot describe a log filter.
        if let Some(Err(error)) = values["log"]["level"].as_str().map(log_filter::normalize) {
            problems.push(schema::SchemaError {
                path: "log.level".to_owned(),
                message: error.to_string(),
            });
        }
        if problems.is_empty() {
            return Ok(values);
        }
        let locate = |problem: schema::SchemaError| Diagnostic {
            position: "values".to_owned(),
            line: None,
            path: problem.path,
            message: problem.message,
        };
        let diagnostics = problems.into_iter().map(locate).collect();
        Err(self.invalid_values().with_diagnostics(diagnostics))
    }

    fn invalid_values(&self) -> Failure {
        let message = format!("invalid values for chart {}", self.name);
        Failure::new(Exit::Refused, message)
    }
}

/// Renders any template with the helpers and default values of the control plane's chart.
///
/// # Errors
/// The bytes are not a valid template, or rendering fails or exceeds a limit.
pub fn render_template(bytes: &[u8]) -> Outcome<String> {
    const NAME: &str = "template";
    let text = xds_api::text::decode(bytes).context("cannot read the template")?;
    let chart = Chart::control_plane();
    let mut templates = Templates::default();
    for (path, helpers) in chart
        .files
        .iter()
        .filter(|(path, _)| path.ends_with(".tpl"))
    {
        templates.add(path, helpers).map_err(render_error)?;
    }
    templates.add(NAME, &text).map_err(render_error)?;
    let data = chart.data(&chart.values("values.yaml")?, "maille-system")?;
    templates.render(NAME, &data).map_err(render_error)
}

/// Wraps the error of an invalid template.
fn render_error(error: crate::template::TemplateError) -> Failure {
    Failure::failed("cannot render the chart").caused_by(error)
}

#[cfg(test)]
mod tests;
