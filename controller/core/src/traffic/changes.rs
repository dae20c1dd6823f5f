//! Selects the changes to the mesh that a query asks for.

use xds_api::maille::v1::{MeshEvent, TrafficRequest};

use super::view::Visibility;
use controller_model::change_log::ChangeLog;

/// The latest events of each list that a response has.
const MAX_EVENTS: usize = 300;

/// Returns the visible changes before the Unix time `now_millis`, oldest first.
pub(super) fn select(
    log: &ChangeLog,
    request: &TrafficRequest,
    visibility: &Visibility,
    now_millis: i64,
) -> Vec<MeshEvent> {
    if request.changes_seconds == 0 {
        return Vec::new();
    }
    let cutoff = now_millis - i64::from(request.changes_seconds) * 1_000;
    let namespace = request.to.as_ref().map_or("", |to| &to.namespace);
    let namespace_of = |service: &str| service.split('/').next().unwrap_or_default().to_owned();
    let is_selected = |event: &MeshEvent| {
        let mut of_services = event.services.iter().map(|it| namespace_of(it));
        ["", &event.namespace].contains(&namespace)
            || event.is_mesh_wide
            || of_services.any(|it| it == namespace)
    };
    let mut events = Vec::new();
    for list in log.lists() {
        let recent = list.iter().rev().take_while(|it| it.time_millis >= cutoff);
        let selected = recent.filter(|it| visibility.includes(&it.namespace) && is_selected(it));
        events.extend(selected.take(MAX_EVENTS).map(|it| MeshEvent::clone(it)));
    }
    for event in &mut events {
        event
            .services
            .retain(|it| visibility.includes(&namespace_of(it)));
    }
    events.reverse();
    events.sort_by_key(|event| event.time_millis);
    events
}
