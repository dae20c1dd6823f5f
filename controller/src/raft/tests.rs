//! Clusters in one process, over loopback and real TLS.

mod archive;
mod clients;
mod clock;
mod cluster;
mod comparison;
mod conformance;
mod level;
mod membership;
mod moves;
mod port;
mod reads;
mod recovery;
mod restarts;
mod settings;
mod snapshots;
