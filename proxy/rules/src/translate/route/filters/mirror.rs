//! Translates request mirrors.

use crate::filter::{Filter, Mirror};
use crate::translate::strict::{FieldContext, ValidationError, invalid, not_empty, required};
use crate::translate::unsupported;
use xds_api::envoy::config::route::v3::RouteAction;
use xds_api::envoy::config::route::v3::route_action::RequestMirrorPolicy;
use xds_api::envoy::r#type::v3::fractional_percent::DenominatorType;

pub(super) fn translate(action: &RouteAction) -> Result<Option<Filter>, ValidationError> {
    let policies = action.request_mirror_policies.iter().cloned().enumerate();
    let translate = |(index, proto)| mirror(proto).within_item("request_mirror_policies", index);
    let mirrors: Vec<_> = policies.map(translate).collect::<Result<_, _>>()?;
    Ok((!mirrors.is_empty()).then_some(Filter::Mirrors(mirrors)))
}

fn mirror(proto: RequestMirrorPolicy) -> Result<Mirror, ValidationError> {
    const MILLION: u32 = 1_000_000;
    unsupported::check(&proto)?;
    not_empty("cluster", &proto.cluster)?;
    let fraction = proto.runtime_fraction.map(|fraction| {
        let fraction = required("default_value", fraction.default_value)?;
        if fraction.denominator() != DenominatorType::Million || fraction.numerator > MILLION {
            return invalid(
                "default_value",
                "must be a fraction of at most 1 with the denominator MILLION",
            );
        }
        Ok(fraction.numerator)
    });
    Ok(Mirror {
        cluster: proto.cluster.into(),
        per_million: fraction
            .transpose()
            .within("runtime_fraction")?
            .unwrap_or(MILLION),
    })
}
