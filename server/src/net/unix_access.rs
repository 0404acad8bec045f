//! Decides who may use the Unix sockets, by the rules of `--unix-allow` and `--peer-unix-allow`.
//!
//! The kernel records a client's credentials when it connects, so one decision holds for the whole
//! connection. A rule for the caller's user decides; otherwise the first rule for one of its groups
//! does. Root and the server's user need no rule.
//!
//! Users and roles do not apply to peers, so nothing that admits a client opens a peer socket.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringbolt_io::{ClientAddress, error_text, process};

use crate::config::notice::Notice;
use crate::config::unix_allow::{Account, UnixRule};
use crate::config::url::{BindAddress, Url};
use crate::config::{Config, resolve_path};

const ROOT: u32 = 0;

/// The rules with their names resolved. All shards share it.
#[derive(Debug)]
pub struct UnixAccess {
    /// Each rule, after its position in the configuration.
    rules: BTreeMap<Id, (usize, UnixRule)>,
    own_uid: u32,
    sockets: SocketUse,
}

/// Whom a Unix socket serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketUse {
    /// Clients, probes and scrapers.
    Clients,
    /// Other members.
    Peers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Id {
    User(u32),
    Group(u32),
}

/// The decision about one connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// Serve it, as this etcd user if there is one.
    Admit(Option<&'a str>),
    /// Close it.
    Reject,
}

impl UnixAccess {
    /// Looks up the names in the rules for `sockets`. Blocks.
    ///
    /// # Errors
    /// A name is unknown, or two rules give one account different etcd users.
    pub fn resolve(config: &Config, sockets: SocketUse) -> Result<UnixAccess, String> {
        let rules = match sockets {
            SocketUse::Clients => &config.sockets.unix_allow,
            SocketUse::Peers => &config.sockets.peer_unix_allow,
        };
        let mut by_id = BTreeMap::new();
        for (position, rule) in rules.iter().enumerate() {
            let failed = |reason| format!("{} {:?}: {reason}", sockets.flag(), rule.text);
            let id = match &rule.account {
                Account::Uid(uid) => Id::User(*uid),
                Account::Gid(gid) => Id::Group(*gid),
                Account::User(name) => {
                    Id::User(found(process::user_id(name), "passwd", "uid").map_err(failed)?)
                }
                Account::Group(name) => {
                    Id::Group(found(process::group_id(name), "group", "gid").map_err(failed)?)
                }
            };
            let (_, first) = by_id.entry(id).or_insert_with(|| (position, rule.clone()));
            if first.etcd_user != rule.etcd_user {
                let other = &first.text;
                return Err(failed(format!(
                    "{other:?} names the same account; remove one of them"
                )));
            }
        }
        Ok(UnixAccess { rules: by_id, own_uid: rustix::process::geteuid().as_raw(), sockets })
    }

    /// The flag that has the rules.
    #[must_use]
    pub fn flag(&self) -> &'static str {
        self.sockets.flag()
    }

    /// Decides about a caller. Without a rule, every client that can connect is admitted.
    #[must_use]
    pub fn decide(&self, client: &ClientAddress) -> Decision<'_> {
        if self.rules.is_empty() && self.sockets == SocketUse::Clients {
            return Decision::Admit(None);
        }
        let Some((_, uid, gid)) = client.credentials else { return Decision::Reject };
        let by_group = || {
            let groups = client.groups.iter().copied().chain([gid]);
            let rules = groups.filter_map(|gid| self.rules.get(&Id::Group(gid)));
            rules.min_by_key(|(position, _)| position)
        };
        match self.rules.get(&Id::User(uid)).or_else(by_group) {
            Some((_, rule)) => Decision::Admit(rule.etcd_user.as_deref()),
            None if uid == ROOT || uid == self.own_uid => Decision::Admit(None),
            None => Decision::Reject,
        }
    }

    /// Returns a warning for each socket file in a directory that a named account cannot enter.
    #[must_use]
    pub fn hidden_sockets(&self, config: &Config) -> Vec<Notice> {
        let data_dir = resolve_path(&config.data_dir);
        let is_closed = |directory: &&Path| {
            let (owner, mode) = match directory.metadata() {
                Ok(found) => (found.uid(), found.mode()),
                // The first start creates it for the server's user alone.
                Err(_) if *directory == data_dir => (self.own_uid, 0o700),
                Err(_) => return false,
            };
            // Only the owner may enter if group and others lack the execute bit. An ACL for another
            // user would set the group's bit.
            let needs_entry = |id: &Id| ![Id::User(owner), Id::User(ROOT)].contains(id);
            mode & 0o011 == 0 && self.rules.keys().any(needs_entry)
        };
        let mut notices = Vec::new();
        let is_peer = |url: &Url| config.listen_peer_urls.contains(url);
        for url in
            config.listen_urls().filter(|url| is_peer(url) == (self.sockets == SocketUse::Peers))
        {
            let BindAddress::Unix(path) = url.bind_address() else { continue };
            if let Some(directory) = resolve_path(&path).ancestors().skip(1).find(is_closed) {
                let text = format!(
                    "callers that {} names cannot enter the directory of a socket; listen in \
                     another one, such as /run/ringbolt",
                    self.flag()
                );
                let directory = ("directory", directory.display().to_string().into());
                notices.push(Notice::warn(&text, vec![("url", url.to_string().into()), directory]));
            }
        }
        notices
    }
}

