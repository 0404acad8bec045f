//! The caller's span, from the fields `traceparent` and `tracestate`. Source: W3C Trace Context.

use super::limits::STATE_BYTES_MAX;

/// The flag of a trace that its caller records.
pub const SAMPLED: u8 = 1;
/// The flag of a trace whose id is random.
const RANDOM: u8 = 2;

/// The content of a valid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parent {
    /// Never 0.
    pub trace_id: u128,
    /// Never 0.
    pub span_id: u64,
    /// Only the known flags.
    pub flags: u8,
}

impl Parent {
    /// Parses `VERSION-TRACE-SPAN-FLAGS`. A version after 0 may have further parts.
    pub fn parse(field: &[u8]) -> Option<Parent> {
        let mut parts = field.splitn(5, |byte| *byte == b'-');
        let mut next = |digits| hex(parts.next().filter(|part| part.len() == digits)?);
        let (version, trace_id) = (next(2)?, next(32)?);
        let (span_id, flags) = (u64::try_from(next(16)?).ok()?, u8::try_from(next(2)?).ok()?);
        let is_known = version != 0xff && (version > 0 || parts.next().is_none());
        let parent = Parent { trace_id, span_id, flags: flags & (SAMPLED | RANDOM) };
        (is_known && trace_id != 0 && span_id != 0).then_some(parent)
    }
}

/// Returns a `tracestate` without its optional spaces, unless it is malformed or too long.
pub fn parse_state(field: &[u8]) -> Option<String> {
    let text = str::from_utf8(field).ok().filter(|text| text.len() <= STATE_BYTES_MAX)?;
    let members = Vec::from_iter(text.split(',').map(str::trim).filter(|it| !it.is_empty()));
    let is_valid = |member: &&str| {
        member.split('=').map(str::is_empty).eq([false, false])
            && member.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    };
    members.iter().all(is_valid).then(|| members.join(","))
}

fn hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| {
        let value = char::from(*digit).to_digit(16).filter(|_| !digit.is_ascii_uppercase())?;
        Some(number << 4 | u128::from(value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_and_valid_field_is_a_parent() {
        let valid = format!("00-{:032x}-{:016x}-09", 0xa, 0xb);
        let parse = |text: &str| Parent::parse(text.as_bytes());
        assert_eq!(parse(&valid), Some(Parent { trace_id: 0xa, span_id: 0xb, flags: SAMPLED }));
        assert_eq!(parse(&format!("01{}-more", &valid[2..])), parse(&valid));
        assert!((0..valid.len()).all(|size| parse(&valid[..size]).is_none()));
        for (old, new) in [("00", "ff"), ("a", "0"), ("b", "0"), ("a", "A"), ("9", "9-more")] {
            assert_eq!(parse(&valid.replacen(old, new, 1)), None, "{old} as {new}");
        }
    }

    #[test]
    fn a_bad_state_is_left_out() {
        assert_eq!(parse_state(b"a=b, ,c=d e").as_deref(), Some("a=b,c=d e"));
        for state in [&b"a"[..], b"a=", b"a=b=c", b"a=\xff", b"a=\x1b", &b"a=b,".repeat(200)] {
            assert_eq!(parse_state(state), None);
        }
    }
}
