//! Constructors of the Protobuf and xDS messages that several dialects use.

use std::collections::BTreeMap;

use prost::Name;
use xds_api::envoy::config::core::v3::config_source::ConfigSourceSpecifier;
use xds_api::envoy::config::core::v3::{
    AggregatedConfigSource, ConfigSource, Locality, Metadata, SelfConfigSource, TransportSocket,
    TypedExtensionConfig, transport_socket,
};
use xds_api::envoy::config::listener::v3::{Filter, filter};
use xds_api::envoy::config::route::v3::{Route, RouteConfiguration, VirtualHost};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::{
    HttpFilter, http_filter,
};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{RegexMatcher, StringMatcher};
use xds_api::google::protobuf::{Any, BoolValue, Duration, Struct, UInt32Value, Value, value};

use controller_model::kinds;

/// The filter metadata key of the native dialect.
pub(crate) const METADATA_KEY: &str = "maille.v1";

/// Envoy's names of the network filters and the transport socket that every dialect uses.
pub(crate) const HTTP_CONNECTION_MANAGER: &str = "envoy.filters.network.http_connection_manager";
pub(crate) const TCP_PROXY: &str = "envoy.filters.network.tcp_proxy";
pub(crate) const TLS_SOCKET: &str = "envoy.transport_sockets.tls";

/// Packs a message into an `Any`.
pub(crate) fn pack<M: Name>(message: &M) -> Any {
    Any {
        type_url: M::type_url(),
        value: message.encode_to_vec().into(),
    }
}

/// Wraps a message as the native dialect's typed filter metadata.
pub(crate) fn metadata<M: Name>(message: &M) -> Option<Metadata> {
    let typed_filter_metadata = BTreeMap::from([(METADATA_KEY.to_owned(), pack(message))]);
    Some(Metadata {
        typed_filter_metadata,
        ..Default::default()
    })
}

/// Returns the config source for the current ADS stream.
pub(crate) fn ads() -> Option<ConfigSource> {
    let ads = ConfigSourceSpecifier::Ads(AggregatedConfigSource {});
    Some(ConfigSource {
        config_source_specifier: Some(ads),
        ..Default::default()
    })
}

/// Returns the config source for the current management server.
pub(crate) fn self_source() -> ConfigSource {
    let specifier = ConfigSourceSpecifier::Self_(SelfConfigSource::default());
    ConfigSource {
        config_source_specifier: Some(specifier),
        ..Default::default()
    }
}

/// Wraps a value in a `UInt32Value`.
pub(crate) fn uint32(value: u32) -> Option<UInt32Value> {
    Some(UInt32Value { value })
}

/// Wraps a value in a `BoolValue`.
pub(crate) fn boolean(value: bool) -> Option<BoolValue> {
    Some(BoolValue { value })
}

/// Converts one of the model's durations, which are bounded and so always fit.
pub(crate) fn duration(value: kinds::Duration) -> Duration {
    proto_duration(value.get())
}

pub(crate) fn proto_duration(value: std::time::Duration) -> Duration {
    Duration {
        seconds: i64::try_from(value.as_secs()).unwrap_or(i64::MAX),
        nanos: value.subsec_nanos().cast_signed(),
    }
}

/// Parses `<region>/<zone>`. Returns `None` for an empty string.
pub(crate) fn locality(text: &str) -> Option<Locality> {
    let (region, zone) = text.split_once('/').unwrap_or((text, ""));
    (!text.is_empty()).then(|| Locality {
        region: region.to_owned(),
        zone: zone.to_owned(),
        sub_zone: String::new(),
    })
}

/// Builds a `Struct` whose values are strings.
pub(crate) fn string_struct<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> Struct {
    let field = |(name, text): (&str, &str)| {
        let kind = Some(value::Kind::StringValue(text.to_owned()));
        (name.to_owned(), Value { kind })
    };
    Struct {
        fields: fields.into_iter().map(field).collect(),
    }
}

/// Builds a case-sensitive matcher.
pub(crate) fn string_matcher(pattern: MatchPattern) -> StringMatcher {
    StringMatcher {
        match_pattern: Some(pattern),
        ..StringMatcher::default()
    }
}

pub(crate) fn exact_matcher(text: impl Into<String>) -> StringMatcher {
    string_matcher(MatchPattern::Exact(text.into()))
}

pub(crate) fn regex_matcher(regex: impl Into<String>) -> StringMatcher {
    let regex = regex.into();
    string_matcher(MatchPattern::SafeRegex(RegexMatcher { regex }))
}

pub(crate) fn extension(name: &str, config: Any) -> TypedExtensionConfig {
    TypedExtensionConfig {
        name: name.to_owned(),
        typed_config: Some(config),
    }
}

/// Builds a network filter with an inline config.
pub(crate) fn network_filter<M: Name>(name: &str, config: &M) -> Filter {
    Filter {
        name: name.to_owned(),
        config_type: Some(filter::ConfigType::TypedConfig(pack(config))),
    }
}

/// Builds an HTTP filter with an inline config.
pub(crate) fn http_filter(name: &str, config: Any) -> HttpFilter {
    HttpFilter {
        name: name.to_owned(),
        config_type: Some(http_filter::ConfigType::TypedConfig(config)),
    }
}

pub(crate) fn transport_socket<M: Name>(name: &str, config: &M) -> TransportSocket {
    TransportSocket {
        name: name.to_owned(),
        config_type: Some(transport_socket::ConfigType::TypedConfig(pack(config))),
    }
}

/// Builds a route config with one virtual host for all domains.
pub(crate) fn route_configuration(name: &str, routes: Vec<Route>) -> RouteConfiguration {
    let host = VirtualHost {
        name: name.to_owned(),
        domains: vec!["*".to_owned()],
        routes,
    };
    RouteConfiguration {
        name: name.to_owned(),
        virtual_hosts: vec![host],
    }
}