impl SocketUse {
    fn flag(self) -> &'static str {
        match self {
            SocketUse::Clients => "--unix-allow",
            SocketUse::Peers => "--peer-unix-allow",
        }
    }
}

fn found(id: io::Result<Option<u32>>, database: &str, key: &str) -> Result<u32, String> {
    let cause = match id {
        Ok(Some(id)) => return Ok(id),
        Ok(None) => "there is no such name".to_owned(),
        Err(error) => format!("the lookup failed: {}", error_text(&error)),
    };
    Err(format!("{cause}; list the names with: getent {database}, or write {key}=NUMBER"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::Decision::{Admit, Reject};
    use super::*;
    use crate::config::tests::{expect_run, load_args};

    const OWN_UID: u32 = 900;

    fn access(rules: &str) -> Result<UnixAccess, String> {
        let (config, _) = expect_run(load_args(&["ringbolt", "--unix-allow", rules]));
        Ok(UnixAccess { own_uid: OWN_UID, ..UnixAccess::resolve(&config, SocketUse::Clients)? })
    }

    fn caller(uid: u32, gid: u32, groups: &[u32]) -> ClientAddress {
        let credentials = Some((1, uid, gid));
        ClientAddress { name: String::new(), credentials, groups: groups.to_vec() }
    }

    /// The users and groups in the access list, the server's user and root are admitted. A uid
    /// never counts as a gid.
    #[test]
    fn only_those_named_are_admitted() {
        let rules = access("uid=10,gid=20").unwrap();
        for (uid, gid, groups) in
            [(10, 1, &[][..]), (1, 20, &[]), (1, 1, &[5, 20]), (ROOT, 1, &[]), (OWN_UID, 1, &[])]
        {
            assert_eq!(rules.decide(&caller(uid, gid, groups)), Admit(None), "{uid} {gid}");
        }
        for (uid, gid, groups) in [(20, 10, &[10][..]), (1, ROOT, &[OWN_UID])] {
            assert_eq!(rules.decide(&caller(uid, gid, groups)), Reject, "{uid} {gid}");
        }
        let unknown = ClientAddress { credentials: None, ..caller(ROOT, 0, &[]) };
        assert_eq!(rules.decide(&unknown), Reject);
        assert_eq!(access("").unwrap().decide(&caller(1, 1, &[])), Admit(None));
    }

    /// The user's rule decides, even without a mapping. Among groups the first rule decides.
    #[test]
    fn the_closest_rule_gives_the_etcd_user() {
        let rules =
            access("gid=21:writer,gid=20:reader,uid=10:kube,uid=11,user=root:root").unwrap();
        assert_eq!(rules.decide(&caller(10, 21, &[])), Admit(Some("kube")));
        assert_eq!(rules.decide(&caller(11, 21, &[])), Admit(None));
        assert_eq!(rules.decide(&caller(1, 20, &[])), Admit(Some("reader")));
        assert_eq!(rules.decide(&caller(1, 21, &[20])), Admit(Some("writer")));
        assert_eq!(rules.decide(&caller(ROOT, 20, &[])), Admit(Some("root")));
        assert_eq!(rules.decide(&caller(OWN_UID, 1, &[])), Admit(None));
    }

    /// An unknown name and a contradiction are errors. A repetition is not.
    #[test]
    fn wrong_rules_are_refused() {
        for (rules, text) in [
            ("user=no such", "there is no such name; list the names with: getent passwd"),
            ("group=no such", "getent group, or write gid=NUMBER"),
            ("gid=0:a,group=root:b", "\"gid=0:a\" names the same account"),
        ] {
            assert!(access(rules).is_err_and(|error| error.contains(text)), "{rules}");
        }
        assert!(access("uid=0:a,user=root:a,gid=0:b").is_ok());
    }

    /// The default socket is in the private data directory, whether that exists yet or not.
    #[test]
    fn a_socket_in_a_private_directory_is_reported() {
        let parent = tempfile::tempdir_in("/tmp").unwrap();
        let data = parent.path().join("data");
        std::fs::set_permissions(&parent, std::fs::Permissions::from_mode(0o711)).unwrap();
        let (config, _) =
            expect_run(load_args(&["ringbolt", "--data-dir", data.to_str().unwrap()]));
        let count = |rules| access(rules).unwrap().hidden_sockets(&config).len();
        assert_eq!([count("gid=20"), count("uid=0"), count("")], [1, 0, 0]);
        std::fs::create_dir(&data).unwrap();
        for (mode, warnings) in [(0o700, 1), (0o711, 0)] {
            std::fs::set_permissions(&data, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(count("gid=20"), warnings, "{mode:o}");
        }
    }
}
