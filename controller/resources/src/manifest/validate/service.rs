//! Cross-field validation of `Service`.

use super::{ObjectValidator, items};
use crate::kinds::ServiceSpec;

pub(super) fn check(spec: &ServiceSpec, validator: &mut ObjectValidator<'_>) {
    let ports = || items("spec", "ports", &spec.ports);
    validator.reject_duplicates(ports().map(|(at, port)| (at + ".port", port.port)), "port");
    let names = ports().map(|(at, port)| (at + ".name", &port.name));
    validator.reject_duplicates(names.filter(|(_, name)| !name.is_empty()), "port name");
    if spec.ports.len() > 1 {
        for (at, _) in ports().filter(|(_, port)| port.name.is_empty()) {
            let message = "each port needs a name when a Service has several ports; add `name`";
            validator.error(at, message);
        }
    }
    if spec.selector.is_empty() {
        let message = "there is no selector, so this Service has no endpoints";
        validator.warning("spec", message);
    }
}
