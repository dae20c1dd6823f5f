//! Metric and feature names used in load reporting (LRS).

/// The per-locality metric for the time to first byte of responses, in seconds.
pub const RESPONSE_SECONDS: &str = "maille.answer_seconds";

/// The node feature of a client that supports `send_all_clusters` instead of a list of names.
pub const SEND_ALL_CLUSTERS: &str = "envoy.lrs.supports_send_all_clusters";
