//! Cross-field validation: errors for contradictory fields, and warnings for likely mistakes.

mod l4_route;
mod cors;
mod regexes;
mod grpc_route;
mod http_route;
mod other_kinds;
mod parents;
mod traffic_policy;

use super::{
    node::{Node, NodeExt},
    problem::Findings,
};
use crate::model::AnyObject;

/// Records errors and warnings at the fields of one object.
struct ObjectValidator<'a> {
    node: &'a Node,
    findings: &'a mut Findings,
}

impl ObjectValidator<'_> {
    fn error(&mut self, path: impl AsRef<str>, message: impl Into<String>) {
        let path = path.as_ref();
        self.findings
            .error(self.node.position_of(path), path, message);
    }

    fn warning(&mut self, path: impl AsRef<str>, message: impl Into<String>) {
        let path = path.as_ref();
        self.findings
            .warning(self.node.position_of(path), path, message);
    }

    /// Reports each item that repeats an earlier one.
    fn reject_duplicates<T: Ord>(
        &mut self,
        items: impl IntoIterator<Item = (String, T)>,
        noun: &str,
    ) {
        let mut seen = std::collections::BTreeSet::new();
        for (path, item) in items {
            if !seen.insert(item) {
                self.error(path, format!("duplicate {noun}; remove one"));
            }
        }
    }
}

/// Runs the cross-field checks for an object's kind.
pub(super) fn object(object: &AnyObject, node: &Node, findings: &mut Findings) {
    let mut validator = ObjectValidator { node, findings };
    regexes::check(object, &mut validator);
    match object {
        AnyObject::Service(object) => other_kinds::service(&object.spec, &mut validator),
        AnyObject::HttpRoute(object) => {
            http_route::check(&object.spec, &object.metadata.namespace, &mut validator)
        }
        AnyObject::GrpcRoute(object) => {
            grpc_route::check(&object.spec, &object.metadata.namespace, &mut validator)
        }
        AnyObject::TlsRoute(object) => {
            l4_route::tls_route(&object.spec, &object.metadata.namespace, &mut validator)
        }
        AnyObject::TcpRoute(object) => {
            l4_route::tcp_route(&object.spec, &object.metadata.namespace, &mut validator)
        }
        AnyObject::Workload(object) => other_kinds::workload(&object.spec, &mut validator),
        AnyObject::AuthorizationPolicy(object) => {
            other_kinds::authorization_policy(&object.spec, &mut validator)
        }
        AnyObject::TrafficPolicy(object) => traffic_policy::policy(&object.spec, &mut validator),
        AnyObject::MeshSettings(object) => other_kinds::mesh_settings(&object.spec, &mut validator),
    }
}
