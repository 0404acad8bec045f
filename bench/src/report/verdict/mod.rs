//! The conclusion of a report, in one to three sentences.
//!
//! The first two sentences give the result. The last has the `doubts`, if there are any.

pub mod doubts;
#[cfg(test)]
mod tests;

use super::document::Document;
use super::names::Names;
use super::rounds::{self, Cell, ERRORS, Outcome, RATE, Row, Series, Spread, has_headline};
use super::text::{self, MICROSECONDS};
use super::{jobs, noise, tables};

/// The beginning of the name of each server that is this project's.
const OURS: &str = "Ringbolt";

/// One measure of a server against the same measure of its baseline.
#[derive(Clone, Copy)]
struct Finding<'a> {
    row: &'a Row,
    cell: &'a Cell,
    baseline: &'a str,
    ratio: Spread,
    outcome: Outcome,
}

/// Returns the verdict of a report.
pub fn of(document: &Document) -> String {
    let names = Names::new(&document.runs);
    let all = Series::by_workload(&document.runs).into_iter().next().unwrap_or_default();
    let workload = all.first().map_or("", |series| series.workload);
    let rows = tables::shown_rows(document, workload);
    let mut sentences = match workload {
        _ if let Some(gate) = &document.gate => gate.verdict(&document.runs, &names),
        jobs::WORKLOAD => of_jobs(&all, &jobs::main_rows(&rows), &names),
        _ if has_headline(&all) => of_workload(&all, &rows, &names),
        _ => of_figures(document, &rounds::main_figures(&rows), &names),
    };
    let mut doubts = doubts::of(document);
    let ratios = rows.iter().flat_map(|row| Finding::all(row)).map(|it| it.ratio.count);
    if ratios.max() == Some(1) {
        doubts.insert(0, doubts::ONE_ROUND.to_owned());
    }
    match (sentences.is_empty(), doubts::join(&doubts)) {
        (true, None) => sentences.push("Nothing was measured".to_owned()),
        (true, Some(doubts)) => sentences.push(format!("There is no result: {doubts}")),
        (false, doubts) => sentences.extend(doubts.map(|it| format!("Read this with care: {it}"))),
    }
    sentences.join(". ") + "."
}

/// Judges the latency under a set load, the rate of a closed loop, or the result of a search.
fn of_workload(all: &[Series], rows: &[&Row], names: &Names) -> Vec<String> {
    let headline = rounds::leading(all, rows).into_iter().take(1);
    let mut findings: Vec<Finding> = headline.flat_map(Finding::all).collect();
    if findings.len() > 2 && findings.iter().any(|it| it.cell.server.starts_with(OURS)) {
        findings.retain(|it| it.cell.server.starts_with(OURS));
    }
    if findings.len() > 2 {
        findings.sort_by(|a, b| b.gain().total_cmp(&a.gain()));
    }
    let mut sentences: Vec<String> = match findings[..] {
        [] => all.iter().filter_map(|it| describe(it, names)).take(2).map(capital).collect(),
        [only] => {
            let others = counterpoint(only, all, &rounds::main_rows(all, rows), names);
            [capital(only.clause(names))].into_iter().chain(others).collect()
        }
        [first, second] => [first, second].map(|it| capital(it.brief(names))).into(),
        [best, .., worst] => vec![
            format!("At best, {}", best.brief(names)),
            format!("At worst, {}", worst.brief(names)),
        ],
    };
    let unsettled = findings.iter().find(|it| findings.len() > 1 && it.needs_rounds());
    if let (Some(finding), Some(last)) = (unsettled, sentences.last_mut()) {
        *last += &format!("; {} may show more", finding.more_rounds());
    }
    sentences
}

