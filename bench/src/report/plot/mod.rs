//! The plots of a report, as SVG.
//!
//! `bars` and `curves` choose what a report's charts show. `bar_chart` and `line_chart` draw them
//! on a `canvas`, along an `axis`.

mod axis;
mod bar_chart;
pub mod bars;
mod canvas;
pub mod curves;
mod line_chart;
#[cfg(test)]
mod tests;

use std::path::Path;

use ringbolt_connect::text::shell_word;

use super::document::Document;
use super::rounds::distinct;
use super::text::printable;
pub use axis::Axis;
pub use bar_chart::BarChart;
pub use line_chart::{Line, LineChart};

/// The width of a plot that stands alone, in pixels.
pub const WIDTH: f64 = 820.0;

/// The palette of Okabe and Ito, which colour-blind readers can tell apart, without its yellow.
const PALETTE: [&str; 6] = ["#d55e00", "#0072b2", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];
/// The products that have the first colours of the palette.
const PRODUCTS: [&str; 3] = ["etcd", "Ringbolt", "kine"];
/// The formats that a user may expect from the name of a file.
const OTHER_FORMATS: [&str; 6] = ["png", "jpg", "jpeg", "gif", "webp", "pdf"];

/// The look of a server or a line, by its number. Beyond the palette, lines are dashed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Style(pub usize);

impl Style {
    /// A grey, dashed line that is no measurement.
    const GUIDE: Style = Style(usize::MAX);

    /// Returns the style that a server has in every plot of a report.
    fn of_server(document: &Document, server: &str) -> Style {
        Style::among(&distinct(document.runs.iter().map(|run| run.server.as_str())), server)
    }

    /// The first server of a product has the product's colour. The others take the free colours.
    fn among(servers: &[&str], server: &str) -> Style {
        let owners = PRODUCTS.map(|product| {
            let is_product = |name: &&str| {
                name.split(", ").next().is_some_and(|first| first.eq_ignore_ascii_case(product))
            };
            servers.iter().copied().find(is_product)
        });
        if let Some(own) = owners.iter().position(|owner| *owner == Some(server)) {
            return Style(own);
        }
        let others = servers.iter().filter(|name| !owners.contains(&Some(name)));
        let free = (0..).filter(|index| owners.get(*index).is_none_or(Option::is_none));
        Style(others.zip(free).find(|(name, _)| **name == server).map_or(0, |(_, index)| index))
    }

    fn colour(self) -> &'static str {
        if self == Style::GUIDE { "#888" } else { PALETTE[self.0 % PALETTE.len()] }
    }

    fn dashes(self) -> Option<&'static str> {
        let kind = if self == Style::GUIDE { 1 } else { self.0 / PALETTE.len() % 3 };
        [None, Some("6 4"), Some("2 3")][kind]
    }
}

/// Warns if the name of a plot's file promises another format than SVG.
pub fn warn_unless_svg(path: &Path) {
    if let Some(warning) = format_warning(path) {
        eprintln!("{warning}");
    }
}

fn format_warning(path: &Path) -> Option<String> {
    let extension = path.extension()?;
    OTHER_FORMATS.iter().find(|format| extension.eq_ignore_ascii_case(format))?;
    let [given, svg, png] = [path, &path.with_extension("svg"), &path.with_extension("png")]
        .map(|path| printable(&shell_word(&path.to_string_lossy())));
    let cause = format!(
        "warning: --plot always writes SVG, so {given} is an SVG file. For a PNG, use --plot {svg} \
         and then run:"
    );
    Some(format!("{}    rsvg-convert -o {png} {svg}", super::text::wrap(&cause, "    ")))
}
