//! CEL conditions that keep a repeated header from bypassing a rule in Envoy.
//!
//! Envoy 1.40 matches each value of a repeated header on its own, so a client could add an accepted
//! value to a forbidden one. CEL sees all values, joined with commas.

use xds_api::google::api::expr::v1alpha1::Expr;
use xds_api::google::api::expr::v1alpha1::expr::{Call, ExprKind, Ident, Select};
use xds_api::maille::v1::AuthorizationRule;

use super::revoked::{expression, string_literal};

/// Builds the condition that a header whose value can grant access has several values. Returns
/// `None` if the rule has no such header.
pub(super) fn is_repeated(rule: &AuthorizationRule, denies: bool) -> Option<Expr> {
    let headers = rule.conditions.as_ref()?.headers.iter();
    let guarded = headers.filter(|header| {
        needs_single_value(if denies {
            &header.not_values
        } else {
            &header.values
        })
    });
    let conditions = guarded.map(|header| has_comma(&header.name));
    conditions.reduce(|left, right| call("_||_", vec![left, right]))
}

/// Returns a deny rule without the exemptions that need a single value.
pub(super) fn without_exemptions(rule: &AuthorizationRule) -> AuthorizationRule {
    let mut rule = rule.clone();
    if let Some(conditions) = &mut rule.conditions {
        for header in &mut conditions.headers {
            if needs_single_value(&header.not_values) {
                header.not_values.clear();
            }
        }
    }
    rule
}

pub(super) fn negate(condition: Expr) -> Expr {
    call("!_", vec![condition])
}

/// `*` only requires the header to be present.
fn needs_single_value(values: &[String]) -> bool {
    !values.is_empty() && values.iter().all(|value| value != "*")
}

/// Builds `request.headers`.
pub(super) fn request_headers() -> Expr {
    let request = Ident {
        name: "request".to_owned(),
    };
    expression(ExprKind::SelectExpr(Box::new(Select {
        operand: Some(Box::new(expression(ExprKind::IdentExpr(request)))),
        field: "headers".to_owned(),
    })))
}

/// Builds `name in request.headers && contains(request.headers[name], ",")`.
pub(super) fn has_comma(name: &str) -> Expr {
    let headers = request_headers();
    let is_present = call("@in", vec![string_literal(name), headers.clone()]);
    let value = call("_[_]", vec![headers, string_literal(name)]);
    let is_list = call("contains", vec![value, string_literal(",")]);
    call("_&&_", vec![is_present, is_list])
}

pub(super) fn call(function: &str, args: Vec<Expr>) -> Expr {
    expression(ExprKind::CallExpr(Call {
        function: function.to_owned(),
        args,
    }))
}
