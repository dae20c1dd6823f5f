//! What a document says as a whole: fields that contradict each other, and what is legal and probably not meant.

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

/// One object, as it is being looked at.
struct Subject<'a> {
    node: &'a Node,
    findings: &'a mut Findings,
}

impl Subject<'_> {
    fn error(&mut self, path: impl AsRef<str>, message: impl Into<String>) {
        let path = path.as_ref();
        self.findings.error(self.node.nearest(path), path, message);
    }

    fn warning(&mut self, path: impl AsRef<str>, message: impl Into<String>) {
        let path = path.as_ref();
        self.findings
            .warning(self.node.nearest(path), path, message);
    }

    /// Everything after the first of its kind.
    fn no_twice<T: Ord>(&mut self, items: impl IntoIterator<Item = (String, T)>, what: &str) {
        let mut seen = std::collections::BTreeSet::new();
        for (path, item) in items {
            if !seen.insert(item) {
                self.error(path, format!("duplicate {what}; remove one"));
            }
        }
    }
}

/// Reports what contradicts itself in one object.
pub(super) fn object(object: &AnyObject, node: &Node, findings: &mut Findings) {
    let mut subject = Subject { node, findings };
    regexes::check(object, &mut subject);
    match object {
        AnyObject::Service(object) => other_kinds::service(&object.spec, &mut subject),
        AnyObject::HttpRoute(object) => {
            http_route::check(&object.spec, &object.metadata.namespace, &mut subject)
        }
        AnyObject::GrpcRoute(object) => {
            grpc_route::check(&object.spec, &object.metadata.namespace, &mut subject)
        }
        AnyObject::TlsRoute(object) => {
            l4_route::tls_route(&object.spec, &object.metadata.namespace, &mut subject)
        }
        AnyObject::TcpRoute(object) => {
            l4_route::tcp_route(&object.spec, &object.metadata.namespace, &mut subject)
        }
        AnyObject::Workload(object) => other_kinds::workload(&object.spec, &mut subject),
        AnyObject::AuthorizationPolicy(object) => {
            other_kinds::authorization_policy(&object.spec, &mut subject)
        }
        AnyObject::TrafficPolicy(object) => traffic_policy::policy(&object.spec, &mut subject),
        AnyObject::MeshSettings(object) => other_kinds::mesh_settings(&object.spec, &mut subject),
    }
}
