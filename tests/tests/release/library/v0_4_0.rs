//! The public items that 0.4.0 added to `xds-api`.

fn root() {
    use xds_api::{
        application_ports, match_scope, network_policy, other_meshes, port_set, redirection,
        workload_digest,
    };
}

fn constants_and_functions() {
    use xds_api::application_ports::{
        MAX_CONNECTION_AGE, MAX_REDIRECTED_PORTS_LEN, REDIRECTED_PORTS_ANNOTATION,
    };
    use xds_api::auth::{METHOD_VARIABLE, expand_url};
    use xds_api::enrolment::{
        LOWERED_REQUESTS_ANNOTATION, OOM_KILL_ANNOTATION, RULES_LOST_ANNOTATION,
    };
    use xds_api::gateway::SCOPE_KEY;
    use xds_api::htpasswd::without_invalid_lines;
    use xds_api::log_filter::with_current_crates;
    use xds_api::mesh_version::SNAPSHOT_KEY_HEADER;
    use xds_api::node::{MULTIPLEX_HEADER, NO_QUORUM_PREFIX, PROTECTION_LEVEL};
    use xds_api::spiffe::has_leaf_key_usage;
}

fn runtime() {
    use xds_api::runtime::dial::{
        NameCache, connect, connect_any, connect_with, is_stale, race, resolve, split_host_port,
    };
    use xds_api::runtime::no_proxy::remove_invalid_entries;
    use xds_api::runtime::pem::certificate_request;
    let _ = NameCache::new;
    let _ = |cache: NameCache| drop(cache.resolve("", std::future::pending()));
}

fn ingress() {
    use xds_api::ingress::{
        Environment, OtherRoute, PROTECTION_GAP, Reference, for_standard_crds, widen_regex,
    };
    let _ = |manifest, has_policies| OtherRoute {
        manifest,
        has_policies,
    };
    let _ = |Reference { from: _, to: _, .. }| ();
    let _ = <dyn Environment>::feature_level;
    let _ = <dyn Environment>::other_routes;
    let _ = <dyn Environment>::service_spec;
    let _ = <dyn Environment>::is_granted;
}

fn match_scope() {
    use xds_api::match_scope::{Containment, MatchScope, PathScope, RegexScope, narrower_hostname};
    let _ = |hostname, path, method| MatchScope {
        hostname,
        path,
        method,
    };
    let _ = MatchScope::within;
    let _ = PathScope::Exact;
    let _ = PathScope::Prefix;
    let _ = PathScope::Regex;
    let _ = PathScope::Calls;
    let _ = PathScope::start;
    let _ = PathScope::is_prefix;
    let _ = RegexScope::new;
    let _ = [
        Containment::Narrower,
        Containment::Equal,
        Containment::Outside,
    ];
}

fn network_policy() {
    use xds_api::network_policy::{CutOff, CutOffCause, Direction, Isolation, named_port, selects};
    let _ = [Direction::Ingress, Direction::Egress];
    let _ = Isolation::of;
    let _ = Isolation::blocks;
    let _ = Isolation::lacks_mesh_port;
    let _ = Isolation::lacks_mesh_port_for_some;
    let _ = Isolation::has_only_mesh_port;
    let _ = Isolation::opened_by_mesh_port;
    let _ = |CutOff {
                 policy: _,
                 direction: _,
                 cause: _,
                 ..
             }| ();
    let _ = CutOff::find;
    let _ = CutOff::is_certain;
    let _ = [
        CutOffCause::MeshPort,
        CutOffCause::MeshPortForSome,
        CutOffCause::ApplicationPorts,
        CutOffCause::Controllers,
    ];
}

fn other_meshes() {
    use xds_api::other_meshes::istio::{EQUIVALENTS, UNSUPPORTED};
    use xds_api::other_meshes::{
        IgnoredSetting, UnsupportedSetting, ignored_settings, ignored_settings_of_kind,
        kind_warning,
    };
    let _ = |IgnoredSetting {
                 field: _,
                 key: _,
                 warning: _,
                 ..
             }| ();
    let _ = |UnsupportedSetting {
                 names: _,
                 reason: _,
                 ..
             }| ();
}

fn linkerd() {
    use xds_api::other_meshes::linkerd::{
        CLIENT_ID_HEADER, DEFAULT_INBOUND_POLICY, EQUIVALENTS, IDENTITY_INFIX, INJECT,
        OPEN_POLICIES, REQUIRE_IDENTITY_PORTS, UNSUPPORTED, equivalent, unsupported,
    };
}

fn port_set() {
    use xds_api::port_set::{InvalidPortSet, PortSet};
    let _ = PortSet::all;
    let _ = PortSet::is_empty;
    let _ = PortSet::contains;
    let _ = PortSet::without;
    let _ = str::parse::<PortSet>;
}

fn redirection() {
    use xds_api::redirection::{RedirectionFault, STATUS_SOCKET};
    let _ = [
        RedirectionFault::Missing,
        RedirectionFault::Forwarded,
        RedirectionFault::Nat,
        RedirectionFault::Stopped,
        RedirectionFault::Restored,
    ];
    let _ = RedirectionFault::ALL;
    let _ = RedirectionFault::name;
    let _ = RedirectionFault::from_name;
    let _ = RedirectionFault::from_node;
    let _ = RedirectionFault::add_to;
}

fn workload_digest() {
    use xds_api::workload_digest::WorkloadDigest;
    let _ = |labels| WorkloadDigest::new(labels, std::iter::empty());
    let _ = WorkloadDigest::as_bytes;
    let _ = WorkloadDigest::from_node;
    let _ = WorkloadDigest::add_to;
}
