//! Tests that run in-process clusters over loopback and real TLS.

mod issuance_archive;
mod corrupt_tables;
mod clock;
mod sealed_keys;
mod divergence;
mod conformance;
mod feature_level;
mod founding;
mod hung_disk;
mod membership;
mod address_changes;
mod peer_port;
mod reads;
mod recovery;
mod released_logs;
mod replay;
mod restarts;
mod rollback_window;
mod settings;
mod snapshots;
