//! The `inject` and `uninject` subcommands: filter manifests from stdin to stdout, and report on
//! stderr.

use super::arguments::ConfigArgs;
use crate::app::AppError;
use controller_admission::{
    InjectFileError, InjectionReport, Injector, inject_file, uninject_file,
};
use controller_core::config::InjectionConfig;

pub(in crate::app) fn inject(arguments: &ConfigArgs) -> Result<(), AppError> {
    let (trust_domain, injection) = InjectionConfig::load(&arguments.config)?;
    let injector = Injector::new(&injection, &trust_domain).map_err(AppError::Injection)?;
    filter(|text| inject_file(text, &injector))
}

pub(super) fn uninject() -> Result<(), AppError> {
    filter(uninject_file)
}

fn filter(
    transform: impl FnOnce(&str) -> Result<(String, Vec<InjectionReport>), InjectFileError>,
) -> Result<(), AppError> {
    let text = xds_api::text::read_from(std::io::stdin()).map_err(|source| AppError::Read {
        path: "-".into(),
        remedy: "pass workload manifests as YAML or JSON on standard input",
        source,
    })?;
    let (text, reports) = transform(&text)?;
    for report in reports {
        eprintln!("{report}");
    }
    super::print(&text)
}
