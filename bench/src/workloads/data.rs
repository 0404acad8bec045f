//! The keys and values that the workloads write.

use std::io;

use bytes::Bytes;
use clap::value_parser;
use prost::Message;
use ringbolt_proto::etcdserverpb::PutRequest;
use serde::Serialize;

use crate::client::{Target, method};
use crate::driver::messages::compare_and_put;
use crate::driver::{Keys, call_all, check_interrupt, guard};
use crate::flags;
use crate::limits::REQUEST_BYTES_MAX;
use crate::values::Kind;

/// In ascending order, so that sequential keys are sorted.
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The flags for what a put writes.
#[derive(Clone, Debug, clap::Args, Serialize)]
#[serde(rename_all = "kebab-case")]
#[group(skip)]
pub struct DataOptions {
    /// Size of each key in bytes, without the run's prefix.
    #[arg(long, default_value_t = 8, value_parser = flags::bytes)]
    pub key_size: usize,
    /// Size of each value in bytes. Values do not compress.
    #[arg(long, default_value_t = 8, value_parser = flags::bytes)]
    pub val_size: usize,
    /// What the values have in common.
    #[arg(long, value_enum, default_value_t = Kind::Random)]
    pub values: Kind,
    /// Number of different keys.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    pub key_space_size: u64,
}

/// The order in which keys are taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// One after another, and then from the first again.
    Sequential,
    /// Uniformly at random.
    Random,
}

/// Makes keys and puts.
pub struct Data {
    /// The last key made. Its number begins at `digits_at`.
    key: Vec<u8>,
    digits_at: usize,
    count: u64,
    order: Order,
    taken: u64,
    puts: u64,
    random: fastrand::Rng,
    values: Kind,
    value_bytes: usize,
}

impl Order {
    /// Returns the order for `--sequential-keys`.
    pub fn of(is_sequential: bool) -> Order {
        if is_sequential { Order::Sequential } else { Order::Random }
    }
}

impl Data {
    /// Fails if the keys are too short for their number, or a request with `puts` is too large.
    pub fn new(options: &DataOptions, keys: &Keys, order: Order, puts: usize) -> io::Result<Data> {
        let DataOptions { key_size, val_size, values, key_space_size: count } = *options;
        let digits = (count - 1).checked_ilog(62).map_or(0, |log| log as usize + 1);
        if key_size < digits {
            let text = format!("{count} different keys need a --key-size of {digits} or more");
            return Err(io::Error::other(text));
        }
        let put_bytes = key_size.saturating_add(val_size).saturating_add(keys.prefix.len());
        if put_bytes.saturating_mul(puts) > REQUEST_BYTES_MAX {
            let text = "a request would be above 1 GiB; lower --key-size, --val-size or --txn-ops";
            return Err(io::Error::other(text));
        }
        let mut key = keys.prefix.clone().into_bytes();
        key.resize(key.len() + key_size, DIGITS[0]);
        // Every server in a comparison gets the same sequence of keys.
        let random = fastrand::Rng::with_seed(1);
        let digits_at = key.len() - digits;
        Ok(Data {
            key,
            digits_at,
            count,
            order,
            taken: 0,
            puts: 0,
            random,
            values,
            value_bytes: val_size,
        })
    }

    /// Returns the number of the next key.
    pub fn next_number(&mut self) -> u64 {
        self.taken += 1;
        match self.order {
            Order::Sequential => (self.taken - 1) % self.count,
            Order::Random => self.random.u64(..self.count),
        }
    }

    /// Returns the key with this number.
    pub fn key(&mut self, mut number: u64) -> Bytes {
        for digit in self.key[self.digits_at..].iter_mut().rev() {
            *digit = DIGITS[(number % 62) as usize];
            number /= 62;
        }
        Bytes::copy_from_slice(&self.key)
    }

    /// Returns a put of the key with this number.
    pub fn put(&mut self, number: u64) -> PutRequest {
        let key = self.key(number);
        self.puts += 1;
        guard::reserve_removal(&key, i64::from(self.puts <= self.count));
        let value = self.values.value(&key, self.value_bytes);
        PutRequest { key, value, ..PutRequest::default() }
    }

    /// Returns a put of the next key.
    pub fn next_put(&mut self) -> PutRequest {
        let number = self.next_number();
        self.put(number)
    }
}

/// Creates keys before a measurement, in the only way that kine takes too.
pub fn store(target: &Target, puts: impl Iterator<Item = PutRequest>) -> io::Result<()> {
    let creates = puts.map(|put| {
        let mut create = compare_and_put(put.key, 0, &put.value);
        create.failure.clear();
        create.encode_to_vec()
    });
    call_all(target, method::TXN, creates, |result| {
        result.map_err(|status| {
            io::Error::other(format!("cannot store the keys to read: {status}"))
        })?;
        check_interrupt()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(key_size: usize, key_space_size: u64) -> io::Result<Data> {
        let keys = Keys { prefix: "/p/".to_owned(), may_compact: false, are_kept: false };
        let options = DataOptions { key_size, val_size: 5, values: Kind::Random, key_space_size };
        Data::new(&options, &keys, Order::Sequential, 1)
    }

    #[test]
    fn sequential_keys_ascend_below_the_prefix_and_wrap() {
        let mut data = data(3, 63).expect("two digits");
        let puts: Vec<_> = (0..64).map(|_| data.next_put()).collect();
        assert!(puts[..63].is_sorted_by(|one, next| one.key < next.key));
        assert_eq!([&puts[0].key, &puts[62].key, &puts[63].key], ["/p/000", "/p/010", "/p/000"]);
        assert!(puts.iter().all(|put| put.value.len() == 5));
    }

    #[test]
    fn sizes_that_cannot_work_are_refused() {
        assert!(data(1, 62).is_ok() && data(0, 1).is_ok() && data(11, u64::MAX).is_ok());
        assert!(data(1, 63).is_err() && data(usize::MAX, 1).is_err());
    }
}
