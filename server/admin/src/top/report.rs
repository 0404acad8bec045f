//! One interval of the whole cluster, as tables and as JSON. All text from a server is escaped.

use std::collections::BTreeMap;
use std::time::Duration;

use ringbolt_connect::quantity::size_text;
use ringbolt_health::metrics::Latency;
use ringbolt_health::text::{MEMBER_HEADER, MEMBER_TEXT_COLUMNS, NONE, member_cells};
use ringbolt_health::{Member, Verdict, View};
use ringbolt_proto::ringboltpb::{Load, TopResponse};
use serde_json::{Value, json};

use crate::text::{key_text, printable};

const NANOS_PER_SECOND: f64 = 1e9;
/// The disk of a member that has waited this long is shown as stalled.
const STALL_NS_MIN: u64 = 1_000_000_000;

/// What prefixes and clients can be ordered by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Figure {
    /// Calls per second
    Calls,
    /// Bytes of keys and values that are put
    Written,
    /// Bytes of responses and events
    Read,
    /// Open watchers
    Watchers,
    /// Time in which calls were in progress
    Time,
}

const FIGURE_HEADERS: [&str; 5] = ["CALLS/S", "WRITTEN/S", "READ/S", "WATCHERS", "TIME/S"];
const FIGURE_KEYS: [&str; 5] = [
    "calls_per_second",
    "written_bytes_per_second",
    "read_bytes_per_second",
    "watchers",
    "seconds_per_second",
];

/// A member's load in one interval, or why it is not known.
pub type Activity = Result<TopResponse, String>;

/// The answers of all members for one interval.
pub struct Report {
    pub verdict: Verdict,
    time: jiff::Timestamp,
    interval: Duration,
    members: Vec<MemberReport>,
}

/// What one member has answered.
struct MemberReport {
    member: Member,
    /// `None` if it was not asked, because it had not told its status.
    activity: Option<Activity>,
}

/// A table, for the screen or for print.
pub struct Cells {
    pub header: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
    /// The first columns, which hold no numbers.
    pub text_columns: usize,
}

/// A prefix or a client, summed over the members. The row that sums up all the others has no name.
struct Row {
    name: Option<(Vec<u8>, String)>,
    figures: [f64; FIGURE_KEYS.len()],
}

impl MemberReport {
    fn activity(&self) -> Option<&TopResponse> {
        self.activity.as_ref()?.as_ref().ok()
    }

    fn error(&self) -> Option<&String> {
        self.member.error.as_ref().or(self.activity.as_ref()?.as_ref().err())
    }

