//! Draws groups of horizontal bars. A bar starts at zero, and its length is in proportion to its
//! value.

use maud::html;

use super::Style;
use super::axis::Axis;
use super::canvas::{Anchor, Canvas, Font, LINE, MARGIN, pixels};
use crate::report::rounds::Spread;

/// If the columns of text leave less room than this, each bar goes below its text.
const BARS_WIDTH_MIN: f64 = 330.0;
const BAR_HEIGHT: f64 = 14.0;
/// The space between two columns, and between two groups.
const GAP: f64 = 12.0;
/// A shorter whisker would only hide the end of its bar.
const WHISKER_WIDTH_MIN: f64 = 4.0;

/// A chart of groups, from top to bottom.
pub struct BarChart {
    pub title: String,
    pub subtitle: String,
    pub groups: Vec<Group>,
    /// The unit of the axis that all groups share. Without it, each group has its own scale.
    pub axis_unit: Option<String>,
}

/// The bars that are compared with each other.
pub struct Group {
    pub label: String,
    pub bars: Vec<Bar>,
}

/// One bar, with the texts beside it.
pub struct Bar {
    pub name: String,
    pub style: Style,
    /// The bar ends at the median, and a whisker shows the range.
    pub value: Option<Spread>,
    /// The value as text, or why there is none.
    pub value_text: String,
    /// The comparison with the baseline, in words.
    pub ratio: Option<(Font, String)>,
}

/// The horizontal positions that all bars of a chart share.
struct Columns {
    /// The end of the values. `None` if the texts are above the bars.
    values_end: Option<f64>,
    zero: f64,
    bars_width: f64,
}

impl BarChart {
    /// Returns the chart as SVG of this width.
    pub fn draw(&self, width: f64) -> String {
        let bars: Vec<&Bar> = self.groups.iter().flat_map(|group| &group.bars).collect();
        let mut canvas = Canvas::new(width);
        canvas.heading(&self.title, &self.subtitle);
        let columns = Columns::new(&bars, canvas.right());
        let ends = bars.iter().filter_map(|bar| bar.end());
        let shared = self.axis_unit.as_ref().map(|unit| Axis::linear(ends, unit));
        for group in &self.groups {
            canvas.y += GAP;
            canvas.paragraph(MARGIN, Font::Bold, &group.label);
            let own = Axis::up_to(group.bars.iter().filter_map(Bar::end));
            for (index, bar) in group.bars.iter().enumerate() {
                // A gap sets a baseline and the bars that are compared with it apart.
                if index > 0 && bar.ratio.is_none() && group.bars[index - 1].ratio.is_some() {
                    canvas.y += GAP / 2.0;
                }
                bar.write_texts(&mut canvas, &columns);
                bar.draw(&mut canvas, &columns, shared.as_ref().unwrap_or(&own));
            }
        }
        match shared {
            _ if bars.is_empty() => {}
            Some(axis) => axis.draw_below(&mut canvas, columns.zero, columns.bars_width),
            None => {
                canvas.y += GAP;
                canvas.paragraph(MARGIN, Font::Muted, "Each group has its own scale, from zero.");
            }
        }
        canvas.finish()
    }
}

impl Columns {
    fn new(bars: &[&Bar], right: f64) -> Columns {
        let widest = |width: fn(&Bar) -> f64| bars.iter().map(|bar| width(bar)).fold(0.0, f64::max);
        let names = widest(|bar| Font::Plain.width(&bar.name));
        let values_end = MARGIN + names + GAP + widest(|bar| Font::Plain.width(&bar.value_text));
        let zero = values_end + GAP;
        match right - widest(Bar::ratio_width) - GAP - zero {
            bars_width @ BARS_WIDTH_MIN.. => {
                Columns { values_end: Some(values_end), zero, bars_width }
            }
            _ => Columns { values_end: None, zero: MARGIN, bars_width: right - MARGIN },
        }
    }
}

impl Bar {
    fn end(&self) -> Option<f64> {
        self.value.map(|value| value.highest)
    }

    fn ratio_width(&self) -> f64 {
        self.ratio.as_ref().map_or(0.0, |(font, text)| font.width(text))
    }

    fn write_texts(&self, canvas: &mut Canvas, columns: &Columns) {
        let (middle, label) =
            (canvas.y + LINE / 2.0, format!("{}: {}", self.name, self.value_text));
        if let Some(end) = columns.values_end {
            canvas.text((MARGIN, middle), Anchor::Start, Font::Plain, &self.name);
            canvas.text((end, middle), Anchor::End, Font::Plain, &self.value_text);
        } else {
            canvas.paragraph(MARGIN, Font::Plain, &label);
        }
        let Some((font, ratio)) = &self.ratio else { return };
        let room = canvas.right() - MARGIN - Font::Plain.width(&label) - GAP;
        if self.ratio_width() <= room {
            canvas.text((canvas.right(), middle), Anchor::End, *font, ratio);
        } else {
            canvas.paragraph(MARGIN, *font, ratio);
        }
    }

    fn draw(&self, canvas: &mut Canvas, columns: &Columns, axis: &Axis) {
        let x = |value: f64| columns.zero + axis.share(value) * columns.bars_width;
        let (top, middle) = (canvas.y, canvas.y + LINE / 2.0);
        canvas.y += LINE;
        let Some(value) = self.value else { return };
        for (tick, _) in axis.ticks() {
            canvas.rule(&[(x(*tick), top), (x(*tick), top + LINE)], 0.15);
        }
        canvas.add(html! {
            rect.bar x=(pixels(columns.zero)) y=(pixels(middle - BAR_HEIGHT / 2.0))
                width=(pixels(x(value.median) - columns.zero)) height=(BAR_HEIGHT)
                fill=(self.style.colour()) {}
        });
        let (low, high) = (x(value.lowest), x(value.highest));
        if high - low >= WHISKER_WIDTH_MIN {
            let cap = |x: f64| [(x, middle), (x, middle - 3.0), (x, middle + 3.0), (x, middle)];
            canvas.rule(&[cap(low), cap(high)].concat(), 0.9);
        }
    }
}
