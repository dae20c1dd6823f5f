//! The structure rules. Each returns one message for each violation.

use crate::source::Crate;

/// Checks that each module of `lib.rs` uses only the modules that are listed above it.
pub(crate) fn module_order(source: &Crate) -> Vec<String> {
    let position = |name: &str| source.modules.iter().position(|module| module == name);
    let mut violations = Vec::new();
    if let Some(module) = source.reexports.get("*") {
        violations.push(format!(
            "{}: list the items of `{module}::*`",
            source.files[0].path
        ));
    }
    for file in &source.files {
        let path = &file.path;
        for (user, item) in &file.root_uses {
            let used = match source.reexports.get(item) {
                Some(module) if position(item).is_none() => module,
                _ => item,
            };
            if item == "*" {
                violations.push(format!(
                    "{path}: imports the whole crate root; name the modules"
                ));
            } else if position(used) > position(user) {
                violations.push(format!(
                    "{path}: uses `{used}`, which lib.rs lists below `{user}`"
                ));
            }
        }
    }
    violations
}

/// Checks that each library is named only in the given modules and their descendants.
pub(crate) fn library_use(crates: &[Crate], libraries: &[(&str, &[&str])]) -> Vec<String> {
    let mut violations = Vec::new();
    for file in crates.iter().flat_map(|source| &source.files) {
        let path = &file.path;
        let is_inside = |module: &&str| {
            *path == format!("{module}.rs") || path.starts_with(&format!("{module}/"))
        };
        for (library, modules) in libraries {
            if file.qualifiers.contains(*library) && !modules.iter().any(is_inside) {
                let modules = modules.join(" or ");
                violations.push(format!("{path}: names `{library}` outside {modules}"));
            }
        }
    }
    violations
}

/// Checks that each lowercase term appears in the first doc line of some file, in any case.
pub(crate) fn missing_terms(crates: &[Crate], terms: &[&str]) -> Vec<String> {
    let files = crates.iter().flat_map(|source| &source.files);
    let lines = Vec::from_iter(files.map(|file| file.first_doc_line.to_lowercase()));
    terms
        .iter()
        .filter(|term| !lines.iter().any(|line| line.contains(**term)))
        .map(|term| format!("no file has \"{term}\" in its first doc line"))
        .collect()
}