    /// The role in the JSON, which also tells whether the member answers and has a leader.
    fn role(&self) -> &'static str {
        match &self.member.status {
            None => "no answer",
            Some(status) if status.is_learner => "learner",
            Some(status) if status.leader == 0 => "no leader",
            Some(_) => self.member.role(),
        }
    }

    fn version(&self) -> Option<String> {
        let api = self.member.status.as_ref().map(|status| format!("API {}", status.version));
        self.activity().map(|activity| activity.release.clone()).or(api)
    }

    fn move_note(&self) -> Option<String> {
        let activity = self.activity().filter(|it| it.is_mixed)?;
        let proof = match activity.equal_revision {
            _ if activity.differing_members > 0 => {
                format!("members with other keys: {}; see its log", activity.differing_members)
            }
            0 => "not compared with etcd since its start".to_owned(),
            revision => format!("equal to etcd at revision {revision}"),
        };
        Some(format!(
            "{}: mixed cluster, etcd members: {}; {proof}",
            self.member.name, activity.etcd_members
        ))
    }

    /// The mean time of a durable write; `None` if there was none.
    fn disk_s(&self) -> Option<f64> {
        let disk_ns = self.activity().and_then(|it| it.disk_ns.checked_div(it.disk_writes))?;
        Some(float(disk_ns) / NANOS_PER_SECOND)
    }

    /// The latency of the calls of one `kind` since the last report.
    fn latency(&self, kind: &str) -> Option<Latency> {
        self.member.metrics.latency_since(self.member.previous_metrics.as_ref()?, kind)
    }

    /// The fullest resource and its used part. etcd and older releases tell only their quota.
    fn fullness(&self) -> Option<(&str, f64)> {
        if let Some(it) = self.activity().filter(|it| !it.fullest_resource.is_empty()) {
            return Some((&it.fullest_resource, float(it.fullness_millionths) / 1e6));
        }
        let status = self.member.status.as_ref().filter(|it| it.db_size_quota > 0)?;
        let [size, quota] = [status.db_size, status.db_size_quota].map(i64::unsigned_abs);
        Some(("quota", float(size) / float(quota)))
    }

    fn alarms(&self) -> Vec<String> {
        let errors = self.member.status.iter().flat_map(|status| &status.errors);
        let names =
            errors.filter_map(|error| Some(error.split_once("alarm:")?.1.trim().to_owned()));
        let is_stalled = self.activity().is_some_and(|it| it.disk_stall_ns >= STALL_NS_MIN);
        let mut alarms = Vec::from_iter(names.chain(is_stalled.then(|| "disk stalled".to_owned())));
        alarms.sort();
        alarms.dedup();
        alarms
    }

    fn as_json(&self, verdict: &Verdict) -> Value {
        let (member, activity) = (&self.member, self.activity());
        let latency = |kind| {
            self.latency(kind).map(|Latency { mean_s, p99 }| {
                json!({"calls": p99.samples, "mean_seconds": mean_s,
                       "p99_above_seconds": p99.above_s, "p99_at_most_seconds": p99.at_most_s})
            })
        };
        json!({
            "id": format!("{:x}", member.id),
            "name": member.name,
            "endpoint": member.url.as_ref().map(ToString::to_string).unwrap_or_default(),
            "role": self.role(),
            "state": verdict.state_of(member),
            "version": self.version(),
            "alarms": self.alarms(),
            "lag": member.lag,
            "read_latency": latency("read"),
            "write_latency": latency("write"),
            "disk_seconds": self.disk_s(),
            "resident_bytes": activity.map(|it| it.resident_bytes),
            "process_resident_bytes": member.resident_bytes(),
            "stored_bytes": activity.map(|it| it.stored_bytes),
            "mixed": activity.filter(|it| it.is_mixed).map(|it| {
                json!({"etcd_members": it.etcd_members, "equal_revision": it.equal_revision,
                       "differing_members": it.differing_members})
            }),
            "db_size_bytes": member.db_size_bytes(),
            "fullness": self.fullness().map(|(name, ratio)| {
                json!({"resource": name, "ratio": ratio})
            }),
            "error": self.error(),
        })
    }
}

impl Report {
    /// A report of the interval that ends now. The activities are by member ID.
    pub fn new(view: View, mut activities: BTreeMap<u64, Activity>, interval: Duration) -> Report {
        let verdict = Verdict::of(&view);
        let report =
            |member: Member| MemberReport { activity: activities.remove(&member.id), member };
        let members = view.members.into_iter().map(report).collect();
        Report { verdict, time: jiff::Timestamp::now(), interval, members }
    }

    /// The time that the report covers.
    pub fn title(&self) -> String {
        format!("{:.0}, the last {:?}", self.time, self.interval)
    }

    /// Why members that answer have not told their load, and how far a move from etcd has come.
    pub fn notes(&self) -> Vec<String> {
        let answering = self.members.iter().filter(|it| it.member.status.is_some());
        let errors = answering.filter_map(MemberReport::error);
        let moves = self.members.iter().filter_map(MemberReport::move_note);
        errors.cloned().chain(moves).map(|note| printable(&note)).collect()
    }

    /// The error of the command, if no member has told its activity.
    pub fn failure(&self) -> Option<String> {
        if self.members.iter().any(|member| member.activity().is_some()) {
            return None;
        }
        let given_first = self.members.iter().min_by_key(|it| !it.member.is_given);
        let Some(first) = given_first else { return Some(self.verdict.summary.clone()) };
        let fallback = "no member has reported its load; give a member's own URL in --endpoints";
        Some(printable(first.error().map_or(fallback, String::as_str)))
    }

