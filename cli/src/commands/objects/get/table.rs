//! The tables of `maille get`: one for each kind, with the columns that the controller sends.

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::printer::{Format, Printer, Rows, or_dash, print_data, truncated_list};
use xds_api::generated::maille::v1 as api;

/// Maximum number of lagging proxies listed in a cell.
const MAX_LISTED: usize = 3;

pub(in crate::commands) async fn print(
    objects: &[api::Object],
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let proxies = proxies_if_shown(objects, cluster, printer).await?;
    let kinds = objects.chunk_by(|a, b| a.kind == b.kind);
    let tables: Vec<String> = kinds
        .map(|objects| printer.table(&rows(objects, &proxies)))
        .collect();
    let is_list = printer.format() == Format::Name;
    print_data(&tables.join(if is_list { "" } else { "\n" }))
}

/// Lists the lagging proxies, if the format has the column SYNC.
pub(super) async fn proxies_if_shown(
    objects: &[api::Object],
    cluster: &Cluster,
    printer: Printer,
) -> Outcome<Vec<api::Proxy>> {
    if printer.format() == Format::Wide {
        lagging_proxies(objects, cluster).await
    } else {
        Ok(Vec::new())
    }
}

/// Builds the table of objects that have the same kind.
pub(super) fn rows(objects: &[api::Object], proxies: &[api::Proxy]) -> Rows {
    let Some(first) = objects.first() else {
        return Rows::default();
    };
    let (narrow, wide, _) = split(&first.columns, first);
    let common = ["kind", "namespace", "name"].map(String::from);
    let mut rows = Rows::new(common.iter().chain(narrow))
        .wide(wide)
        .wide(["index", "author", "sync", "warnings"]);
    for object in objects {
        let (narrow, wide, warnings) = split(&object.cells, object);
        let names = [&object.kind, &object.namespace, &object.name];
        let cells = names.into_iter().chain(narrow).chain(wide);
        let last = [
            object.changed_at.to_string(),
            or_dash(&object.author),
            sync_status(object.changed_at, proxies),
            or_dash(warnings),
        ];
        rows.push(cells.map(|cell| or_dash(cell)).chain(last));
    }
    rows
}

/// Splits an object's columns or cells into the narrow ones, the wide ones and the warnings.
fn split<'a>(cells: &'a [String], object: &api::Object) -> (&'a [String], &'a [String], &'a str) {
    let wide = usize::try_from(object.wide_columns).unwrap_or(usize::MAX);
    let (narrow, wide) = cells.split_at(cells.len().saturating_sub(wide));
    match wide.split_last() {
        Some((warnings, wide)) => (narrow, wide, warnings),
        None => (narrow, wide, ""),
    }
}

/// Lists at least the proxies that lack the last change of one of some objects.
pub(in crate::commands) async fn lagging_proxies(
    objects: &[api::Object],
    cluster: &Cluster,
) -> Outcome<Vec<api::Proxy>> {
    let newest = objects.iter().map(|object| object.changed_at).max();
    let request = api::ProxiesRequest {
        lagging_behind: newest.unwrap_or_default(),
    };
    let call = async |mut client: Client| client.proxies(request).await;
    let response = cluster.request("cannot list the proxies", call).await?;
    Ok(response.proxies)
}

/// Describes whether all proxies have acknowledged the change at a mesh index.
pub(in crate::commands) fn sync_status(changed_at: u64, proxies: &[api::Proxy]) -> String {
    let lagging = proxies.iter().filter(|proxy| !proxy.has_acked(changed_at));
    let mut names: Vec<&str> = lagging.map(|proxy| proxy.node.as_str()).collect();
    names.dedup();
    if names.is_empty() {
        return "synced".to_owned();
    }
    let listed = truncated_list(&names, names.len(), MAX_LISTED);
    format!("lagging: {listed}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(kind: &str, columns: &[&str], cells: &[&str]) -> api::Object {
        api::Object {
            kind: kind.into(),
            namespace: "demo".into(),
            name: "api".into(),
            json: "{}".into(),
            changed_at: 7,
            author: "admin".into(),
            columns: columns.iter().map(|text| text.to_string()).collect(),
            cells: cells.iter().map(|text| text.to_string()).collect(),
            wide_columns: 1,
            implicit: false,
        }
    }

    #[test]
    fn one_kind_shows_its_own_columns() {
        let columns = &["ports", "warnings"];
        let rows = rows(&[object("Service", columns, &["8080", ""])], &[]);
        assert_eq!(
            rows.render(false),
            "KIND     NAMESPACE  NAME  PORTS\nService  demo       api   8080\n"
        );
        assert_eq!(
            rows.render(true),
            "KIND     NAMESPACE  NAME  PORTS  INDEX  AUTHOR  SYNC    WARNINGS\nService  demo       api   8080   7      admin   synced  -\n"
        );
    }

    #[test]
    fn empty_cell_does_not_shift_columns() {
        let columns = &["virtual ip", "ports", "warnings"];
        let headless = object("Service", columns, &["", "80", ""]);
        assert_eq!(
            rows(&[headless], &[]).render(false),
            "KIND     NAMESPACE  NAME  VIRTUAL IP  PORTS\nService  demo       api   -           80\n"
        );
    }

    #[test]
    fn object_is_synced_once_all_proxies_ack_its_last_change() {
        let proxies = ["a/a", "a/b", "a/c", "a/d", "a/e"].map(|node| api::Proxy {
            node: node.to_owned(),
            clean_through: if node == "a/a" { 9 } else { 4 },
            ..Default::default()
        });
        assert_eq!(sync_status(4, &proxies), "synced");
        assert_eq!(sync_status(7, &proxies[..2]), "lagging: a/b");
        assert_eq!(
            sync_status(7, &proxies),
            "lagging: a/b, a/c, a/d and 1 more"
        );
        assert_eq!(sync_status(7, &[]), "synced");
    }
}
