//! An assessment on one screen.

use ringbolt_client::sizing::MIB;
use ringbolt_connect::quantity::size_text;
use ringbolt_health::text::wrap;
use ringbolt_server::config::secret::hide_in_urls;

use super::Store;
use super::report::{Figures, Method, Remark, Report, Seconds, Settings, Verdict};
use crate::text::printable;

/// The text, with a line break at its end.
pub fn render(report: &Report) -> String {
    let has_gaps = report.settings.as_ref().is_some_and(|it| !it.unchecked.is_empty());
    let mut head = line(headline(report), "") + &list(&report.obstacles);
    if has_gaps {
        head += "Some settings could not be checked, as listed below.\n";
    }
    let mut parts = vec![head];
    if let (Some(store), Some(figures)) = (&report.store, &report.needs) {
        parts.push(line(&summary(store), "") + &needs(figures));
        parts.push(match &report.settings {
            Some(settings) => of_settings(settings),
            None => "To check etcd's settings too, add --settings with its manifest, unit or \
                     configuration file.\n"
                .to_owned(),
        });
    }
    if !report.warnings.is_empty() {
        parts.push(format!("Warnings:\n{}", list(&report.warnings)));
    }
    // A command is not wrapped, so that it can be copied.
    let commands = report.next.iter().map(|command| format!("  {}\n", shown(command)));
    parts.push(line(next_step(report), "") + &commands.collect::<String>());
    parts.join("\n")
}

fn headline(report: &Report) -> &'static str {
    match (report.verdict, report.method) {
        (Verdict::AlreadyRingbolt, _) => {
            "Nothing to move here: the endpoints run Ringbolt already."
        }
        (Verdict::Blocked, _) => "Not ready to move:",
        (_, Some(Method::OneAtATime)) => {
            "Ready to move, one member at a time. There is no outage as long as the others are up."
        }
        (_, Some(Method::AllAtOnce)) => {
            "Ready to move, with an outage: all members must stop, because this etcd is too old to \
             be in one cluster with Ringbolt. To avoid the outage, upgrade it to 3.6 first."
        }
        _ => {
            "Ready to move. With fewer than three voters, there is an outage during the conversion."
        }
    }
}

fn next_step(report: &Report) -> &'static str {
    match report.verdict {
        Verdict::AlreadyRingbolt => {
            "Next, see the cluster's health and whether its move is finished:"
        }
        Verdict::Blocked => "Next, remove what stands in the way, and run this command again.",
        Verdict::Ready if report.store.as_ref().is_some_and(|store| store.is_live) => {
            "Next, take a snapshot, as your backup and for closer figures. With auth, this needs \
             root:"
        }
        Verdict::Ready => {
            "Next, follow \"Moving from etcd\" in the manual. Once you have stopped a member, \
             check its files:"
        }
    }
}

fn summary(store: &Store) -> String {
    let counted =
        |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let facts = [
        store.etcd_version.as_ref().map(|version| format!("etcd {version}")),
        Some(counted(store.members as u64, "member")),
        store.keys.map(|keys| counted(keys, "key")),
        Some(format!("a database of {}", size_text(store.database_bytes))),
    ];
    format!("{}: {}", store.source, Vec::from_iter(facts.into_iter().flatten()).join(", "))
}

fn needs(figures: &Figures) -> String {
    let size = |bytes: u64| match bytes / MIB {
        mib @ ..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib.div_ceil(1024)),
    };
    let seconds =
        |s: f64| if s < 10.0 { format!("{s:.1} s") } else { format!("{:.0} s", s.ceil()) };
    let time = |it: &Seconds| {
        format!("{} on a fast disk, {} at 125 MiB/s", seconds(it.fast_disk), seconds(it.slow_disk))
    };
    let heading = match figures.is_upper_bound {
        true => {
            "Each member needs at most this. These are upper bounds, because the store was not \
             read:"
        }
        false => "Each member needs:",
    };
    format!(
        "{heading}\n  RAM         {}, plus room to grow; the conversion and a restart peak at \
         up to {}\n  disk        {} free for the conversion, and {} in the long run\n  \
         conversion  {}\n  restart     {}\n",
        size(figures.ram_bytes),
        size(figures.peak_ram_bytes),
        size(figures.conversion_disk_bytes),
        size(figures.disk_bytes),
        time(&figures.conversion_s),
        time(&figures.restart_s),
    )
}

fn of_settings(settings: &Settings) -> String {
    let refused = match settings.refused.len() {
        0 if settings.unchecked.is_empty() => "none is refused".to_owned(),
        0 => "no refusal in the part that could be checked".to_owned(),
        count => format!("{count} refused, as listed above"),
    };
    let mut text = line(&format!("Settings in {}: {refused}.", settings.files.join(", ")), "");
    for (title, items) in [
        ("The check is incomplete:\n", &settings.unchecked),
        ("These behave differently:\n", &by_reason(&settings.different)),
        ("These have no effect:\n", &by_reason(&settings.without_effect)),
    ] {
        if !items.is_empty() {
            text = text + title + &list(items);
        }
    }
    text
}

/// One item for all settings with the same reason.
fn by_reason(remarks: &[Remark]) -> Vec<String> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for Remark { setting, reason } in remarks {
        match groups.iter_mut().find(|(known, _)| known == reason) {
            Some((_, settings)) => settings.push(setting),
            None => groups.push((reason, vec![setting])),
        }
    }
    groups.iter().map(|(reason, settings)| format!("{}: {reason}", settings.join(", "))).collect()
}

fn list(items: &[String]) -> String {
    items.iter().map(|item| line(item, "  - ")).collect()
}

fn line(text: &str, bullet: &str) -> String {
    wrap(&shown(text), bullet, &" ".repeat(bullet.len()))
}

fn shown(text: &str) -> String {
    printable(&hide_in_urls(text))
}
