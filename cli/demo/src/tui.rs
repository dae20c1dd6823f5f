//! The demo's terminal UI: traffic between services, client identities and controller status.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::eprint;
use cli_core::util::terminal::{Screen, is_quit};
use cli_dashboard::Dashboard;
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout as Split};
use ratatui::style::{Modifier, Style};
use ratatui::text::Line as TextLine;
use ratatui::widgets::{Block, Paragraph, Row, Table, Wrap};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::app::tally::TallyReport;
use super::demo::{self, Workload};
use super::mesh::DemoMesh;
use super::namespaces::{HUB, Namespaces};
use super::process::AppProcess;

/// Short enough to respond to keys, and long enough to use little CPU.
const FRAME_INTERVAL: Duration = Duration::from_millis(200);
/// Frames between two polls of the controllers.
const POLL_FRAMES: u32 = 5;
/// Frames between two summary lines, if stdout is not a terminal.
const SUMMARY_FRAMES: u32 = 25;
const COLUMN_GAP: usize = 2;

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

/// The instructions below the tables.
#[derive(Clone, Debug)]
struct Help {
    url: String,
    commands: Vec<String>,
    /// Whether the user has started the failure.
    has_outage: bool,
}

/// Shows the demo until `q`, Ctrl-C or the time limit.
pub(super) async fn show(mesh: &mut DemoMesh, limit: Option<Duration>) -> Outcome {
    let mut visitors = Vec::new();
    for set in mesh.sets {
        visitors.push(mesh.start_visitor(&set.web)?);
    }
    let dashboard = Dashboard::bind(0, mesh.controllers.cluster()).await?;
    let url = dashboard.url();
    let commands = commands(mesh)?;
    eprint(&format!(
        "in another terminal: export MAILLE_SOCKET={}",
        sockets(mesh)
    ));
    eprint(&format!("then try: {}", commands[1..].join("; ")));
    eprint(&format!("dashboard: {url}"));
    let help = Help {
        url,
        commands,
        has_outage: false,
    };
    let mut terminal = std::io::stdout()
        .is_terminal()
        .then(Screen::open)
        .transpose()?;
    let deadline = limit.map(|limit| Instant::now() + limit);
    tokio::select! {
        result = event_loop(mesh, &visitors, terminal.as_mut(), deadline, help) => result,
        result = dashboard.serve() => result,
    }
}

fn sockets(mesh: &DemoMesh) -> String {
    let sockets = mesh.controllers.sockets();
    let paths = sockets.iter().map(|socket| socket.display().to_string());
    paths.collect::<Vec<_>>().join(",")
}

/// Returns the commands to try. The first reads a file that this writes, because the variables
/// would not fit on a line.
fn commands(mesh: &DemoMesh) -> Outcome<Vec<String>> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let directory = program.parent().unwrap_or(&program).display().to_string();
    let script = format!(
        "export MAILLE_SOCKET={} PATH={}:\"$PATH\"\n",
        quote(&sockets(mesh)),
        quote(&directory)
    );
    let path = mesh.context.run.path().join("env");
    std::fs::write(&path, script).context("cannot write the demo's environment file")?;
    let mut curl = format!("curl -i http://{}/", mesh.context.layout.gateway());
    if mesh.context.layout.has_namespaces() {
        curl = format!(
            "ip netns exec {} {curl}",
            Namespaces::new(mesh.context.run.id()).name(HUB)
        );
    }
    Ok(vec![
        format!(". {}", quote(&path.display().to_string())),
        "maille stat -n demo; maille edges -n demo; maille tap -n demo".to_owned(),
        curl,
    ])
}

/// Quotes a word for a POSIX shell.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

async fn event_loop(
    mesh: &mut DemoMesh,
    visitors: &[AppProcess],
    mut terminal: Option<&mut Screen>,
    deadline: Option<Instant>,
    mut help: Help,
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
                screen.draw(|frame| draw(frame, &edges, &statuses, &help))?;
                match screen.next_key()? {
                    Some(key) if is_quit(key) => break,
                    Some(key) if key.code == KeyCode::Char('f') => {
                        if help.has_outage {
                            mesh.delete(demo::outage()).await?;
                        } else {
                            mesh.apply(&[demo::outage()]).await?;
                        }
                        help.has_outage = !help.has_outage;
                    }
                    _ => {}
                }
            }
            None if count.is_multiple_of(SUMMARY_FRAMES) => eprint(&summary(&edges, &statuses)),
            None => {}
        }
    }
    Ok(())
}

async fn poll_controllers(mesh: &DemoMesh) -> Vec<ControllerRow> {
    let views = mesh.controllers.brief_statuses().await;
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

fn draw(frame: &mut Frame<'_>, edges: &[Edge], statuses: &[ControllerRow], help: &Help) {
    let heading = Style::new().add_modifier(Modifier::BOLD);
    let areas = Split::vertical([
        Constraint::Length(edges.len() as u16 + 3),
        Constraint::Length(statuses.len() as u16 + 2),
        Constraint::Min(1),
    ])
    .split(frame.area());
    let header = [
        "client → server",
        "rate",
        "success",
        "p50",
        "p99",
        "endpoints",
        "client identity",
    ];
    let rows: Vec<_> = edges.iter().map(cells).collect();
    let (mut widths, mut free) = (
        Vec::new(),
        usize::from(frame.area().width).saturating_sub(1),
    );
    // A column that does not fit is left out, instead of being cut.
    for (index, title) in header.into_iter().enumerate() {
        let cells = rows.iter().map(|row| &*row[index]).chain([title]);
        let width = cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        let Some(rest) = free.checked_sub(width + COLUMN_GAP) else {
            break;
        };
        widths.push(Constraint::Length(width as u16));
        free = rest;
    }
    let calls = Table::new(rows.into_iter().map(Row::new), widths)
        .column_spacing(COLUMN_GAP as u16)
        .header(Row::new(header).style(heading));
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
    let keys = if help.has_outage {
        "f  stop the failure (find its cause in the dashboard)    q  quit and clean up"
    } else {
        "f  start a failure to investigate    q  quit and clean up"
    };
    let mut lines = vec![
        TextLine::styled(keys, heading),
        TextLine::from("Dashboard:"),
        TextLine::from(format!("  {}", help.url)),
        TextLine::from("In another terminal:"),
    ];
    lines.extend(
        help.commands
            .iter()
            .map(|command| TextLine::from(format!("  {command}"))),
    );
    frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), areas[2]);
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
