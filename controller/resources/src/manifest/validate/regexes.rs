//! Validation of regular expressions, in RE2 syntax.

use regex::RegexBuilder;
use regex_syntax::ast::parse::Parser;
use xds_api::re2;

use super::{ObjectValidator, items};
use crate::kinds::{GrpcRouteSpec, route::http::ValueMatchType};
use crate::{AnyObject, Kind};

/// Regular expressions per route, equal to Gateway API's limit on matches. The leader compiles them
/// before it handles the next Kubernetes change.
const MAX_REGEXES: usize = 128;
/// Bytes of one expression's text. The parser allocates about a hundred times as much.
const MAX_TEXT_BYTES: usize = 64 << 10;
/// Bytes of one compiled expression. `[^/]{1,255}` takes about a quarter of this.
const MAX_COMPILED_BYTES: usize = 512 << 10;
/// Bytes of all compiled expressions in a route. Every client of the Service holds them.
const MAX_ROUTE_BYTES: usize = 8 << 20;

pub(super) fn check(object: &AnyObject, validator: &mut ObjectValidator<'_>) {
    let expressions = object.regular_expressions();
    let count = expressions.len();
    if count > MAX_REGEXES {
        let message = format!(
            "a route can have at most {MAX_REGEXES} regular expressions, found {count}; split it into several routes"
        );
        return validator.error("spec.rules", message);
    }
    // A rewrite searches in the path, whereas a match covers its whole text.
    let is_match = object.kind() != Kind::HttpPolicy;
    let mut are_valid = true;
    for (path, text) in expressions {
        let compiled = compile(text, MAX_COMPILED_BYTES.min(MAX_ROUTE_BYTES / count));
        let anchored = |()| {
            if is_match {
                check_anchored(text)
            } else {
                Ok(())
            }
        };
        if let Err(message) = compiled.and_then(anchored) {
            are_valid = false;
            validator.error(path, message);
        } else if ["&&[", "--[", "~~["]
            .iter()
            .any(|operator| text.contains(operator))
        {
            let message = "RE2 has no operations on character classes, and reads `&&`, `--` and `~~` as literals; list the characters in one class";
            validator.warning(path, message);
        }
    }
    if are_valid && let AnyObject::GrpcRoute(route) = object {
        check_methods(&route.spec, validator);
    }
}

/// Checks the one expression that a proxy gets for the service and the method of each match.
fn check_methods(spec: &GrpcRouteSpec, validator: &mut ObjectValidator<'_>) {
    for (at, rule) in items("spec", "rules", &spec.rules) {
        for (at, condition) in items(&at, "matches", &rule.matches) {
            let method = condition.method.as_ref();
            let Some(method) = method.filter(|it| it.match_type != ValueMatchType::Exact) else {
                continue;
            };
            let [service, name] =
                [&method.service, &method.method].map(|it| it.as_deref().unwrap_or_default());
            if let Err(message) = check_anchored(&format!("/(?:{service})/(?:{name})")) {
                let field = if name.is_empty() { "service" } else { "method" };
                validator.error(format!("{at}.method.{field}"), message);
            }
        }
    }
}

/// Checks that an expression stays valid between the anchors that a proxy adds. Otherwise a gateway
/// would reject the routes of other namespaces with it.
fn check_anchored(text: &str) -> Result<(), String> {
    let parsed = Parser::new().parse(&format!("^(?:{})$", re2::translate(text)));
    parsed.map(drop).map_err(|error| {
        format!(
            "`{text}` is not a valid regular expression in a match: {}",
            error.kind()
        )
    })
}

fn compile(text: &str, limit: usize) -> Result<(), String> {
    let too_large = || {
        "the regular expression is too large; use smaller repetition counts, or split the route"
            .to_owned()
    };
    if text.len() > MAX_TEXT_BYTES {
        return Err(too_large());
    }
    match RegexBuilder::new(&re2::translate(text))
        .size_limit(limit)
        .build()
    {
        Ok(_) => Ok(()),
        Err(regex::Error::CompiledTooBig(_)) => Err(too_large()),
        Err(error) => {
            // The last line of the parser's message has the reason.
            let error = error.to_string();
            let reason = error.lines().last().unwrap_or_default();
            let reason = reason.trim_start_matches("error: ");
            Err(format!(
                "`{text}` is not a valid regular expression: {reason}"
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{ParsedManifests, read};

    /// Reads a route that has `count` header matches with one expression.
    fn route(expression: &str, count: usize) -> ParsedManifests {
        let header =
            |number| format!("{{type: RegularExpression, name: n{number}, value: '{expression}'}}");
        let headers: Vec<String> = (0..count).map(header).collect();
        let text = format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: r}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{matches: [{{headers: [{}]}}], backendRefs: [{{name: web, port: 80}}]}}]}}\n",
            headers.join(", ")
        );
        read([("r.yaml", text.as_str())])
    }

    #[test]
    fn an_expression_of_megabytes_is_not_parsed() {
        // The parser would reject it with a message that quotes it.
        let rejected = compile(&"(".repeat(MAX_TEXT_BYTES + 1), MAX_COMPILED_BYTES);
        assert!(rejected.is_err_and(|message| message.len() < 100));
    }

    #[test]
    fn expressions_above_the_route_limit_are_not_parsed() {
        assert_eq!(route("(", MAX_REGEXES).problems.len(), MAX_REGEXES);
        assert_eq!(route("(", MAX_REGEXES + 1).problems.len(), 1);
    }

    #[test]
    fn the_expressions_of_a_route_share_a_size_limit() {
        let large = "[^/]{1,255}";
        assert_eq!(route(large, 1).problems.len(), 0);
        assert_eq!(route(large, MAX_REGEXES).problems.len(), MAX_REGEXES);
    }

    #[test]
    fn an_operation_on_classes_gets_a_warning() {
        assert_eq!(route("[a-z&&[^b]]", 1).warnings.len(), 1);
        assert_eq!(route("[a-z&]", 1).warnings.len(), 0);
    }
}
