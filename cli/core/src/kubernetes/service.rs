//! Accessors for Services, and for an Ingress's references to them.

use super::objects::{Ingress, IntOrString, ObjectExt, Pod, Service, ServicePort, entry};

pub fn ports(service: &Service) -> impl Iterator<Item = &ServicePort> {
    service.spec.iter().flat_map(|spec| &spec.ports).flatten()
}

/// Returns the `clusterIP`, which is the text `None` for a headless Service.
pub fn cluster_ip(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.cluster_ip.as_deref()
}

/// Returns the value that a Service's selector requires of a label.
pub fn selected_label<'a>(service: &'a Service, key: &str) -> Option<&'a str> {
    entry(&service.spec.as_ref()?.selector, key)
}

/// Returns whether a Service selects a pod. One without a selector selects none.
pub fn selects(service: &Service, pod: &Pod) -> bool {
    let selector = service.spec.as_ref().and_then(|it| it.selector.as_ref());
    let matches = |(key, value): (&String, &String)| pod.label(key) == Some(value);
    service.namespace() == pod.namespace()
        && selector.is_some_and(|labels| !labels.is_empty() && labels.iter().all(matches))
}

/// Returns whether `reference` is the name or the number of a port.
pub fn is_port(port: &ServicePort, reference: &IntOrString) -> bool {
    match reference {
        IntOrString::Int(number) => port.port == *number,
        IntOrString::String(name) => port.name.as_ref() == Some(name),
    }
}

/// Returns the backends of an Ingress: the name of each Service, with its port.
pub fn ingress_backends(ingress: &Ingress) -> impl Iterator<Item = (&str, IntOrString)> {
    let rules = ingress.spec.iter().flat_map(|spec| &spec.rules).flatten();
    let paths = rules.flat_map(|rule| &rule.http).flat_map(|it| &it.paths);
    let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend);
    let backends = paths.map(|path| &path.backend).chain(default);
    backends.filter_map(|backend| {
        let service = backend.service.as_ref()?;
        let port = service.port.as_ref()?;
        let name = || port.name.clone().map(IntOrString::String);
        let port = port.number.map(IntOrString::Int).or_else(name)?;
        Some((service.name.as_str(), port))
    })
}
