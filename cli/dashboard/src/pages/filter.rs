//! The graph's filters. They choose what is drawn and listed, and change no figure.

use cli_core::traffic::PartyView;

use crate::calls::Call;
use crate::location::Location;
use crate::outages::Outage;
use crate::{problems, widgets};

pub(super) fn shows_call(location: &Location, call: &Call) -> bool {
    let is_shown = match location.get("show") {
        "problems" => problems::has_problem(call),
        "plaintext" => call.security.is_plaintext(),
        _ => true,
    };
    is_shown && is_found(location, call.parties())
}

pub(super) fn shows_outage(location: &Location, outage: &Outage) -> bool {
    location.get("show") != "plaintext" && is_found(location, outage.parties())
}

/// Returns the same view without filters.
pub(super) fn cleared(location: &Location) -> Location {
    location.clone().with("show", "").with("find", "")
}

/// Returns whether one of the filter's words is in one of the names.
fn is_found<'a>(location: &Location, mut parties: impl Iterator<Item = &'a PartyView>) -> bool {
    let find = location.get("find").to_lowercase();
    let words = find.split_whitespace();
    find.is_empty() || parties.any(|party| words.clone().any(|it| widgets::has_word(party, it)))
}
