//! The public items that 0.2.0 added to `xds-api`.

fn root() {
    use xds_api::{
        duration, expired_renewal, gateway, histogram, jwt, log_filter, opentelemetry, otlp,
        pod_templates, rate_limit, re2, runtime, server, traffic, yaml,
    };
}

fn constants_and_functions() {
    use xds_api::expired_renewal::message_to_sign;
    use xds_api::gateway::{
        ANY_HOST, POLICY_KEY, RESOURCE_PREFIX, SHARDS, listener_name, service_account, shard_name,
        shard_of,
    };
    use xds_api::load_metrics::{RESPONSE_SECONDS, SEND_ALL_CLUSTERS};
    use xds_api::mesh_version::STALE_HEADER;
    use xds_api::otlp::{EXPORT_TIMEOUT, EXPORT_TRACEPARENT};
    use xds_api::pod_templates::{Path, find, pointer};
    use xds_api::rate_limit::{MAX_LEASED_KEYS, MAX_LIMITS, TOTAL_KEY};
    use xds_api::re2::translate;
}

fn runtime() {
    use xds_api::runtime::no_proxy::bypasses_proxy;
    use xds_api::runtime::nss::use_files_and_dns;
    use xds_api::runtime::pem::{certificate, private_key};
    use xds_api::runtime::stderr::{Stderr, flush, start, write_final};
}

fn duration() {
    use xds_api::duration::{DurationError, MAX, parse};
    let _ = |value: DurationError| {
        matches!(
            value,
            DurationError::MissingUnit
                | DurationError::Negative
                | DurationError::TooLong
                | DurationError::Invalid
        )
    };
}

fn jwt() {
    use xds_api::jwt::{
        CLOCK_SKEW_SECONDS, Jwk, JwkSet, JwkSetError, MAX_TOKEN_BYTES, SCOPE_CLAIM,
    };
    let _ = |Jwk {
                 kid: _,
                 kty: _,
                 alg: _,
                 crv: _,
                 n: _,
                 e: _,
                 x: _,
                 y: _,
                 ..
             }| ();
    let _ = |JwkSet {
                 keys: _,
                 skipped: _,
                 ..
             }| ();
    let _ = |value: JwkSetError| {
        matches!(
            value,
            JwkSetError::Malformed | JwkSetError::Unusable(_) | JwkSetError::TooLarge
        )
    };
    let _ = JwkSet::parse;
    let _ = JwkSet::to_json;
}

fn log_filter() {
    use xds_api::log_filter::{LogFilterError, normalize};
    let _ = |value: LogFilterError| {
        matches!(
            value,
            LogFilterError::Empty
                | LogFilterError::TooLong
                | LogFilterError::Level(_)
                | LogFilterError::Module(_)
        )
    };
}

fn traffic() {
    use xds_api::traffic::{
        GRPC_STATUS_NAMES, ID_PLACEHOLDER, MAX_TAP_EVENTS_PER_SECOND, REST_PLACEHOLDER,
        WINDOW_SECONDS, grpc_status_name,
    };
}

fn methods_of_messages() {
    use xds_api::maille::v1::{LatencyHistogram, Proxy, TrafficRow, TrafficStats};
    let _ = LatencyHistogram::observe;
    let _ = LatencyHistogram::merge;
    let _ = LatencyHistogram::quantile;
    let _ = LatencyHistogram::is_valid;
    let _ = Proxy::has_acked;
    let _ = Proxy::has_nacked;
    let _ = TrafficRow::merge;
    let _ = TrafficStats::merge;
    let _ = TrafficStats::succeeded;
    let _ = TrafficStats::total;
    let _ = TrafficStats::total_denied;
    let _ = TrafficStats::total_failed;
    let _ = TrafficStats::latency;
}

fn node() {
    use xds_api::node::NodeInfo;
    let _ = NodeInfo::from_node;
    let _ = NodeInfo::to_node;
}

