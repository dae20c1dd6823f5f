//! Cross-field validation of `AuthorizationPolicy`.

use super::{ObjectValidator, items};
use crate::model::kinds::{Action, AuthorizationPolicySpec};

pub(super) fn check(spec: &AuthorizationPolicySpec, validator: &mut ObjectValidator<'_>) {
    if spec.selector.is_some() && spec.target_ref.is_some() {
        let message = "`selector` and `targetRef` are mutually exclusive; remove one";
        validator.error("spec.targetRef", message);
    }
    if let Some(selector) = &spec.selector
        && selector.match_labels.is_empty()
    {
        let message = "an empty selector matches nothing; add a label, or remove `selector` to select the whole namespace";
        validator.error("spec.selector.matchLabels", message);
    }
    match (spec.action, spec.rules.is_empty()) {
        (Action::Deny, true) => {
            let message = "a Deny policy without rules denies nothing; add a rule (`{}` matches everything), or delete the policy";
            validator.error("spec", message);
        }
        (Action::Allow, true) if !spec.audit => {
            let message =
                "an Allow policy without rules allows no traffic to the workloads that it selects";
            validator.warning("spec", message);
        }
        _ => {}
    }
    for (at, rule) in items("spec", "rules", &spec.rules) {
        for (at, source) in items(&at, "from", &rule.from) {
            if source.identities.is_empty() && source.namespaces.is_empty() {
                let message = "an empty source would match every client; specify identities or namespaces, or remove `from`";
                validator.error(at, message);
            }
        }
        for (at, operation) in items(&at, "to", &rule.to) {
            if operation.ports.is_empty()
                && operation.methods.is_empty()
                && operation.paths.is_empty()
            {
                let message = "an empty operation would match everything; specify ports, methods or paths, or remove `to`";
                validator.error(at, message);
            }
        }
    }
}
