//! The live view.

use std::io;
use std::time::Duration;

use clap::ValueEnum;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table};
use ratatui::{DefaultTerminal, Frame};
use ringbolt_health::{State, text};
use ringbolt_proto::ringboltpb::TopRequest;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::DEPTH_MAX;
use super::cluster::Cluster;
use super::report::{Cells, Figure, Report};

/// How long the view waits for a key press before it checks for a new report.
const KEY_WAIT: Duration = Duration::from_millis(100);
/// On a wider screen, figures get `FIGURE_WIDTH_MIN`, so that the columns stay in place.
const NARROW_WIDTH_MAX: usize = 100;
const FIGURE_WIDTH_MIN: usize = 10;
const TEXT_WIDTH_MAX: usize = 32;
/// The lines that are reserved for the tables of prefixes and clients. A long verdict is cut to
/// leave them.
const LOAD_LINES_MIN: usize = 7;
const VERDICT_LINES_MIN: usize = 3;
const VERDICT_IS_CUT: &str = "… `ringbolt-admin status` prints the rest.";
/// The members' columns that are left out last.
const ESSENTIAL_HEADERS: [&str; 2] = ["STATE", "FULLNESS"];

/// Shows reports until the user quits or a signal arrives. Call it inside the runtime.
///
/// # Errors
/// The terminal cannot be used.
pub fn run(
    runtime: &Runtime,
    mut cluster: Cluster,
    prefix_depth: u32,
    sort: Figure,
) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot use the terminal: {error}; give --count");
    let (depth, (sender, reports)) = (cluster.depth(), watch::channel(None));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    runtime.spawn(async move {
        loop {
            tokio::select! {
                report = cluster.next_report() => sender.send_modify(|shown| *shown = Some(report)),
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
            }
        }
    });
    let shown = ratatui::try_init()
        .and_then(|mut terminal| show(&mut terminal, reports, &depth, prefix_depth, sort));
    ratatui::try_restore().and(shown).map_err(failed)
}

fn show(
    terminal: &mut DefaultTerminal,
    mut reports: watch::Receiver<Option<Report>>,
    depth: &watch::Sender<u32>,
    mut prefix_depth: u32,
    mut sort: Figure,
) -> io::Result<()> {
    let mut is_outdated = true;
    while let Ok(is_new) = reports.has_changed() {
        if is_new || std::mem::take(&mut is_outdated) {
            terminal.draw(|frame| match &*reports.borrow_and_update() {
                Some(report) => draw(frame, report, sort, prefix_depth),
                None => frame.render_widget("Counting…", frame.area()),
            })?;
        }
        if !event::poll(KEY_WAIT)? {
            continue;
        }
        is_outdated = true;
        let Event::Key(key) = event::read()? else { continue };
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => break,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => break,
            KeyCode::Char('s') => {
                let figures = Figure::value_variants();
                sort = figures[(sort as usize + 1) % figures.len()];
            }
            KeyCode::Char('k') if *depth.borrow() != TopRequest::WHOLE_KEYS => {
                depth.send_replace(TopRequest::WHOLE_KEYS);
            }
            KeyCode::Char(key @ ('k' | '+' | '-')) => {
                let step = i32::from(key == '+') - i32::from(key == '-');
                prefix_depth = prefix_depth.saturating_add_signed(step).clamp(1, DEPTH_MAX);
                depth.send_replace(prefix_depth);
            }
            _ => {}
        }
    }
    Ok(())
}

fn draw(frame: &mut Frame<'_>, report: &Report, sort: Figure, depth: u32) {
    let (members, latencies, notes) = (report.members(), report.latencies(), report.notes());
    // The title, the two headers, the line after the notes and the keys take five lines.
    let taken = members.rows.len() + latencies.rows.len() + notes.len() + 5 + LOAD_LINES_MIN;
    let room = usize::from(frame.area().height).saturating_sub(taken).max(VERDICT_LINES_MIN);
    let verdict = text::verdict_within(&report.verdict, frame.area().width.into());
    let mut verdict = Vec::from_iter(verdict.lines().map(Line::from));
    if verdict.len() > room {
        verdict.splice(room - 1.., [VERDICT_IS_CUT.into()]);
    }
    let heights = [
        length(1),
        length(verdict.len()),
        length(members.rows.len() + 1),
        length(latencies.rows.len() + 1),
        length(notes.len() + 1),
        Constraint::Fill(3),
        Constraint::Fill(2),
        length(1),
    ];
    let [title, head, top, below, gap, upper, lower, keys] =
        Layout::vertical(heights).areas(frame.area());
    frame.render_widget(report.title().bold(), title);
    let color = match report.verdict.state {
        State::Healthy => Color::Green,
        State::Degraded => Color::Yellow,
        State::NoQuorum | State::Unknown => Color::Red,
    };
    frame.render_widget(Paragraph::new(verdict).fg(color), head);
    draw_table(frame, top, members, None);
    draw_table(frame, below, latencies, None);
    frame.render_widget(
        Paragraph::new(Vec::from_iter(notes.into_iter().map(Line::from))).red(),
        gap,
    );
    // The header, the row that sums up the rest, and a blank line take three lines.
    let count = |area: Rect| usize::from(area.height.saturating_sub(3));
    draw_table(frame, upper, report.prefixes(sort, count(upper)), Some(sort));
    draw_table(frame, lower, report.clients(sort, count(lower)), Some(sort));
    frame.render_widget(
        format!("q quit   s sort by the next column   + - prefix depth ({depth})   k keys").dim(),
        keys,
    );
}