/// Returns a "However" sentence about a measure whose outcome differs from the headline's: the
/// largest loss, or else the first win. So a win hides no loss, and a loss hides no win.
fn counterpoint(headline: Finding, all: &[Series], rows: &[&Row], names: &Names) -> Option<String> {
    // Without a set load, each server's latencies were measured at its own rate, so they cannot be
    // compared.
    let is_fair = |row: &&&Row| {
        row.measure.name != ERRORS
            && (row.measure.operation.is_none() || all.iter().any(Series::has_set_load))
    };
    let mut others: Vec<Finding> =
        rows.iter().filter(is_fair).flat_map(|row| Finding::all(row)).collect();
    // The more measures there are to pick from, the likelier one differs by chance (Bonferroni).
    let chance_max = noise::CHANCE_MAX / others.len() as f64;
    others.retain(|other| {
        other.outcome != headline.outcome && other.cell.chance.is_none_or(|it| it <= chance_max)
    });
    let win = || others.iter().copied().find(|other| other.outcome == Outcome::Win);
    Some(format!("However, {}", largest(&others, Outcome::Loss).or_else(win)?.clause(names)))
}

/// Returns the largest win or the largest loss.
fn largest<'a>(findings: &[Finding<'a>], outcome: Outcome) -> Option<Finding<'a>> {
    let alike = findings.iter().copied().filter(|finding| finding.outcome == outcome);
    alike.max_by(|a, b| a.gain().abs().total_cmp(&b.gain().abs()))
}

/// States the result of a server that is compared with no other.
fn describe(series: &Series, names: &Names) -> Option<String> {
    let runs = series.best_available();
    let subject = |what: &str| match names.all().len() {
        1 => format!("the {what}"),
        _ => possessive(&names.of(series.server), what),
    };
    let with_range = |spread: Spread, unit: &str| {
        let [median, lowest, highest] =
            [spread.median, spread.lowest, spread.highest].map(|it| text::quantity(it, unit));
        match spread.count {
            1 => median,
            n if lowest == highest => format!("{median} in each of {}", text::count(n, "round")),
            n => format!("{median} ({lowest} to {highest} over {})", text::count(n, "round")),
        }
    };
    if series.is_search() {
        let results = || runs.iter().filter_map(|run| run.figures.first());
        let spread = Spread::of(results().map(|it| it.value)).filter(|it| it.highest > 0.0)?;
        let (result, qualifier) = (results().next()?, series.qualifier());
        let limit = series.parameter("p99").map(|p99| format!(" that keeps the p99 within {p99}"));
        let subject = subject(&(result.name.clone() + &limit.unwrap_or_default()));
        return Some(format!("{subject} is {qualifier}{}", with_range(spread, &result.unit)));
    }
    let name = *series.operation_names().first()?;
    let operations = series.operations(name);
    let p50 = Spread::of(operations.iter().filter_map(|it| Some(it.latency_us.p50? as f64)))?;
    let p99 = Spread::of(operations.iter().filter_map(|it| Some(it.latency_us.p99? as f64)))?;
    let (load, median) = (series.load(), text::latency(p50.median));
    let has_p99 = operations.iter().all(|it| it.requests >= rounds::P99_SAMPLES_MIN);
    let few = "and there are too few requests for a p99";
    let (measure, value, rest) = if !series.has_set_load() {
        let rate = Spread::of(operations.iter().filter_map(|it| it.requests_per_second))?;
        ("throughput", with_range(rate, "/s"), format!("with a p50 of {median}"))
    } else if has_p99 {
        ("p99", with_range(p99, MICROSECONDS), format!("and the p50 is {median}"))
    } else {
        ("p50", with_range(p50, MICROSECONDS), few.to_owned())
    };
    Some(format!("{load}, {} is {value}, {rest}", subject(&format!("{name} {measure}"))))
}

