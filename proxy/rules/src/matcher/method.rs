//! The methods that servers treat as equal: the counterpart of [`super::RequestPath`].

use http::HeaderMap;

/// The header with which Rails, by default, lets a POST stand for another method.
const OVERRIDE: &str = "x-http-method-override";

/// The interpretations that servers give a method.
#[derive(Debug, Clone, Copy)]
pub struct RequestMethod<'a> {
    /// The method as it was sent.
    pub name: &'a str,
    /// The headers of the request.
    pub headers: &'a HeaderMap,
}

impl RequestMethod<'_> {
    /// Returns whether any interpretation passes a test. Some servers read `delete` as DELETE, and
    /// most run the handler of GET for HEAD.
    pub(crate) fn may_match(self, test: impl Fn(&str) -> bool) -> bool {
        let matches = |name: &str| test(name) || (name == "HEAD" && test("GET"));
        let has_lower_case = self.name.bytes().any(|byte| byte.is_ascii_lowercase());
        matches(self.name)
            || (has_lower_case && matches(&self.name.to_ascii_uppercase()))
            || self.overrides().iter().any(|name| matches(name))
    }

    /// Returns whether the method and every override of it pass a test.
    pub(crate) fn always_matches(self, test: impl Fn(&str) -> bool) -> bool {
        test(self.name) && self.overrides().iter().all(|name| test(name))
    }

    /// Returns the other methods that a server may run for the request, except GET for HEAD.
    pub fn others(self) -> Vec<String> {
        let mut names = self.overrides();
        names.push(self.name.to_ascii_uppercase());
        names.retain(|name| name != self.name);
        names.sort_unstable();
        names.dedup();
        names
    }

    fn overrides(self) -> Vec<String> {
        if !self.name.eq_ignore_ascii_case("POST") {
            return Vec::new();
        }
        // Rack reads `_` in a name as `-`.
        let is_override = |name: &str| {
            name.len() == OVERRIDE.len() && name.split(['-', '_']).eq(OVERRIDE.split('-'))
        };
        let headers = self.headers.iter();
        let values = headers.filter(|(name, _)| is_override(name.as_str()));
        let names = values.flat_map(|(_, value)| value.as_bytes().split(|byte| *byte == b','));
        // Ruby's `upcase` maps some letters outside ASCII into it.
        let names = names.map(|name| String::from_utf8_lossy(name).trim().to_uppercase());
        names.filter(|name| !name.is_empty()).collect()
    }
}
