//! Authentication and authorization that the API server performs for the controller.

pub(super) mod access_review;
pub(super) mod token_review;