fn server() {
    use xds_api::server::{
        AckResult, Progress, Request, RequestError, ResourceState, ResourceStatus, Response,
        Server, View, XdsVariant,
    };
    let _ = Server::state_of_the_world;
    let _ = Server::without_legacy_wildcard;
    let _ = Server::subscribed_names;
    let _ = Server::is_legacy_wildcard;
    let _ = Server::resource_count;
    let _ = Server::heartbeat;
    let _ = Server::first_nack;
    let _ = Server::resource_states;
    let _ = Server::to_delta;
}

fn delta() {
    use xds_api::delta::{AckResult, Client, ReceivedResource, RequestError};
    let _ = Client::subscribed_names;
    let _ = Client::resource_versions;
    let _ = Client::reject_accepted;
}

fn services() {
    use xds_api::services::Service;
    let _ = Service::is_xds_path;
}

fn sotw() {
    use xds_api::sotw::{AckResult, RequestError};
}

fn testing() {
    use xds_api::testing::{FakeClient, FakeServer, ScriptedClient, ScriptedResponse};
    let _ = FakeClient::receive_and_ack;
    let _ = async |client: &mut FakeClient| client.ack_until(|_| true).await;
    let _ = FakeServer::set_partitioned;
    let _ = FakeServer::acks;
    let _ = async |client: &mut ScriptedClient, kind| client.set_subscription(kind, &[""]).await;
    let _ = ScriptedClient::send_with_nonce;
    let _ = ScriptedClient::receive;
    let _ = ScriptedClient::receive_and_ack;
    let _ = ScriptedClient::ack_until_type;
}

fn yaml() {
    use xds_api::yaml::{
        Budget, Document, Documents, Error, ErrorKind, MAX_DEPTH, MAX_INPUT_BYTES,
        MAX_MEMORY_BYTES, decode, parse, parse_one, read, read_file,
    };
    let _ = Budget::for_input;
    let _ = Budget::for_filter;
    let _ = Budget::limit;
    let _ = Budget::used;
    let _ = |Document {
                 root: _, end: _, ..
             }| ();
    let _ = Document::into_node;
    let _ = Document::aliases;
    let _ = |Error {
                 position: _,
                 kind: _,
                 ..
             }| ();
    let _ = |value: ErrorKind| {
        matches!(
            value,
            ErrorKind::Encoding
                | ErrorKind::Syntax(_)
                | ErrorKind::TooLarge
                | ErrorKind::TooDeep
                | ErrorKind::RecursiveAlias
                | ErrorKind::ComplexKey
                | ErrorKind::InvalidMerge
                | ErrorKind::Tag
                | ErrorKind::DuplicateKey(_)
                | ErrorKind::SeveralDocuments
        )
    };
}

fn yaml_nodes() {
    use xds_api::yaml::{Key, Node, Position, Span, Style, Value};
    let _ = |Key {
                 name: _,
                 position: _,
                 entry: _,
                 is_merge: _,
                 ..
             }| ();
    let _ = |Node {
                 value: _,
                 position: _,
                 span: _,
                 style: _,
                 ..
             }| ();
    let _ = Node::entries;
    let _ = Node::get;
    let _ = Node::get_mut;
    let _ = Node::text;
    let _ = Node::boolean;
    let _ = Node::is_null;
    let _ = Node::to_json;
    let _ = Node::merged;
    let _ = Node::reject_duplicate_keys;
    let _ = |Position {
                 line: _, column: _, ..
             }| ();
    let _ = Span::range;
    let _ = Span::contains;
    let _ = |value: Style| {
        matches!(
            value,
            Style::Quoted | Style::Plain | Style::Block | Style::Flow
        )
    };
    let _ = |value: Value| {
        matches!(
            value,
            Value::Null
                | Value::Bool(_)
                | Value::Integer(_)
                | Value::Float(_)
                | Value::Text(_)
                | Value::List(_)
                | Value::Map(_)
        )
    };
}
