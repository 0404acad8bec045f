//! Joins two patches into one, without reading a base or a value.

use smallvec::SmallVec;

use super::format::{self, Patch, Step};

/// The capacities of the stack buffers for a value's parts and for literal bytes. Usual patches fit
/// into them.
const PARTS_USUAL: usize = 64;
const LITERAL_BYTES_USUAL: usize = 256;

/// A part of a value.
#[derive(Clone, Copy)]
enum Part<'a> {
    Literal(&'a [u8]),
    /// An offset in the base, and a size.
    Copy(usize, usize),
}

/// A patch that is being written. Its last step is still open.
struct Writer {
    patch: Vec<u8>,
    literal: SmallVec<u8, LITERAL_BYTES_USUAL>,
    copy: std::ops::Range<usize>,
}

/// A single patch that has the effect of applying `first` and then `second`, if it has at most
/// `bytes_max`. `second` must be valid for the value that `first` makes.
pub(crate) fn compose(first: Patch<'_>, second: Patch<'_>, bytes_max: usize) -> Option<Vec<u8>> {
    // The parts of the value of `first`, each with the offset of its end.
    let (mut middle, mut end) = (SmallVec::<(Part<'_>, usize), PARTS_USUAL>::new(), 0);
    for part in first.steps().flat_map(parts).filter(|part| part.len() > 0) {
        end += part.len();
        middle.push((part, end));
    }
    let mut patch = Vec::with_capacity(bytes_max);
    format::begin(&mut patch, second.value_bytes());
    let mut writer = Writer { patch, literal: SmallVec::new(), copy: 0..0 };
    for Step { literal, mut copy } in second.steps() {
        if !literal.is_empty() {
            writer.add(Part::Literal(literal), bytes_max)?;
        }
        let mut index = middle.partition_point(|(_, end)| *end <= copy.start);
        while !copy.is_empty() {
            let (part, end) = middle[index];
            let size = end.min(copy.end) - copy.start;
            writer.add(part.slice(part.len() - (end - copy.start), size), bytes_max)?;
            (copy.start, index) = (copy.start + size, index + 1);
        }
    }
    writer.end_step();
    format::set_checksum(&mut writer.patch, second.checksum());
    (writer.patch.len() <= bytes_max).then_some(writer.patch)
}

fn parts(step: Step<'_>) -> [Part<'_>; 2] {
    [Part::Literal(step.literal), Part::Copy(step.copy.start, step.copy.len())]
}

impl Part<'_> {
    fn len(self) -> usize {
        match self {
            Part::Literal(bytes) => bytes.len(),
            Part::Copy(_, size) => size,
        }
    }

    fn slice(self, from: usize, size: usize) -> Self {
        match self {
            Part::Literal(bytes) => Part::Literal(&bytes[from..from + size]),
            Part::Copy(offset, _) => Part::Copy(offset + from, size),
        }
    }
}

impl Writer {
    /// Appends a part. Returns `None` once the patch is certain to exceed `bytes_max`.
    fn add(&mut self, part: Part<'_>, bytes_max: usize) -> Option<()> {
        let continues = matches!(part, Part::Copy(offset, _) if offset == self.copy.end);
        if !self.copy.is_empty() && !continues {
            self.end_step();
        }
        match part {
            Part::Literal(bytes) => self.literal.extend_from_slice_copy(bytes),
            Part::Copy(offset, size) if self.copy.is_empty() => self.copy = offset..offset + size,
            Part::Copy(_, size) => self.copy.end += size,
        }
        (self.patch.len() + self.literal.len() <= bytes_max).then_some(())
    }

    fn end_step(&mut self) {
        let copy = std::mem::take(&mut self.copy);
        if !self.literal.is_empty() || !copy.is_empty() {
            format::put_step(&mut self.patch, &self.literal, copy.start, copy.len());
        }
        self.literal.clear();
    }
}
