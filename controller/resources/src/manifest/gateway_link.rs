//! Finds the Gateways that a manifest is meant for. This also works if the manifest is invalid.

use std::ops::Range;

use super::{
    ParsedObject,
    node::{Node, Value},
};
use crate::{Kind, Name, ObjectKey};

/// What decides whether an object that only gateways use is meant for Maille.
#[derive(Clone, Debug)]
pub enum GatewayLink {
    /// The `controllerName` of a GatewayClass.
    Controller(String),
    /// The class of a Gateway.
    Class(String),
    /// The parents of a route or a ListenerSet. A namespace is empty if it is the object's.
    Parents(Vec<ObjectKey>),
    /// The object names no Gateway, and any may use it.
    Any,
}

/// An object that only gateways use, and that has validation errors.
#[derive(Debug)]
pub struct InvalidGatewayObject {
    /// The namespace is empty if the document has none.
    pub key: ObjectKey,
    /// The Gateways that it is meant for.
    pub link: GatewayLink,
    /// The indices of its errors in `ParsedManifests::problems`. Never empty.
    pub problems: Range<usize>,
}

impl ParsedObject {
    /// Returns the Gateways that the object is meant for, if only gateways use it.
    pub fn gateway_link(&self) -> Option<GatewayLink> {
        find(self.key.kind(), &self.node)
    }
}

/// Returns `None` if the object concerns sidecars or only Maille, or if it does not say.
pub(super) fn find(kind: Kind, object: &Node) -> Option<GatewayLink> {
    if kind.is_general_purpose() || kind == Kind::ReferenceGrant {
        return Some(GatewayLink::Any);
    }
    let spec = object.get("spec")?;
    let link = match kind {
        Kind::GatewayClass => GatewayLink::Controller(text(spec, "controllerName")?.to_owned()),
        Kind::Gateway => GatewayLink::Class(text(spec, "gatewayClassName")?.to_owned()),
        Kind::ListenerSet => {
            let gateway = parent(spec.get("parentRef")?).filter(|it| it.kind() == Kind::Gateway);
            GatewayLink::Parents(vec![gateway?])
        }
        Kind::BackendTlsPolicy => {
            let mut targets = items(spec, "targetRefs")?.iter();
            let has_only_services = targets.all(|it| text(it, "kind") == Some("Service"));
            has_only_services.then_some(GatewayLink::Any)?
        }
        _ if kind.is_route() => {
            let parents = items(spec, "parentRefs")?.iter().map(parent);
            GatewayLink::Parents(parents.collect::<Option<Vec<_>>>()?)
        }
        _ => return None,
    };
    Some(link)
}

/// Returns the key of a parent if it is a Gateway or a ListenerSet.
fn parent(reference: &Node) -> Option<ObjectKey> {
    let kind = match text(reference, "kind") {
        None | Some("Gateway") => Kind::Gateway,
        Some("ListenerSet") => Kind::ListenerSet,
        Some(_) => return None,
    };
    let namespace = text(reference, "namespace").unwrap_or_default();
    let name = Name::new(namespace, text(reference, "name")?);
    Some(ObjectKey::new(kind, name))
}

fn text<'a>(node: &'a Node, field: &str) -> Option<&'a str> {
    node.get(field)?.text()
}

fn items<'a>(node: &'a Node, field: &str) -> Option<&'a [Node]> {
    match &node.get(field)?.value {
        Value::List(items) if !items.is_empty() => Some(items.as_slice()),
        _ => None,
    }
}
