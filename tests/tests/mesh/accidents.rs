//! Every operator's accident has a way back, and `maille check` shows it.
//!
//! `site` runs a mesh as on hosts. `accident` breaks it, and `operator` repairs it by the printed
//! advice alone. `drill` combines accidents, and the other modules examine single ones.

mod site;
mod accident;
mod operator;
mod drill;
mod lockouts;
mod safeguards;
mod damage;
mod backups;
