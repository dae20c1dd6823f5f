//! Predicts the verdicts that a new or changed Ingress causes, for the warnings of `kubectl apply`.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ingress_key;
use super::neighbours::IngressNeighbours;
use super::plan::{Plan, PlannedIngress, Planner};
use super::polled::{self, PolledObjects};
use crate::client::cache::CachedObjects;
use crate::client::timeout::with_request_timeout;
use controller_core::util::analysis;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::error_chain;
use controller_ingress::{Severity, class_of};
use controller_model::State;

/// The API server truncates the warnings of a request beyond 4,096 characters.
const MAX_WARNINGS: usize = 8;

/// Cheap to clone.
#[derive(Clone)]
pub struct IngressReviewer {
    client: Client,
    neighbours: Arc<IngressNeighbours>,
}

impl std::fmt::Debug for IngressReviewer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("IngressReviewer").finish_non_exhaustive()
    }
}

impl IngressReviewer {
    pub fn new(stage: &Stage, client: &Client) -> Self {
        Self {
            neighbours: Arc::new(IngressNeighbours::new(stage, client.clone())),
            client: with_request_timeout(client),
        }
    }

    /// Returns the refusals and differences of an Ingress, and the others that it gets refused.
    pub async fn warnings(&self, object: &Value, state: Arc<State>) -> Vec<String> {
        let outcome = review(&self.client, &self.neighbours, object, state).await;
        let mut warnings = outcome.unwrap_or_else(|error| {
            vec![format!(
                "Maille cannot check this Ingress: {error}; run `maille migrate ingress`"
            )]
        });
        warnings.truncate(MAX_WARNINGS);
        warnings
    }
}

async fn review(
    client: &Client,
    neighbours: &IngressNeighbours,
    object: &Value,
    state: Arc<State>,
) -> Result<Vec<String>, String> {
    // Any replica gets the request, and only the leader watches these. The API server answers
    // such a list from its cache.
    let cached = ListParams::default().match_any();
    let classes = Api::<IngressClass>::all(client.clone()).list(&cached).await;
    let classes = classes.map_err(|error| error_chain(&error))?.items;
    let manifests = Vec::from_iter(classes.iter().map(|it| json!(it)));
    if class_of(object, &Vec::from_iter(&manifests)).is_none() {
        return Ok(Vec::new());
    }
    let ingress = Ingress::deserialize(object).map_err(|error| error.to_string())?;
    let key = ingress_key(&ingress).unwrap_or_default();
    let before = neighbours
        .find(key.clone(), object.clone(), manifests)
        .await?;
    let mut after = before.clone();
    after.insert(key.clone(), Arc::new(ingress));
    let classes: CachedObjects<IngressClass> = classes
        .into_iter()
        .map(|it| (it.name_any(), Arc::new(it)))
        .collect();

    let plan = async |ingresses: CachedObjects<Ingress>, fetched: PolledObjects| {
        let (classes, state) = (classes.clone(), Arc::clone(&state));
        let task = move || Planner::default().plan(&ingresses, &classes, &fetched, &state);
        analysis::run(task).await.map_err(|error| error.to_string())
    };
    let mut changed = plan(after.clone(), PolledObjects::new()).await?;
    let fetched = polled::fetch(client, &changed.polled).await;
    let fetched = fetched.map_err(|error| error_chain(&error))?;
    if fetched.values().any(Option::is_some) {
        changed = plan(after, fetched.clone()).await?;
    }
    let is_own = |it: &&PlannedIngress| ingress_key(&it.ingress).as_ref() == Some(&key);
    let own = changed.ingresses.iter().find(is_own);
    let mut warnings = own.map(own_warnings).unwrap_or_default();
    let refused = Vec::from_iter(refused(&changed).filter(|it| !is_own(it)));
    if !refused.is_empty() {
        let current = plan(before, fetched).await?;
        let known = BTreeSet::from_iter(self::refused(&current).map(|it| ingress_key(&it.ingress)));
        let is_new = |it: &&PlannedIngress| !known.contains(&ingress_key(&it.ingress));
        let names = refused
            .into_iter()
            .filter(is_new)
            .filter_map(|it| ingress_key(&it.ingress));
        warnings.splice(
            ..0,
            names.map(|name| format!("this change makes Maille refuse Ingress {name}")),
        );
    }
    Ok(warnings)
}

fn refused(plan: &Plan) -> impl Iterator<Item = &PlannedIngress> {
    let all = plan.ingresses.iter();
    all.filter(|it| {
        it.findings
            .iter()
            .any(|it| it.severity == Severity::Refusal)
    })
}

fn own_warnings(planned: &PlannedIngress) -> Vec<String> {
    let findings = planned.findings.iter();
    let warnings = findings.filter_map(|finding| match finding.severity {
        Severity::Refusal => Some(format!(
            "Maille refuses this Ingress, so it does not serve its paths: {finding}"
        )),
        Severity::Difference => Some(format!("Maille differs from ingress-nginx: {finding}")),
        Severity::Note => None,
    });
    warnings.collect()
}
