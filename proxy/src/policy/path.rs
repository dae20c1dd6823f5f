//! Path normalization for authorization. Paths that servers treat as equal must match equally, or a
//! deny rule could be bypassed.

use crate::snapshot::Pattern;
use std::borrow::Cow;

/// The characters that some servers treat as path separators.
const SLASHES: [char; 2] = ['/', '\\'];

/// The interpretations that servers give a path. Only for authorization: the forwarded path is
/// unchanged.
#[derive(Debug)]
pub struct RequestPath<'a> {
    /// The normalized path, which most servers use.
    normalized: Cow<'a, str>,
    /// The raw path if it contains `..`, which many servers do not resolve.
    literal: Option<&'a str>,
    /// The path read as a scheme-relative URL, `//host/path` (RFC 3986 §4.2).
    after_host: Option<Cow<'a, str>>,
    /// Whether the path contains `..` and the segment it removes is ambiguous, so that more
    /// interpretations exist.
    is_ambiguous: bool,
}

impl<'a> RequestPath<'a> {
    /// Parses a request path without its query.
    pub fn parse(path: &'a str) -> Self {
        let resolved = normalize(path);
        let (mut literal, mut is_ambiguous) = (None, false);
        // Nearly every path is already normalized.
        if matches!(resolved, Cow::Owned(_)) {
            let decoded = decode(path).replace('\\', "/");
            // Servlet containers treat `..;` as `..`.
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

    /// Returns whether any interpretation may match a pattern. Deny rules use this.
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

    /// Returns whether the path matches a pattern both with and without resolving `..`. Allow rules
    /// use this.
    pub(super) fn always_matches(&self, paths: &[Pattern]) -> bool {
        let matches_any = |candidate: &str| paths.iter().any(|path| path.matches(candidate));
        !self.is_ambiguous && matches_any(&self.normalized) && self.literal.is_none_or(matches_any)
    }
}

/// Matches as lenient servers do (Express, ASP.NET), which ignore case and a trailing slash.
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

/// Removes the `;` parameters of each segment, as servlet containers do (RFC 3986 §3.3).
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

/// Returns the leading slashes if there are several. Some servers treat what follows as a host.
pub fn leading_slashes(path: &str) -> Option<&str> {
    let host = path.trim_start_matches(SLASHES);
    let slashes = &path[..path.len() - host.len()];
    (slashes.len() > 1).then_some(slashes)
}

/// Decodes unnecessary escapes, merges slashes, and resolves `.` and `..` (RFC 3986 §6.2.2).
pub fn normalize(path: &str) -> Cow<'_, str> {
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

/// Decodes printable ASCII. Other bytes stay encoded, because a rule cannot contain them.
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
