//! Finds the host at which clients reach a server that a user has named as a resource.

use std::borrow::Cow;
use std::net::SocketAddr;

use http::Uri;
use xds_api::maille::v1::{TrafficSelector, WhyRequest};

use crate::client::{Client, not_running};
use crate::error::PredictionError;
use controller_model::peering::imported_name;
use controller_model::policies::egress::external_name;
use controller_model::{Kind, Mesh, Name};

/// Returns the request with the host and port of the server that it names, if it names one.
pub(crate) fn with_host<'a>(
    mesh: &Mesh,
    request: &'a WhyRequest,
    is_visible: &dyn Fn(&str) -> bool,
) -> Result<Cow<'a, WhyRequest>, PredictionError> {
    // The probe rejects an invalid URL.
    let (Some(server), Ok(url)) = (&request.to, request.url.parse::<Uri>()) else {
        return Ok(Cow::Borrowed(request));
    };
    if !is_visible(&server.namespace) {
        return Err(PredictionError::Hidden(server.namespace.clone()));
    }
    let authority = if server.kind == Kind::Service.name() {
        let service = Name::new(&*server.namespace, &*server.name);
        of_service(mesh, &service, url.port_u16())?
    } else {
        of_workload(mesh, server, url.port_u16())?
    };
    let scheme = url.scheme_str().unwrap_or_default();
    let target = url.path_and_query().map_or("", |it| it.as_str());
    Ok(Cow::Owned(WhyRequest {
        url: format!("{scheme}://{authority}{target}"),
        ..request.clone()
    }))
}

/// Returns a Service's host with a port, which is its first by default.
fn of_service(mesh: &Mesh, service: &Name, port: Option<u16>) -> Result<String, PredictionError> {
    if let Some(external) = external_name(service) {
        let text = format!("name one of the hosts of the ExternalService {external}");
        return Err(PredictionError::Invalid(text));
    }
    let Some(first) = mesh.service(service).and_then(|spec| spec.ports.first()) else {
        let text = format!("there is no Service {service}; see `maille get services -A`");
        return Err(PredictionError::NotFound(text));
    };
    let port = port.unwrap_or(first.port);
    Ok(match imported_name(service) {
        Some(Name { namespace, name }) => format!("{name}.{namespace}.svc.clusterset.local:{port}"),
        None => format!("{}.{}:{port}", service.name, service.namespace),
    })
}

/// Returns the address of a single pod. Clients reach an owner's pods, or a host, through the first
/// Service that leads to the port, if there is one.
fn of_workload(
    mesh: &Mesh,
    selector: &TrafficSelector,
    port: Option<u16>,
) -> Result<String, PredictionError> {
    let server = Client::of_selector(mesh, selector);
    let (workload, addresses) = server
        .and_then(|it| Some((it.workload?, it.addresses)))
        .ok_or_else(|| PredictionError::NotFound(not_running(selector)))?;
    let mut ways = Vec::new();
    for service in mesh.services_of(&workload) {
        for listed in mesh.service(&service).iter().flat_map(|spec| &spec.ports) {
            let target = mesh.target_port(&workload, listed);
            ways.extend(target.map(|target| (service.clone(), listed.port, target)));
        }
    }
    let mut ways = ways.into_iter();
    let way = ways.find(|(_, _, target)| port.is_none_or(|port| port == *target));
    let is_single_pod =
        workload.name == selector.name && mesh.instance(&workload).is_some_and(|it| it.is_pod());
    if let Some((service, port, _)) = &way
        && !is_single_pod
    {
        return of_service(mesh, service, Some(*port));
    }
    match (addresses.first(), port.or(way.map(|(_, _, target)| target))) {
        (Some(address), Some(port)) => Ok(SocketAddr::new(*address, port).to_string()),
        (Some(_), None) => Err(PredictionError::Invalid(format!(
            "no Service leads to {workload}; add the port, as in {workload}:8080"
        ))),
        (None, _) => Err(PredictionError::NotFound(format!(
            "{workload} has no address"
        ))),
    }
}
