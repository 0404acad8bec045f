//! Draws lines and bars as SVG. plotters escapes the markup in a text, but not control characters.

use std::error::Error;
use std::io;
use std::ops::Range;

use plotters::coord::Shift;
use plotters::prelude::{
    ChartBuilder, Circle, Color, DrawingArea, FontStyle, IntoDrawingArea, IntoFont, LineSeries,
    PathElement, RGBColor, Rectangle, SVGBackend, ShapeStyle, TextStyle, TriangleMarker, WHITE,
};
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::axis::Axis;
use super::dashes;
use crate::report::text;

/// The size of a plot of lines, of which two fit side by side on the page.
const LINES_SIZE: (u32, u32) = (560, 330);
/// The width of plots of lines that stand one below the other.
const PANEL_WIDTH: u32 = 900;
/// The room for the bars, without their labels and notes.
const BARS_WIDTH: u32 = 560;
/// The height of a bar with its gap.
const BAR_HEIGHT: u32 = 28;
const TITLE_HEIGHT: u32 = 30;
const AXIS_HEIGHT: u32 = 42;
/// The estimated width of a character. The fonts are the viewer's.
const CHARACTER_WIDTH: u32 = 7;
/// The label of a bar is shortened in the middle to this length.
const LABEL_CHARACTERS_MAX: usize = 64;
const INK: RGBColor = RGBColor(0x22, 0x22, 0x22);
const GRID: RGBColor = RGBColor(0xe2, 0xe2, 0xe2);
/// The palette of Okabe and Ito, which colour-blind readers can tell apart, without its yellow.
const PALETTE: [RGBColor; 6] = [
    RGBColor(0xd5, 0x5e, 0x00),
    RGBColor(0x00, 0x72, 0xb2),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xe6, 0x9f, 0x00),
    RGBColor(0x56, 0xb4, 0xe9),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), Box<dyn Error>>;

/// The look of a series, by its number. The second pass through the palette has dashed lines and
/// triangles.
#[derive(Clone, Copy, PartialEq)]
pub struct Style(pub usize);

/// One series of a plot of lines.
pub struct Line {
    pub name: String,
    pub style: Style,
    /// The connected parts. A part with one point is drawn as a marker.
    pub parts: Vec<Vec<(f64, f64)>>,
    /// The points that are drawn as hollow markers.
    pub hollow: Vec<(f64, f64)>,
}

/// One horizontal bar.
pub struct Bar {
    pub label: String,
    /// The start, end and style of each piece.
    pub pieces: Vec<(f64, f64, Style)>,
    /// The ends of the whisker.
    pub range: Option<(f64, f64)>,
    /// The value, in a column of its own: at the end of the whisker it would seem to label that.
    pub note: String,
}

impl Style {
    /// Returns the colour in the notation of CSS.
    pub fn css(self) -> String {
        let RGBColor(red, green, blue) = self.colour();
        format!("#{red:02x}{green:02x}{blue:02x}")
    }

    /// Returns true if lines are dashed and markers are triangles.
    pub fn is_dashed(self) -> bool {
        self.0 / PALETTE.len() % 2 == 1
    }

    fn colour(self) -> RGBColor {
        PALETTE[self.0 % PALETTE.len()]
    }
}

impl Line {
    /// Returns a line without hollow markers.
    pub fn new(name: &str, style: Style, parts: Vec<Vec<(f64, f64)>>) -> Line {
        Line { name: name.to_owned(), style, parts, hollow: Vec::new() }
    }
}

/// Draws lines. Each axis comes with its title.
pub fn lines(x: (Axis, &str), y: (Axis, &str), lines: &[Line]) -> io::Result<String> {
    svg(LINES_SIZE, |area| lines_on(area, x, y, lines))
}

/// Draws plots of lines one below the other, on linear axes. Each comes with the title of its own.
pub fn panels(x_title: &str, panels: &[(&str, Vec<Line>)]) -> io::Result<String> {
    let count = u32::try_from(panels.len()).map_err(io::Error::other)?;
    svg((PANEL_WIDTH, count * LINES_SIZE.1), |area| {
        for (area, (title, lines)) in area.split_evenly((panels.len(), 1)).iter().zip(panels) {
            let points = || lines.iter().flat_map(|line| &line.parts).flatten();
            let x = Axis::linear(points().map(|point| point.0), "");
            let y = Axis::linear(points().map(|point| point.1), "");
            lines_on(area, (x, x_title), (y, title), lines)?;
        }
        Ok(())
    })
}

fn lines_on(area: &Area, x: (Axis, &str), y: (Axis, &str), lines: &[Line]) -> Drawn {
    let mut chart = ChartBuilder::on(area)
        .margin(10)
        .margin_right(30)
        .x_label_area_size(AXIS_HEIGHT)
        .y_label_area_size(72)
        .build_cartesian_2d(x.0, y.0)?;
    let mut mesh = chart.configure_mesh();
    mesh.bold_line_style(GRID).label_style(font()).x_desc(text::printable(x.1));
    mesh.y_desc(text::printable(y.1)).draw()?;
    for line in lines {
        let (colour, is_dashed) = (line.style.colour(), line.style.is_dashed());
        let (stroke, fill) = (colour.stroke_width(2), colour.filled());
        for part in &line.parts {
            let points = part.iter().copied();
            match (&part[..], is_dashed) {
                (&[point], false) => chart.draw_series([Circle::new(point, 3, fill)]),
                (&[point], true) => chart.draw_series([TriangleMarker::new(point, 5, fill)]),
                (_, false) => chart.draw_series(LineSeries::new(points, stroke)),
                (_, true) => {
                    let pixels = points.map(|point| chart.backend_coord(&point));
                    dashed_on(&chart.plotting_area().strip_coord_spec(), pixels, stroke)?;
                    continue;
                }
            }?;
        }
        for style in [WHITE.filled(), stroke] {
            chart.draw_series(line.hollow.iter().map(|point| Circle::new(*point, 4, style)))?;
        }
    }
    Ok(())
}

