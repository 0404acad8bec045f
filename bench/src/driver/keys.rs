//! The prefix that a run writes below, and the removal of its keys.

use std::io;

use bytes::Bytes;
use prost::Message;
use ringbolt_connect::text::shell_word;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, RangeRequest,
    RangeResponse, RequestOp, request_op,
};

use super::messages::{PREFIX, compare_and_put};
use super::{call_all, interrupted, progress};
use crate::client::{Status, Target, method};
use crate::limits::REMOVAL_PAGE_KEYS;
use crate::report::model::Run;

/// The flags that say what a workload may change on the server.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct KeyOptions {
    /// The run writes only under this prefix followed by a random name, and removes those keys at
    /// its end.
    #[arg(long, default_value = PREFIX)]
    prefix: String,
    /// Allows compactions during the run, and compacts after it has removed its keys. This removes
    /// the history of all keys of the server, not only that of the run's.
    #[arg(long)]
    compact: bool,
    /// Leaves the run's keys on the server, for a later command to read.
    #[arg(long)]
    keep_keys: bool,
}

/// The keys of one run.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Ends with a slash. No other run has it, and no key is below it at the start.
    pub prefix: String,
    /// True with `--compact`, or if the server is our own.
    pub may_compact: bool,
    /// True with `--keep-keys`.
    pub are_kept: bool,
}

impl Keys {
    /// Chooses the run's prefix.
    pub fn new(options: &KeyOptions, target: &Target) -> Keys {
        let name: String = std::iter::repeat_with(fastrand::alphanumeric).take(8).collect();
        let prefix = format!("{}{name}/", options.prefix);
        Keys { prefix, may_compact: options.compact || target.is_own, are_kept: options.keep_keys }
    }

    /// Removes the keys, unless the server is our own. If they stay, `run` gets a warning.
    pub fn remove(&self, target: &Target, run: &mut Run) {
        if target.is_own {
            return;
        }
        if self.are_kept {
            return run.warnings.push(format!("the run's keys stay below {:?}", self.prefix));
        }
        if interrupted() {
            let prefix = &self.prefix;
            eprintln!("removing the keys below {prefix:?}; the report follows; Ctrl-C skips both");
        }
        // Any member can remove them, and the first may be the one that has failed.
        let mut members = target.endpoints.iter().map(|endpoint| target.only(endpoint));
        let mut error = None;
        let member = members.find(|member| {
            delete_prefix(member, &self.prefix).map_err(|one| error = Some(one)).is_ok()
        });
        let has_success = run.operations.iter().any(|one| !one.latency_us.is_empty());
        match (member, error) {
            (Some(member), _) => {
                if let Err(error) = self.compact(&member) {
                    run.warnings.push(format!("the final compaction failed: {error}"));
                }
            }
            // No warning is needed: the server has refused the writes too, so no keys are left.
            (None, Some(error))
                if !has_success && Status::of(&error).is_some_and(Status::is_permanent) => {}
            (None, error) => run.warnings.extend(error.map(|error| {
                let command = removal_command(target, &self.prefix);
                format!(
                    "the run's keys may still be stored ({error}); add the run's TLS and login \
                     flags, if any, and remove them with: {command}"
                )
            })),
        }
    }

    /// Compacts to the current revision, if that is allowed.
    pub fn compact(&self, target: &Target) -> io::Result<()> {
        if !self.may_compact {
            return Ok(());
        }
        let connection = &mut target.connect(0)?;
        let read = RangeRequest { key: self.prefix.clone().into(), ..RangeRequest::default() };
        let response: RangeResponse = connection.request(method::RANGE, &read)?;
        let revision = response.header.map_or(0, |header| header.revision);
        let request = CompactionRequest { revision, physical: false };
        match connection.request::<CompactionResponse>(method::COMPACT, &request) {
            Err(error) if !Status::of(&error).is_some_and(Status::is_compacted) => Err(error),
            _ => Ok(()),
        }
    }
}

/// The etcdctl command that removes the keys by hand. It sets `ETCDCTL_ENDPOINTS`, because etcdctl
/// refuses `--endpoints` if that variable is exported.
fn removal_command(target: &Target, prefix: &str) -> String {
    let [endpoints, prefix] = [&target.label(), prefix].map(shell_word);
    format!("ETCDCTL_ENDPOINTS={endpoints} etcdctl del --prefix -- {prefix}")
}

/// Deletes the keys below `prefix` a page at a time, so that no single request holds up the
/// server's other clients.
pub fn delete_prefix(target: &Target, prefix: &str) -> io::Result<()> {
    target.expire_token();
    let connection = &mut target.connect(0)?;
    let (key, range_end) = (Bytes::from(prefix.to_owned()), prefix_end(prefix.as_bytes()));
    let limit = REMOVAL_PAGE_KEYS;
    let mut list = RangeRequest { key, range_end, limit, keys_only: true, ..Default::default() };
    let bar = progress::bar("removing the keys", 0);
    let mut has_range_delete = true;
    loop {
        let page: RangeResponse = connection.request(method::RANGE, &list)?;
        let Some(last) = page.kvs.last() else { return Ok(()) };
        bar.set_length(bar.position() + page.count.unsigned_abs());
        let after_last = Bytes::from([&last.key[..], b"\0"].concat());
        let range_end = if page.more { after_last.clone() } else { list.range_end.clone() };
        let request = DeleteRangeRequest { key: list.key.clone(), range_end, prev_kv: false };
        if has_range_delete {
            match connection.request::<DeleteRangeResponse>(method::DELETE_RANGE, &request) {
                Ok(response) => has_range_delete = response.deleted > 0,
                Err(error) if Status::of(&error).is_some() => has_range_delete = false,
                Err(error) => return Err(error),
            }
        }
        if !has_range_delete {
            delete_each(target, &page)?;
        }
        bar.inc(page.kvs.len() as u64);
        if !page.more {
            return Ok(());
        }
        list.key = after_last;
    }
}

/// Deletes the keys of a page one by one, for kine, which deletes only through the transaction that
/// kube-apiserver sends.
fn delete_each(target: &Target, page: &RangeResponse) -> io::Result<()> {
    let deletes = page.kvs.iter().map(|kv| {
        let mut txn = compare_and_put(kv.key.clone(), kv.mod_revision, &Bytes::new());
        let delete = DeleteRangeRequest { key: kv.key.clone(), ..Default::default() };
        let request = Some(request_op::Request::RequestDeleteRange(delete));
        txn.success = vec![RequestOp { request }];
        txn.encode_to_vec()
    });
    call_all(target, method::TXN, deletes, |result| result.map(|_| ()).map_err(io::Error::other))
}

/// Returns the end of the range of the keys below a prefix. A zero byte stands for no end.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(b"\0"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Endpoint;

    #[test]
    fn the_command_for_leftover_keys_names_their_cluster() {
        let target = Target::plain(vec![Endpoint::Unix("/a b".into())]);
        assert_eq!(
            removal_command(&target, "/p/"),
            "ETCDCTL_ENDPOINTS='unix:///a b' etcdctl del --prefix -- /p/"
        );
    }
}
