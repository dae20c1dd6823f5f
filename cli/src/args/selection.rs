//! The arguments that select objects in `get`, `describe` and `delete`, as in kubectl.

use std::path::PathBuf;

use clap::Args;

use super::selector::Selector;

/// Objects selected by kind and name, by labels, or by the files that define them.
#[derive(Args, Debug)]
pub struct Selection {
    /// A kind and optional names (`svc`, `svc api web`), several kinds (`svc,httproutes`), or
    /// KIND/NAME pairs (`svc/api httproute/api`). A kind is a singular, plural or short name, or
    /// `all`.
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

impl Selection {
    /// Returns the `(kind, name)` pairs of the words. An empty name selects the whole kind.
    ///
    /// # Errors
    /// The words mix two forms, or combine names with a selector.
    pub fn targets(&self) -> Result<Vec<(&str, &str)>, String> {
        let words = self.words.iter().map(String::as_str);
        let targets: Vec<(&str, &str)> = if words.clone().any(|word| word.contains('/')) {
            words.map(pair).collect::<Result<_, _>>()?
        } else if let Some((kinds, names)) = self.words.split_first() {
            let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
            if names.is_empty() {
                names.push("");
            }
            let named = |kind| names.iter().map(move |name| (kind, *name));
            kinds.split(',').flat_map(named).collect()
        } else {
            Vec::new()
        };
        if !self.selector.is_empty() && targets.iter().any(|(_, name)| !name.is_empty()) {
            return Err("names cannot be combined with --selector; remove one".to_owned());
        }
        Ok(targets)
    }
}

fn pair(word: &str) -> Result<(&str, &str), String> {
    let pair = word.split_once('/').filter(|(_, name)| !name.contains('/'));
    pair.ok_or_else(|| {
        format!("`{word}` is not KIND/NAME; write either `KIND NAME...` or `KIND/NAME...`, and select the namespace with -n")
    })
}
