//! Profiles: the settings for one kind of machine or purpose, as TOML. docs/tools/tuning.md
//! describes the format.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;

use crate::output::file_error;
use crate::probe::model::Storage;
use crate::text;

/// The name and text of each file in tuning/profiles.
pub const BUILT_IN: [(&str, &str); 5] = [
    ("nvme", include_str!("../profiles/nvme.toml")),
    ("cloud-volume", include_str!("../profiles/cloud-volume.toml")),
    ("sd-card", include_str!("../profiles/sd-card.toml")),
    ("ci-memory", include_str!("../profiles/ci-memory.toml")),
    ("latency-lab", include_str!("../profiles/latency-lab.toml")),
];
/// The values of the server's `--fsync`, from the most durable to the least.
pub const FSYNC_MODES: [&str; 3] = ["safe", "unsafe-no-fsync", "memory"];
const FILE_BYTES_MAX: usize = 1024 * 1024;
/// Settings that a profile must not have, because they would make the advice's statements on data
/// loss and RAM false.
const REFUSED_KEYS: [&str; 2] = ["unsafe-no-fsync", "keyspace"];

/// One profile.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Profile {
    /// A built-in name, or the path of the file.
    #[serde(skip)]
    pub name: String,
    pub summary: String,
    /// The share of the machine's RAM that the server may use. Under a control group's limit, it
    /// may use all of that limit instead.
    pub memory_percent: u64,
    #[serde(default)]
    pub expects: Expectations,
    #[serde(rename = "setting")]
    pub settings: Vec<Setting>,
}

/// What the probe should find. Anything else gets a warning.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct Expectations {
    /// Empty if any storage will do.
    pub storage: Vec<Storage>,
    pub write_p99_us_max: Option<u64>,
    pub cores_min: u64,
    pub cpu_governor: Option<String>,
}

/// One key of the server's configuration file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setting {
    pub key: String,
    /// Without it, the value is calculated from the probe and kept between `min` and `max`.
    value: Option<toml::Value>,
    pub min: Option<u64>,
    pub max: Option<u64>,
    pub reason: String,
}

impl Profile {
    /// Loads a built-in profile by its name, or else a file.
    pub fn load(name: &str) -> Result<Profile, String> {
        let text = match BUILT_IN.iter().find(|(known, _)| *known == name) {
            Some((_, text)) => (*text).to_owned(),
            None => {
                let path = Path::new(name);
                ringbolt_io::process::read_text(path, FILE_BYTES_MAX).map_err(|error| {
                    let cause = file_error("cannot read the profile", path, &error);
                    let names = BUILT_IN.map(|(name, _)| name).join(", ");
                    format!("{cause}; give a TOML file or one of {names}")
                })?
            }
        };
        Profile::parse(name, &text).map_err(|cause| format!("profile {name}: {cause}"))
    }

    /// Parses and validates the text of a profile.
    pub fn parse(name: &str, text: &str) -> Result<Profile, String> {
        let profile: Profile = toml::from_str(text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            format!("line {line} of the TOML: {}", error.message().trim())
        })?;
        if !(1..=100).contains(&profile.memory_percent) {
            return Err("memory-percent must be from 1 to 100".to_owned());
        }
        let mut keys = BTreeSet::new();
        for setting in &profile.settings {
            let fault = setting.fault().or((!keys.insert(&setting.key)).then_some("is repeated"));
            if let Some(fault) = fault {
                return Err(format!("the setting {:?} {fault}", setting.key));
            }
        }
        Ok(Profile { name: name.to_owned(), ..profile })
    }

    /// The setting with this key.
    pub fn setting(&self, key: &str) -> Option<&Setting> {
        self.settings.iter().find(|setting| setting.key == key)
    }

    /// One of `FSYNC_MODES`.
    pub fn fsync(&self) -> String {
        self.setting("fsync").and_then(Setting::value).unwrap_or_else(|| "safe".to_owned())
    }
}

impl Setting {
    /// The fixed value, as the server reads it.
    pub fn value(&self) -> Option<String> {
        match self.value.as_ref()? {
            toml::Value::String(text) => Some(text.clone()),
            toml::Value::Integer(number) => Some(number.to_string()),
            toml::Value::Boolean(flag) => Some(flag.to_string()),
            _ => None,
        }
    }

    fn fault(&self) -> Option<&'static str> {
        let is_in_flag = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let value = self.value();
        let faults = [
            (
                self.key.is_empty()
                    || self.key.starts_with('-')
                    || !self.key.bytes().all(is_in_flag),
                "must be the name of a server flag, in lower case and without leading dashes",
            ),
            (
                REFUSED_KEYS.contains(&self.key.as_str()),
                "is not for profiles: use fsync, and add keyspaces to the written file",
            ),
            (self.value.is_some() && value.is_none(), "needs a string, an integer or a boolean"),
            (
                value.as_ref().is_some_and(|value| !value.chars().all(text::is_printable)),
                "has a control character in its value",
            ),
            (value.is_some() && self.min.or(self.max).is_some(), "has both a value and bounds"),
            (self.min.unwrap_or(0) > self.max.unwrap_or(u64::MAX), "has its min above its max"),
            (
                self.key == "fsync" && !FSYNC_MODES.contains(&value.as_deref().unwrap_or("")),
                "needs the value safe, unsafe-no-fsync or memory",
            ),
        ];
        faults.into_iter().find_map(|(is_present, fault)| is_present.then_some(fault))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named() {
        let head = "summary = 's'\nmemory-percent = 50\n[[setting]]\nreason = 'r'\n";
        for (rest, cause) in [
            ("key = 'fsync'\nvalue = 'never'", "needs the value safe"),
            ("key = 'unsafe-no-fsync'\nvalue = true", "use fsync"),
            ("key = 'FSYNC'\nvalue = 'memory'", "lower case"),
            ("key = 'name'\nvalue = \"a\\nb\"", "control character"),
            ("key = 'shards'\nvalue = 1.5", "needs a string"),
            ("key = 'shards'\nmin = 2\nmax = 1", "min above"),
            ("key = 'shards'\nvalu = 2", "line 6 of the TOML: unknown field `valu`"),
            ("key = 'shards'\n[[setting]]\nkey = 'shards'\nreason = 'r'", "is repeated"),
        ] {
            let error = Profile::parse("test", &format!("{head}{rest}")).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