    /// The table of the members. It begins as that of `status` does.
    pub fn members(&self) -> Cells {
        let row = |it: &MemberReport| {
            let fullness =
                it.fullness().map(|(name, part)| format!("{name} {:.0} %", part * 100.0));
            member_cells(&it.member, &self.verdict)
                .into_iter()
                .chain([fullness, it.version()].map(cell))
                .collect()
        };
        let header = [&MEMBER_HEADER[..], &["FULLNESS", "VERSION"]].concat();
        let rows = self.members.iter().map(row).collect();
        Cells { header, rows, text_columns: MEMBER_TEXT_COLUMNS }
    }

    /// The table of the latencies of each member's calls and of its disk.
    pub fn latencies(&self) -> Cells {
        let row = |it: &MemberReport| {
            let mut row = vec![Some(it.member.label())];
            for latency in [it.latency("read"), it.latency("write")] {
                row.push(latency.as_ref().map(|it| milliseconds(it.mean_s)));
                // The histogram tells only which bucket the p99 is in, so show its bound.
                row.push(latency.map(|Latency { p99, .. }| match p99.at_most_s.is_finite() {
                    true => format!("< {}", milliseconds(p99.at_most_s)),
                    false => format!("> {}", milliseconds(p99.above_s)),
                }));
            }
            row.push(it.disk_s().map(milliseconds));
            row.into_iter().map(cell).collect()
        };
        let header = vec!["LATENCY", "READ MEAN", "READ P99", "WRITE MEAN", "WRITE P99", "DISK"];
        Cells { header, rows: self.members.iter().map(row).collect(), text_columns: 1 }
    }

    /// The table of the `count` busiest prefixes.
    pub fn prefixes(&self, sort: Figure, count: usize) -> Cells {
        cells(&["PREFIX"], &self.rows(|it| &it.prefixes, sort, count))
    }

    /// The table of the `count` busiest clients.
    pub fn clients(&self, sort: Figure, count: usize) -> Cells {
        cells(&["CLIENT", "USER"], &self.rows(|it| &it.clients, sort, count))
    }

    /// The first `count` rows, and then one for all the others.
    fn rows(&self, loads: fn(&TopResponse) -> &Vec<Load>, sort: Figure, count: usize) -> Vec<Row> {
        let add = |sum: &mut [f64; 5], more: [f64; 5]| {
            sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more)
        };
        let mut sums = BTreeMap::<_, [f64; 5]>::new();
        for activity in self.members.iter().filter_map(MemberReport::activity) {
            let rate =
                |count: u64| float(count) * NANOS_PER_SECOND / float(activity.elapsed_ns.max(1));
            for it in loads(activity) {
                let name = (!it.is_rest).then(|| (it.name.to_vec(), it.user.clone()));
                let (time, watchers) = (rate(it.time_ns) / NANOS_PER_SECOND, float(it.watchers));
                let figures =
                    [rate(it.calls), rate(it.written_bytes), rate(it.read_bytes), watchers, time];
                add(sums.entry(name).or_default(), figures);
            }
        }
        let mut rest = sums.remove(&None);
        let mut rows =
            Vec::from_iter(sums.into_iter().map(|(name, figures)| Row { name, figures }));
        let order = |row: &Row| (row.figures[sort as usize], row.figures);
        rows.sort_by(|one, other| {
            order(other).partial_cmp(&order(one)).unwrap_or(std::cmp::Ordering::Equal)
        });
        for row in rows.drain(count.min(rows.len())..) {
            add(rest.get_or_insert_default(), row.figures);
        }
        rows.extend(rest.map(|figures| Row { name: None, figures }));
        rows
    }

    /// The verdict and all tables, with exact figures.
    pub fn as_json(&self, sort: Figure, count: usize) -> Value {
        let rows = |loads, key: &str| {
            let row = |Row { name, figures }: Row| {
                let mut row = Value::from_iter(FIGURE_KEYS.into_iter().zip(figures));
                row[key] = json!(name.as_ref().map(|(name, _)| key_text(name)));
                if let Some((_, user)) = name.filter(|(_, user)| !user.is_empty()) {
                    row["user"] = user.into();
                }
                row
            };
            Vec::from_iter(self.rows(loads, sort, count).into_iter().map(row))
        };
        json!({
            "time": self.time.to_string(),
            "verdict": self.verdict,
            "members": Vec::from_iter(self.members.iter().map(|it| it.as_json(&self.verdict))),
            "prefixes": rows(|it| &it.prefixes, "prefix"),
            "clients": rows(|it| &it.clients, "client"),
        })
    }
}

