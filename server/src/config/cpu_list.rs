//! The syntax of `--cpus`, which is that of `taskset -c`: `2-5,8`, or `0-14:2` for every second.

use ringbolt_io::threads::CPUS_MAX;

use super::limits::SHOWN_CHARS_MAX;

/// Returns the CPUs in the order of the text, each once. An empty text gives none.
pub(super) fn parse(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let range = parse_range(part).ok_or_else(|| {
            let shown: String = part.chars().take(SHOWN_CHARS_MAX).collect();
            format!(
                "--cpus: {shown:?} is neither a CPU number below {CPUS_MAX} nor an ascending \
                 range; list the CPUs as in 2-5,8, or set their count with --shards"
            )
        })?;
        for cpu in range {
            if !cpus.contains(&cpu) {
                cpus.push(cpu);
            }
        }
    }
    Ok(cpus)
}

fn parse_range(text: &str) -> Option<impl Iterator<Item = usize>> {
    let number = |text: &str| text.trim().parse().ok().filter(|number| *number < CPUS_MAX);
    let (first, rest) = text.split_once('-').unwrap_or((text, text));
    let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
    let (first, last, step) = (number(first)?, number(last)?, number(step)?);
    (first <= last && step > 0).then(|| (first..=last).step_by(step))
}

/// Writes CPUs in their order, with consecutive ones as a range.
#[must_use]
pub fn format(cpus: &[usize]) -> String {
    let run = |run: &[usize]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    cpus.chunk_by(|cpu, next| cpu + 1 == *next).map(run).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{expect_run, load_with};

    /// The order is kept, because the first CPU is that of the default keyspace's home shard.
    #[test]
    fn lists_keep_their_order() {
        for (text, normal) in
            [("2-5,8", "2-5,8"), (" 8, 2 - 3,3,", "8,2-3"), ("0-5:2,5", "0,2,4-5"), ("", "")]
        {
            assert_eq!(format(&parse(text).unwrap()), normal);
        }
        for text in ["1.5", "all", "3-1", "-1", "1-", "1024", "0-4:0", "1:2", "1 2", "0x3"] {
            let error = parse(text).expect_err(text);
            assert!(error.starts_with(&format!("--cpus: {text:?} is neither")), "{error}");
        }
    }

    /// In a file, `cpus` may be a single CPU (which YAML reads as a number), a list in one string,
    /// or a sequence.
    #[test]
    fn every_form_of_the_key_is_read() {
        for (file, cpus) in
            [("cpus: 3", &[3][..]), ("cpus: 1-2,4", &[1, 2, 4]), ("cpus: [4, 1-2]", &[4, 1, 2])]
        {
            let outcome = load_with(&["ringbolt", "--config-file=f"], &[], Ok(file));
            assert_eq!(expect_run(outcome).0.cpus, cpus);
        }
    }
}
