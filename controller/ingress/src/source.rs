//! The fields of an Ingress, parsed and validated.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::class::class_name;
use super::syntax::{encode_path, is_challenge_path, is_dns_name, is_host_pattern};

/// The start of the names of the Services with which cert-manager answers challenges.
const SOLVER_PREFIX: &str = "cm-acme-http-solver-";
/// Paths in one Ingress. Ordering the paths of a host takes quadratic time.
const MAX_PATHS: usize = 1_000;

/// An Ingress with its class.
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The manifest of the Ingress.
    pub ingress: &'a Value,
    /// The manifest of the IngressClass, whose annotations are defaults. `None` if it is unknown.
    pub class: Option<&'a Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct WrittenSpec {
    #[serde(rename = "ingressClassName")]
    _class: Option<String>,
    #[serde(alias = "backend")]
    default_backend: Option<WrittenBackend>,
    tls: Option<Vec<Tls>>,
    rules: Option<Vec<WrittenRule>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRule {
    host: Option<String>,
    http: Option<WrittenPaths>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenPaths {
    paths: Vec<WrittenPath>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WrittenPath {
    path: Option<String>,
    path_type: Option<PathType>,
    backend: WrittenBackend,
}

/// A backend of `v1`, or of `v1beta1`, which old files still have.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WrittenBackend {
    #[serde(default)]
    service: Value,
    #[serde(rename = "resource")]
    _resource: Option<Value>,
    service_name: Option<String>,
    #[serde(default)]
    service_port: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum PathType {
    Exact,
    Prefix,
    ImplementationSpecific,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Tls {
    pub(super) hosts: Option<Vec<String>>,
    pub(super) secret_name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Number(u16),
    Name(String),
    /// The first port of the Service.
    First,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backend {
    pub(super) service: String,
    pub(super) port: Port,
}

#[derive(Clone, Debug)]
pub(super) struct Path {
    pub(super) text: String,
    pub(super) kind: PathType,
    /// `None` if it is invalid.
    pub(super) backend: Option<Backend>,
}

#[derive(Debug, Default)]
pub(super) struct Source {
    pub(super) namespace: String,
    pub(super) name: String,
    created: Option<String>,
    pub(super) class_name: Option<String>,
    /// Whether it has only the challenges of cert-manager. See [`Self::split_solver`].
    pub(super) is_solver: bool,
    pub(super) annotations: BTreeMap<String, String>,
    /// `None` if the class is unknown.
    pub(super) class_annotations: Option<BTreeMap<String, String>>,
    /// The paths of each valid host. The empty host stands for all hosts.
    pub(super) rules: BTreeMap<String, Vec<Path>>,
    pub(super) default_backend: Option<Backend>,
    /// Whether it has a default backend, which may be invalid.
    pub(super) has_default_backend: bool,
    /// Whether it has a default backend and no rules, and so gets the requests for all other hosts.
    pub(super) is_catch_all: bool,
    /// Whether `rules` lacks paths, because there are too many.
    pub(super) is_truncated: bool,
    pub(super) tls: Vec<Tls>,
    /// The invalid fields, each with its problem.
    pub(super) errors: Vec<(&'static str, String)>,
}

impl Source {
    /// Parses an Ingress. The result also has the paths of rules that cannot be parsed. The type
    /// `ImplementationSpecific` is read as `Prefix`, as ingress-nginx reads it.
    pub(super) fn read(input: &Input<'_>) -> Self {
        let metadata = &input.ingress["metadata"];
        let text = |field: &str| metadata[field].as_str().map(str::to_owned);
        let mut source = Self {
            namespace: text("namespace").unwrap_or_else(|| "default".to_owned()),
            name: text("name").unwrap_or_default(),
            created: text("creationTimestamp"),
            class_name: class_name(input.ingress).map(str::to_owned),
            annotations: annotations(input.ingress),
            class_annotations: input.class.map(annotations),
            ..Self::default()
        };
        for name in [&source.namespace, &source.name] {
            if !is_dns_name(name) {
                let message = format!("`{name}` is not a valid name or namespace");
                source.errors.push(("metadata", message));
            }
        }
        if !metadata["annotations"].is_object() && !metadata["annotations"].is_null() {
            let message = "expected a map of names to strings".to_owned();
            source.errors.push(("metadata.annotations", message));
        }
        let spec = &input.ingress["spec"];
        source.has_default_backend =
            !(spec["defaultBackend"].is_null() && spec["backend"].is_null());
        source.is_catch_all = source.has_default_backend && spec["rules"][0].is_null();
        match Option::<WrittenSpec>::deserialize(spec) {
            Ok(spec) => source.read_spec(spec.unwrap_or_default()),
            Err(error) => source.errors.push(("spec", error.to_string())),
        }
        if !source.errors.is_empty() && !source.is_truncated {
            source.add_invalid_rules(spec);
        }
        for path in source.rules.values_mut().flatten() {
            if path.kind == PathType::ImplementationSpecific {
                path.kind = PathType::Prefix;
            }
        }
        source
    }

    /// Moves cert-manager's challenges to a source without annotations, so that none blocks a
    /// renewal. With `http01-edit-in-place`, they are paths of the site's own Ingress.
    pub(super) fn split_solver(&mut self) -> Option<Self> {
        let is_solver = |path: &mut Path| {
            let service = path.backend.as_ref().map(|it| it.service.as_str());
            is_challenge_path(&path.text) && service.is_some_and(|it| it.starts_with(SOLVER_PREFIX))
        };
        let mut rules = BTreeMap::new();
        for (host, paths) in &mut self.rules {
            let challenges: Vec<Path> = paths.extract_if(.., is_solver).collect();
            rules.extend((!challenges.is_empty()).then(|| (host.clone(), challenges)));
        }
        (!rules.is_empty()).then(|| Self {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            created: self.created.clone(),
            is_solver: true,
            rules,
            ..Self::default()
        })
    }

    /// Returns whether all its paths are those of ACME challenges.
    pub(super) fn has_only_challenges(&self) -> bool {
        let mut paths = self.rules.values().flatten();
        !self.has_default_backend && paths.all(|it| is_challenge_path(&it.text))
    }

    /// Adds the paths that parsing has skipped, without backends, so that they can be blocked.
    fn add_invalid_rules(&mut self, spec: &Value) {
        let parsed: Vec<String> = self.rules.keys().cloned().collect();
        let mut count: usize = self.rules.values().map(Vec::len).sum();
        for rule in spec["rules"].as_array().into_iter().flatten() {
            let written = rule["host"].as_str().unwrap_or_default();
            let host = written.split(':').next().unwrap_or_default();
            let host = host.trim_end_matches('.').to_ascii_lowercase();
            if parsed.iter().any(|it| it == written) || !(host.is_empty() || is_host_pattern(&host))
            {
                continue;
            }
            let paths = self.rules.entry(host).or_default();
            for path in rule["http"]["paths"].as_array().into_iter().flatten() {
                let text = encode_path(path["path"].as_str().unwrap_or_default());
                let kind = PathType::deserialize(&path["pathType"]);
                count += 1;
                paths.extend((count <= MAX_PATHS).then(|| Path {
                    text: format!("/{}", text.strip_prefix('/').unwrap_or(&text)),
                    kind: kind.unwrap_or(PathType::ImplementationSpecific),
                    backend: None,
                }));
            }
        }
        self.is_truncated = count > MAX_PATHS;
    }

    /// Returns the sort key that puts the oldest Ingress first, and those without an age last.
    pub(super) fn age(&self) -> impl Ord {
        let created = &self.created;
        (created.is_none(), created, &self.namespace, &self.name)
    }

    fn read_spec(&mut self, spec: WrittenSpec) {
        if spec.default_backend.is_none() && spec.rules.as_ref().is_none_or(Vec::is_empty) {
            let message = "set `rules` or `defaultBackend`".to_owned();
            self.errors.push(("spec", message));
        }
        self.default_backend = spec.default_backend.and_then(|it| self.read_backend(it));
        self.tls = spec.tls.unwrap_or_default();
        let mut count = 0;
        for rule in spec.rules.into_iter().flatten() {
            let host = rule.host.unwrap_or_default();
            if !host.is_empty() && !is_host_pattern(&host) {
                let message = format!("`{host}` is not a lower-case host name");
                self.errors.push(("spec.rules", message));
                continue;
            }
            let written = rule.http.into_iter().flat_map(|http| http.paths);
            let mut paths: Vec<Path> = written.map(|path| self.read_path(path)).collect();
            let capacity = MAX_PATHS.saturating_sub(count);
            count += paths.len();
            paths.truncate(capacity);
            self.rules.entry(host).or_default().extend(paths);
        }
        self.is_truncated = count > MAX_PATHS;
        if self.is_truncated {
            let message =
                format!("{count} paths exceed the limit of {MAX_PATHS}; split the Ingress");
            self.errors.push(("spec.rules", message));
        }
    }

    fn read_path(&mut self, written: WrittenPath) -> Path {
        let mut text = encode_path(&written.path.unwrap_or_default());
        if !text.starts_with('/') {
            if !text.is_empty() {
                let message = format!("the path `{text}` does not start with `/`");
                self.errors.push(("spec.rules", message));
            }
            text.insert(0, '/');
        }
        Path {
            text,
            kind: written
                .path_type
                .unwrap_or(PathType::ImplementationSpecific),
            backend: self.read_backend(written.backend),
        }
    }

    fn read_backend(&mut self, written: WrittenBackend) -> Option<Backend> {
        let service = written.service["name"].as_str();
        let service = service.or(written.service_name.as_deref());
        let (port, old_port) = (&written.service["port"], &written.service_port);
        let number = port["number"].as_u64().or(old_port.as_u64());
        let number = number.and_then(|it| u16::try_from(it).ok().filter(|it| *it > 0));
        let name = port["name"].as_str().or(old_port.as_str());
        let name = name.map(|name| Port::Name(name.to_owned()));
        let message = match (service, number.map(Port::Number).or(name)) {
            (Some(service), Some(port)) if is_dns_name(service) => {
                let service = service.to_owned();
                return Some(Backend { service, port });
            }
            (Some(service), _) => format!("`{service}` needs a valid Service name and port"),
            (None, _) => "only a Service can be a backend".to_owned(),
        };
        self.errors.push(("backend", message));
        None
    }
}

/// Returns the annotations that are not empty. A file may have booleans and numbers among them.
fn annotations(object: &Value) -> BTreeMap<String, String> {
    let entries = object["metadata"]["annotations"].as_object();
    let entries = entries.into_iter().flatten().filter_map(|(key, value)| {
        let text = match value {
            Value::Null => return None,
            Value::String(text) => text.trim().to_owned(),
            other => other.to_string(),
        };
        (!text.is_empty()).then(|| (key.clone(), text))
    });
    entries.collect()
}
