//! Reads all files of one request within one budget, and collects their objects and problems.

use std::collections::BTreeMap;

use xds_api::other_meshes::kind_warning;
use xds_api::yaml::{self, Budget, ErrorKind};

use super::{
    InvalidGatewayObject, ManifestProblem, ParsedManifests, ParsedObject,
    foreign::is_foreign,
    gateway_link, list,
    node::Node,
    normalize::Skip,
    other_meshes, parse_object,
    problem::{Findings, MAX_PROBLEMS, truncate_middle},
};
use crate::{Kind, Name, ObjectKey, limits::MAX_OBJECTS_PER_WRITE};

/// Reads files, each given as its name and its text.
pub fn read<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> ParsedManifests {
    let files: Vec<_> = files.into_iter().collect();
    let mut budget = Budget::for_input(files.iter().map(|(_, text)| text.len()).sum());
    let mut collector = Collector::default();
    'files: for (file, text) in files {
        let file = truncate_middle(file.to_owned());
        for document in yaml::parse(text, &mut budget) {
            match document.and_then(yaml::Document::into_node) {
                Ok(node) => list::for_each_object(node, &mut |node| collector.add(&file, node)),
                Err(error) => collector.add_parse_error(&file, &error),
            }
            if collector.has_stopped {
                collector.parsed.invalid.clear();
                break 'files;
            }
        }
    }
    ParsedManifests {
        memory: budget.used(),
        ..collector.parsed
    }
}

/// Reads one file in any supported encoding.
pub fn read_bytes(bytes: &[u8]) -> ParsedManifests {
    const FILE: &str = "-";
    match xds_api::text::decode(bytes) {
        Ok(text) => read([(FILE, text.as_str())]),
        Err(error) => {
            let mut collector = Collector::default();
            collector.add_problem(ManifestProblem {
                file: FILE.to_owned(),
                position: yaml::Position::default(),
                path: String::new(),
                message: error.to_string(),
            });
            collector.parsed
        }
    }
}

#[derive(Default)]
struct Collector {
    parsed: ParsedManifests,
    /// The index of each object in `reading.objects`.
    indices: BTreeMap<ObjectKey, usize>,
    /// Whether a limit was reached. The input is then rejected, and the rest is not read.
    has_stopped: bool,
}

impl Collector {
    fn add(&mut self, file: &str, mut node: Node) {
        if self.has_stopped {
            return;
        }
        let mut findings = Findings::bounded();
        let ignored = other_meshes::setting_warnings(&node);
        match parse_object(&mut node, &mut findings) {
            Ok(Some((object, private_key))) => self.add_object(ParsedObject {
                key: object.key(),
                object,
                private_key,
                file: file.to_owned(),
                node,
            }),
            Ok(None) => self.add_invalid(&node, findings.errors.len()),
            Err(Skip(reason)) => {
                let text = |name| node.get(name).and_then(Node::text).unwrap_or_default();
                let note = kind_warning(text("apiVersion"), text("kind"));
                let note = note.map(|it| format!("; {it}")).unwrap_or_default();
                let message = format!("skipped {}: {reason}{note}", title(&node));
                findings.warnings.clear();
                findings.warning(node.position, "", message);
                self.parsed.skipped += 1;
                self.parsed.skipped_keys.extend(skipped_key(&node));
            }
        }
        for error in findings.errors {
            self.add_problem(error.in_file(file));
        }
        for warning in findings.warnings.into_iter().chain(ignored) {
            self.add_warning(warning.in_file(file));
        }
    }

    /// Records an object that only gateways use. Call this before its errors are added.
    fn add_invalid(&mut self, node: &Node, errors: usize) {
        let first = self.parsed.problems.len();
        if errors > 0
            && let Some(key) = skipped_key(node)
            && let Some(link) = gateway_link::find(key.kind(), node)
        {
            self.parsed.invalid.push(InvalidGatewayObject {
                key,
                link,
                problems: first..first + errors,
            });
        }
    }

    fn add_object(&mut self, entry: ParsedObject) {
        let objects = &mut self.parsed.objects;
        let message = if let Some(first) =
            self.indices.get(&entry.key).map(|index| &objects[*index])
        {
            let (key, file, line) = (&first.key, &first.file, first.node.position.line);
            format!("{key} is defined twice, first at {file}:{line}; remove one")
        } else if objects.len() == MAX_OBJECTS_PER_WRITE {
            self.has_stopped = true;
            format!(
                "one write can change at most {MAX_OBJECTS_PER_WRITE} objects; apply them in batches"
            )
        } else {
            self.indices.insert(entry.key.clone(), objects.len());
            return objects.push(entry);
        };
        self.add_problem(entry.problem("metadata.name", message));
    }

    fn add_parse_error(&mut self, file: &str, error: &yaml::Error) {
        self.has_stopped |= error.kind == ErrorKind::TooLarge;
        self.add_problem(ManifestProblem {
            file: file.to_owned(),
            position: error.position,
            path: String::new(),
            message: format!("invalid YAML or JSON: {}", error.kind),
        });
    }

    fn add_problem(&mut self, problem: ManifestProblem) {
        self.parsed.problems.push(problem);
        self.has_stopped |= self.parsed.problems.len() >= MAX_PROBLEMS;
    }

    fn add_warning(&mut self, mut warning: ManifestProblem) {
        let warnings = &mut self.parsed.warnings;
        if warnings.len() == MAX_PROBLEMS {
            warning.path.clear();
            warning.message = "further warnings are not shown".to_owned();
        }
        if warnings.len() <= MAX_PROBLEMS {
            warnings.push(warning);
        }
    }
}

/// Returns the key of a skipped or invalid object of a mesh kind.
fn skipped_key(object: &Node) -> Option<ObjectKey> {
    let (version, name) = (
        object.get("apiVersion")?.text()?,
        object.get("kind")?.text()?,
    );
    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name)?;
    let field = |name| object.get("metadata")?.get(name)?.text();
    let name = Name::new(field("namespace").unwrap_or_default(), field("name")?);
    (!is_foreign(version, kind.name())).then(|| ObjectKey::new(kind, name))
}

/// Names an object that was not validated, such as `Deployment shop/web`.
fn title(object: &Node) -> String {
    let kind = object.get("kind").and_then(Node::text).unwrap_or_default();
    let field = |name| object.get("metadata")?.get(name)?.text();
    match (field("namespace"), field("name")) {
        (Some(namespace), Some(name)) => format!("{kind} {namespace}/{name}"),
        (None, Some(name)) => format!("{kind} {name}"),
        (_, None) => kind.to_owned(),
    }
}
