//! The arguments that select objects in `get`, `describe` and `delete`, as in kubectl.

use std::path::PathBuf;

use clap::Args;

use super::selector::Selector;

/// Objects selected by kind and name, by labels, or by the files that define them.
#[derive(Args, Debug)]
pub struct Selection {
    /// A kind and optional names (`svc`, `svc api web`), several kinds (`svc,httproutes`), or
    /// KIND/NAME pairs (`svc/api httproute/api`). A kind is a singular, plural or short name, or
    /// `all`. A name may have its namespace: `svc shop/api`, `shop/svc/api`.
    #[arg(value_name = "KIND|NAME", required_unless_present = "files")]
    pub words: Vec<String>,
    /// Select the objects defined in a file, a directory or standard input (`-`). Can be repeated.
    #[arg(
        short,
        long = "filename",
        value_name = "FILE",
        conflicts_with = "words"
    )]
    pub files: Vec<PathBuf>,
    /// Also read the subdirectories of the directories given with -f.
    #[arg(short = 'R', long, requires = "files")]
    pub recursive: bool,
    /// Select by labels, such as `app=web,tier!=test` or `'env in (dev,qa),!canary'`.
    #[arg(
        short = 'l',
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    pub selector: Selector,
}

/// The objects that one word selects.
#[derive(Debug)]
pub struct Target<'a> {
    /// `None` means the command's namespace.
    pub namespace: Option<&'a str>,
    pub kind: &'a str,
    /// Empty for the whole kind.
    pub name: &'a str,
}

impl Selection {
    /// Returns the targets of the words.
    ///
    /// # Errors
    /// The words mix two forms, or combine names with a selector.
    pub fn targets(&self) -> Result<Vec<Target<'_>>, String> {
        let targets: Vec<Target<'_>> = match self.words.split_first() {
            Some((first, _)) if first.contains('/') => {
                let words = self.words.iter();
                words
                    .map(|word| with_kind(word))
                    .collect::<Result<_, _>>()?
            }
            Some((kinds, names)) => {
                let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
                if names.is_empty() {
                    names.push("");
                }
                let named = |kind| names.iter().map(move |name| of_kind(kind, name));
                kinds.split(',').flat_map(named).collect::<Result<_, _>>()?
            }
            None => Vec::new(),
        };
        if !self.selector.is_empty() && targets.iter().any(|it| !it.name.is_empty()) {
            return Err("names cannot be combined with --selector; remove one".to_owned());
        }
        Ok(targets)
    }
}

/// Parses `[NAMESPACE/]KIND/NAME`.
fn with_kind(word: &str) -> Result<Target<'_>, String> {
    let (namespace, kind, name) = match Vec::from_iter(word.split('/'))[..] {
        [kind, name] => (None, kind, name),
        [namespace, kind, name] if !namespace.is_empty() => (Some(namespace), kind, name),
        _ => return Err(mixed_forms(word)),
    };
    Ok(Target {
        namespace,
        kind,
        name,
    })
}

/// Parses `[NAMESPACE/]NAME`.
fn of_kind<'a>(kind: &'a str, word: &'a str) -> Result<Target<'a>, String> {
    let (namespace, name) = match Vec::from_iter(word.split('/'))[..] {
        [name] => (None, name),
        [namespace, name] if !namespace.is_empty() && namespace != kind => (Some(namespace), name),
        _ => return Err(mixed_forms(word)),
    };
    Ok(Target {
        namespace,
        kind,
        name,
    })
}

fn mixed_forms(word: &str) -> String {
    format!(
        "cannot read `{word}`; write either `KIND [NAMESPACE/]NAME...` or `[NAMESPACE/]KIND/NAME...`"
    )
}
