//! GatewayClasses, and the parameters that a class or a Gateway refers to.

use super::{CONTROLLER_NAME, DEFAULT_CLASS, Failure, condition};
use crate::{
    Kind, Mesh, Name,
    kinds::{
        GatewayParametersSpec, GatewaySpec, external_service::EXTERNAL_GROUP,
        gateway::ParametersRef,
    },
    mesh::cluster_name,
    references::conditions::Condition,
};

impl Mesh {
    /// Returns whether the Gateways of a class belong to Maille.
    pub fn is_our_class(&self, class: &str) -> bool {
        match self.gateway_classes().get(&cluster_name(class)) {
            Some(entry) => entry.object.spec.controller_name == CONTROLLER_NAME,
            None => class == DEFAULT_CLASS,
        }
    }
}

/// Returns the conditions of a class, or `None` if it is not Maille's.
pub fn class_conditions(mesh: &Mesh, class: &str) -> Option<Vec<Condition>> {
    let failure = class_parameters(mesh, class).err();
    let is_ours = mesh.is_our_class(class);
    is_ours.then(|| vec![condition("Accepted", failure.as_ref())])
}

/// Returns a Gateway's parameters. Its own replace those of its class.
pub(super) fn parameters(
    mesh: &Mesh,
    gateway: &Name,
    spec: &GatewaySpec,
) -> Result<GatewayParametersSpec, Failure> {
    match &spec.infrastructure.parameters_ref {
        Some(reference) => lookup(mesh, reference, &gateway.namespace),
        None => class_parameters(mesh, &spec.gateway_class_name),
    }
}

fn class_parameters(mesh: &Mesh, class: &str) -> Result<GatewayParametersSpec, Failure> {
    let entry = mesh.gateway_classes().get(&cluster_name(class));
    let Some(reference) = entry.and_then(|entry| entry.object.spec.parameters_ref.as_ref()) else {
        return Ok(GatewayParametersSpec::default());
    };
    let Some(namespace) = &reference.namespace else {
        let message = format!("the `parametersRef` of GatewayClass {class} needs a `namespace`");
        return Err(Failure::new("InvalidParameters", message));
    };
    lookup(mesh, reference, namespace)
}

fn lookup(
    mesh: &Mesh,
    reference: &ParametersRef,
    namespace: &str,
) -> Result<GatewayParametersSpec, Failure> {
    let (kind, name) = (
        Kind::GatewayParameters,
        Name::new(namespace, reference.name.as_str()),
    );
    let message = if reference.group != EXTERNAL_GROUP || reference.kind != kind.name() {
        format!("`parametersRef` must have `group: {EXTERNAL_GROUP}` and `kind: {kind}`")
    } else if let Some(entry) = mesh.gateway_parameters().get(&name) {
        return Ok(entry.object.spec.clone());
    } else {
        format!("{kind} {name} does not exist; apply it, or remove `parametersRef`")
    };
    Err(Failure::new("InvalidParameters", message))
}
