//! Helpers for common Protobuf and xDS message fields.

use std::collections::BTreeMap;

use prost::Name;
use xds_api::envoy::config::core::v3::config_source::ConfigSourceSpecifier;
use xds_api::envoy::config::core::v3::{
    AggregatedConfigSource, ConfigSource, Locality, Metadata, SelfConfigSource,
};
use xds_api::google::protobuf::{Any, Duration, UInt32Value};

use crate::model::kinds;

/// The filter metadata key of the native dialect.
pub(in crate::xds) const METADATA_KEY: &str = "maille.v1";

/// Packs a message into an `Any`.
pub(in crate::xds) fn pack<M: Name>(message: &M) -> Any {
    Any {
        type_url: M::type_url(),
        value: message.encode_to_vec().into(),
    }
}

/// Wraps a message as the native dialect's typed filter metadata.
pub(in crate::xds) fn metadata<M: Name>(message: &M) -> Option<Metadata> {
    let typed_filter_metadata = BTreeMap::from([(METADATA_KEY.to_owned(), pack(message))]);
    Some(Metadata {
        typed_filter_metadata,
        ..Default::default()
    })
}

/// Returns the config source for the current ADS stream.
pub(in crate::xds) fn ads() -> Option<ConfigSource> {
    let ads = ConfigSourceSpecifier::Ads(AggregatedConfigSource {});
    Some(ConfigSource {
        config_source_specifier: Some(ads),
        ..Default::default()
    })
}

/// Returns the config source for the current management server.
pub(in crate::xds) fn self_source() -> ConfigSource {
    let specifier = ConfigSourceSpecifier::Self_(SelfConfigSource::default());
    ConfigSource {
        config_source_specifier: Some(specifier),
        ..Default::default()
    }
}

/// Wraps a value in a `UInt32Value`.
pub(in crate::xds) fn uint32(value: u32) -> Option<UInt32Value> {
    Some(UInt32Value { value })
}

/// Converts to a Protobuf duration. Durations in the model are bounded, so they always fit.
pub(in crate::xds) fn duration(value: kinds::Duration) -> Duration {
    let value = value.get();
    Duration {
        seconds: i64::try_from(value.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(value.subsec_nanos()).unwrap_or(0),
    }
}

/// Parses `<region>/<zone>`. Returns `None` for an empty string.
pub(in crate::xds) fn locality(text: &str) -> Option<Locality> {
    let (region, zone) = text.split_once('/').unwrap_or((text, ""));
    (!text.is_empty()).then(|| Locality {
        region: region.to_owned(),
        zone: zone.to_owned(),
        sub_zone: String::new(),
    })
}
