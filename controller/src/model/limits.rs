//! Every bound of the state, with its reason.
//!
//! `apply` decides by them: another value comes with a feature level, or controllers of two versions would agree on different states.

/// A single object's JSON: what a route of a thousand rules needs, and small beside a log entry.
pub const MAX_OBJECT_BYTES: usize = 256 * 1024;
/// Objects that one write may touch: a whole small mesh at once, while the entry stays within a few megabytes.
pub const MAX_OBJECTS_PER_WRITE: usize = 10_000;
/// All of one write, as the log has it: an entry of this size is half of what a segment takes, and goes to the others within a moment.
pub const MAX_WRITE_BYTES: usize = 8 << 20;
/// Problems of one write that are told: more are not read.
pub const MAX_PROBLEMS: usize = 100;
/// Objects that one rollout may change: they are put anew with every change of the mesh while it is under way.
pub const MAX_STAGED_OBJECTS: usize = 256;
/// Virtual addresses are not assigned again for so many log entries: clients that cached one must have forgotten it.
pub const VIP_QUARANTINE_ENTRIES: u64 = 10_000;
/// Writers whose last answer is remembered: far more than write at once.
pub const MAX_CACHED_RESPONSES: usize = 10_000;
/// Log entries after which a writer's last answer is forgotten: no writer retries for that long.
pub const RESPONSE_TTL_ENTRIES: u64 = 100_000;
/// How long a token is remembered after it expired, so that "expired" and "used" are told from "unknown".
pub const TOKEN_RETENTION_SECONDS: i64 = 24 * 3600;
/// Tokens at a time: one per host of the largest mesh that is foreseen.
pub const MAX_TOKENS: usize = 100_000;
/// What one log entry may forget of each kind: keeps `apply` short when a clock jumps.
pub const MAX_EXPIRIES_PER_ENTRY: usize = 256;
/// Addresses of an instance: a host has a handful.
pub const MAX_INSTANCE_ADDRESSES: usize = 16;
/// Ports of an instance.
pub const MAX_INSTANCE_PORTS: usize = 256;
/// Labels of an instance.
pub const MAX_INSTANCE_LABELS: usize = 64;
/// Members: five voters and learners for fan-out.
pub const MAX_MEMBERS: usize = 64;
/// Entries of the deny list: every handshake of the mesh and every request at an Envoy is held against them (1,001 digests cost an Envoy up to 0.1 ms a request).
pub const MAX_REVOCATIONS: usize = 1_000;
/// A revocation's reason: a sentence.
pub const MAX_REASON_BYTES: usize = 256;
/// Roots: one, and two during a rotation; more would only grow every handshake.
pub const MAX_ROOTS: usize = 4;
