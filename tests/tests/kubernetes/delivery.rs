//! Progressive delivery tools, as in `docs/guides/flagger.md` and `docs/guides/argo-rollouts.md`.

mod testbed;

mod traffic;

mod templates;

mod argo_rollouts;
mod flagger;
