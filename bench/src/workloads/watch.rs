//! The flags of the `watch` and `watch-latency` workloads.

use std::io;

use clap::value_parser;
use serde::Serialize;

use super::data::{Data, DataOptions, Order};
use super::watchers::{Layout, Watchers};
use super::{Plan, Setup};
use crate::driver::pacing::Requests;
use crate::flags;
use crate::values::Kind;

/// The flags of `watch`.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Options {
    /// Number of watch streams.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    streams: u32,
    /// Number of watchers on each stream.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
    watch_per_stream: u32,
    /// Number of keys that are drawn from the key space to be watched. Watchers and puts take
    /// them in turn.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=10_000_000))]
    watched_key_total: u32,
    /// Number of different keys.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    key_space_size: u64,
    /// Draws the keys in order instead of at random.
    #[arg(long)]
    sequential_keys: bool,
    /// Size of each key in bytes, without the run's prefix.
    #[arg(long, default_value_t = 32, value_parser = flags::bytes)]
    key_size: usize,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 4, value_parser = flags::bytes)]
    val_size: usize,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    values: Kind,
}

/// The flags of `watch-latency`.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct LatencyOptions {
    /// Number of watch streams.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    streams: u32,
    /// Number of watchers on each stream.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    watchers_per_stream: u32,
    /// Asks for the previous value in each event.
    #[arg(long)]
    prevkv: bool,
    /// Size of the key in bytes, without the run's prefix.
    #[arg(long, default_value_t = 32, value_parser = flags::bytes)]
    key_size: usize,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 32, value_parser = flags::bytes)]
    val_size: usize,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    values: Kind,
}

impl Plan for Options {
    fn prepare(&self, setup: Setup) -> io::Result<Box<dyn Requests>> {
        let Options { key_size, val_size, values, key_space_size, streams, .. } = *self;
        let options = DataOptions { key_size, val_size, values, key_space_size };
        let mut data = Data::new(&options, setup.keys, Order::of(self.sequential_keys), 1)?;
        let keys = (0..self.watched_key_total).map(|_| data.next_number()).collect();
        let layout = Layout { streams, per_stream: self.watch_per_stream, keys, prev_kv: false };
        Ok(Box::new(Watchers::create(setup, data, layout)?))
    }
}

impl Plan for LatencyOptions {
    fn prepare(&self, setup: Setup) -> io::Result<Box<dyn Requests>> {
        let LatencyOptions { key_size, val_size, values, streams, prevkv: prev_kv, .. } = *self;
        let options = DataOptions { key_size, val_size, values, key_space_size: 1 };
        let data = Data::new(&options, setup.keys, Order::Sequential, 1)?;
        let layout =
            Layout { streams, per_stream: self.watchers_per_stream, keys: vec![0], prev_kv };
        Ok(Box::new(Watchers::create(setup, data, layout)?))
    }
}
