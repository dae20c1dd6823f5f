//! The URLs that the leader may fetch. `http_client` guards their addresses. No IO.

use controller_model::kinds::jwt_policy::JwtSettings;

/// Returns whether the settings allow a URL that `KeyUrl` accepts.
pub(super) fn allows_url(settings: &JwtSettings, url: &str) -> bool {
    if settings.allowed_urls.is_empty() {
        return url.starts_with("https://");
    }
    let matches = |pattern: &String| match pattern.strip_suffix('*') {
        Some(prefix) => url.starts_with(prefix),
        None => url == pattern.as_str(),
    };
    settings.allowed_urls.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn only_https_or_listed_urls_are_allowed() {
        let check = |patterns: &str, url: &str, expected: bool| {
            let settings = JwtSettings {
                allowed_urls: list(patterns),
                ..JwtSettings::default()
            };
            assert_eq!(allows_url(&settings, url), expected, "{url}");
        };
        check("", "https://a.example/keys", true);
        check("", "http://a.example/keys", false);
        let patterns = "https://a.example/* http://b.example/keys";
        check(patterns, "https://a.example/keys", true);
        check(patterns, "http://b.example/keys", true);
        check(patterns, "http://b.example/keys2", false);
        check(patterns, "https://a.example.test/keys", false);
    }
}
