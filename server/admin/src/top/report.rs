//! One interval of the whole cluster, as tables and as JSON. All text from a server is escaped.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::HumanBytes;
use ringbolt_proto::etcdserverpb::{Member, StatusResponse};
use ringbolt_proto::ringboltpb::{Load, TopResponse};
use serde_json::{Value, json};

use crate::text::{key_text, printable};

const NONE: &str = "-";
const NANOS_PER_SECOND: f64 = 1e9;
const NANOS_PER_MILLISECOND: f64 = 1e6;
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

/// What one member has answered.
pub struct MemberReport {
    pub id: u64,
    pub name: String,
    pub endpoint: String,
    pub status: Result<StatusResponse, String>,
    pub activity: Result<TopResponse, String>,
}

/// The answers of all members for one interval.
pub struct Report {
    time: jiff::Timestamp,
    interval: Duration,
    members: Vec<MemberReport>,
}

/// A table, for the screen or for print.
pub struct Cells {
    pub header: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
    /// The first columns, which hold no numbers.
    pub text_columns: usize,
}

/// A prefix or a client, summed over the members. Only the rest has no name.
struct Row {
    name: Option<(Vec<u8>, String)>,
    figures: [f64; FIGURE_KEYS.len()],
}

impl MemberReport {
    /// A member that has no URL to ask at.
    pub fn unreachable(member: &Member) -> MemberReport {
        let cause =
            format!("{:x} advertises no usable client URL; name it in --endpoints", member.id);
        let (name, endpoint) = (member.name.clone(), String::new());
        MemberReport {
            id: member.id,
            name,
            endpoint,
            status: Err(cause.clone()),
            activity: Err(cause),
        }
    }

    fn role(&self) -> &'static str {
        match &self.status {
            Err(_) => "no answer",
            Ok(status) if status.is_learner => "learner",
            Ok(status) if status.leader == self.id => "leader",
            Ok(status) if status.leader == 0 => "no leader",
            Ok(_) => "follower",
        }
    }

    fn version(&self) -> Option<String> {
        let api = self.status.as_ref().ok().map(|status| format!("API {}", status.version));
        self.activity.as_ref().ok().map(|activity| activity.release.clone()).or(api)
    }

    fn move_note(&self) -> Option<String> {
        let activity = self.activity.as_ref().ok().filter(|it| it.is_mixed)?;
        let proof = match activity.equal_revision {
            _ if activity.differing_members > 0 => {
                format!("members with other keys: {}; see its log", activity.differing_members)
            }
            0 => "not compared with etcd since its start".to_owned(),
            revision => format!("equal to etcd at revision {revision}"),
        };
        Some(format!(
            "{}: mixed cluster, etcd members: {}; {proof}",
            self.name, activity.etcd_members
        ))
    }

    /// The mean time of a durable write; `None` if there was none.
    fn disk_ns(&self) -> Option<u64> {
        self.activity.as_ref().ok().and_then(|it| it.disk_ns.checked_div(it.disk_writes))
    }

    /// The fullest resource and its used part. etcd and older releases tell only their quota.
    fn fullness(&self) -> Option<(&str, f64)> {
        if let Some(it) = self.activity.as_ref().ok().filter(|it| !it.fullest_resource.is_empty()) {
            return Some((&it.fullest_resource, float(it.fullness_millionths) / 1e6));
        }
        let status = self.status.as_ref().ok().filter(|it| it.db_size_quota > 0)?;
        let [size, quota] = [status.db_size, status.db_size_quota].map(i64::unsigned_abs);
        Some(("quota", float(size) / float(quota)))
    }

    fn alarms(&self) -> Vec<String> {
        let errors = self.status.iter().flat_map(|status| &status.errors);
        let names =
            errors.filter_map(|error| Some(error.split_once("alarm:")?.1.trim().to_owned()));
        let is_stalled = self.activity.as_ref().is_ok_and(|it| it.disk_stall_ns >= STALL_NS_MIN);
        let mut alarms = Vec::from_iter(names.chain(is_stalled.then(|| "disk stalled".to_owned())));
        alarms.sort();
        alarms.dedup();
        alarms
    }
}

impl Report {
    /// A report of the interval that ends now.
    pub fn new(mut members: Vec<MemberReport>, interval: Duration) -> Report {
        members.sort_by(|one, other| one.name.cmp(&other.name));
        Report { time: jiff::Timestamp::now(), interval, members }
    }

    /// The time that the report covers.
    pub fn title(&self) -> String {
        format!("{:.0}, the last {:?}", self.time, self.interval)
    }

    /// Why members are missing in the tables, and how far a move from etcd has come.
    pub fn notes(&self) -> Vec<String> {
        let errors = self
            .members
            .iter()
            .filter_map(|it| it.status.as_ref().err().or(it.activity.as_ref().err()));
        let moves = self.members.iter().filter_map(MemberReport::move_note);
        errors.cloned().chain(moves).map(|note| printable(&note)).collect()
    }

    /// The error of the command, if no member has told its activity.
    pub fn failure(&self) -> Option<String> {
        let has_activity = self.members.iter().any(|member| member.activity.is_ok());
        self.notes().into_iter().next().filter(|_| !has_activity)
    }

    /// The committed entries that the member has not applied.
    fn lag(&self, member: &MemberReport) -> Option<u64> {
        let commit =
            self.members.iter().filter_map(|it| Some(it.status.as_ref().ok()?.raft_index)).max()?;
        Some(commit.saturating_sub(member.status.as_ref().ok()?.raft_applied_index))
    }

