//! The flags and values of etcd 3.4 to 3.6 that 3.7 has removed.
//!
//! To convert a data directory of those releases, the operator stops etcd and starts Ringbolt with
//! the same command line. So each removed flag is mapped to its successor or ignored, with one
//! warning. A start fails only where it would serve other data than etcd did with that command
//! line.
//!
//! Source: the flags and file keys that etcd 3.4.23, 3.5.37 and 3.6.18 accept.

use super::effect::{self, early_reason};
use super::gates::LEASE_GATES;
use super::notice::Notice;
use super::table::{self, Flag, Group, Kind};
use super::value::{Settings, Source, Value};

/// What becomes of a removed flag.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// The removed flag's value goes to the flag with this name.
    Renamed(&'static str),
    /// The removed flag's value goes to the feature gate with this name.
    Gate(&'static str),
    /// The removed flag has no effect. The fields are the type of its value and the reason why it
    /// is ignored.
    Ignored(Kind, &'static str),
}

use Fate::{Gate, Ignored, Renamed};

const NO_V2: &str = "the v2 API is not served";
const NO_PROXY: &str = "there is no v2 proxy";
const NO_V2_DISCOVERY: &str = "there is no v2 discovery, and a member with data needs none";

/// Each name is a flag, a variable and a key of the file.
const ROWS: &[(&str, Fate)] = &[
    ("experimental-backend-bbolt-freelist-type", Renamed("backend-bbolt-freelist-type")),
    (
        "experimental-bootstrap-defrag-threshold-megabytes",
        Renamed("bootstrap-defrag-threshold-megabytes"),
    ),
    ("experimental-compact-hash-check-time", Renamed("compact-hash-check-time")),
    ("experimental-compaction-batch-limit", Renamed("compaction-batch-limit")),
    ("experimental-compaction-sleep-interval", Renamed("compaction-sleep-interval")),
    ("experimental-corrupt-check-time", Renamed("corrupt-check-time")),
    ("experimental-distributed-tracing-address", Renamed("distributed-tracing-address")),
    ("experimental-distributed-tracing-instance-id", Renamed("distributed-tracing-instance-id")),
    (
        "experimental-distributed-tracing-sampling-rate",
        Renamed("distributed-tracing-sampling-rate"),
    ),
    ("experimental-distributed-tracing-service-name", Renamed("distributed-tracing-service-name")),
    ("experimental-downgrade-check-time", Renamed("downgrade-check-time")),
    ("experimental-enable-distributed-tracing", Renamed("enable-distributed-tracing")),
    ("experimental-max-learners", Renamed("max-learners")),
    ("experimental-memory-mlock", Renamed("memory-mlock")),
    (
        "experimental-peer-skip-client-san-verification",
        Renamed("peer-skip-client-san-verification"),
    ),
    ("experimental-snapshot-catchup-entries", Renamed("snapshot-catchup-entries")),
    // etcd spells the flag above like this in a configuration file.
    ("experimental-snapshot-catch-up-entries", Renamed("snapshot-catchup-entries")),
    ("experimental-warning-apply-duration", Renamed("warning-apply-duration")),
    ("experimental-warning-unary-request-duration", Renamed("warning-unary-request-duration")),
    ("experimental-watch-progress-notify-interval", Renamed("watch-progress-notify-interval")),
    ("log-output", Renamed("log-outputs")),
    ("experimental-compact-hash-check-enabled", Gate("CompactHashCheck")),
    ("experimental-enable-lease-checkpoint", Gate("LeaseCheckpoint")),
    ("experimental-enable-lease-checkpoint-persist", Gate("LeaseCheckpointPersist")),
    ("experimental-initial-corrupt-check", Gate("InitialCorruptCheck")),
    ("experimental-stop-grpc-service-on-defrag", Gate("StopGRPCServiceOnDefrag")),
    ("experimental-txn-mode-write-with-shared-buffer", Gate("TxnModeWriteWithSharedBuffer")),
    ("debug", Ignored(Kind::Bool, "--log-level sets the level")),
    ("log-package-levels", Ignored(Kind::Text, "--log-level sets the level")),
    ("discovery", Ignored(Kind::Text, NO_V2_DISCOVERY)),
    ("discovery-proxy", Ignored(Kind::Text, NO_V2_DISCOVERY)),
    ("enable-v2", Ignored(Kind::Bool, NO_V2)),
    ("experimental-enable-v2v3", Ignored(Kind::Text, NO_V2)),
    ("proxy", Ignored(Kind::Word(&["off", "on", "readonly"]), NO_PROXY)),
    ("proxy-dial-timeout", Ignored(Kind::Uint, NO_PROXY)),
    ("proxy-failure-wait", Ignored(Kind::Uint, NO_PROXY)),
    ("proxy-read-timeout", Ignored(Kind::Uint, NO_PROXY)),
    ("proxy-refresh-interval", Ignored(Kind::Uint, NO_PROXY)),
    ("proxy-write-timeout", Ignored(Kind::Uint, NO_PROXY)),
];

/// A flag that still exists, its removed value, and the value that takes its place.
const VALUES: [(&str, &str, &str); 3] = [
    ("auto-compaction-mode", "", "periodic"),
    ("discovery-fallback", "proxy", "exit"),
    ("logger", "capnslog", "zap"),
];

const REPLACED: &str = "setting was removed from etcd; using its successor";

/// Returns the removed flags, for the parsers. They have no default and no help.
pub fn flags() -> impl Iterator<Item = Flag> {
    ROWS.iter().map(|&(name, fate)| {
        let kind = match fate {
            Renamed(successor) => table::find(successor).expect("it is in the table").kind,
            Gate(_) => Kind::Bool,
            Ignored(kind, _) => kind,
        };
        Flag { name, kind, default: "", yaml: name, group: Group::Features, help: "" }
    })
}

/// Looks up a removed flag by its name without dashes.
#[must_use]
pub fn find(name: &str) -> Option<Flag> {
    flags().find(|flag| flag.name == name)
}

/// The warning for a removed variable or file key with an invalid value. It is no error, because
/// etcd 3.7 ignores them whatever their value.
#[must_use]
pub fn invalid_value(flag: &Flag) -> Notice {
    effect::warning(flag.name, "it was removed from etcd, and its value is invalid")
}

/// Gives the values of removed flags to their successors, and adds one warning for each.
///
/// # Errors
/// The settings are those of a v2 proxy.
pub fn resolve(settings: &mut Settings, notices: &mut Vec<Notice>) -> Result<(), String> {
    if settings.is_set("proxy") && settings.text("proxy") != "off" {
        return Err(format!(
            "--proxy={} asks for a v2 proxy, but this server would run a store of its own; point \
             the clients at the members, or run etcd's grpc-proxy",
            settings.text("proxy")
        ));
    }
    for &(name, fate) in ROWS {
        let (value, source) = (settings.value(name).clone(), settings.source(name));
        let successor = match fate {
            _ if source == Source::Default => continue,
            Renamed(successor) => Ok((successor, value)),
            Gate(gate) => match settings.gates("feature-gates").with(gate, settings.flag(name)) {
                Some(gates) => Ok(("feature-gates", Value::Gates(gates))),
                None => Err(format!("--feature-gates sets {gate}")),
            },
            Ignored(..) if name == "debug" && settings.flag(name) => {
                Ok(("log-level", Value::Text("debug".to_owned())))
            }
            Ignored(_, reason) => Err(reason.to_owned()),
        };
        notices.push(match successor {
            Ok((successor, _)) if settings.is_set(successor) && !matches!(fate, Gate(_)) => {
                effect::warning(name, &format!("its successor --{successor} is set"))
            }
            Ok((successor, value)) => {
                let replaced = replacement(name, fate, successor, &value, settings);
                settings.inherit(successor, value, source);
                replaced
            }
            Err(reason) => effect::warning(name, &reason),
        });
    }
    for (name, old, new) in VALUES {
        if settings.text(name) == old {
            let (old, successor) = (format!("--{name}={old}"), format!("--{name}={new}"));
            let fields = vec![("flag", old.into()), ("successor", successor.into())];
            notices.push(Notice::warn(REPLACED, fields));
            settings.inherit(name, Value::Text(new.to_owned()), settings.source(name));
        }
    }
    Ok(())
}

/// The warning that the removed flag `name` was mapped to `successor`. If the successor has no
/// effect, this warning says so too.
fn replacement(name: &str, fate: Fate, successor: &str, value: &Value, all: &Settings) -> Notice {
    let value = match fate {
        Gate(gate) => format!("{gate}={}", all.flag(name)),
        _ => super::secret::of_flag(successor, &value.to_string()),
    };
    let mut fields = vec![
        ("flag", format!("--{name}").into()),
        ("successor", format!("--{successor}={value}").into()),
    ];
    if matches!(fate, Gate(gate) if LEASE_GATES.contains(&gate) && all.flag(name)) {
        fields.push(("difference", effect::NO_LEASE_CHECKPOINTS.into()));
    } else {
        fields.extend(early_reason(successor, all).map(|reason| ("no-effect", reason.into())));
    }
    Notice::warn(REPLACED, fields)
}

/// Checks the settings of a member without data.
///
/// # Errors
/// Its cluster is named only by v2 discovery, which is not supported, so it would found a cluster
/// of its own.
pub fn check_first_start(settings: &Settings) -> Result<(), String> {
    let is_given = |name: &str| settings.is_set(name) && !settings.text(name).is_empty();
    let others = ["initial-cluster", "discovery-srv", "discovery-token"];
    if is_given("discovery") && !others.into_iter().any(is_given) {
        let text = "this member has no data, and --discovery (v2 discovery) is not supported; name \
                    the members with --initial-cluster, --discovery-srv or --discovery-endpoints";
        return Err(text.to_owned());
    }
    Ok(())
}
