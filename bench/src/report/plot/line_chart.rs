//! Draws lines over two axes, with a legend below them.

use maud::html;

use super::Style;
use super::axis::Axis;
use super::canvas::{Anchor, Canvas, Font, LINE, MARGIN, path, pixels};

/// The height of the area between the axes.
const HEIGHT: f64 = 190.0;
/// The length of a line's sample in the legend.
const KEY_WIDTH: f64 = 24.0;

/// A chart of lines. Its title names the vertical axis.
pub struct LineChart {
    /// The heading.
    pub title: String,
    /// The line below the heading.
    pub subtitle: String,
    /// The horizontal axis.
    pub x: Axis,
    /// The name of the horizontal axis.
    pub x_title: String,
    /// The vertical axis.
    pub y: Axis,
    /// The series, in the order of the legend.
    pub lines: Vec<Line>,
}

/// One series of points.
pub struct Line {
    /// The name in the legend.
    pub name: String,
    /// The colour of the line.
    pub style: Style,
    /// The connected parts. A part with one point is drawn as a marker.
    pub parts: Vec<Vec<(f64, f64)>>,
    /// The points that are drawn as hollow markers.
    pub hollow: Vec<(f64, f64)>,
}

impl LineChart {
    /// Returns the charts, one below the other, as SVG of this width.
    pub fn draw(charts: &[LineChart], width: f64) -> String {
        let mut canvas = Canvas::new(width);
        let labels = charts.iter().flat_map(|chart| chart.y.ticks());
        let labels_width = labels.map(|(_, label)| Font::Muted.width(label)).fold(0.0, f64::max);
        for (index, chart) in charts.iter().enumerate() {
            if index > 0 {
                canvas.y += LINE;
            }
            canvas.heading(&chart.title, &chart.subtitle);
            canvas.y += LINE;
            chart.draw_lines(&mut canvas, MARGIN + labels_width + 6.0);
            chart.draw_legend(&mut canvas);
        }
        canvas.finish()
    }

    fn draw_lines(&self, canvas: &mut Canvas, left: f64) {
        let (right, top, bottom) = (canvas.right() - MARGIN, canvas.y, canvas.y + HEIGHT);
        let x = |value: f64| left + self.x.share(value) * (right - left);
        let y = |value: f64| bottom - self.y.share(value) * HEIGHT;
        for (tick, label) in self.y.ticks() {
            canvas.rule(&[(left, y(*tick)), (right, y(*tick))], 0.15);
            canvas.text((left - 6.0, y(*tick)), Anchor::End, Font::Muted, label);
        }
        for (tick, _) in self.x.ticks() {
            canvas.rule(&[(x(*tick), top), (x(*tick), bottom)], 0.15);
        }
        canvas.y = bottom;
        self.x.draw_below(canvas, left, right - left);
        canvas.paragraph(left, Font::Muted, &self.x_title);
        let place = |point: &(f64, f64)| (x(point.0), y(point.1));
        for line in &self.lines {
            for part in &line.parts {
                match part[..] {
                    [] => {}
                    [point] => line.mark(canvas, place(&point), false),
                    _ => line.stroke(canvas, &part.iter().map(place).collect::<Vec<_>>()),
                }
            }
            line.hollow.iter().for_each(|point| line.mark(canvas, place(point), true));
        }
    }

    /// Puts as many names on a row as fit. A name that is wider than a row wraps.
    fn draw_legend(&self, canvas: &mut Canvas) {
        let mut left = MARGIN;
        canvas.y += 4.0;
        for line in self.lines.iter().filter(|line| line.points().next().is_some()) {
            let width = KEY_WIDTH + 6.0 + Font::Plain.width(&line.name);
            if left > MARGIN && left + width < canvas.right() {
                canvas.y -= LINE;
            } else {
                left = MARGIN;
            }
            let middle = canvas.y + LINE / 2.0;
            line.stroke(canvas, &[(left, middle), (left + KEY_WIDTH, middle)]);
            canvas.paragraph(left + KEY_WIDTH + 6.0, Font::Plain, &line.name);
            left += width + MARGIN;
        }
    }
}

impl Line {
    /// Returns a line without hollow markers.
    pub fn new(name: &str, style: Style, parts: Vec<Vec<(f64, f64)>>) -> Line {
        Line { name: name.to_owned(), style, parts, hollow: Vec::new() }
    }

    /// Returns the points of all parts.
    pub fn points(&self) -> impl Iterator<Item = (f64, f64)> {
        self.parts.iter().flatten().copied()
    }

    fn stroke(&self, canvas: &mut Canvas, points: &[(f64, f64)]) {
        canvas.add(html! {
            polyline points=(path(points)) fill="none" stroke=(self.style.colour()) stroke-width="2"
                stroke-linejoin="round" stroke-dasharray=[self.style.dashes()] {}
        });
    }

    fn mark(&self, canvas: &mut Canvas, (x, y): (f64, f64), is_hollow: bool) {
        let colour = self.style.colour();
        canvas.add(html! {
            circle.paper[is_hollow] cx=(pixels(x)) cy=(pixels(y)) r="3" stroke=(colour)
                stroke-width="1.5" fill=(if is_hollow { "#fff" } else { colour }) {}
        });
    }
}
