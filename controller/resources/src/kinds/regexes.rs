//! The regular expressions in routes and policies.

use super::AnyObject;
use super::fields::validator::items;
use super::route::http::{PathMatchType, ValueMatch, ValueMatchType};

impl AnyObject {
    /// Returns every regular expression in the object, as (field path, expression).
    pub fn regular_expressions(&self) -> Vec<(String, &str)> {
        let mut regexes = Vec::new();
        match self {
            Self::HttpRoute(route) => {
                for (at, rule) in items("spec", "rules", &route.spec.rules) {
                    for (at, condition) in items(&at, "matches", &rule.matches) {
                        if let Some(path) = &condition.path
                            && path.match_type == PathMatchType::RegularExpression
                        {
                            regexes.push((format!("{at}.path.value"), path.value.as_str()));
                        }
                        regexes.extend(in_values(&at, "headers", &condition.headers));
                        regexes.extend(in_values(&at, "queryParams", &condition.query_params));
                    }
                }
            }
            Self::GrpcRoute(route) => {
                for (at, rule) in items("spec", "rules", &route.spec.rules) {
                    for (at, condition) in items(&at, "matches", &rule.matches) {
                        if let Some(method) = &condition.method
                            && method.match_type == ValueMatchType::RegularExpression
                        {
                            let parts = [("service", &method.service), ("method", &method.method)];
                            regexes.extend(parts.into_iter().filter_map(|(field, text)| {
                                Some((format!("{at}.method.{field}"), text.as_deref()?))
                            }));
                        }
                        regexes.extend(in_values(&at, "headers", &condition.headers));
                    }
                }
            }
            Self::FaultPolicy(policy) => {
                regexes.extend(in_values("spec", "headers", &policy.spec.headers));
            }
            Self::HttpPolicy(policy) => {
                let patterns = policy.spec.rewrite.iter().flat_map(|it| &it.pattern);
                regexes.extend(patterns.map(|it| ("spec.rewrite.pattern".to_owned(), it.as_str())));
            }
            _ => {}
        }
        regexes
    }
}

fn in_values<'a>(
    at: &str,
    field: &str,
    conditions: &'a [ValueMatch],
) -> impl Iterator<Item = (String, &'a str)> {
    items(at, field, conditions)
        .filter(|(_, condition)| condition.match_type == ValueMatchType::RegularExpression)
        .map(|(at, condition)| (format!("{at}.value"), condition.value.as_str()))
}
