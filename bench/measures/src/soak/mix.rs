//! The request mix of a soak test, and the validation of its responses.
//!
//! | per 100 calls | request |
//! |---|---|
//! | 30 | put, over 10 000 keys |
//! | 30 | get, over 100 000 objects |
//! | 20 | Kubernetes-style update of an object: compare the mod revision, then put, else get |
//! | 15 | alternating create (compare with revision 0, put) and delete, over 20 000 keys |
//! | 2 | grant of a 30 s lease that is never renewed |
//! | 2 | put of a key attached to such a lease |
//! | 1 | list of 500 objects |
//!
//! A key that is updated, created or deleted has at most one call in flight and no other writer, so
//! a failed compare is an error.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use ringbolt_bench::{Kind, OwnedKey, Status, VALUE_BYTES, compare_and_put, key, method, put};
use ringbolt_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, PutRequest,
    RangeRequest, TxnRequest, TxnResponse,
};

/// Key prefix of the objects, which `load::fill` writes before the run.
pub const OBJECTS: &str = "/objects";
/// Number of objects.
pub const OBJECT_COUNT: usize = 100_000;
/// Key prefix of the keys that are created and deleted.
pub const CHURN: &str = "/churn";
const CHURN_COUNT: usize = 20_000;
const PUT_KEYS: u64 = 10_000;
const LEASED_KEYS: u64 = 1 << 20;
const LEASE_TTL_S: i64 = 30;
const LIST_KEYS: usize = 500;

/// The type of a call, with the data needed to validate its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// A put; the only call whose latency is reported.
    Put,
    /// A get of an object.
    Get,
    /// A list of objects.
    List,
    /// An update of the object with this number.
    Update(usize),
    /// A create of the churn key with this number.
    Create(usize),
    /// A delete of the churn key with this number.
    Delete(usize),
    /// A lease grant.
    Grant,
    /// A put of a key attached to a lease.
    Leased,
}

/// Generates the calls and tracks the expected state of the store.
pub struct Mix {
    values: Kind,
    random: Random,
    /// Mod revisions of the objects.
    objects: Vec<Slot<i64>>,
    /// Whether each churn key exists.
    churn: Vec<Slot<bool>>,
    /// Leases that were granted and have no key yet.
    granted: VecDeque<i64>,
    number: u64,
}

#[derive(Clone, Copy)]
struct Slot<T> {
    known: T,
    in_flight: bool,
}

/// A 64-bit xorshift generator. Its fixed seed makes runs repeatable.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 32).expect("32 bits") % limit
    }
}

impl Call {
    /// Returns the path of the call's gRPC method.
    pub fn method(self) -> &'static str {
        match self {
            Call::Put | Call::Leased => method::PUT,
            Call::Get | Call::List => method::RANGE,
            Call::Update(_) | Call::Create(_) => method::TXN,
            Call::Delete(_) => method::DELETE_RANGE,
            Call::Grant => method::LEASE_GRANT,
        }
    }
}

impl Mix {
    /// Creates a mix for a store that holds only the objects. `objects` has their mod revisions.
    pub fn new(objects: Vec<i64>, values: Kind) -> Mix {
        assert_eq!(objects.len(), OBJECT_COUNT);
        let objects = objects.into_iter().map(|known| Slot { known, in_flight: false });
        Mix {
            values,
            random: Random(0x9e37_79b9_7f4a_7c15),
            objects: objects.collect(),
            churn: vec![Slot { known: false, in_flight: false }; CHURN_COUNT],
            granted: VecDeque::new(),
            number: 0,
        }
    }

