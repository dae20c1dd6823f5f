//! The regular expressions in routes.

use super::AnyObject;
use super::http_route::{PathMatchType, ValueMatch, ValueMatchType};

impl AnyObject {
    /// Returns every regular expression in the object, as (field path, expression).
    pub fn regular_expressions(&self) -> Vec<(String, &str)> {
        let mut regexes = Vec::new();
        match self {
            Self::HttpRoute(route) => {
                for (rule, item) in route.spec.rules.iter().enumerate() {
                    for (number, condition) in item.matches.iter().enumerate() {
                        let at = format!("spec.rules[{rule}].matches[{number}]");
                        let path = condition.path.iter();
                        let path =
                            path.filter(|path| path.match_type == PathMatchType::RegularExpression);
                        regexes.extend(
                            path.map(|path| (format!("{at}.path.value"), path.value.as_str())),
                        );
                        collect_value_regexes(
                            &condition.headers,
                            &format!("{at}.headers"),
                            &mut regexes,
                        );
                        collect_value_regexes(
                            &condition.query_params,
                            &format!("{at}.queryParams"),
                            &mut regexes,
                        );
                    }
                }
            }
            Self::GrpcRoute(route) => {
                for (rule, item) in route.spec.rules.iter().enumerate() {
                    for (number, condition) in item.matches.iter().enumerate() {
                        let at = format!("spec.rules[{rule}].matches[{number}]");
                        let method = condition.method.iter();
                        for method in method.filter(|item| is_regex(item.match_type)) {
                            let service = method.service.iter().map(|text| ("service", text));
                            let method = method.method.iter().map(|text| ("method", text));
                            let parts = service.chain(method);
                            regexes.extend(parts.map(|(field, text)| {
                                (format!("{at}.method.{field}"), text.as_str())
                            }));
                        }
                        collect_value_regexes(
                            &condition.headers,
                            &format!("{at}.headers"),
                            &mut regexes,
                        );
                    }
                }
            }
            _ => {}
        }
        regexes
    }
}

fn is_regex(kind: ValueMatchType) -> bool {
    kind == ValueMatchType::RegularExpression
}

fn collect_value_regexes<'a>(
    conditions: &'a [ValueMatch],
    at: &str,
    regexes: &mut Vec<(String, &'a str)>,
) {
    let found = conditions.iter().enumerate();
    let found = found.filter(|(_, item)| is_regex(item.match_type));
    regexes
        .extend(found.map(|(index, item)| (format!("{at}[{index}].value"), item.value.as_str())));
}
