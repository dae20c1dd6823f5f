//! The RPCs `Why` and `InEffect`, and the traffic part of `Preview`.

use std::sync::Arc;
use std::time::SystemTime;

use tonic::{Code, Status};
use xds_api::maille::v1 as api;

use super::Principal;
use super::objects::hypothesis::Hypothesis;
use super::objects::{budget, documents};
use super::permissions::{self, VIEW_LOADS, VIEW_PROXIES};
use crate::fleet::{ClientsBackend, TrafficBackend};
use controller_core::consensus::Consensus;
use controller_core::identity::KeySealer;
use controller_core::util::analysis;
use controller_model::{Mesh, Name, ObjectKey};
use controller_prediction::{Call, Context, Prediction, PredictionError, Proxies};

#[derive(Debug, Clone)]
pub(super) struct PredictionHandler {
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) clients: Arc<dyn ClientsBackend>,
    pub(super) traffic: Arc<dyn TrafficBackend>,
    pub(super) sealer: KeySealer,
}

impl PredictionHandler {
    /// The answer comes from the proxies' configuration, so it needs the permission to view that.
    pub(super) async fn why(
        &self,
        principal: &Principal,
        query: api::WhyQuery,
    ) -> Result<api::Explanation, Status> {
        let viewer = principal.scoped_to(VIEW_PROXIES).await?;
        let state = self.consensus.read().await?;
        let (mut mesh, mut warnings) = (state.mesh().clone(), Vec::new());
        let is_hypothetical = !query.documents.is_empty();
        if is_hypothetical {
            let mut plan = budget::plan_puts(query.documents, query.namespace).await?;
            plan.complete(principal, &*self.consensus, Some(&self.sealer))
                .await?;
            // Otherwise an object in a hidden namespace would reveal what that contains.
            for put in &plan.write.puts {
                principal
                    .require_on_object(&put.key, permissions::view(put.key.kind()))
                    .await?;
            }
            let (after, plan) = Hypothesis::evaluate(plan, &state, principal).await?;
            mesh = after.state.mesh().clone();
            warnings = plan.warnings;
        }
        let streams = self.clients.limited_proxies().await;
        let knows_all_proxies = streams.silent_controllers.is_empty();
        let silent = streams.silent_controllers.iter();
        warnings.extend(silent.map(|name| {
            format!("controller {name} did not respond, so the state of its proxies is unknown")
        }));
        let request = query.request.unwrap_or_default();
        let explain =
            move |context: &Context<'_>| controller_prediction::explain(&mesh, context, &request);
        let Prediction {
            mut explanation,
            call,
            first_proxy,
            workloads,
        } = predict(viewer, streams, explain)
            .await?
            .map_err(|error| match error {
                PredictionError::Invalid(_) => Status::invalid_argument(error.to_string()),
                PredictionError::NotFound(_) => Status::not_found(error.to_string()),
                PredictionError::Hidden(_) => Status::permission_denied(error.to_string()),
            })?;
        explanation.index = state.mesh().index();
        let proxies = Proxies::new(self.clients.proxies_of(workloads.clone()).await);
        let lagging = workloads.iter().filter_map(|it| proxies.lag(it));
        explanation.warnings.splice(..0, lagging);
        if knows_all_proxies && !is_hypothetical {
            let outage = first_proxy.and_then(|it| it.outage(&proxies));
            explanation.steps.extend(outage);
        }
        // The statistics say nothing about a configuration that was never applied.
        if let Some(call) = call.filter(|_| !is_hypothetical) {
            match self.recent_failures(principal, &call).await {
                Ok(step) => explanation.steps.extend(step),
                Err(status) if status.code() == Code::PermissionDenied => {}
                Err(status) => warnings.push(format!(
                    "cannot read the recent failures: {}",
                    status.message()
                )),
            }
        }
        explanation.warnings.append(&mut warnings);
        Ok(explanation)
    }

    async fn recent_failures(
        &self,
        principal: &Principal,
        call: &Call,
    ) -> Result<Option<api::WhyStep>, Status> {
        let visibility = principal.scoped_to(VIEW_LOADS).await?.visibility();
        let request = call.traffic_request();
        let traffic = super::traffic::query(&*self.traffic, principal, visibility, request);
        Ok(call.recent_failures(&traffic.await?))
    }

    pub(super) async fn in_effect(
        &self,
        principal: &Principal,
        request: api::InEffectRequest,
    ) -> Result<api::InEffectResponse, Status> {
        let key = ObjectKey::new(
            documents::parse_kind(&request.kind)?,
            Name::new(request.namespace, request.name),
        );
        principal
            .require_on_object(&key, permissions::view(key.kind()))
            .await?;
        let viewer = principal.scoped_to(VIEW_PROXIES).await?;
        let mesh = self.consensus.read().await?.mesh().clone();
        let list = move |context: &Context<'_>| {
            controller_prediction::in_effect(&mesh, &key, context.is_visible)
        };
        predict(viewer, api::ProxiesResponse::default(), list).await
    }

    /// Evaluates the recent traffic before and after a change. Without the statistics, the rest of
    /// a preview is still useful, so their errors become notes.
    pub(super) async fn impact(
        &self,
        principal: &Principal,
        meshes: [Mesh; 2],
        window_seconds: u32,
    ) -> api::TrafficImpact {
        let evaluate = async {
            let visibility = principal.scoped_to(VIEW_LOADS).await?.visibility();
            let changed = meshes.clone();
            let scoping = analysis::run(move || {
                controller_prediction::traffic_request(changed.each_ref(), window_seconds)
            });
            let Some(mut request) = scoping.await? else {
                return Ok(api::TrafficImpact {
                    window_seconds,
                    ..api::TrafficImpact::default()
                });
            };
            // No selector matches a hidden party, but the notes must count its flows.
            let mut selectors = request.any_of.iter();
            if selectors.any(|it| !visibility.includes(&it.namespace)) {
                request.any_of.clear();
            }
            let traffic =
                super::traffic::query(&*self.traffic, principal, visibility, request).await?;
            let viewer = principal.scoped_to(VIEW_PROXIES).await?;
            let compare = move |context: &Context<'_>| {
                controller_prediction::impact(meshes.each_ref(), context, &traffic)
            };
            predict(viewer, self.clients.limited_proxies().await, compare).await
        };
        evaluate.await.unwrap_or_else(|status| api::TrafficImpact {
            notes: vec![format!(
                "the traffic was not evaluated: {}",
                status.message()
            )],
            ..api::TrafficImpact::default()
        })
    }
}

async fn predict<T: Send + 'static>(
    viewer: Principal,
    streams: api::ProxiesResponse,
    work: impl FnOnce(&Context<'_>) -> T + Send + 'static,
) -> Result<T, Status> {
    let running = analysis::run(move || {
        work(&Context {
            proxies: &Proxies::new(streams.proxies),
            is_visible: &|namespace| viewer.can_view(namespace),
            now: SystemTime::now(),
        })
    });
    Ok(running.await?)
}
