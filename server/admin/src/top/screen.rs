//! The live view.

use std::io;
use std::time::Duration;

use clap::ValueEnum;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table};
use ratatui::{DefaultTerminal, Frame};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::DEPTH_MAX;
use super::cluster::Cluster;
use super::report::{Cells, Figure, Report};

/// How long a new report may wait for a key press to end.
const KEY_WAIT: Duration = Duration::from_millis(100);

/// Shows reports until the user quits or a signal arrives.
///
/// # Errors
/// The terminal cannot be used.
pub fn run(runtime: &Runtime, mut cluster: Cluster, sort: Figure) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot use the terminal: {error}; give --count");
    let (depth, (sender, reports)) = (cluster.depth(), watch::channel(None));
    let _context = runtime.enter();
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
    let shown =
        ratatui::try_init().and_then(|mut terminal| show(&mut terminal, reports, &depth, sort));
    ratatui::try_restore().and(shown).map_err(failed)
}

fn show(
    terminal: &mut DefaultTerminal,
    mut reports: watch::Receiver<Option<Report>>,
    depth: &watch::Sender<u32>,
    mut sort: Figure,
) -> io::Result<()> {
    let mut is_outdated = true;
    while let Ok(is_new) = reports.has_changed() {
        if is_new || std::mem::take(&mut is_outdated) {
            terminal.draw(|frame| match &*reports.borrow_and_update() {
                Some(report) => draw(frame, report, sort, *depth.borrow()),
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
            KeyCode::Char('+') => depth.send_modify(|depth| *depth = (*depth + 1).min(DEPTH_MAX)),
            KeyCode::Char('-') => depth.send_modify(|depth| *depth = (*depth - 1).max(1)),
            _ => {}
        }
    }
    Ok(())
}

fn draw(frame: &mut Frame<'_>, report: &Report, sort: Figure, depth: u32) {
    let (members, notes) = (report.members(), report.notes());
    let lines = |count: usize| Constraint::Length(u16::try_from(count).unwrap_or(u16::MAX));
    let heights = [
        lines(1),
        lines(members.rows.len() + 1),
        lines(notes.len() + 1),
        Constraint::Fill(3),
        Constraint::Fill(2),
        lines(1),
    ];
    let [title, top, gap, upper, lower, keys] = Layout::vertical(heights).areas(frame.area());
    frame.render_widget(report.title().bold(), title);
    draw_table(frame, top, members, None);
    frame.render_widget(
        Paragraph::new(Vec::from_iter(notes.into_iter().map(Line::from))).red(),
        gap,
    );
    // The header, the rest and a blank line take three.
    let count = |area: Rect| usize::from(area.height.saturating_sub(3));
    draw_table(frame, upper, report.prefixes(sort, count(upper)), Some(sort));
    draw_table(frame, lower, report.clients(sort, count(lower)), Some(sort));
    frame.render_widget(
        format!("q quit   s sort by the next column   + - prefix depth ({depth})").dim(),
        keys,
    );
}

/// The first column takes the width that the others leave.
fn draw_table(frame: &mut Frame<'_>, area: Rect, cells: Cells, sort: Option<Figure>) {
    const NAME_WIDTH_MIN: u16 = 10;
    const FIGURE_WIDTH_MIN: usize = 10;
    const TEXT_WIDTH_MAX: usize = 32;
    let Cells { header, rows, text_columns } = cells;
    let width = |column: usize| {
        let least = if sort.is_some() && column >= text_columns {
            FIGURE_WIDTH_MIN
        } else {
            header[column].len()
        };
        let widest = rows.iter().map(|row| row[column].chars().count()).fold(least, usize::max);
        u16::try_from(widest.min(TEXT_WIDTH_MAX)).expect("a small width")
    };
    // A column that does not fit is left out, because a squeezed one would lose its first digits.
    let mut room = Some(area.width.saturating_sub(NAME_WIDTH_MIN));
    let fitting = (1..header.len()).map(width).take_while(|width| {
        room = room.and_then(|room| room.checked_sub(width + 1));
        room.is_some()
    });
    let widths = Vec::from_iter(
        [Constraint::Min(NAME_WIDTH_MIN)].into_iter().chain(fitting.map(Constraint::Length)),
    );
    let cell = |(column, text): (usize, String)| match column < text_columns {
        true => Line::from(text),
        false => Line::from(text).right_aligned(),
    };
    let title = |(column, text): (usize, &str)| {
        let is_sorted = sort.is_some_and(|sort| column == text_columns + sort as usize);
        cell((column, if is_sorted { format!("▾{text}") } else { text.to_owned() }))
    };
    let header = Row::new(header.iter().copied().enumerate().map(title)).reversed();
    let rows = rows.into_iter().map(|row| Row::new(row.into_iter().enumerate().map(cell)));
    frame.render_widget(Table::new(rows, widths).header(header), area);
}