    /// Appends the next request to `message`, and returns its type.
    pub fn next(&mut self, message: &mut Vec<u8>) -> Call {
        self.number += 1;
        if let Some(lease) = self.granted.pop_front() {
            let key = format!("/leased/{:07}", self.number % LEASED_KEYS);
            PutRequest { lease, ..self.put(key) }.encode_raw(message);
            return Call::Leased;
        }
        match self.random.below(98) {
            0..30 => {
                self.put(key(self.number % PUT_KEYS)).encode_raw(message);
                Call::Put
            }
            30..60 => {
                let key = Bytes::from(object(self.random.below(OBJECT_COUNT)));
                RangeRequest { key, ..RangeRequest::default() }.encode_raw(message);
                Call::Get
            }
            60 => {
                self.list().encode_raw(message);
                Call::List
            }
            61..81 => self.update(message),
            81..96 => self.churn(message),
            _ => {
                LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 }.encode_raw(message);
                Call::Grant
            }
        }
    }

    fn put(&self, key: String) -> PutRequest {
        let value = self.values.value(key.as_bytes(), VALUE_BYTES);
        put(key, &value)
    }

    fn compare_and_put(&self, key: String, revision: i64) -> TxnRequest {
        let value = self.values.value(key.as_bytes(), VALUE_BYTES);
        compare_and_put(key, revision, &value)
    }

    fn list(&mut self) -> RangeRequest {
        RangeRequest {
            key: Bytes::from(object(self.random.below(OBJECT_COUNT - LIST_KEYS))),
            range_end: Bytes::from(format!("{OBJECTS}0")),
            limit: i64::try_from(LIST_KEYS).expect("few keys"),
            ..RangeRequest::default()
        }
    }

    fn update(&mut self, message: &mut Vec<u8>) -> Call {
        let slot = claim_slot(&mut self.random, &mut self.objects);
        self.compare_and_put(object(slot), self.objects[slot].known).encode_raw(message);
        Call::Update(slot)
    }

    fn churn(&mut self, message: &mut Vec<u8>) -> Call {
        let slot = claim_slot(&mut self.random, &mut self.churn);
        let key = format!("{CHURN}/{slot:013}");
        if self.churn[slot].known {
            DeleteRangeRequest { key: key.into(), ..Default::default() }.encode_raw(message);
            Call::Delete(slot)
        } else {
            self.compare_and_put(key, 0).encode_raw(message);
            Call::Create(slot)
        }
    }

    /// Validates a response and updates the expected state.
    ///
    /// # Errors
    /// A description of the failed call or the wrong response.
    pub fn finish(&mut self, call: Call, response: &Result<Bytes, Status>) -> Result<(), String> {
        let result = self.check(call, response);
        match call {
            Call::Update(slot) => self.objects[slot].in_flight = false,
            Call::Create(slot) | Call::Delete(slot) => self.churn[slot].in_flight = false,
            Call::Put | Call::Get | Call::List | Call::Grant | Call::Leased => {}
        }
        result.map_err(|error| format!("{call:?}: {error}"))
    }

    fn check(&mut self, call: Call, response: &Result<Bytes, Status>) -> Result<(), String> {
        let message = response.as_deref().map_err(Status::to_string)?;
        let min = match call {
            Call::Get => VALUE_BYTES,
            Call::List => LIST_KEYS * VALUE_BYTES,
            _ => 1,
        };
        if message.len() < min {
            return Err(format!("a response of {} bytes", message.len()));
        }
        let wrong = |error: prost::DecodeError| error.to_string();
        match call {
            Call::Put | Call::Get | Call::List | Call::Leased => {}
            Call::Update(slot) => {
                let known = &mut self.objects[slot].known;
                let mut owned = OwnedKey { slot: 0, revision: *known };
                let succeeded = owned.update_from(message);
                *known = owned.revision;
                if !succeeded {
                    return Err("another client wrote the key".to_owned());
                }
            }
            Call::Create(slot) => {
                self.churn[slot].known = true;
                if !TxnResponse::decode(message).map_err(wrong)?.succeeded {
                    return Err("the key already existed".to_owned());
                }
            }
            Call::Delete(slot) => {
                self.churn[slot].known = false;
                let deleted = DeleteRangeResponse::decode(message).map_err(wrong)?.deleted;
                if deleted != 1 {
                    return Err(format!("{deleted} keys were deleted"));
                }
            }
            Call::Grant => {
                let grant = LeaseGrantResponse::decode(message).map_err(wrong)?;
                self.granted.push_back(grant.id);
            }
        }
        Ok(())
    }
}

