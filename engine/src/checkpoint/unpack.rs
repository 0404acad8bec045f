//! Decodes and verifies the bytes of a checkpoint file. It does no I/O, so it can run on a worker
//! thread.

use std::path::PathBuf;

use crate::checkpoint::format::{
    CHUNK_HEADER_BYTES, ChunkHeader, FOOTER_BYTES, Footer, HEADER_BYTES, Header, Section,
    chunk_checksum, decode_chunk_header, extend_root, initial_root,
};
use crate::checkpoint::load::LoadError;
use crate::corruption::Corruption;
use crate::limits::{CHECKPOINT_CHUNK_BYTES_MAX, CHECKPOINT_PIECE_BYTES_MAX};

/// A streaming decoder for one checkpoint file.
pub(super) struct Unpacker {
    path: PathBuf,
    /// Size of the file in bytes.
    size: u64,
    /// The expected root hash, from the checkpoint record.
    root: Option<u64>,
    /// The first bytes of a header or chunk that continues in the next buffer.
    partial: Vec<u8>,
    /// File offset of the next header or chunk.
    position: u64,
    header: Option<Header>,
    /// The running totals, which the footer must match.
    totals: Footer,
    /// The data so far of a payload that spans several chunks.
    payload: Vec<u8>,
    /// The section of that incomplete payload.
    open_section: Option<Section>,
}

/// The result of feeding one buffer.
pub(super) struct Unpacked<P> {
    /// Each prepared payload, with the file offset of its last chunk.
    pub payloads: Vec<(u64, P)>,
    /// `None` if more input is needed; otherwise the header and root hash, or the error.
    pub outcome: Option<Result<(Header, u64), LoadError>>,
}

enum Step {
    /// A header or chunk of this size was decoded.
    Consumed(usize),
    /// The next header or chunk needs at least this many bytes.
    Needs(usize),
    /// The footer was verified; carries the root hash.
    End(Header, u64),
}

impl Unpacker {
    pub(super) fn new(path: PathBuf, size: u64, root: Option<u64>) -> Unpacker {
        Unpacker {
            path,
            size,
            root,
            partial: Vec::new(),
            position: 0,
            header: None,
            totals: Footer::default(),
            payload: Vec::new(),
            open_section: None,
        }
    }

    /// Consumes the next bytes of the file and passes each verified payload to `prepare`. Must not
    /// be called again after it has returned an outcome.
    pub(super) fn feed<P>(
        &mut self,
        mut bytes: &[u8],
        prepare: &impl Fn(Section, &[u8]) -> P,
    ) -> Unpacked<P> {
        let mut payloads = Vec::new();
        let mut partial = std::mem::take(&mut self.partial);
        let outcome = loop {
            let left = if partial.is_empty() { bytes } else { &partial };
            let mut keep =
                |at, section, payload: &[u8]| payloads.push((at, prepare(section, payload)));
            match self.step(left, &mut keep) {
                Ok(Step::Consumed(size)) if partial.is_empty() => bytes = &bytes[size..],
                Ok(Step::Consumed(_)) => partial.clear(),
                Ok(Step::Needs(_)) if bytes.is_empty() => break None,
                Ok(Step::Needs(size)) => {
                    let (now, later) = bytes.split_at(bytes.len().min(size - partial.len()));
                    partial.extend_from_slice(now);
                    bytes = later;
                }
                Ok(Step::End(header, root)) => break Some(Ok((header, root))),
                Err(error) => break Some(Err(error)),
            }
        };
        self.partial = partial;
        Unpacked { payloads, outcome }
    }

