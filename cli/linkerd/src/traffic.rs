//! Translates routing, retries, timeouts, circuit breaking and the settings of ports and proxies.

mod annotations;
mod overlap;
mod first_match;
mod condition;
mod port_users;
mod opaque;
mod proxy_settings;
mod context;
mod split;
mod profile_rules;
mod profile;
mod route_rules;
mod route;
mod service;
#[cfg(test)]
mod tests;

use super::input::LinkerdInput;
use super::output::Migration;
use context::TrafficContext;

pub(super) fn translate(input: &LinkerdInput, migration: &mut Migration) {
    let mut workloads = input.workloads();
    workloads.retain(|it| !input.is_linkerd_namespace(it.object.namespace()));
    proxy_settings::translate(input, &workloads, migration);
    let opaque_ports = opaque::translate(input, &workloads, migration);
    let mut context = TrafficContext::new(input, opaque_ports, migration);
    for object in input.objects() {
        if context.migration.patches.contains_key(&object.id) {
            context.report_owner(object);
        }
    }
    // A profile overrides the routes and annotations of its Service, so it comes first.
    profile::translate(&mut context);
    route::translate(&mut context);
    service::translate(&mut context);
}
