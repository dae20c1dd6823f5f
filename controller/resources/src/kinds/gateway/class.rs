//! Gateway API v1 `GatewayClass`: assigns Gateways to a controller.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ParametersRef;
use crate::kinds::{is_default, ordered};

/// Assigns the Gateways of a class to a controller. This is Gateway API's GatewayClass, and it has
/// no namespace. The class `maille` belongs to Maille unless an object of that name says otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GatewayClassSpec {
    /// The controller, which is `maille.dev/gateway` for Maille.
    pub controller_name: String,
    /// The GatewayParameters of the Gateways that name none. It needs a `namespace`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub parameters_ref: Option<ParametersRef>,
    /// A description for people.
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: String,
}
