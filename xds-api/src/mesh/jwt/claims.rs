//! How policies name claims and match their values, for all proxies alike.

/// The claims whose string is a list, separated by spaces. Entra ID uses `scp`.
pub const SPACE_SEPARATED_CLAIMS: [&str; 3] = [super::SCOPE_CLAIM, "scp", "scopes"];
/// The most dots in the name of a nested claim. Each doubles the paths that Envoy must check.
pub const MAX_CLAIM_DOTS: usize = 5;

/// Returns the paths that a name may stand for, the top-level claim first. Each `.` either selects
/// a member (`realm_access.roles`) or is part of a key (`https://shop.example/roles`).
pub fn claim_paths(name: &str) -> Vec<Vec<&str>> {
    let mut paths = vec![vec![name]];
    if name.matches('.').count() > MAX_CLAIM_DOTS {
        return paths;
    }
    for (dot, _) in name.match_indices('.') {
        let (key, members) = (&name[..dot], &name[dot + 1..]);
        if !key.is_empty() && !members.is_empty() {
            let nested = claim_paths(members).into_iter();
            paths.extend(nested.map(|path| [vec![key], path].concat()));
        }
    }
    paths
}

/// A value that a rule lists for a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimPattern<'a> {
    /// Matches the whole text.
    Exact(&'a str),
    /// `text*`. A lone `*` is the empty prefix.
    Prefix(&'a str),
    /// `*text`.
    Suffix(&'a str),
}

impl<'a> ClaimPattern<'a> {
    /// Parses a value. Returns `None` if it has a `*` in the middle, or several.
    pub fn parse(value: &'a str) -> Option<Self> {
        let (pattern, literal) = match (value.strip_suffix('*'), value.strip_prefix('*')) {
            (Some(prefix), _) => (Self::Prefix(prefix), prefix),
            (None, Some(suffix)) => (Self::Suffix(suffix), suffix),
            (None, None) => (Self::Exact(value), value),
        };
        (!literal.contains('*')).then_some(pattern)
    }

    /// Returns whether `text` matches.
    pub fn matches(self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => text == exact,
            Self::Prefix(prefix) => text.starts_with(prefix),
            Self::Suffix(suffix) => text.ends_with(suffix),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_is_part_of_a_key_or_selects_a_member() {
        let check = |name: &str, expected: &[&str]| {
            let found: Vec<String> = claim_paths(name).iter().map(|it| it.join(" ")).collect();
            assert_eq!(found, expected);
        };
        check("sub", &["sub"]);
        check("a.b.c", &["a.b.c", "a b.c", "a b c", "a.b c"]);
        check(".a.", &[".a."]);
        check("a.b.c.d.e.f.g", &["a.b.c.d.e.f.g"]);
    }

    #[test]
    fn a_pattern_has_one_wildcard_at_either_end() {
        let matches = |value: &str| Some(ClaimPattern::parse(value)?.matches("ann@shop.example"));
        for value in ["*", "ann@*", "*@shop.example", "ann@shop.example"] {
            assert_eq!(matches(value), Some(true), "{value}");
        }
        assert_eq!(matches("*@shop"), Some(false));
        for value in ["*shop*", "a*e", "**"] {
            assert_eq!(matches(value), None, "{value}");
        }
    }
}
