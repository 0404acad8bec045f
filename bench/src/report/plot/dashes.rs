//! Cuts a line into dashes. plotters' dashed series calls `hypot`, whose symbol version would make
//! the program need glibc 2.35.

/// The lengths of a dash and of the gap after it, in pixels. The legend in `html.rs` has the same.
const DASH: f64 = 6.0;
const GAP: f64 = 4.0;

type Pixel = (i32, i32);

/// Returns the corners of each dash. The pattern continues around the corners of the line.
pub fn cut(line: &[Pixel]) -> Vec<Vec<Pixel>> {
    let mut dashes = Vec::new();
    // It is empty within a gap.
    let mut dash: Vec<Pixel> = line.first().copied().into_iter().collect();
    // The distance from `from` to the end of the current dash or gap.
    let mut end = DASH;
    for (&from, &to) in line.iter().zip(line.iter().skip(1)) {
        let length = (f64::from(to.0 - from.0).powi(2) + f64::from(to.1 - from.1).powi(2)).sqrt();
        while end < length {
            dash.push((between(from.0, to.0, end / length), between(from.1, to.1, end / length)));
            if dash.len() == 1 {
                end += DASH;
            } else {
                dashes.push(std::mem::take(&mut dash));
                end += GAP;
            }
        }
        end -= length;
        if !dash.is_empty() {
            dash.push(to);
        }
    }
    dashes.extend((dash.len() > 1).then_some(dash));
    dashes
}

#[expect(clippy::cast_possible_truncation, reason = "the share is from 0 to 1")]
fn between(from: i32, to: i32, share: f64) -> i32 {
    from + (f64::from(to - from) * share).round() as i32
}

#[cfg(test)]
mod tests {
    use super::cut;

    #[test]
    fn dashes_and_gaps_continue_around_corners() {
        let dashes = cut(&[(0, 0), (12, 0), (12, 6), (12, 6), (7, 6)]);
        let bent = vec![(10, 0), (12, 0), (12, 4)];
        assert_eq!(dashes, [vec![(0, 0), (6, 0)], bent, vec![(10, 6), (7, 6)]]);
        assert_eq!(cut(&[(0, 0), (9, 12)]), [[(0, 0), (4, 5)], [(6, 8), (9, 12)]]);
        assert!(cut(&[]).is_empty());
    }
}
