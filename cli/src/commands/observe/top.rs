//! `maille top`: a live table of requests by client, server and path. The proxies count every
//! request, so nothing is sampled.

mod screen;
mod table;

use std::io::IsTerminal;

use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint};

use super::tap::{TapSession, request};
use crate::args::traffic::TapSelection;
use table::{COLUMNS, Order, TopTable};

pub(in crate::commands) async fn run(
    args: &TapSelection,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let mut request = request(args);
    request.count = true;
    let mut session = TapSession::start(cluster, request, args.duration).await?;
    let mut table = TopTable::new();
    if std::io::stdout().is_terminal() && !printer.is_structured() {
        screen::show(&mut session, &mut table).await?;
    } else {
        while let Some(response) = session.next().await? {
            table.add(response);
        }
    }
    table
        .warnings()
        .for_each(|warning| eprint(&format!("warning: {warning}")));
    let sorted = table.sorted(Order::Count);
    printer.result(&sorted, || {
        let mut rows = Rows::new(COLUMNS);
        sorted.iter().for_each(|row| rows.push(row.cells()));
        rows
    })
}
