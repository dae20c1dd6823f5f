//! The regular expressions in routes.

use super::AnyObject;
use super::http_route::{PathMatchType, ValueMatch, ValueMatchType};

impl AnyObject {
    /// Returns every regular expression in the object, each after the path of its field.
    pub fn regular_expressions(&self) -> Vec<(String, &str)> {
        let mut all = Vec::new();
        match self {
            Self::HttpRoute(route) => {
                for (rule, one) in route.spec.rules.iter().enumerate() {
                    for (number, condition) in one.matches.iter().enumerate() {
                        let at = format!("spec.rules[{rule}].matches[{number}]");
                        let path = condition.path.iter();
                        let path =
                            path.filter(|path| path.match_type == PathMatchType::RegularExpression);
                        all.extend(
                            path.map(|path| (format!("{at}.path.value"), path.value.as_str())),
                        );
                        values(&condition.headers, &format!("{at}.headers"), &mut all);
                        values(
                            &condition.query_params,
                            &format!("{at}.queryParams"),
                            &mut all,
                        );
                    }
                }
            }
            Self::GrpcRoute(route) => {
                for (rule, one) in route.spec.rules.iter().enumerate() {
                    for (number, condition) in one.matches.iter().enumerate() {
                        let at = format!("spec.rules[{rule}].matches[{number}]");
                        let method = condition.method.iter();
                        for method in method.filter(|one| is_expression(one.match_type)) {
                            let service = method.service.iter().map(|text| ("service", text));
                            let method = method.method.iter().map(|text| ("method", text));
                            let parts = service.chain(method);
                            all.extend(parts.map(|(field, text)| {
                                (format!("{at}.method.{field}"), text.as_str())
                            }));
                        }
                        values(&condition.headers, &format!("{at}.headers"), &mut all);
                    }
                }
            }
            _ => {}
        }
        all
    }
}

fn is_expression(kind: ValueMatchType) -> bool {
    kind == ValueMatchType::RegularExpression
}

fn values<'a>(conditions: &'a [ValueMatch], at: &str, all: &mut Vec<(String, &'a str)>) {
    let found = conditions.iter().enumerate();
    let found = found.filter(|(_, one)| is_expression(one.match_type));
    all.extend(found.map(|(index, one)| (format!("{at}[{index}].value"), one.value.as_str())));
}
