//! IngressClasses: which Ingresses belong to Maille, and which Gateway serves them.

use serde_json::Value;

/// The `spec.controller` of Maille's IngressClasses.
pub const CONTROLLER_NAME: &str = "maille.dev/ingress";
/// The annotation of a class that names another class, whose Ingresses it serves too.
const ALSO_SERVE: &str = "maille.dev/also-serve-class";
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// The predecessor of `spec.ingressClassName`.
const LEGACY_CLASS: &str = "kubernetes.io/ingress.class";

/// The class of Maille that serves an Ingress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassMatch<'a> {
    /// The manifest of the IngressClass.
    pub class: &'a Value,
    /// Whether the Ingress belongs to another controller, which also owns its status.
    pub is_shared: bool,
}

/// Returns the name of the class that an Ingress specifies.
pub fn class_name(ingress: &Value) -> Option<&str> {
    let name = ingress["spec"]["ingressClassName"].as_str();
    name.or(ingress["metadata"]["annotations"][LEGACY_CLASS].as_str())
}

/// Returns the one of `classes` that serves an Ingress. Those of other controllers are skipped.
pub fn class_of<'a>(ingress: &Value, classes: &[&'a Value]) -> Option<ClassMatch<'a>> {
    let find = |is_shared: bool, test: &dyn Fn(&Value) -> bool| {
        let is_ours = |class: &&Value| class["spec"]["controller"] == CONTROLLER_NAME;
        let mut ours = classes.iter().copied().filter(is_ours);
        let class = ours.find(|class| test(&class["metadata"]))?;
        Some(ClassMatch { class, is_shared })
    };
    match class_name(ingress) {
        Some(name) => find(false, &|class| class["name"] == name)
            .or_else(|| find(true, &|class| class["annotations"][ALSO_SERVE] == name)),
        None => find(false, &|class| class["annotations"][IS_DEFAULT] == "true"),
    }
}

/// Returns the namespace and the name of the Gateway in a class's `parameters`.
///
/// # Errors
/// The parameters do not name a Gateway. The message says how to write them.
pub fn gateway_of(class: &Value) -> Result<(&str, &str), String> {
    let parameters = &class["spec"]["parameters"];
    let is_gateway =
        parameters["kind"] == "Gateway" && parameters["apiGroup"] == "gateway.networking.k8s.io";
    let name = parameters["namespace"].as_str();
    let name = name.zip(parameters["name"].as_str());
    name.filter(|_| is_gateway).ok_or_else(|| {
        format!(
            "the IngressClass `{}` names no Gateway; set its `parameters` to {{apiGroup: \
             gateway.networking.k8s.io, kind: Gateway, scope: Namespace, namespace: …, name: …}}",
            class["metadata"]["name"].as_str().unwrap_or_default()
        )
    })
}
