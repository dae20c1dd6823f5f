//! Hides the values of query parameters, in taps and in the access log.

use std::borrow::Cow;

/// The replacement of a hidden value.
pub(super) const HIDDEN: &str = "*";

/// Hides the values in a query. A parameter without `=` may itself be a secret.
pub(super) fn redact_query<'a>(target: &'a str, visible: &[String]) -> Cow<'a, str> {
    let Some((path, query)) = target.split_once('?') else {
        return target.into();
    };
    let is_visible = |name: &str| visible.iter().any(|visible| visible == name);
    let redact = |parameter: &str| match parameter.split_once('=') {
        // Some servers also separate parameters by `;`.
        Some((name, value)) if is_visible(name) && !value.contains(';') => parameter.to_owned(),
        // `=` alone is the padding of a Base64 value.
        Some((name, value)) if !value.trim_end_matches('=').is_empty() => {
            format!("{name}={HIDDEN}")
        }
        _ if is_visible(parameter.trim_end_matches('=')) => parameter.to_owned(),
        _ => HIDDEN.to_owned(),
    };
    let parameters: Vec<String> = query.split('&').map(redact).collect();
    format!("{path}?{}", parameters.join("&")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_values_are_hidden_unless_allowed() {
        let check = |target: &str, expected: &str| {
            assert_eq!(redact_query(target, &["page".to_owned()]), expected);
        };
        check("/a", "/a");
        check("/a?token=s3cret&page=2", "/a?token=*&page=2");
        check("/a?s3cret", "/a?*");
        check("/a?czNjcmV0cw==&page", "/a?*&page");
        check("/a?page=2;token=s3cret", "/a?page=*");
    }
}
