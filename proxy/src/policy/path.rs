//! The path as rules see it: what servers take for the same path is the same here, or a denial could be walked around.

use crate::snapshot::Pattern;
use std::borrow::Cow;

/// What parts a path, to some servers.
const SLASHES: [char; 2] = ['/', '\\'];

/// A path in the ways in which servers read it. Only for judging: what is sent on stays as it came.
#[derive(Debug)]
pub struct RequestPath<'a> {
    /// As most do.
    normalized: Cow<'a, str>,
    /// As it stands, where it has `..` in it: many resolve none.
    literal: Option<&'a str>,
    /// As a URL without a scheme, which `//host/path` is (RFC 3986 §4.2).
    after_host: Option<Cow<'a, str>>,
    /// It has `..` in it, and what that leads out of is hidden: there are more ways than these.
    is_ambiguous: bool,
}

impl<'a> RequestPath<'a> {
    /// Reads the path of a request, without its query.
    pub fn parse(path: &'a str) -> Self {
        let resolved = normalize(path);
        let (mut literal, mut is_ambiguous) = (None, false);
        // Nearly every path is as it should be.
        if matches!(resolved, Cow::Owned(_)) {
            let decoded = decode(path).replace('\\', "/");
            // Servlets take `..;` for `..`.
            let is_parent = |segment: &str| segment == ".." || segment.starts_with("..;");
            let has_parent = decoded.split('/').any(is_parent);
            is_ambiguous =
                has_parent && (decoded != path || path.contains("//") || path.contains(';'));
            literal = has_parent.then_some(path);
        }
        Self {
            normalized: resolved,
            literal,
            after_host: strip_host(path).map(normalize),
            is_ambiguous,
        }
    }

    /// Whether some server may take it for one of these: then a denial holds.
    pub(super) fn may_match(&self, paths: &[Pattern]) -> bool {
        let matches_any = |candidate: &str| {
            let bare = candidate
                .contains(';')
                .then(|| without_parameters(candidate));
            let bare = bare.as_deref();
            paths.iter().any(|path| {
                matches_loosely(path, candidate)
                    || bare.is_some_and(|bare| matches_loosely(path, bare))
            })
        };
        self.is_ambiguous
            || matches_any(&self.normalized)
            || self.literal.is_some_and(matches_any)
            || self.after_host.as_deref().is_some_and(matches_any)
    }

    /// Whether it is one of these, with its `..` resolved or not: then an allowance holds.
    pub(super) fn always_matches(&self, paths: &[Pattern]) -> bool {
        let matches_any = |candidate: &str| paths.iter().any(|path| path.matches(candidate));
        !self.is_ambiguous && matches_any(&self.normalized) && self.literal.is_none_or(matches_any)
    }
}

/// Whether some server may take `read` for what is meant: many know no case (Express, ASP.NET), and ask for no `/` at the end.
fn matches_loosely(pattern: &Pattern, candidate: &str) -> bool {
    match pattern {
        Pattern::Exact(exact) => {
            let names = [&**exact, candidate].map(|path| path.strip_suffix('/').unwrap_or(path));
            names[0].eq_ignore_ascii_case(names[1])
        }
        Pattern::Prefix(start) => {
            let beginning = candidate.as_bytes().get(..start.len());
            beginning.is_some_and(|beginning| beginning.eq_ignore_ascii_case(start.as_bytes()))
        }
    }
}

/// As servlets read it: what follows a `;` in a name is no part of it (RFC 3986 §3.3).
fn without_parameters(path: &str) -> String {
    let names = path
        .split('/')
        .map(|segment| match segment.split_once(';') {
            Some((name, _)) => name,
            None => segment,
        });
    normalize(&names.collect::<Vec<_>>().join("/")).into_owned()
}

fn strip_host(path: &str) -> Option<&str> {
    let host = &path[leading_slashes(path)?.len()..];
    Some(host.find(SLASHES).map_or("/", |end| &host[end..]))
}

/// The slashes that a path begins with, where they are several: some servers take what follows for a host.
pub fn leading_slashes(path: &str) -> Option<&str> {
    let host = path.trim_start_matches(SLASHES);
    let slashes = &path[..path.len() - host.len()];
    (slashes.len() > 1).then_some(slashes)
}

/// Decodes what need not be encoded, merges slashes, resolves `.` and `..` (RFC 3986 §6.2.2).
fn normalize(path: &str) -> Cow<'_, str> {
    let suspicious =
        path.contains('%') || path.contains("//") || path.contains("/.") || path.contains('\\');
    if !suspicious {
        return Cow::Borrowed(path);
    }
    let decoded = decode(path).replace('\\', "/");
    let mut segments: Vec<&str> = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let directory = decoded.ends_with('/') || decoded.ends_with("/.") || decoded.ends_with("/..");
    let end = if directory && !segments.is_empty() {
        "/"
    } else {
        ""
    };
    Cow::Owned(format!("/{}{end}", segments.join("/")))
}

/// Decodes printable ASCII; the rest stays encoded, as it cannot stand in a rule anyway.
fn decode(path: &str) -> String {
    let mut decoded = String::with_capacity(path.len());
    let mut rest = path;
    while let Some((before, after)) = rest.split_once('%') {
        decoded.push_str(before);
        let byte = after
            .get(..2)
            .and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match byte.filter(u8::is_ascii_graphic) {
            Some(byte) => {
                decoded.push(char::from(byte));
                rest = &after[2..];
            }
            None => {
                decoded.push('%');
                rest = after;
            }
        }
    }
    decoded + rest
}

#[cfg(test)]
mod tests {
    use super::normalize;

    #[test]
    fn equivalent_spellings_normalize_to_one_path() {
        for (path, expected) in [
            ("/admin", "/admin"),
            ("//admin", "/admin"),
            ("/%61dmin", "/admin"),
            ("/a/../admin", "/admin"),
            ("/a/%2e%2e/admin", "/admin"),
            ("/./admin/.", "/admin/"),
            ("/admin%2fx", "/admin/x"),
            ("/..\\admin", "/admin"),
            ("/a%20b", "/a%20b"),
            ("/%", "/%"),
            ("/%zz", "/%zz"),
            ("/é%", "/é%"),
            ("/../..", "/"),
        ] {
            assert_eq!(normalize(path), expected, "{path}");
        }
    }
}