fn cell(text: Option<String>) -> String {
    text.map_or(NONE.to_owned(), |text| printable(&text))
}

fn milliseconds(seconds: f64) -> String {
    format!("{:.2} ms", seconds * 1e3)
}

fn cells(names: &[&'static str], rows: &[Row]) -> Cells {
    let row = |Row { name, figures: [calls, written, read, watchers, time] }: &Row| {
        let texts = match name {
            Some((name, user)) if user.is_empty() => [key_text(name), NONE.to_owned()],
            Some((name, user)) => [key_text(name), printable(user)],
            None => ["(all others)".to_owned(), String::new()],
        };
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rate, for display"
        )]
        let size = |bytes: &f64| size_text(bytes.round() as u64);
        let time = format!("{:.1} ms", time * 1e3);
        let figures =
            [format!("{calls:.1}"), size(written), size(read), watchers.to_string(), time];
        texts.into_iter().take(names.len()).chain(figures).collect()
    };
    let header = [names, &FIGURE_HEADERS].concat();
    Cells { header, rows: rows.iter().map(row).collect(), text_columns: names.len() }
}

#[allow(clippy::cast_precision_loss, reason = "rates need no exact count")]
fn float(number: u64) -> f64 {
    number as f64
}

#[cfg(test)]
mod tests {
    use ringbolt_proto::etcdserverpb::StatusResponse;

    use super::*;

    fn report(activities: Vec<Activity>) -> Report {
        let status = StatusResponse { db_size: 7, db_size_quota: 100, ..Default::default() };
        let member = |id| Member {
            id,
            name: format!("m\n{id}"),
            status: Some(status.clone()),
            ..Member::default()
        };
        let activities = BTreeMap::from_iter((1..).zip(activities));
        let members = activities.keys().copied().map(member).collect();
        Report::new(View { members, ..View::default() }, activities, Duration::from_secs(1))
    }

    fn activity(elapsed_s: u64, loads: &[(&'static [u8], u64)]) -> Activity {
        let load = |&(name, calls): &(&'static [u8], u64)| Load {
            name: name.into(),
            user: "u\u{1b}[2J".into(),
            calls,
            ..Load::default()
        };
        let loads = Vec::from_iter(loads.iter().map(load));
        let elapsed_ns = elapsed_s * 1_000_000_000;
        Ok(TopResponse {
            elapsed_ns,
            prefixes: loads.clone(),
            clients: loads,
            ..Default::default()
        })
    }

    #[test]
    fn rates_add_up_over_the_members_and_text_stays_text() {
        let report = report(vec![
            activity(1, &[(b"a\r\xff", 10), (b"b", 15), (b"c", 1)]),
            activity(2, &[(b"a\r\xff", 20)]),
        ]);
        let columns = |cells: Cells, count| {
            Vec::from_iter(cells.rows.iter().map(|row| row[..count].join(" ")))
        };
        assert_eq!(
            columns(report.prefixes(Figure::Calls, 1), 2),
            [r"a\r\xff 20.0", "(all others) 16.0"]
        );
        assert_eq!(columns(report.clients(Figure::Calls, 3), 2)[1], r"b u\u{1b}[2J");
        assert_eq!(columns(report.members(), 2), [r"m\n1 1", r"m\n2 2"]);
        assert_eq!(columns(report.latencies(), 2), [r"m\n1 -", r"m\n2 -"]);
    }

    #[test]
    fn a_member_that_names_no_fullest_resource_shows_its_quota() {
        let (fullest_resource, fullness_millionths) = ("memory".into(), 930_000);
        let full = TopResponse { fullest_resource, fullness_millionths, ..Default::default() };
        let report = report(vec![Ok(full), activity(1, &[]), Err("unknown service".into())]);
        let rows = report.members().rows;
        let shown = Vec::from_iter(rows.iter().map(|row| &row[MEMBER_HEADER.len()]));
        assert_eq!(shown, ["memory 93 %", "quota 7 %", "quota 7 %"]);
    }
}