/// The first column takes the width that the others leave.
fn draw_table(frame: &mut Frame<'_>, area: Rect, cells: Cells, sort: Option<Figure>) {
    let columns = fit_columns(&cells, sort, area.width.into());
    let Cells { header, rows, text_columns } = cells;
    let cell = |(column, text): (usize, String)| match column < text_columns {
        true => Line::from(text),
        false => Line::from(text).right_aligned(),
    };
    let title = |(column, text): (usize, &str)| {
        let is_sorted = sort.is_some_and(|sort| column == text_columns + sort as usize);
        cell((column, if is_sorted { format!("▾{text}") } else { text.to_owned() }))
    };
    let header = Row::new(columns.iter().map(|&(at, _)| title((at, header[at])))).reversed();
    let row = |row: &Vec<String>| {
        Row::new(columns.iter().map(|&(at, width)| cell((at, shortened(&row[at], width)))))
    };
    let widths = columns.iter().map(|&(_, width)| length(width));
    frame.render_widget(Table::new(rows.iter().map(row), widths).header(header), area);
}

/// The index and width of each column that is shown. Names may take half of the `room`. To give
/// it to them, columns are left out, because a squeezed one would lose digits.
fn fit_columns(cells: &Cells, sort: Option<Figure>, room: usize) -> Vec<(usize, usize)> {
    let Cells { header, rows, text_columns } = cells;
    let widest = |at: usize| {
        let is_figure = sort.is_some() && at >= *text_columns;
        // The header of a numeric column needs room for the sort indicator.
        let least = header[at].len() + usize::from(is_figure);
        let least = if is_figure && room > NARROW_WIDTH_MAX { FIGURE_WIDTH_MIN } else { least };
        rows.iter().map(|row| Line::from(&*row[at]).width()).fold(least, usize::max)
    };
    let is_essential = |at: usize| match sort {
        Some(sort) => at == text_columns + sort as usize,
        None => ESSENTIAL_HEADERS.contains(&header[at]),
    };
    let left = |columns: &[(usize, usize)]| {
        room.saturating_sub(columns.iter().map(|(_, width)| width + 1).sum())
    };
    let others = (1..header.len()).map(|at| (at, widest(at).min(TEXT_WIDTH_MAX)));
    let mut columns = Vec::from_iter(others);
    while left(&columns) < widest(0).min(room / 2) {
        columns.remove(columns.iter().rposition(|(at, _)| !is_essential(*at)).unwrap_or(0));
    }
    columns.insert(0, (0, left(&columns)));
    columns
}

/// Leaves out the start of a text that is too wide, because prefixes differ at their ends.
fn shortened(text: &str, width: usize) -> String {
    if Line::from(text).width() <= width {
        return text.to_owned();
    }
    let ends = text.char_indices().rev().map(|(at, _)| &text[at..]);
    let end = ends.take_while(|end| Line::from(*end).width() < width).last();
    format!("…{}", end.unwrap_or_default())
}

fn length(count: usize) -> Constraint {
    Constraint::Length(u16::try_from(count).unwrap_or(u16::MAX))
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ringbolt_health::{Member, View};
    use ringbolt_proto::ringboltpb::{Load, TopResponse};

    use super::*;

    #[test]
    fn a_narrow_screen_keeps_the_namespaces_the_sorted_figure_and_the_fullness() {
        let names = ["/registry/configmaps/team-a/".into(), "/設定".repeat(40) + "/team-b/"];
        let load = |name: String| Load { name: name.into(), time_ns: 5, ..Load::default() };
        let activity = Ok(TopResponse {
            elapsed_ns: 2,
            prefixes: names.map(load).into(),
            fullest_resource: "memory".into(),
            fullness_millionths: 900_000,
            ..TopResponse::default()
        });
        let member = Member { id: 1, name: "control-plane-node-1".into(), ..Member::default() };
        let view = View { members: vec![member], ..View::default() };
        let report = Report::new(view, [(1, activity)].into(), Duration::from_secs(1));
        for width in [0, 1, 9, 30, 40, 60, 80, 200] {
            let mut terminal = Terminal::new(TestBackend::new(width, 24)).expect("no I/O");
            let frame = terminal.draw(|it| draw(it, &report, Figure::Time, 3)).expect("no I/O");
            let screen = String::from_iter(frame.buffer.content.iter().map(|it| it.symbol()));
            for text in ["/team-a/", "/team-b/", "2500.0 ms", "node-1", "memory 90 %"] {
                assert!(width < 30 || screen.contains(text), "{text} in {width}: {screen}");
            }
            assert_eq!(screen.contains("/registry/configmaps/team-a/"), width >= 60, "{width}");
        }
    }

    #[test]
    fn a_long_verdict_is_wrapped_and_is_cut_only_for_lack_of_rows() {
        let mut report = Report::new(View::default(), [].into(), Duration::from_secs(1));
        report.verdict.summary = "word ".repeat(100) + "end";
        for (height, is_cut) in [(24, false), (16, true)] {
            let mut terminal = Terminal::new(TestBackend::new(80, height)).expect("no I/O");
            let frame = terminal.draw(|it| draw(it, &report, Figure::Time, 3)).expect("no I/O");
            let screen = String::from_iter(frame.buffer.content.iter().map(|it| it.symbol()));
            assert_eq!(screen.matches("word").count() == 100, !is_cut, "{screen}");
            assert_eq!(screen.contains(VERDICT_IS_CUT), is_cut, "{screen}");
        }
    }
}
