//! The memory, the lists and the restarts of a store with many small keys.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use ringbolt_bench::{Connection, Figure, Server, VALUE_BYTES, header_block, method, put, random};
use ringbolt_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::checkpoint::force_checkpoint;
use super::{RESIDENT, Subject, megabytes, ms};
use crate::fill::{fill, numbered_key, put_each};
use crate::limits::SETTLE_S;
use crate::targets::{Quantity, cost};

/// The median time of a list whose prefix has only the listed keys.
pub const LIST: Quantity = cost("list of a 10 000-key prefix", "ms");
pub const LIST_OF_ALL: Quantity = cost("first 10 000 of all keys ÷ that list", "");
pub const FROM_CHECKPOINT: Quantity = cost("all in the checkpoint", "ms");
pub const FROM_WAL: Quantity = cost("nearly all in the WAL", "ms");

const FEW: &str = "/few";
const MANY: &str = "/large";
/// Number of keys that one list returns.
const LIST_KEYS: i64 = 10_000;
/// Repetitions of each list request, of which the median is reported.
const LIST_REPEATS: usize = 21;

/// Measures the memory, two lists and a restart.
pub fn measure(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (keys, server) = (subject.options.keys, subject.server_mut());
    fill(server, FEW, LIST_KEYS.cast_unsigned())?;
    fill(server, MANY, keys.into())?;
    // Let background work triggered by the load, such as a checkpoint, finish.
    std::thread::sleep(Duration::from_secs(SETTLE_S));
    let resident = server.resident_bytes()?;
    let (few, many) = median_lists(server)?;
    server.stop()?;
    Ok(vec![
        RESIDENT.of(megabytes(resident)),
        LIST.of(ms(few)),
        LIST_OF_ALL.of(many.div_duration_f64(few)),
        cost("restart to the first read", "ms").of(ms(server.start()?)),
    ])
}

/// Measures Ringbolt's time to the first read in the best case, with all data in the checkpoint,
/// and in the worst case, with the longest WAL to replay.
pub fn restarts(subject: &mut Subject) -> io::Result<Vec<Figure>> {
    let (keys, server) = (u64::from(subject.options.keys), subject.server_mut());
    fill(server, MANY, keys)?;
    force_checkpoint(server)?;
    server.stop()?;
    let from_checkpoint = server.start()?;
    let (before, _) = server.checkpoints()?;
    // These puts nearly fill the WAL. A checkpoint starts when the WAL is as large as the state.
    let put = |number| put(numbered_key(MANY, number), &random(VALUE_BYTES));
    put_each(server, keys / 10 * 8, VALUE_BYTES, put)?;
    server.stop()?;
    if server.checkpoints()? != (before, false) {
        return Err(io::Error::other("a checkpoint started while the WAL was being filled"));
    }
    Ok(vec![FROM_CHECKPOINT.of(ms(from_checkpoint)), FROM_WAL.of(ms(server.start()?))])
}

/// Returns the median time to list the first keys of the small prefix and of the large prefix.
fn median_lists(server: &Server) -> io::Result<(Duration, Duration)> {
    let mut connection = Connection::open(&server.tcp())?;
    for prefix in [FEW, MANY] {
        check_list(&mut connection, prefix)?;
    }
    // Buffering a whole response takes the client longer than the server needs to send it.
    connection.truncate_responses();
    let (mut few, mut many) = (Vec::new(), Vec::new());
    for _ in 0..LIST_REPEATS {
        few.push(time_list(&mut connection, FEW)?);
        many.push(time_list(&mut connection, MANY)?);
    }
    few.sort();
    many.sort();
    Ok((few[LIST_REPEATS / 2], many[LIST_REPEATS / 2]))
}

/// Requests the first `LIST_KEYS` keys of a prefix.
fn request_list(connection: &mut Connection, prefix: &str) -> io::Result<Vec<u8>> {
    let request = RangeRequest {
        key: Bytes::from(format!("{prefix}/")),
        range_end: Bytes::from(format!("{prefix}0")),
        limit: LIST_KEYS,
        ..RangeRequest::default()
    };
    connection.unary(&header_block(method::RANGE), &request.encode_to_vec())
}

/// Checks that a list returns the expected number of keys.
fn check_list(connection: &mut Connection, prefix: &str) -> io::Result<()> {
    let message = request_list(connection, prefix)?;
    let response = RangeResponse::decode(&message[..]).map_err(io::Error::other)?;
    let keys = i64::try_from(response.kvs.len()).unwrap_or(0);
    if keys != LIST_KEYS.min(response.count) {
        return Err(io::Error::other(format!("a list returned {keys} keys")));
    }
    Ok(())
}

fn time_list(connection: &mut Connection, prefix: &str) -> io::Result<Duration> {
    let start = Instant::now();
    request_list(connection, prefix)?;
    Ok(start.elapsed())
}
