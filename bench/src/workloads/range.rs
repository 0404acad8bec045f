//! The `range` workload. It reads the keys that it is given, and writes them only on a server that
//! `compare` has started.

use std::io;

use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};
use serde::Serialize;

use super::data::store;
use super::{Plan, Setup};
use crate::client::{Target, method};
use crate::driver::float;
use crate::driver::messages::put;
use crate::driver::pacing::Requests;
use crate::report::model::{Better, Figure, ONLY_MISSES};
use crate::values::random;

/// What a server of `compare` is given to read.
const OWN_KEYS: u32 = 1000;
const OWN_VALUE_BYTES: usize = 256;

/// The flags of `range`.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Options {
    /// The key to read, or the first of the range. It is used as given, without --prefix. On a
    /// server that compare starts, the key is written first, or the range is filled with 1000 keys
    /// of 256 bytes.
    #[arg(value_name = "KEY")]
    first_key: String,
    /// The end of the range, which is excluded.
    end_range: Option<String>,
    /// l for linearizable reads, s for serializable ones.
    #[arg(long, value_enum, default_value = "l")]
    consistency: Consistency,
    /// The most keys in a response; 0 is no limit.
    #[arg(long, default_value_t = 0)]
    limit: u32,
    /// Asks only for the number of keys.
    #[arg(long)]
    count_only: bool,
}

/// The values of `--consistency`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    #[value(name = "l")]
    Linearizable,
    #[value(name = "s")]
    Serializable,
}

/// The encoded request.
struct Reads(Vec<u8>);

impl Plan for Options {
    const WRITES_KEYS: bool = false;

    fn prepare(&self, setup: Setup) -> io::Result<Box<dyn Requests>> {
        let request = RangeRequest {
            key: self.first_key.clone().into(),
            range_end: self.end_range.clone().unwrap_or_default().into(),
            limit: self.limit.into(),
            count_only: self.count_only,
            serializable: self.consistency == Consistency::Serializable,
            ..RangeRequest::default()
        };
        if setup.target.is_own {
            self.store_keys(setup.target)?;
        }
        // A failure of this read repeats in the run, which counts it.
        if let Ok(response) =
            setup.target.connect(0)?.request::<RangeResponse>(method::RANGE, &request)
        {
            let bytes = float(response.encoded_len() as u64);
            setup.run.figures.push(Figure::new("response size", "B", bytes, Better::Neither));
            if response.count == 0 && response.kvs.is_empty() {
                setup.run.warnings.push(format!(
                    "no key matches, so {ONLY_MISSES}; store some keys first, or run put with \
                     --keep-keys"
                ));
            }
        }
        setup.pool.discard_responses();
        Ok(Box::new(Reads(request.encode_to_vec())))
    }
}

impl Options {
    /// Stores the key, and for a range as many further ones as fit into it.
    fn store_keys(&self, target: &Target) -> io::Result<()> {
        let end = self.end_range.as_deref().unwrap_or_default();
        let further = (1..OWN_KEYS).map(|number| format!("{}{number:04}", self.first_key));
        let keys =
            std::iter::once(self.first_key.clone()).chain(further.filter(|key| **key < *end));
        store(target, keys.map(|key| put(key, &random(OWN_VALUE_BYTES))))
    }
}

impl Requests for Reads {
    fn operations(&self) -> &'static [&'static str] {
        &["range"]
    }

    fn encode(&mut self, _number: u64, message: &mut Vec<u8>) -> (&'static str, usize) {
        message.extend_from_slice(&self.0);
        (method::RANGE, 0)
    }
}