/// Judges the quiet client's latency during the jobs of `tail`.
fn of_jobs(all: &[Series], rows: &[&Row], names: &Names) -> Vec<String> {
    let targets = jobs::conclusion(all);
    let findings = of_one_server(rows);
    if let Some(tally) = tally(&findings, "job", names) {
        let first = format!("By the quiet client's {}, {tally}", jobs::PUT_P99);
        return [first].into_iter().chain(second_sentence(&findings, targets)).collect();
    }
    let describe = |series: &Series| {
        let p99 = |job| Some((job, jobs::spread(series, job, jobs::PUT_P99)?.median));
        let (_, quiet) = p99(jobs::QUIET)?;
        let heavy = jobs::JOBS.iter().skip(1).filter_map(|(job, _)| p99(job));
        let worst = heavy.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(job, us)| {
            format!(", and at worst {} during the job \"{job}\"", text::latency(us))
        });
        let (name, quiet) = (names.of(series.server), text::latency(quiet));
        let worst = worst.unwrap_or_default();
        Some(format!("On {name}, a quiet client's put p99 is {quiet} without a job{worst}"))
    };
    all.iter().find_map(describe).into_iter().chain(second_sentence(&[], targets)).collect()
}

/// Judges the summary of a report that has only figures, such as the fixed measures.
fn of_figures(document: &Document, rows: &[&Row], names: &Names) -> Vec<String> {
    let met = document.targets.iter().filter(|target| target.is_met).count();
    let targets = match document.targets.len() {
        0 => None,
        count => Some(format!("meets {met} of {}", text::amount(count, "target"))),
    };
    let mut findings = of_one_server(rows);
    findings.retain(|finding| finding.row.measure.is_comparable());
    let first = tally(&findings, "measure", names).or_else(|| {
        (!rows.is_empty()).then(|| "No measure can be compared between two servers".to_owned())
    });
    first.into_iter().chain(second_sentence(&findings, targets)).collect()
}

/// Returns the findings of the first Ringbolt or, without one, of the first compared server.
fn of_one_server<'a>(rows: &[&'a Row]) -> Vec<Finding<'a>> {
    let all: Vec<Finding> = rows.iter().flat_map(|row| Finding::all(row)).collect();
    let chosen = all.iter().find(|it| it.cell.server.starts_with(OURS)).or(all.first());
    let server = chosen.map(|it| &it.cell.server);
    all.iter().copied().filter(|it| Some(&it.cell.server) == server).collect()
}

/// Counts the wins and losses of one server. `noun` is what each finding is about.
fn tally(findings: &[Finding], noun: &str, names: &Names) -> Option<String> {
    let first = findings.first()?;
    let [wins, losses, noise] = [Outcome::Win, Outcome::Loss, Outcome::Noise]
        .map(|outcome| findings.iter().filter(|it| it.outcome == outcome).count());
    let (server, baseline) = (names.of(&first.cell.server), names.of(first.baseline));
    let total = text::amount(findings.len(), noun);
    let [wins, losses] =
        [wins, losses].map(|it| if it == 0 { "none".into() } else { it.to_string() });
    let tally = format!("{server} is better than {baseline} in {wins} of {total}");
    let tally = match noise {
        0 => format!("{tally} and worse in {losses}"),
        _ if noise == findings.len() => {
            format!("{server} differs from {baseline} by more than the noise in none of {total}")
        }
        _ => format!("{tally}, worse in {losses} and within the noise in {noise}"),
    };
    Some(match findings.iter().filter(|it| it.needs_rounds()).count() {
        0 => tally,
        open => format!(
            "{tally}; more --rounds may settle {open} of these, where every round points the same \
             way"
        ),
    })
}

/// Names the largest loss or else the largest win, and adds the clause about the targets.
fn second_sentence(findings: &[Finding], targets: Option<String>) -> Option<String> {
    let extreme = largest(findings, Outcome::Loss).or_else(|| largest(findings, Outcome::Win));
    let Some(extreme) = extreme else { return targets.map(|it| format!("{OURS} {it}")) };
    let kind = if extreme.outcome == Outcome::Win { "win" } else { "loss" };
    let (label, ratio) = (extreme.row.measure.label(), text::ratio_with_range(extreme.ratio));
    let targets = targets.map(|targets| format!(", and it {targets}")).unwrap_or_default();
    Some(format!("Its largest {kind} is \"{label}\", which is {ratio}{targets}"))
}