    /// The table of the members.
    pub fn members(&self) -> Cells {
        let row = |member: &MemberReport| {
            let (status, activity) = (member.status.as_ref().ok(), member.activity.as_ref().ok());
            let size = |bytes: Option<u64>| bytes.map(|bytes| HumanBytes(bytes).to_string());
            let cells = [
                [&member.name, &member.endpoint].into_iter().find(|it| !it.is_empty()).cloned(),
                Some(member.role().to_owned()),
                member.version(),
                Some(member.alarms().join(", ")).filter(|alarms| !alarms.is_empty()),
                self.lag(member).map(|lag| lag.to_string()),
                member.disk_ns().map(|ns| format!("{:.2} ms", float(ns) / NANOS_PER_MILLISECOND)),
                size(activity.map(|it| it.resident_bytes)),
                size(status.map(|it| it.db_size.unsigned_abs())),
                member.fullness().map(|(name, ratio)| format!("{name} {:.0} %", ratio * 100.0)),
            ];
            cells.map(|cell| cell.map_or(NONE.to_owned(), |text| printable(&text))).into()
        };
        let header = vec![
            "MEMBER", "ROLE", "VERSION", "ALARMS", "LAG", "DISK", "MEMORY", "DB SIZE", "FULLNESS",
        ];
        Cells { header, rows: self.members.iter().map(row).collect(), text_columns: 4 }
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
        for activity in self.members.iter().flat_map(|member| &member.activity) {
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

    /// All three tables, with exact figures.
    pub fn as_json(&self, sort: Figure, count: usize) -> Value {
        let member = |it: &MemberReport| {
            let (status, activity) = (it.status.as_ref().ok(), it.activity.as_ref().ok());
            json!({
                "id": format!("{:x}", it.id),
                "name": it.name,
                "endpoint": it.endpoint,
                "role": it.role(),
                "version": it.version(),
                "alarms": it.alarms(),
                "lag": self.lag(it),
                "disk_seconds": it.disk_ns().map(|ns| float(ns) / NANOS_PER_SECOND),
                "resident_bytes": activity.map(|it| it.resident_bytes),
                "stored_bytes": activity.map(|it| it.stored_bytes),
                "mixed": activity.filter(|it| it.is_mixed).map(|it| {
                    json!({"etcd_members": it.etcd_members, "equal_revision": it.equal_revision,
                           "differing_members": it.differing_members})
                }),
                "db_size_bytes": status.map(|it| it.db_size),
                "fullness": it.fullness().map(|(name, ratio)| {
                    json!({"resource": name, "ratio": ratio})
                }),
                "error": it.status.as_ref().err().or(it.activity.as_ref().err()),
            })
        };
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
            "members": Vec::from_iter(self.members.iter().map(member)),
            "prefixes": rows(|it| &it.prefixes, "prefix"),
            "clients": rows(|it| &it.clients, "client"),
        })
    }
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
        let size = |bytes: &f64| HumanBytes(bytes.round() as u64).to_string();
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
    use super::*;

    fn member(id: u64, elapsed_s: u64, loads: &[(&'static [u8], u64)]) -> MemberReport {
        let load = |&(name, calls): &(&'static [u8], u64)| Load {
            name: name.into(),
            user: "u\u{1b}[2J".into(),
            calls,
            ..Load::default()
        };
        let loads = Vec::from_iter(loads.iter().map(load));
        let elapsed_ns = elapsed_s * 1_000_000_000;
        let activity = TopResponse {
            elapsed_ns,
            prefixes: loads.clone(),
            clients: loads,
            ..TopResponse::default()
        };
        let status = StatusResponse {
            leader: 1,
            raft_index: 100 / id,
            raft_applied_index: 100 / id,
            ..StatusResponse::default()
        };
        MemberReport {
            id,
            name: format!("m\n{id}"),
            endpoint: String::new(),
            status: Ok(status),
            activity: Ok(activity),
        }
    }

    #[test]
    fn rates_add_up_over_the_members_and_text_stays_text() {
        let members = vec![
            member(1, 1, &[(b"a\r\xff", 10), (b"b", 15), (b"c", 1)]),
            member(2, 2, &[(b"a\r\xff", 20)]),
        ];
        let report = Report::new(members, Duration::from_secs(1));
        let columns = |cells: Cells, count| {
            Vec::from_iter(cells.rows.iter().map(|row| row[..count].join(" ")))
        };
        assert_eq!(
            columns(report.prefixes(Figure::Calls, 1), 2),
            [r"a\r\xff 20.0", "(all others) 16.0"]
        );
        assert_eq!(columns(report.clients(Figure::Calls, 3), 2)[1], r"b u\u{1b}[2J");
        assert_eq!(columns(report.members(), 5), [r"m\n1 leader  - 0", r"m\n2 follower  - 50"]);
    }

    #[test]
    fn a_member_that_names_no_fullest_resource_shows_its_quota() {
        let mut members = [1, 2, 3].map(|id| member(id, 1, &[]));
        for status in members.iter_mut().flat_map(|it| &mut it.status) {
            (status.db_size, status.db_size_quota) = (7, 100);
        }
        let (fullest_resource, fullness_millionths) = ("memory".into(), 930_000);
        members[0].activity =
            Ok(TopResponse { fullest_resource, fullness_millionths, ..Default::default() });
        members[2].activity = Err("unknown service".into());
        let rows = Report::new(members.into(), Duration::from_secs(1)).members().rows;
        let shown = Vec::from_iter(rows.iter().filter_map(|row| row.last()));
        assert_eq!(shown, ["memory 93 %", "quota 7 %", "quota 7 %"]);
    }
}