/// Returns an object's key, as written by `load::fill`.
fn object(number: usize) -> String {
    format!("{OBJECTS}/{number:011}")
}

/// Picks a random slot without a call in flight and marks it as in flight.
fn claim_slot<T>(random: &mut Random, slots: &mut [Slot<T>]) -> usize {
    let mut at = random.below(slots.len());
    while slots[at].in_flight {
        at = (at + 1) % slots.len();
    }
    slots[at].in_flight = true;
    at
}

#[cfg(test)]
mod tests {
    use ringbolt_bench::{Code, Kind, Status};
    use std::collections::HashMap;

    use prost::Message;
    use ringbolt_proto::etcdserverpb::{
        DeleteRangeResponse, LeaseGrantResponse, ResponseHeader, TxnResponse,
    };

    use super::{Call, Mix, OBJECT_COUNT};

    type Response = Result<bytes::Bytes, Status>;

    fn response(message: Vec<u8>) -> Response {
        Ok(message.into())
    }

    fn correct_response(call: Call, revision: i64) -> Response {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        response(match call {
            Call::Put | Call::Leased => vec![1],
            Call::Get | Call::List => vec![1; 500 * 256],
            Call::Update(_) | Call::Create(_) => {
                TxnResponse { header, succeeded: true, ..TxnResponse::default() }.encode_to_vec()
            }
            Call::Delete(_) => {
                DeleteRangeResponse { header, deleted: 1, ..DeleteRangeResponse::default() }
                    .encode_to_vec()
            }
            Call::Grant => {
                LeaseGrantResponse { header, id: revision, ..LeaseGrantResponse::default() }
                    .encode_to_vec()
            }
        })
    }

    /// Over 100 000 calls with correct responses, the shares match the table in the module comment.
    #[test]
    fn mix_matches_its_shares_and_accepts_correct_responses() {
        let mut mix = Mix::new(vec![1; OBJECT_COUNT], Kind::Random);
        let mut counts = HashMap::new();
        for revision in 1..=100_000 {
            let call = mix.next(&mut Vec::new());
            let name = match call {
                Call::Create(_) | Call::Delete(_) => "churn",
                Call::Update(_) => "update",
                Call::Put => "put",
                Call::Get => "get",
                Call::List => "list",
                Call::Grant | Call::Leased => "lease",
            };
            *counts.entry(name).or_insert(0) += 1;
            mix.finish(call, &correct_response(call, revision)).expect("a correct response");
        }
        let shares =
            [("put", 30), ("get", 30), ("update", 20), ("churn", 15), ("lease", 4), ("list", 1)];
        for (name, percent) in shares {
            let seen = counts[name];
            let fair = percent * 1000;
            assert!(seen > fair * 9 / 10 && seen < fair * 11 / 10, "{name}: {seen} of 100 000");
        }
    }

    #[test]
    fn wrong_responses_are_errors() {
        let mut mix = Mix::new(vec![1; OBJECT_COUNT], Kind::Random);
        let mut is_error = |call, response: Response| mix.finish(call, &response).is_err();
        assert!(is_error(Call::Put, response(Vec::new())));
        let refused = Err(Status::new(Code::Unavailable, "busy"));
        assert!(is_error(Call::Put, refused));
        assert!(is_error(Call::Get, response(vec![1; 10])));
        let none = DeleteRangeResponse::default().encode_to_vec();
        assert!(is_error(Call::Delete(3), response([none, vec![0x0a, 0]].concat())));
        let conflict =
            TxnResponse { header: Some(ResponseHeader::default()), ..Default::default() };
        assert!(is_error(Call::Create(3), response(conflict.encode_to_vec())));
        assert!(!is_error(Call::Update(3), correct_response(Call::Update(3), 7)));
        assert!(is_error(Call::Update(3), response(conflict.encode_to_vec())));
    }
}
