//! Reads the files of a crate, and finds the paths that they name.
//!
//! The scan works on tokens rather than on a syntax tree, so that it also covers macro arguments.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

const TEST_MODULE: &str = "\n#[cfg(test)]\nmod tests {";

/// Returns the text of a file, by its path from the repository's root.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The files that `lib.rs` and `main.rs` reach through `mod`, without test code.
#[derive(Default)]
pub(crate) struct Crate {
    /// The modules of `lib.rs`, in order. A group, which only declares modules, is replaced by
    /// those, as `group::module`.
    pub(crate) modules: Vec<String>,
    /// The names that `lib.rs` imports or re-exports, each with the first segment of its path.
    pub(crate) reexports: BTreeMap<String, String>,
    pub(crate) files: Vec<SourceFile>,
}

#[derive(Default)]
pub(crate) struct SourceFile {
    pub(crate) path: String,
    /// The lines before the module of its tests.
    pub(crate) lines: usize,
    /// Pairs of a module and a path that it names, each from the crate root and with at most two
    /// segments. A glob is `*`.
    pub(crate) root_uses: BTreeSet<(String, String)>,
    /// The identifiers that can name a crate: those before `::`, or after `use` or `extern crate`.
    pub(crate) qualifiers: BTreeSet<String>,
}

impl Crate {
    pub(crate) fn load(name: &str, read: ReadFile) -> Crate {
        let mut loaded = Crate::default();
        let directory = format!("{name}/src");
        let lib = format!("{directory}/lib.rs");
        let text = read(&lib).unwrap_or_else(|| panic!("cannot read {lib}"));
        loaded.list_root(&without_tests(tokenize(&lib, &text)));
        loaded.add(&lib, &directory, &[], read);
        let expand = |module: &String| {
            let path = format!("{directory}/{module}.rs");
            let children = group_members(tokenize(&path, &read(&path).unwrap_or_default()));
            let names = Vec::from_iter(children.iter().map(|child| format!("{module}::{child}")));
            if names.is_empty() {
                vec![module.clone()]
            } else {
                names
            }
        };
        loaded.modules = loaded.modules.iter().flat_map(expand).collect();

        let main = format!("{directory}/main.rs");
        if read(&main).is_some() {
            // The binary is a crate of its own, so the order of `lib.rs` does not apply to it.
            let mut binary = Crate::default();
            binary.add(&main, &directory, &[], read);
            for mut file in binary.files {
                file.root_uses.clear();
                loaded.files.push(file);
            }
        }
        loaded
    }

    fn list_root(&mut self, tokens: &[TokenTree]) {
        for (index, token) in tokens.iter().enumerate() {
            let rest = &tokens[index + 1..];
            if is(token, "mod") {
                self.modules.push(rest[0].to_string());
            } else if is(token, "use") {
                let tree = rest.split(|token| is(token, ";")).next();
                self.list_reexports(tree.unwrap_or_default(), None);
            }
        }
    }

    /// Records the names that a `use` tree of `lib.rs` introduces.
    fn list_reexports(&mut self, tree: &[TokenTree], module: Option<&str>) {
        let first = tree.iter().find(
            |token| matches!(token, TokenTree::Ident(name) if name != "crate" && name != "self"),
        );
        let first = first.map(TokenTree::to_string);
        let module = module.or(first.as_deref());
        match (tree.last(), module) {
            (Some(TokenTree::Group(group)), _) => {
                for branch in Vec::from_iter(group.stream()).split(|token| is(token, ",")) {
                    self.list_reexports(branch, module);
                }
            }
            (Some(name), Some(module)) => {
                self.reexports.insert(name.to_string(), module.to_owned());
            }
            _ => {}
        }
    }

    /// Adds the file of `module` and those of its descendants. `root` is the `src` directory.
    fn add(&mut self, path: &str, root: &str, module: &[String], read: ReadFile) {
        let text = read(path).unwrap_or_else(|| panic!("cannot read {path}"));
        let mut file = SourceFile {
            path: path.to_owned(),
            lines: text
                .split(TEST_MODULE)
                .next()
                .unwrap_or_default()
                .lines()
                .count(),
            ..SourceFile::default()
        };
        let mut children = Vec::new();
        file.scan(tokenize(path, &text), module, &mut children);
        self.files.push(file);
        for child in children {
            let stem = format!("{root}/{}", child.join("/"));
            let mut path = format!("{stem}.rs");
            if read(&path).is_none() {
                path = format!("{stem}/mod.rs");
            }
            self.add(&path, root, &child, read);
        }
    }
}

