//! The demo's terminal UI: traffic between services, client identities and controller status.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout as Split};
use ratatui::style::{Modifier, Style};
use ratatui::text::Line as TextLine;
use ratatui::widgets::{Block, Paragraph, Row, Table};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::dashboard::Dashboard;
use crate::failure::Outcome;
use crate::printer::eprint;
use crate::terminal::{Screen, is_quit};

use super::app::tally::TallyReport;
use super::demo::Workload;
use super::mesh::DemoMesh;
use super::namespaces::{HUB, Namespaces};
use super::process::AppProcess;

/// Short enough to respond to keys, and long enough to use little CPU.
const FRAME_INTERVAL: Duration = Duration::from_millis(200);
/// Frames between two polls of the controllers.
const POLL_FRAMES: u32 = 5;
/// Frames between two summary lines, if stdout is not a terminal.
const SUMMARY_FRAMES: u32 = 25;

/// The traffic from one client to one service.
#[derive(Clone, Debug)]
struct Edge {
    from: &'static str,
    to: String,
    line: TallyReport,
}

#[derive(Clone, Debug)]
struct ControllerRow {
    name: String,
    text: [String; 4],
}

/// Shows the demo until `q`, Ctrl-C or the time limit.
pub(super) async fn show(mesh: &mut DemoMesh, limit: Option<Duration>) -> Outcome {
    let mut visitors = Vec::new();
    for set in mesh.sets {
        visitors.push(mesh.start_visitor(&set.web)?);
    }
    let dashboard = Dashboard::bind(0, mesh.controllers.cluster()).await?;
    let url = dashboard.url();
    hint(mesh);
    eprint(&format!("dashboard: {url}"));
    let mut terminal = std::io::stdout()
        .is_terminal()
        .then(Screen::open)
        .transpose()?;
    let deadline = limit.map(|limit| Instant::now() + limit);
    tokio::select! {
        result = event_loop(mesh, &visitors, terminal.as_mut(), deadline, &url) => result,
        result = dashboard.serve() => result,
    }
}

fn hint(mesh: &DemoMesh) {
    let sockets = mesh
        .controllers
        .sockets()
        .iter()
        .map(|socket| socket.display().to_string())
        .collect::<Vec<_>>()
        .join(",");
    eprint(&format!(
        "in another terminal: export MAILLE_SOCKET={sockets}"
    ));
    let curl = format!("curl -i http://{}/", mesh.context.layout.gateway());
    if mesh.context.layout.has_namespaces() {
        let hub = Namespaces::new(mesh.context.run.id()).name(HUB);
        eprint(&format!("call the gateway: ip netns exec {hub} {curl}"));
    } else {
        eprint(&format!("call the gateway: {curl}"));
    }
    eprint(
        "then try: maille stat -A; maille edges -A; maille tap -A; maille routes -n demo; maille status",
    );
}

async fn event_loop(
    mesh: &mut DemoMesh,
    visitors: &[AppProcess],
    mut terminal: Option<&mut Screen>,
    deadline: Option<Instant>,
    dashboard: &str,
) -> Outcome {
    let mut ticks = interval(FRAME_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut statuses = Vec::new();
    for count in 0u32.. {
        ticks.tick().await;
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            break;
        }
        if count.is_multiple_of(POLL_FRAMES) {
            statuses = poll_controllers(mesh).await;
        }
        let edges = edges(mesh, visitors);
        match terminal.as_mut() {
            Some(screen) => {
                screen.draw(|frame| draw(frame, &edges, &statuses, dashboard))?;
                if screen.next_key()?.is_some_and(is_quit) {
                    break;
                }
            }
            None if count.is_multiple_of(SUMMARY_FRAMES) => eprint(&summary(&edges, &statuses)),
            None => {}
        }
    }
    Ok(())
}

async fn poll_controllers(mesh: &DemoMesh) -> Vec<ControllerRow> {
    let views = mesh.controllers.statuses().await;
    let names = mesh.controllers.running().map(|member| member.name);
    names
        .zip(views)
        .map(|(name, view)| {
            let text = match view {
                Ok(view) => {
                    let role = if view.leader == name {
                        "leader"
                    } else {
                        "follower"
                    };
                    let index = view.state.map_or(0, |state| state.index);
                    [
                        role.to_string(),
                        format!("term {}", view.term),
                        format!("mesh index {index}"),
                        format!("streams: {}", view.streams),
                    ]
                }
                Err(status) => [
                    "unreachable".to_string(),
                    status.message().to_string(),
                    String::new(),
                    String::new(),
                ],
            };
            ControllerRow {
                name: name.to_string(),
                text,
            }
        })
        .collect()
}