impl<'a> Finding<'a> {
    /// Returns a finding for each server that has a ratio in the row.
    fn all(row: &'a Row) -> impl Iterator<Item = Finding<'a>> {
        row.servers.iter().filter_map(move |cell| {
            let (baseline, ratio) = (cell.baseline.as_deref()?, cell.ratio?);
            Some(Finding { row, cell, baseline, ratio, outcome: row.outcome(cell)? })
        })
    }

    /// Returns a number that grows with the size of a win, and is negative for a loss.
    fn gain(&self) -> f64 {
        let size = self.ratio.median.ln().abs();
        match self.outcome {
            Outcome::Win => size,
            Outcome::Loss => -size,
            Outcome::Noise => 0.0,
        }
    }

    /// Returns true if a difference is within the noise although all rounds agree on its direction.
    fn needs_rounds(&self) -> bool {
        self.outcome == Outcome::Noise && text::is_one_sided(self.ratio)
    }

    /// Returns the flag that a reader can append to the command.
    fn more_rounds(&self) -> String {
        format!("--rounds {}", 2 * self.ratio.count + 1)
    }

    /// Returns what is compared, such as "Ringbolt's put p99" and "etcd's".
    fn sides(&self, names: &Names) -> (String, String) {
        let measure = &self.row.measure;
        let name = if measure.name == RATE { "throughput" } else { &measure.name };
        let what = measure.operation.as_ref().map_or(name.to_owned(), |it| format!("{it} {name}"));
        let subject = possessive(&names.of(&self.cell.server), &what);
        let other = match names.of(self.baseline) {
            name if is_word(&name) => format!("{name}'s"),
            name => format!("that of {name}"),
        };
        (subject, other)
    }

    /// Like [`Finding::clause`], without the range over the rounds, which the table has.
    fn brief(&self, names: &Names) -> String {
        let (subject, other) = self.sides(names);
        match self.outcome {
            Outcome::Noise => format!("{subject} is not clearly different from {other}"),
            _ => format!("{subject} is {} than {other}", text::ratio(self.ratio.median)),
        }
    }

    fn clause(&self, names: &Names) -> String {
        let (subject, other) = self.sides(names);
        let (ratio, rounds) = (self.ratio, text::count(self.ratio.count, "round"));
        let difference = text::ratio(ratio.median);
        match (self.outcome, ratio.count) {
            (Outcome::Noise, 1) => format!("{subject} is {difference} as {other}"),
            (_, 1) => format!("{subject} is {difference} than {other} in one round"),
            (Outcome::Noise, _) if self.needs_rounds() => format!(
                "{subject} was {} than {other} in {rounds}, which is too few to rule out chance; \
                 {} may settle it",
                text::ratio_range(ratio),
                self.more_rounds()
            ),
            (Outcome::Noise, _) => format!(
                "the difference between {subject} and {other} is within the noise ({} over \
                 {rounds})",
                text::ratio_range(ratio)
            ),
            _ => match text::factor_range(ratio) {
                Some(range) => {
                    format!("{subject} is {difference} than {other} ({range} over {rounds})")
                }
                None => format!("{subject} is {difference} than {other} in each of {rounds}"),
            },
        }
    }
}

/// Returns "etcd's p99", or "the p99 of 127.0.0.1:2379" for a name that is not a word.
fn possessive(name: &str, what: &str) -> String {
    if is_word(name) { format!("{name}'s {what}") } else { format!("the {what} of {name}") }
}

fn is_word(name: &str) -> bool {
    name.chars().all(char::is_alphanumeric)
}

/// Begins a sentence with a capital, unless it begins with a name such as etcd.
fn capital(clause: String) -> String {
    match clause.split_once(' ') {
        Some((word @ ("the" | "at" | "in" | "with"), rest)) => {
            format!("{}{} {rest}", word[..1].to_uppercase(), &word[1..])
        }
        _ => clause,
    }
}
