//! `maille get --watch`: prints an object again whenever it changes.
//!
//! The CLI waits for a new mesh index, repeats its query and compares the results. So a watch
//! survives the loss of a controller, and changes in quick succession appear as one.

use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::cluster::Cluster;
use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{Printer, eprint, is_output_closed, print_data};
use xds_api::generated::maille::v1 as api;

use super::{print_each, table};
use crate::objects::query::{ObjectQuery, QueryResult, key};

/// The delay after each query. It limits the load that a watch causes in a busy mesh.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(
    query: &ObjectQuery,
    mut found: QueryResult,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let mut known = BTreeMap::new();
    let mut table = OpenTable::default();
    loop {
        let mut removed = known;
        known = found
            .objects
            .iter()
            .map(|one| (key(one), one.clone()))
            .collect();
        let mut changed = found.objects;
        changed.retain(|object| removed.remove(&key(object)).as_ref() != Some(object));
        // As in kubectl, a deleted object is printed once more, in its last state.
        changed.extend(removed.values().cloned());
        if printer.is_structured() {
            print_each(&changed, printer)?;
        } else if !changed.is_empty() {
            let proxies = table::proxies_if_shown(&changed, cluster, printer).await?;
            for objects in changed.chunk_by(|a, b| a.kind == b.kind) {
                print_data(&table.append(objects, &proxies, printer))?;
            }
        }
        for name in removed.keys() {
            eprint(&format!("{name} was deleted, or is no longer selected"));
        }
        if is_output_closed() {
            return Ok(());
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        let failed = |status| Failure::from_status("cannot watch the objects", &status);
        let index = found.state.index;
        while cluster.await_change(index).await.map_err(failed)? == index {}
        found = query.run(cluster).await?;
    }
}

/// The table that was printed last, to which more rows can be added.
#[derive(Default)]
struct OpenTable {
    /// The objects of its first rows, which determined the widths of the columns.
    first: Vec<api::Object>,
}

impl OpenTable {
    /// Renders objects of one kind. Starts a new table if the last one had another kind.
    fn append(
        &mut self,
        objects: &[api::Object],
        proxies: &[api::Proxy],
        printer: Printer,
    ) -> String {
        let kind = |objects: &[api::Object]| objects.first().map(|one| one.kind.clone());
        if kind(&self.first) != kind(objects) {
            self.first = objects.to_vec();
            return printer.table(&table::rows(objects, proxies));
        }
        let all = table::rows(&[&self.first[..], objects].concat(), proxies);
        let text = printer.with_headers(false).table(&all);
        text.split_inclusive('\n').skip(self.first.len()).collect()
    }
}
