//! Cross-field validation of `FaultPolicy`.

use super::{ObjectValidator, items, regexes};
use crate::{AnyObject, Kind, kinds::FaultPolicySpec};

/// Gateway API's limit on the header matches of a route, to which these are added.
const MAX_HEADERS: usize = 16;

pub(super) fn check(
    object: &AnyObject,
    spec: &FaultPolicySpec,
    validator: &mut ObjectValidator<'_>,
) {
    spec.target_ref.validate(validator);
    if spec.target_ref.object_kind() == Kind::Gateway {
        let message = "a FaultPolicy cannot target a Gateway; target one of its routes";
        validator.error("spec.targetRef.kind", message);
    }
    if spec.headers.len() > MAX_HEADERS {
        let message = format!("a policy can match at most {MAX_HEADERS} headers; remove some");
        validator.error("spec.headers", message);
    } else {
        regexes::check(object, validator);
    }
    let headers = items("spec", "headers", &spec.headers);
    let names = headers.map(|(at, header)| (at, header.name.to_ascii_lowercase()));
    validator.reject_duplicates(names, "header");
    if spec.delay.is_none() && spec.abort.is_none() && spec.reset.is_none() {
        let message = "this policy injects nothing; set `delay`, `abort` or `reset`";
        validator.error("spec", message);
    }
    if spec.delay.is_some_and(|delay| delay.duration.is_zero()) {
        let message = "the delay must be at least 1ms; remove `delay` to disable it";
        validator.error("spec.delay.duration", message);
    }
    if let Some(abort) = spec.abort {
        if abort.http_status.is_some() == abort.grpc_status.is_some() {
            let message = "set exactly one of `httpStatus` and `grpcStatus`";
            validator.error("spec.abort", message);
        }
        if spec.reset.is_some() {
            let message = "`abort` and `reset` are mutually exclusive; remove one";
            validator.error("spec.reset", message);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::manifest::read;

    #[test]
    fn contradictory_fields_are_rejected() {
        let check = |target: &str, faults: &str, expected: &str| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: FaultPolicy\nmetadata: {{name: p}}\nspec: {{targetRef: {{name: web, {target}}}, {faults}}}\n"
            );
            let problems = read([("p.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            assert_eq!(problems.is_empty(), expected.is_empty(), "{text}{found}");
            assert!(found.contains(expected), "{text}{found}");
        };
        let (port, reset) = ("port: 80", "reset: {percent: 5}");
        let with_reset = |more: &str| format!("{reset}, {more}");
        check(port, reset, "");
        check(port, "abort: {percent: 5, grpcStatus: NOT_FOUND}", "");
        check("kind: GRPCRoute, sectionName: get", reset, "");
        check(port, &with_reset("expiresAt: 2030-01-31T17:00:00Z"), "");
        check(port, &with_reset("expiresAt: 10m"), "RFC 3339");
        check(port, "headers: []", "injects nothing");
        check(port, "abort: {percent: 5}", "exactly one");
        check(port, "delay: {percent: 5, duration: 0s}", "at least 1ms");
        let abort = with_reset("abort: {percent: 5, httpStatus: 503}");
        check(port, &abort, "mutually exclusive");
        let regex = with_reset("headers: [{type: RegularExpression, name: a, value: '('}]");
        check(port, &regex, "not a valid regular expression");
        check("kind: HTTPRoute, port: 80", reset, "a route has no ports");
        check("sectionName: http", reset, "with `port`");
    }
}