impl SourceFile {
    /// Records the paths in code of `module`, and collects the modules that have their own files.
    fn scan(&mut self, code: TokenStream, module: &[String], children: &mut Vec<Vec<String>>) {
        let tokens = without_tests(code);
        let mut rest = tokens.as_slice();
        while let [token, after @ ..] = rest {
            let path = rest;
            rest = after;
            match (token, after) {
                (_, [TokenTree::Ident(name), body, tail @ ..]) if is(token, "mod") => {
                    let child = [module, &[name.to_string()]].concat();
                    if let TokenTree::Group(body) = body {
                        self.scan(body.stream(), &child, children);
                    } else {
                        children.push(child);
                    }
                    rest = tail;
                }
                (_, [TokenTree::Ident(name), ..]) if is(token, "use") || is(token, "crate") => {
                    self.qualifiers.insert(name.to_string());
                }
                (TokenTree::Ident(name), _) if after_separator(after).is_some() => {
                    self.qualifiers.insert(name.to_string());
                    if !module.is_empty() && (name == "crate" || name == "super") {
                        let items = absolute_paths(path, module).into_iter();
                        self.root_uses
                            .extend(items.map(|item| (short_path(module), item)));
                        // The rest of `super::super::…` is no path of its own.
                        while let Some([next, tail @ ..]) = after_separator(rest)
                            && is(next, "super")
                        {
                            rest = tail;
                        }
                    }
                }
                (TokenTree::Group(group), _) => self.scan(group.stream(), module, children),
                _ => {}
            }
        }
    }
}

/// Returns the modules that a file declares, if it has no other items.
fn group_members(code: TokenStream) -> Vec<String> {
    let tokens = without_tests(code);
    let items = tokens
        .split(|token| is(token, ";"))
        .filter(|item| !item.is_empty());
    let has_body = |token: &TokenTree| matches!(token, TokenTree::Group(it) if it.delimiter() == Delimiter::Brace);
    let member = |item: &[TokenTree]| match item {
        [.., keyword, name] if is(keyword, "mod") && !item.iter().any(has_body) => {
            Some(name.to_string())
        }
        _ => None,
    };
    items.map(member).collect::<Option<_>>().unwrap_or_default()
}

/// Resolves a path or a `use` tree that starts in the module `base`.
fn absolute_paths(path: &[TokenTree], base: &[String]) -> Vec<String> {
    let [first, rest @ ..] = path else {
        return Vec::new();
    };
    let extended = || [base, &[first.to_string()]].concat();
    match (first, after_separator(rest)) {
        (_, Some(rest)) if is(first, "crate") => absolute_paths(rest, &[]),
        (_, Some(rest)) if is(first, "super") => {
            absolute_paths(rest, &base[..base.len().saturating_sub(1)])
        }
        (TokenTree::Group(group), _) => Vec::from_iter(group.stream())
            .split(|token| is(token, ","))
            .flat_map(|branch| absolute_paths(branch, base))
            .collect(),
        (_, Some(rest)) => absolute_paths(rest, &extended()),
        (_, None) => vec![short_path(&extended())],
    }
}

fn short_path(segments: &[String]) -> String {
    segments[..segments.len().min(2)].join("::")
}

/// Returns the tokens after a leading `::`.
fn after_separator(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    match tokens {
        [first, second, rest @ ..] if is(first, ":") && is(second, ":") => Some(rest),
        _ => None,
    }
}

/// Removes each item, field or statement that exists only for tests. Does not descend into groups.
fn without_tests(code: TokenStream) -> Vec<TokenTree> {
    let mut kept = Vec::new();
    let mut tokens = code.into_iter().peekable();
    while let Some(token) = tokens.next() {
        if is(&token, "#") && tokens.peek().is_some_and(is_cfg_test) {
            skip_item(&mut tokens);
        } else {
            kept.push(token);
        }
    }
    kept
}

fn is_cfg_test(attribute: &TokenTree) -> bool {
    let text = attribute.to_string().replace(' ', "");
    text == "[cfg(test)]"
        || text == r#"[cfg(any(test,feature="testing"))]"#
        || text.starts_with("[cfg(all(test,")
}

fn skip_item(tokens: &mut impl Iterator<Item = TokenTree>) {
    // A comma ends a field or a match arm, but not an item with generic parameters.
    let mut is_item = false;
    for token in tokens {
        let keywords = [
            "fn", "impl", "struct", "enum", "trait", "type", "const", "static", "let",
        ];
        is_item |= keywords.iter().any(|keyword| is(&token, keyword));
        let is_body =
            matches!(&token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace);
        if is_body || is(&token, ";") || (is(&token, ",") && !is_item) {
            return;
        }
    }
}

/// Returns whether a token is this identifier or punctuation character.
fn is(token: &TokenTree, text: &str) -> bool {
    match token {
        TokenTree::Ident(name) => name == text,
        TokenTree::Punct(punct) => text.chars().eq([punct.as_char()]),
        _ => false,
    }
}

fn tokenize(path: &str, text: &str) -> TokenStream {
    text.parse()
        .unwrap_or_else(|error| panic!("cannot tokenize {path}: {error}"))
}