fn edges(mesh: &DemoMesh, visitors: &[AppProcess]) -> Vec<Edge> {
    let frontends = mesh.sets.iter().zip(visitors);
    frontends
        .flat_map(|(set, visitors)| edges_of(mesh, &set.web, visitors))
        .collect()
}

/// Returns the edges into and out of a frontend.
fn edges_of(mesh: &DemoMesh, web: &Workload, visitors: &AppProcess) -> Vec<Edge> {
    let names = mesh
        .context
        .layout
        .listeners(web)
        .into_iter()
        .map(|(listen, target)| (listen, target.service))
        .collect::<BTreeMap<_, _>>();
    let name = |to: &str| {
        names.get(to).map_or_else(
            || to.split('.').next().unwrap_or(to).to_string(),
            |service| service.to_string(),
        )
    };
    let visits = visitors.last_output().lines.into_values().map(|line| Edge {
        from: "visitors",
        to: web.name.into(),
        line,
    });
    let backends = mesh
        .apps
        .get(web.name)
        .map(AppProcess::last_output)
        .unwrap_or_default();
    let backends = backends.lines.into_iter().map(|(to, line)| Edge {
        from: web.name,
        to: name(&to),
        line,
    });
    visits.chain(backends).collect()
}

fn cells(edge: &Edge) -> [String; 7] {
    let tally = &edge.line.tally;
    let success = if tally.sent == 0 {
        "-".into()
    } else {
        format!("{:.2} %", 100.0 * tally.ok as f64 / tally.sent as f64)
    };
    let millis = |micros: u64| format!("{:.1} ms", micros as f64 / 1000.0);
    let servers = tally.servers.iter().map(|(name, count)| {
        format!(
            "{name} {:.0} %",
            100.0 * *count as f64 / tally.ok.max(1) as f64
        )
    });
    let identities = tally
        .identities
        .keys()
        .map(|identity| identity.rsplit("/ns/").next().unwrap_or(identity))
        .collect::<Vec<_>>()
        .join(", ");
    [
        format!("{} → {}", edge.from, edge.to),
        format!("{}/s", edge.line.recent.count),
        success,
        millis(edge.line.recent.p50),
        millis(edge.line.recent.p99),
        servers.collect::<Vec<_>>().join(", "),
        identities,
    ]
}

fn draw(frame: &mut Frame<'_>, edges: &[Edge], statuses: &[ControllerRow], dashboard: &str) {
    let heading = Style::new().add_modifier(Modifier::BOLD);
    let areas = Split::vertical([
        Constraint::Length(edges.len() as u16 + 3),
        Constraint::Length(statuses.len() as u16 + 2),
        Constraint::Min(1),
    ])
    .split(frame.area());
    let widths = [18, 8, 10, 10, 10, 26, 30].map(Constraint::Length);
    let header = Row::new([
        "client → server",
        "rate",
        "success",
        "p50",
        "p99",
        "endpoints",
        "client identity",
    ])
    .style(heading);
    let calls = Table::new(edges.iter().map(|edge| Row::new(cells(edge))), widths).header(header);
    frame.render_widget(
        calls.block(Block::bordered().title(" Maille: requests, as measured by the applications ")),
        areas[0],
    );
    let rows = statuses.iter().map(|row| {
        let style = if row.text[0] == "leader" {
            heading
        } else {
            Style::new()
        };
        Row::new(std::iter::once(&row.name).chain(&row.text).cloned()).style(style)
    });
    let controllers = Table::new(rows, [6, 12, 12, 20, 14].map(Constraint::Length));
    frame.render_widget(
        controllers.block(Block::bordered().title(" controllers ")),
        areas[1],
    );
    frame.render_widget(
        Paragraph::new(vec![
            TextLine::from(format!("Dashboard: {dashboard}")),
            TextLine::from("Press q or Ctrl-C to stop the demo and remove everything it created"),
        ]),
        areas[2],
    );
}

/// Formats a one-line summary, for when stdout is not a terminal.
fn summary(edges: &[Edge], statuses: &[ControllerRow]) -> String {
    let calls = edges.iter().map(|edge| {
        let [label, rate, success, p50, p99, ..] = cells(edge);
        format!("{label}: {rate}, {success}, p50 {p50}, p99 {p99}")
    });
    let leader = match statuses.iter().find(|row| row.text[0] == "leader") {
        Some(row) => [format!("leader {}", row.name), row.text[2].clone()],
        None => ["no leader".to_owned(), String::new()],
    };
    calls.chain(leader).collect::<Vec<_>>().join(" | ")
}
