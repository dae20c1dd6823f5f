//! The row type of the client support matrix, and the macro that declares the rows.

use super::{Dialect, Feature, SupportLevel, TABLE};
use controller_model::AnyObject;

/// Declares `Feature` and `TABLE` from one list, so that a feature is the index of its row.
macro_rules! features {
    ($($feature:ident {
        label: $label:expr,
        envoy: $envoy:expr,
        grpc: $grpc:expr,
        $(detect: $detect:expr,)?
    })*) => {
        /// A configurable feature, in the order of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($feature,)*
        }

        pub static TABLE: [FeatureRow; [$(Feature::$feature),*].len()] = [$(
            FeatureRow {
                feature: Feature::$feature,
                label: $label,
                envoy: $envoy,
                grpc: $grpc,
                detect: |_| None,
            }
            $(.with_detector($detect))?,
        )*];
    };
}
pub(super) use features;

impl Feature {
    /// Returns how far a dialect supports the feature.
    pub fn support(self, dialect: Dialect) -> SupportLevel {
        let row = &TABLE[self as usize];
        debug_assert_eq!(row.feature, self);
        row.support(dialect)
    }
}

/// A feature with its support levels.
#[derive(Debug)]
pub struct FeatureRow {
    pub feature: Feature,
    /// The kinds and fields, as users know them.
    pub label: &'static str,
    pub(super) envoy: SupportLevel,
    pub(super) grpc: SupportLevel,
    /// Returns the field path at which an object uses the feature. Always `None` if all clients
    /// support it, or if it does not depend on the object.
    pub(super) detect: fn(&AnyObject) -> Option<String>,
}

impl FeatureRow {
    pub(super) const fn support(&self, dialect: Dialect) -> SupportLevel {
        match dialect {
            Dialect::Native => SupportLevel::Full,
            Dialect::Envoy => self.envoy,
            Dialect::Grpc => self.grpc,
        }
    }

    pub(super) const fn with_detector(self, detect: fn(&AnyObject) -> Option<String>) -> Self {
        Self { detect, ..self }
    }
}