    /// Decodes the header or chunk at the start of `left`.
    fn step(
        &mut self,
        left: &[u8],
        keep: &mut impl FnMut(u64, Section, &[u8]),
    ) -> Result<Step, LoadError> {
        let Some(header) = self.header else {
            let Some(bytes) = left.first_chunk::<HEADER_BYTES>() else {
                return self.needs(HEADER_BYTES, left, "a header");
            };
            self.header = Some(self.decode_header(bytes)?);
            self.totals.root = initial_root(bytes);
            self.position += HEADER_BYTES as u64;
            return Ok(Step::Consumed(HEADER_BYTES));
        };
        let Some((chunk_header, data)) = left.split_first_chunk::<CHUNK_HEADER_BYTES>() else {
            return self.needs(CHUNK_HEADER_BYTES, left, "a chunk");
        };
        let chunk = self.decode_chunk_header(chunk_header)?;
        let size = CHUNK_HEADER_BYTES + chunk.size;
        let Some(data) = data.get(..chunk.size) else {
            return self.needs(size, left, "a chunk's data");
        };
        let at = self.position;
        let checksum = chunk_checksum(chunk_header, data);
        if checksum != chunk.checksum {
            let expected = format!("checksum {:08x}", chunk.checksum);
            return Err(self.corrupt(at, expected, format!("checksum {checksum:08x}")));
        }
        let follows = self.open_section.is_none_or(|section| chunk.section == Some(section));
        if !follows || self.payload.len() + data.len() > CHECKPOINT_PIECE_BYTES_MAX {
            return Err(self.corrupt(at, "the payload's next chunk", "a different chunk"));
        }
        let Some(section) = chunk.section else {
            self.check_footer(data, at + size as u64)?;
            return Ok(Step::End(header, self.totals.root));
        };
        self.totals.chunks += 1;
        self.totals.bytes += chunk.size as u64;
        self.totals.root = extend_root(self.totals.root, chunk_header);
        self.position += size as u64;
        let is_single_chunk = self.open_section.is_none() && !chunk.more;
        self.open_section = chunk.more.then_some(section);
        if is_single_chunk {
            keep(at, section, data);
            return Ok(Step::Consumed(size));
        }
        self.payload.extend_from_slice(data);
        if !chunk.more {
            keep(at, section, &std::mem::take(&mut self.payload));
        }
        Ok(Step::Consumed(size))
    }

    /// Handles input that is shorter than the `size` bytes of `what`: asks for more, or reports
    /// corruption if the file ends here.
    fn needs(&self, size: usize, left: &[u8], what: &str) -> Result<Step, LoadError> {
        if self.position + (left.len() as u64) < self.size {
            return Ok(Step::Needs(size));
        }
        Err(self.corrupt(self.size, what, "the end of the file"))
    }

    fn decode_header(&self, bytes: &[u8; HEADER_BYTES]) -> Result<Header, LoadError> {
        match Header::decode(bytes) {
            Ok(Ok(header)) => Ok(header),
            Ok(Err(version)) => Err(LoadError::Version { file: self.path.clone(), version }),
            Err((expected, found)) => Err(self.corrupt(0, expected, found)),
        }
    }

    fn decode_chunk_header(
        &self,
        header: &[u8; CHUNK_HEADER_BYTES],
    ) -> Result<ChunkHeader, LoadError> {
        let at = self.position;
        let chunk = match decode_chunk_header(header) {
            Ok(chunk) if chunk.size <= CHECKPOINT_CHUNK_BYTES_MAX => chunk,
            Ok(chunk) => return Err(self.corrupt(at, "a chunk", format!("{} bytes", chunk.size))),
            Err(found) => return Err(self.corrupt(at, "a chunk", found)),
        };
        let left = self.size - at - CHUNK_HEADER_BYTES as u64;
        if chunk.size as u64 > left {
            let expected = format!("a chunk of {} bytes", chunk.size);
            return Err(self.corrupt(at, expected, format!("{left} bytes to the file's end")));
        }
        Ok(chunk)
    }

    /// Verifies the footer's `data`. `end_offset` is the file offset at which the footer ends.
    fn check_footer(&self, data: &[u8], end_offset: u64) -> Result<(), LoadError> {
        let at = self.position;
        let Ok(bytes) = <&[u8; FOOTER_BYTES]>::try_from(data) else {
            let found = format!("a footer of {} bytes", data.len());
            return Err(self.corrupt(at, "the footer", found));
        };
        let (end, totals) = (Footer::decode(bytes), self.totals);
        if end != totals {
            return Err(self.corrupt(at, format!("{end:x?}"), format!("{totals:x?}")));
        }
        if let Some(root) = self.root.filter(|root| *root != end.root) {
            let found = format!("root hash {:016x}", end.root);
            return Err(self.corrupt(at, format!("root hash {root:016x}"), found));
        }
        if end_offset != self.size {
            let found = format!("{} bytes", self.size - end_offset);
            return Err(self.corrupt(end_offset, "the end of the file", found));
        }
        Ok(())
    }

    pub(super) fn corrupt(
        &self,
        offset: u64,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> LoadError {
        LoadError::Corrupt(Corruption::new(&self.path, offset, expected, found))
    }
}
