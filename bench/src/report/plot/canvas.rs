//! An SVG picture that is filled from top to bottom, and the text in it.

use maud::{Html, html};

use crate::report::text::printable;

/// The empty border of a picture, in pixels.
pub const MARGIN: f64 = 12.0;
/// The height of a line of text.
pub const LINE: f64 = 19.0;

/// The light colours are attributes, so that a converter without CSS draws them too. A picture has
/// its own background, because the theme of the page around it can differ from the browser's.
const DARK_THEME: &str = "@media (prefers-color-scheme: dark) { .plot { color: #e6edf3 } \
    .plot .paper { fill: #0d1117 } .plot .win { fill: #3fb950 } .plot .loss { fill: #ff7b72 } }";

/// The look of a text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Font {
    Title,
    Bold,
    Plain,
    Muted,
    Win,
    Loss,
}

/// The point of a text that its position refers to.
#[derive(Clone, Copy)]
pub enum Anchor {
    Start,
    Middle,
    End,
}

/// A picture of a fixed width, which grows downwards.
pub struct Canvas {
    width: f64,
    /// The top of the room that is still empty.
    pub y: f64,
    elements: String,
}

impl Font {
    /// Estimates the width of a text. The font is the viewer's, so the estimate is for a wide one.
    pub fn width(self, text: &str) -> f64 {
        let ems = |character: char| match character {
            ' ' | '.' | ',' | ':' | ';' | '\'' | 'i' | 'j' | 'l' => 0.33,
            '(' | ')' | '-' | '/' | 'f' | 'r' | 't' => 0.41,
            'm' | 'w' | 'M' | 'W' | '%' | '@' => 1.0,
            'a'..='z' | '0'..='9' | 'µ' => 0.64,
            ' '..='~' => 0.8,
            _ => 1.0,
        };
        let weight = if self.is_bold() { 1.13 } else { 1.0 };
        printable(text).chars().map(ems).sum::<f64>() * self.size() * weight
    }

    fn size(self) -> f64 {
        if self == Font::Title { 16.0 } else { 13.0 }
    }

    fn is_bold(self) -> bool {
        !matches!(self, Font::Plain | Font::Muted)
    }

    /// Breaks a text into lines at its spaces, and inside a word that is wider than a line.
    fn wrap(self, text: &str, width: f64) -> Vec<String> {
        let (mut lines, mut line) = (Vec::new(), String::new());
        for character in text.chars() {
            line.push(character);
            if self.width(line.trim_end()) > width {
                let last = line.len() - character.len_utf8();
                let rest = line.split_off(line.rfind(' ').map_or(last, |space| space + 1));
                lines.push(std::mem::replace(&mut line, rest).trim_end().to_owned());
            }
        }
        lines.extend((!line.is_empty()).then_some(line));
        lines
    }
}

impl Canvas {
    /// Returns an empty picture.
    pub fn new(width: f64) -> Canvas {
        Canvas { width, y: MARGIN, elements: String::new() }
    }

    /// Returns the position of the right margin.
    pub fn right(&self) -> f64 {
        self.width - MARGIN
    }

    /// Adds an element on top of the others.
    pub fn add(&mut self, element: Html) {
        self.elements += &element.into_string();
        self.elements.push('\n');
    }

    /// Writes a title and its subtitle. Either can be empty.
    pub fn heading(&mut self, title: &str, subtitle: &str) {
        self.paragraph(MARGIN, Font::Title, title);
        self.y += 2.0;
        self.paragraph(MARGIN, Font::Muted, subtitle);
    }

    /// Writes as many lines as the text needs, and moves below them.
    pub fn paragraph(&mut self, left: f64, font: Font, text: &str) {
        for line in font.wrap(text, self.right() - left) {
            self.text((left, self.y + LINE / 2.0), Anchor::Start, font, &line);
            self.y += LINE;
        }
    }

    /// Writes one line, whose middle is at the height `y`.
    pub fn text(&mut self, (x, y): (f64, f64), anchor: Anchor, font: Font, text: &str) {
        let anchor = match anchor {
            Anchor::Start => None,
            Anchor::Middle => Some("middle"),
            Anchor::End => Some("end"),
        };
        let (class, fill) = match font {
            Font::Win => (Some("win"), Some("#1a7f37")),
            Font::Loss => (Some("loss"), Some("#cf222e")),
            _ => (None, None),
        };
        self.add(html! {
            text x=(pixels(x)) y=(pixels(y + font.size() * 0.35)) text-anchor=[anchor]
                font-size=(font.size()) font-weight=[font.is_bold().then_some("bold")]
                class=[class] fill=[fill] opacity=[(font == Font::Muted).then_some(0.75)] {
                (printable(text))
            }
        });
    }

    /// Draws a thin line in the colour of the text.
    pub fn rule(&mut self, points: &[(f64, f64)], opacity: f64) {
        self.add(html! {
            polyline points=(path(points)) fill="none" stroke="currentColor" opacity=(opacity) {}
        });
    }

    /// Returns the SVG.
    pub fn finish(self) -> String {
        let (width, height) = (self.width, (self.y + MARGIN).ceil());
        let svg = html! {
            svg.plot xmlns="http://www.w3.org/2000/svg" width=(width) height=(height)
                viewBox={ "0 0 " (width) " " (height) } color="#1f2328" fill="currentColor"
                font-family="Helvetica, Arial, sans-serif" {
                style { (DARK_THEME) }
                rect.paper width="100%" height="100%" fill="#fff" {}
                "\n" (Html::from_already_escaped(self.elements))
            }
        };
        svg.into_string() + "\n"
    }
}

/// Rounds a position or a length to the precision that a picture needs.
pub fn pixels(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// Returns the attribute `points` of a line.
pub fn path(points: &[(f64, f64)]) -> String {
    points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::Font;

    #[test]
    fn text_wraps_at_spaces_and_inside_a_word_that_is_too_long() {
        let wrap = |text| Font::Plain.wrap(text, Font::Plain.width("00 00"));
        assert_eq!(wrap("11 22 33 4"), ["11 22", "33 4"]);
        assert_eq!(wrap("1 µµµµµµ"), ["1", "µµµµ", "µµ"]);
        assert!(wrap("").is_empty());
    }
}
