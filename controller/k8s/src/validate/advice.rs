//! The warnings about a valid object that depend on the rest of the mesh.

use std::borrow::Cow;
use std::sync::Arc;

use super::with_path;
use crate::status::writer::AckSource;
use controller_capabilities::{self as capabilities, LimitedProxies, OVERLOAD_WARNING};
use controller_core::identity::now;
use controller_core::util::analysis::{self, AnalysisError};
use controller_model::{AnyObject, State};

/// An object that has passed its validation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AdviceSubject {
    /// The object. A route has only its Service parents here, and is absent if it has none.
    pub(super) object: Option<AnyObject>,
    /// A route with its Gateway parents too.
    pub(super) with_gateways: Option<AnyObject>,
}

impl AdviceSubject {
    /// Adds the advice to `warnings`, so a caller that stops waiting keeps the finished part.
    pub async fn advise(
        self,
        state: Arc<State>,
        source: &dyn AckSource,
        warnings: &mut Vec<String>,
    ) -> Result<(), AnalysisError> {
        let enforced = self.object.clone().filter(capabilities::can_have_gaps);
        let current = Arc::clone(&state);
        let found = analysis::run(move || self.mesh_warnings(&current)).await?;
        warnings.extend(found.into_iter().map(with_path));

        let Some(object) = enforced else {
            return Ok(());
        };
        let streams = source.limited_proxies().await;
        let gaps = analysis::run(move || {
            let mesh = at_level_of(&state, &object)
                .mesh()
                .with_object(object.clone());
            LimitedProxies::new(&streams).warnings(&mesh, &object)
        });
        warnings.extend(gaps.await?.into_iter().map(with_path));
        if source.may_reject_proxies().await {
            warnings.push(OVERLOAD_WARNING.to_owned());
        }
        Ok(())
    }

    /// Returns the warnings that do not depend on the connected proxies, with their field paths.
    pub(super) fn mesh_warnings(&self, state: &State) -> Vec<(String, String)> {
        let mesh = state.mesh();
        let mut found = Vec::new();
        if let Some(object) = &self.object {
            found.extend(capabilities::warnings(mesh, object));
            found.extend(capabilities::weakened_settings(mesh, object));
            found.extend(capabilities::new_exports(mesh, object));
            found.extend(capabilities::unaccepted_bundle(state, object, now()));
            if !object.kind().is_route() {
                found.extend(capabilities::bypass_warnings(mesh, object));
                let meshes = [mesh, &mesh.with_object(object.clone())];
                found.extend(capabilities::newly_closed_exports(meshes, object));
                found.extend(capabilities::resumed_roots(meshes, object));
            }
            let state = at_level_of(state, object);
            found.extend(capabilities::displacement_warnings(state.mesh(), object));
        }
        if let Some(route) = &self.with_gateways {
            found.extend(capabilities::bypass_warnings(mesh, route));
        }
        found
    }
}

/// Returns the state at the feature level that it has once the object is written.
fn at_level_of<'a>(state: &'a State, object: &AnyObject) -> Cow<'a, State> {
    if state.is_finalized_by_object(object.kind(), &object.to_json()) {
        Cow::Owned(state.finalized())
    } else {
        Cow::Borrowed(state)
    }
}
