//! `maille get`: prints objects, in a form that can be applied again.

pub(in crate::commands) mod table;
mod watch;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::printer::{Format, Printer, Rows, eprint, print_data};
use serde::Serialize;
use serde_json::Value;
use xds_api::generated::maille::v1 as api;

use crate::args::objects::Get;
use crate::objects::query::{self, ObjectQuery, parse};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectList {
    index: u64,
    items: Vec<Value>,
}

pub(in crate::commands) async fn run(args: &Get, cluster: &Cluster, printer: Printer) -> Outcome {
    let base = api::GetRequest {
        namespace: args.scope.namespace.clone(),
        all_namespaces: args.scope.all_namespaces,
        consistency: args.consistency.to_proto().into(),
        ..Default::default()
    };
    let query = ObjectQuery::new(&args.selection, base, cluster).await?;
    let found = query.run(cluster).await?;
    if found.state.age_millis > 0 {
        eprint(&format!(
            "possibly stale: read from {}, which last had contact with a leader {} ms ago",
            found.state.controller, found.state.age_millis
        ));
    }
    let missing = if args.ignore_not_found {
        &[]
    } else {
        &found.missing[..]
    };
    if args.watch {
        query::require_all(missing, cluster).await?;
        return watch::run(&query, found, cluster, printer).await;
    }
    if found.objects.is_empty() {
        if !found.missing.is_empty() {
            return query::require_all(missing, cluster).await;
        }
        if !args.ignore_not_found {
            eprint(&args.scope.empty_message());
        }
    }
    match (printer.format(), &found.objects[..]) {
        (Format::Yaml, objects) => print_each(objects, printer)?,
        (_, [_]) if printer.is_structured() && query.is_single() => {
            print_each(&found.objects, printer)?;
        }
        (_, objects) if printer.is_structured() => {
            let items = objects.iter().map(parse).collect::<Outcome<_>>()?;
            let index = found.state.index;
            printer.result(&ObjectList { index, items }, Rows::default)?;
        }
        (_, objects) => table::print(objects, cluster, printer).await?,
    }
    query::require_all(missing, cluster).await
}

/// Prints each object as a separate value, in a machine-readable format.
fn print_each(objects: &[api::Object], printer: Printer) -> Outcome {
    for object in objects {
        if printer.format() == Format::Yaml {
            print_data("---\n")?;
        }
        printer.result(&parse(object)?, Rows::default)?;
    }
    Ok(())
}
