//! The structure rules. Each returns one message for each violation.

use std::collections::BTreeMap;

use crate::source::Crate;

/// Checks that each module of `lib.rs` or of a group uses only the modules that are listed above
/// it.
pub(crate) fn module_order(source: &Crate) -> Vec<String> {
    // A group as a whole counts as its last module.
    let position = |path: &str| {
        let is_in =
            |outer: &str, inner: &str| inner == outer || inner.starts_with(&format!("{outer}::"));
        source
            .modules
            .iter()
            .rposition(|it| is_in(it, path) || is_in(path, it))
    };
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
            let first = item.split("::").next().unwrap_or(item);
            let used = match source.reexports.get(first) {
                Some(module) if position(item).is_none() => module,
                _ => item,
            };
            if item == "*" {
                violations.push(format!(
                    "{path}: imports the whole crate root; name the modules"
                ));
            } else if let Some((used, user)) = position(used).zip(position(user))
                && used > user
            {
                let (used, user) = (&source.modules[used], &source.modules[user]);
                violations.push(format!(
                    "{path}: uses `{used}`, which lib.rs lists below `{user}`"
                ));
            }
        }
    }
    violations.dedup();
    violations
}

/// Checks that no folder has more than `limit` modules.
pub(crate) fn folder_sizes(crates: &[Crate], limit: usize) -> Vec<String> {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for file in crates.iter().flat_map(|source| &source.files) {
        let (folder, _) = file.path.rsplit_once('/').unwrap_or_default();
        *sizes.entry(folder).or_default() += 1;
    }
    let large = sizes.into_iter().filter(|(_, size)| *size > limit);
    large
        .map(|(folder, size)| format!("{folder} has {size} modules; group some in a subfolder"))
        .collect()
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