/// Draws a dashed line through pixels of the whole picture. One outside `area` moves to its edge.
fn dashed_on(area: &Area, pixels: impl Iterator<Item = (i32, i32)>, stroke: ShapeStyle) -> Drawn {
    let (xs, ys) = area.get_pixel_range();
    let within = |at: i32, range: &Range<i32>| at.clamp(range.start, range.end) - range.start;
    let line: Vec<_> = pixels.map(|(x, y)| (within(x, &xs), within(y, &ys))).collect();
    for dash in dashes::cut(&line) {
        area.draw(&PathElement::new(dash, stroke))?;
    }
    Ok(())
}

/// Draws bars from top to bottom.
pub fn bars(title: Option<&str>, x: (Axis, &str), bars: &[Bar]) -> io::Result<String> {
    let labels: Vec<String> = bars.iter().map(|bar| shorten(&bar.label)).collect();
    let label_width = width(labels.iter());
    let note_width = width(bars.iter().map(|bar| &bar.note));
    let count = u32::try_from(bars.len()).map_err(io::Error::other)?.max(1);
    let top = if title.is_some() { TITLE_HEIGHT } else { 0 };
    let size = (label_width + BARS_WIDTH + note_width, top + count * BAR_HEIGHT + AXIS_HEIGHT + 20);
    svg(size, |area| {
        if let Some(title) = title {
            let heading = ("sans-serif", 18, FontStyle::Bold).into_font().color(&INK);
            area.draw_text(&text::printable(title), &heading, (2, 12))?;
        }
        let mut chart = ChartBuilder::on(area)
            .margin(10)
            .margin_top(top + 10)
            .margin_left(label_width)
            .margin_right(note_width)
            .x_label_area_size(AXIS_HEIGHT)
            .build_cartesian_2d(x.0, -f64::from(count)..0.0)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_y_mesh().disable_y_axis().bold_line_style(GRID).label_style(font());
        mesh.set_all_tick_mark_size(5).x_desc(text::printable(x.1)).draw()?;
        let Range { start: left, end: right } = chart.plotting_area().get_pixel_range().0;
        for (index, (bar, label)) in bars.iter().zip(&labels).enumerate() {
            let y = -0.5 - index as f64;
            chart.draw_series(bar.pieces.iter().map(|(start, end, style)| {
                Rectangle::new([(*start, y + 0.34), (*end, y - 0.34)], style.colour().filled())
            }))?;
            if let Some((low, high)) = bar.range {
                let cap = |x: f64| [(x, y + 0.17), (x, y - 0.17)];
                let whisker = [cap(low), [(low, y), (high, y)], cap(high)];
                chart.draw_series(whisker.map(|points| PathElement::new(points, INK)))?;
            }
            let (_, middle) = chart.backend_coord(&(0.0, y));
            let anchored = |side| font().pos(Pos::new(side, VPos::Center));
            area.draw_text(label, &anchored(HPos::Right), (left - 8, middle))?;
            let note = text::printable(&bar.note);
            area.draw_text(&note, &anchored(HPos::Left), (right + 8, middle))?;
        }
        Ok(())
    })
}

fn svg(size: (u32, u32), draw: impl FnOnce(&Area) -> Drawn) -> io::Result<String> {
    let mut out = String::new();
    let whole = |area: Area| -> Drawn {
        area.fill(&WHITE)?;
        draw(&area)?;
        Ok(area.present()?)
    };
    whole(SVGBackend::with_string(&mut out, size).into_drawing_area())
        .map_err(|error| io::Error::other(format!("cannot draw a plot: {error}")))?;
    Ok(out)
}

fn font() -> TextStyle<'static> {
    ("sans-serif", 15).into_font().color(&INK)
}

/// Returns the room that the longest text needs.
fn width<'a>(texts: impl Iterator<Item = &'a String>) -> u32 {
    let longest = texts.map(|text| text.chars().take(LABEL_CHARACTERS_MAX).map(|_| 1).sum()).max();
    longest.unwrap_or(0_u32) * CHARACTER_WIDTH + 24
}

fn shorten(label: &str) -> String {
    let mut characters: Vec<char> = text::printable(label).chars().collect();
    if characters.len() > LABEL_CHARACTERS_MAX {
        let half = LABEL_CHARACTERS_MAX / 2;
        characters.splice(half - 1..characters.len() - half, ['…']);
    }
    characters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::{Axis, Line, PALETTE, Style, lines};

    /// Returns the first point of each piece of a diagonal.
    fn starts(style: Style) -> Vec<String> {
        let axis = || (Axis::linear([10.0], ""), "");
        let line = Line::new("", style, vec![vec![(1.0, 1.0), (9.0, 9.0)]]);
        let svg = lines(axis(), axis(), &[line]).expect("draws");
        let pieces = svg.split(r#"stroke-width="2" points=""#).skip(1);
        pieces.filter_map(|piece| piece.split(' ').next().map(str::to_owned)).collect()
    }

    #[test]
    fn a_dashed_line_starts_where_a_solid_one_does() {
        let (solid, dashed) = (starts(Style(0)), starts(Style(PALETTE.len())));
        assert_eq!(solid, dashed[..1]);
        assert!(dashed.len() > 30, "{dashed:?}");
    }
}
