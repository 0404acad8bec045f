//! The plots of a report: `bars` compare single values, and `curves` show latency and throughput.

mod axis;
pub mod bars;
pub mod curves;
mod dashes;
mod draw;

use super::document::Document;
use super::rounds::distinct;
pub use draw::{Line, Style, panels};

/// A drawn plot. The page puts the legend below it, where it covers no data and can wrap.
pub struct Plot {
    pub title: String,
    /// Which data it shows, and how to read it.
    pub note: String,
    pub svg: String,
    pub legend: Vec<(String, Style)>,
}

/// The colours of the products, as positions in the palette.
const PRODUCTS: [&str; 3] = ["etcd", "Ringbolt", "kine"];

/// Returns the style of a server's line. Lines are told apart by their style alone, so a product's
/// further servers get styles that no product has.
pub fn server_style(document: &Document, server: &str) -> Style {
    style_among(&distinct(document.runs.iter().map(|run| run.server.as_str())), server)
}

/// Returns the style of a server's bar. A bar has a label, so all of one product share its colour.
pub fn bar_style(document: &Document, server: &str) -> Style {
    product_style(server).unwrap_or_else(|| server_style(document, server))
}

/// `compare` begins the name of a server with its product.
fn product_style(server: &str) -> Option<Style> {
    let product = server.split_once(", ")?.0;
    PRODUCTS.iter().position(|name| *name == product).map(Style)
}

fn style_among(servers: &[&str], server: &str) -> Style {
    let own = |name: &str| {
        let style = product_style(name)?;
        let first = servers.iter().find(|other| product_style(other) == Some(style))?;
        (*first == name).then_some(style)
    };
    own(server).unwrap_or_else(|| {
        let reserved = if servers.iter().any(|it| own(it).is_some()) { PRODUCTS.len() } else { 0 };
        let mut others = servers.iter().filter(|name| own(name).is_none());
        Style(reserved + others.position(|name| *name == server).unwrap_or(0))
    })
}

#[cfg(test)]
mod tests {
    use super::{product_style, style_among};

    #[test]
    fn a_product_has_one_colour_and_each_line_its_own() {
        let servers = ["Ringbolt, 1 member", "etcd, 1 member", "etcd, 3 members", "127.0.0.1:2379"];
        let bars = servers.map(|server| product_style(server).map(|style| style.0));
        assert_eq!(bars, [Some(1), Some(0), Some(0), None]);
        assert_eq!(servers.map(|server| style_among(&servers, server).0), [1, 0, 3, 4]);
        assert_eq!(["a:1", "b:1"].map(|server| style_among(&["a:1", "b:1"], server).0), [0, 1]);
    }
}
