//! Name servers on loopback ports. Their threads end with the process.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use simple_dns::rdata::{PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};

use crate::dns::Resolver;

/// The name, target and port of each SRV record. A name below `.arpa` has PTR records instead.
pub type Records = &'static [(&'static str, &'static str, u16)];

/// What a server does with a query over UDP. Over TCP it always answers.
#[derive(Clone, Copy, PartialEq)]
pub enum Behavior {
    /// Answers.
    Answer,
    /// Sends a truncated answer.
    Truncate,
    /// Sends empty answers with another id and with another question before the real one.
    StrayFirst,
    /// Reports a server failure.
    Fail,
    /// Cuts the answer short without saying so.
    Garble,
    /// Gives no answer, and neither is an authority nor offers recursion.
    Refer,
    /// Reports an error unless the query allows more than 512 bytes.
    NeedEdns,
    /// Reports a format error, without the question, if the query has EDNS0.
    RefuseEdns,
    /// Adds a malformed additional record.
    OddExtra,
    /// Refuses the names that it has no records for.
    RefuseOthers,
}

/// Starts one server for each behavior, and returns a resolver that asks only them.
pub fn serve(behaviors: &[Behavior], records: Records) -> Resolver {
    Resolver {
        servers: behaviors.iter().map(|behavior| start(*behavior, records)).collect(),
        search: Vec::new(),
        ndots: 1,
        timeout: Duration::from_secs(60),
        attempts: 1,
        is_tcp_only: false,
    }
}

fn start(behavior: Behavior, records: Records) -> SocketAddr {
    let bind = |_| {
        let tcp = TcpListener::bind("127.0.0.1:0").ok()?;
        Some((UdpSocket::bind(tcp.local_addr().ok()?).ok()?, tcp))
    };
    let (udp, tcp) = (0..100).find_map(bind).expect("a port that is free for both protocols");
    let address = tcp.local_addr().expect("it is bound");
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((size, from)) = udp.recv_from(&mut query) {
            let response = respond(&query[..size], behavior, records);
            if behavior == Behavior::StrayFirst {
                for at in [0, 13] {
                    let mut stray = respond(&query[..size], behavior, &[]);
                    stray[at] ^= 1;
                    udp.send_to(&stray, from).expect("a datagram");
                }
            }
            udp.send_to(&response, from).expect("a datagram");
        }
    });
    std::thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            let mut size = [0; 2];
            stream.read_exact(&mut size).expect("a size");
            let mut query = vec![0; u16::from_be_bytes(size).into()];
            stream.read_exact(&mut query).expect("a query");
            let response = respond(&query, Behavior::Answer, records);
            let size = u16::try_from(response.len()).expect("few records").to_be_bytes();
            stream.write_all(&[&size[..], &response].concat()).expect("a response");
        }
    });
    address
}

fn respond(query: &[u8], behavior: Behavior, records: Records) -> Vec<u8> {
    let query = Packet::parse(query).expect("a valid query");
    let asked = query.questions[0].qname.to_string();
    let mut reply = Packet::new_reply(query.id());
    let size = query.opt().map_or(512, |opt| opt.udp_packet_size);
    reply.questions = query.questions;
    for &(name, host, port) in records.iter().filter(|(name, ..)| *name == asked) {
        let srv = SRV { priority: 0, weight: 0, port, target: Name::new_unchecked(host) };
        let data =
            if name.ends_with(".arpa") { RData::PTR(PTR(srv.target)) } else { RData::SRV(srv) };
        reply.answers.push(ResourceRecord::new(Name::new_unchecked(name), CLASS::IN, 60, data));
    }
    match behavior {
        Behavior::Truncate => reply.set_flags(PacketFlag::TRUNCATION),
        Behavior::Fail => *reply.rcode_mut() = RCODE::ServerFailure,
        Behavior::Refer => reply.answers.clear(),
        Behavior::NeedEdns if size <= 512 => *reply.rcode_mut() = RCODE::Refused,
        Behavior::RefuseEdns if size > 512 => {
            reply = Packet::new_reply(reply.id());
            *reply.rcode_mut() = RCODE::FormatError;
        }
        Behavior::RefuseOthers if reply.answers.is_empty() => *reply.rcode_mut() = RCODE::Refused,
        _ if reply.answers.is_empty() => *reply.rcode_mut() = RCODE::NameError,
        _ => {}
    }
    let mut bytes = reply.build_bytes_vec_compressed().expect("a valid reply");
    if matches!(behavior, Behavior::Truncate | Behavior::Garble) {
        bytes.truncate(bytes.len() - 8);
    }
    if behavior == Behavior::OddExtra {
        bytes[11] = 1;
        bytes.push(0xff);
    }
    bytes
}
