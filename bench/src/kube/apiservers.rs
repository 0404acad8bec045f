//! The connections of the apiservers. As in kube-apiserver, each resource has its own, which
//! carries its watch, its writes and its lists.

use std::io;
use std::time::Instant;

use bytes::Bytes;
use prost::Message;

use super::model::WATCHES_PER_APISERVER;
use super::objects::{Object, Resource, Write};
use crate::client::{Code, Status, Target};
use crate::driver::Pool;

/// The connection of the events, which is the first without a watch.
pub const EVENTS: usize = WATCHES_PER_APISERVER;
const COMPACTOR: usize = WATCHES_PER_APISERVER + 1;

/// The connections of all apiservers.
pub struct Apiservers {
    /// Connection `n` belongs to apiserver `n % count`. If there are as many apiservers as
    /// endpoints, each therefore talks to one endpoint.
    pub pool: Pool<Tag>,
    /// The number of apiservers.
    pub count: usize,
    message: Vec<u8>,
}

/// What a reply belongs to.
#[derive(Clone, Copy)]
pub enum Tag {
    /// The transaction of a write.
    Write(Write),
    /// The lease that this write of an event waits for.
    Grant(Write),
    /// A call for the recorded write with this number.
    Recorded(u64),
    /// The watch of the connection.
    Watch,
    /// The read of the revision for a get that was due at this time.
    Get(Instant),
    /// A page of a list.
    Page,
    /// A call of the periodic task with this number.
    Periodic(usize),
    /// The write that begins a round of the compactor.
    CompactKey,
    /// The compaction of that round.
    Compact,
    /// A query for the size of the store.
    Status,
}

impl Apiservers {
    /// Connects.
    pub fn open(target: &Target, count: usize) -> io::Result<Apiservers> {
        let pool = Pool::open(target, count * (COMPACTOR + 1))?;
        Ok(Apiservers { pool, count, message: Vec::new() })
    }

    /// Returns an apiserver's connection for a resource.
    pub fn connection(&self, apiserver: usize, resource: Resource) -> usize {
        let index = if resource == Resource::Event { EVENTS } else { resource as usize };
        self.at(apiserver, index)
    }

    /// Returns an apiserver's connection with this number. Those with a watch are the first.
    pub fn at(&self, apiserver: usize, index: usize) -> usize {
        index * self.count + apiserver
    }

    /// Returns an apiserver's connection for the calls that belong to no resource.
    pub fn housekeeping(&self, apiserver: usize) -> usize {
        self.at(apiserver, COMPACTOR)
    }

    /// Returns the connection that writes an object.
    pub fn connection_of(&self, object: Object) -> usize {
        let apiserver = usize::try_from(object.id % self.count as u64).expect("below a usize");
        self.connection(apiserver, object.resource)
    }

    /// Returns the connection of the one compactor that is active.
    pub fn compactor(&self) -> usize {
        self.housekeeping(0)
    }

    /// Queues a call.
    pub fn call(
        &mut self,
        connection: usize,
        path: &'static str,
        request: &impl Message,
        tag: Tag,
    ) {
        self.message.clear();
        request.encode(&mut self.message).expect("a vector grows");
        self.pool.call(connection, path, &self.message, tag);
    }
}

/// Decodes a reply. Keys and values are not copied.
pub fn decode<M: Message + Default>(result: Result<Bytes, Status>) -> Result<M, Status> {
    let malformed = |error| Status::new(Code::Internal, format!("a malformed response: {error}"));
    M::decode(result?).map_err(malformed)
}
