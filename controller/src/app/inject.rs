//! `inject` and `uninject`: workloads come in as text and go out as text; what was done is told beside it.

use std::io::Write;

use super::Failure;
use super::arguments::WithConfig;
use crate::admission::{FileError, Injector, Report, inject_file, uninject_file};
use crate::config::Injection;

pub(super) fn inject(arguments: &WithConfig) -> Result<(), Failure> {
    let (trust_domain, injection) = Injection::load(&arguments.config)?;
    let injector = Injector::new(&injection, &trust_domain).map_err(Failure::Injection)?;
    filter(|text| inject_file(text, &injector))
}

pub(super) fn uninject() -> Result<(), Failure> {
    filter(uninject_file)
}

fn filter(
    with: impl FnOnce(&str) -> Result<(String, Vec<Report>), FileError>,
) -> Result<(), Failure> {
    let text = xds_api::yaml::read(std::io::stdin()).map_err(|source| Failure::Read {
        path: "-".into(),
        remedy: "pass workload manifests as YAML or JSON on standard input",
        source,
    })?;
    let (text, reports) = with(&text)?;
    for report in reports {
        eprintln!("{report}");
    }
    std::io::stdout()
        .write_all(text.as_bytes())
        .map_err(Failure::Output)
}
