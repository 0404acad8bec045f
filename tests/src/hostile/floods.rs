//! Floods of frames that are cheap for a client. The server must close the connection with
//! `ENHANCE_YOUR_CALM`, reject the streams one by one, or absorb them at no lasting cost.

use std::time::{Duration, Instant};

use super::Attack;
use super::server::Server;
use super::streams::{STREAM_BYTES_MAX, UNCHARGED_BYTES_MAX};
use crate::rig::wire::{
    ENHANCE_YOUR_CALM, End, Frame, REFUSED_STREAM, Wire, block, flag, kind, put_field, put_text,
};

const END_TIME: Duration = Duration::from_secs(10);
/// Maximum frames per flood, far above any limit of the server.
const FRAMES: usize = 200_000;
/// Frames per flush. A failed flush shows that the server has closed the connection.
const BATCH: usize = 1000;
/// Maximum number of 12 kB header blocks: over ten times `HEADS_PER_CONNECTION_BYTES_MAX`.
const HEADER_BLOCKS: usize = 20_000;
/// The number of watch streams whose flow-control windows `settings_windows` changes. Their memory
/// is allocated before the flood begins.
const WINDOWS: u16 = 10_000;

/// The attacks in this module.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    let attack = Attack::small;
    vec![
        attack("rapid-reset", "a reset call is never started", rapid_reset),
        attack("made-you-reset", "RESETS_BURST, RESETS_PER_S", made_you_reset),
        attack("continuation", "CONTINUATIONS_MAX, HEADER_BLOCK_BYTES_MAX", continuation),
        attack("settings", "IDLE_FRAMES_BURST", settings),
        Attack {
            growth_bytes_max: UNCHARGED_BYTES_MAX + u64::from(WINDOWS) * STREAM_BYTES_MAX,
            ..attack("settings-windows", "IDLE_FRAMES_BURST, one change a frame", settings_windows)
        },
        attack("ping", "PING_STRIKES_MAX", ping),
        attack("window-update", "IDLE_FRAMES_BURST", window_update),
        attack("empty-data", "IDLE_FRAMES_BURST", empty_data),
        attack("padding", "IDLE_FRAMES_BURST", padding),
        attack("header-list", "HEADER_LIST_BYTES_MAX", header_list),
        attack("hpack-bomb", "HEADER_LIST_BYTES_MAX, HEADER_TABLE_BYTES_MAX", hpack_bomb),
        attack("open-streams", "HEADS_PER_CONNECTION_BYTES_MAX", open_streams),
    ]
}

/// Sends frames until the server closes the connection, and expects `ENHANCE_YOUR_CALM`.
fn flood(wire: &mut Wire, mut frame: impl FnMut(&mut Wire, usize)) -> Result<String, String> {
    let began = Instant::now();
    for index in 0..FRAMES {
        frame(wire, index);
        // The flush fails once the server has closed the connection.
        if index % BATCH == BATCH - 1 && wire.flush().is_err() {
            return expect_goaway(wire, index, began);
        }
    }
    let _closed_already = wire.flush();
    expect_goaway(wire, FRAMES, began)
}

fn expect_goaway(wire: &mut Wire, sent: usize, began: Instant) -> Result<String, String> {
    match wire.end(END_TIME) {
        End::Goaway(ENHANCE_YOUR_CALM, text) => {
            Ok(format!("GOAWAY {ENHANCE_YOUR_CALM} {text:?} after {sent} frames"))
        }
        // The GOAWAY can be lost if the server closed the socket with frames unread.
        End::Closed if sent < FRAMES => Ok(format!("closed after {sent} frames")),
        end => Err(format!("{end:?} after {sent} frames in {:?}", began.elapsed())),
    }
}

fn odd(index: usize) -> u32 {
    u32::try_from(index).unwrap_or(0) * 2 + 1
}

/// Starts many calls and resets each at once. An honest client does this after a pause of the
/// server, so the connection must survive. The limits on memory growth and probe latency show that
/// it does no harm.
fn rapid_reset(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    for index in 0..FRAMES {
        wire.call(odd(index), "etcdserverpb.KV/Range", &[]);
        wire.frame(kind::RST_STREAM, 0, odd(index), &8_u32.to_be_bytes());
        if index % BATCH == BATCH - 1 {
            wire.flush()?;
        }
    }
    wire.ping().map(|()| format!("{FRAMES} calls reset, and the connection lives"))
}

/// Makes the server reset the streams: a window increment of zero is a stream error.
fn made_you_reset(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    flood(&mut wire, |wire, index| {
        wire.call(odd(index), "etcdserverpb.KV/Range", &[]);
        wire.frame(kind::WINDOW_UPDATE, 0, odd(index), &[0; 4]);
    })
}

fn continuation(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    wire.frame(kind::HEADERS, 0, 1, &block("etcdserverpb.KV/Range", &[]));
    flood(&mut wire, |wire, _| wire.frame(kind::CONTINUATION, 0, 1, b""))
}

fn settings(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    flood(&mut wire, |wire, _| wire.settings(&[]))
}

/// Floods SETTINGS that change the initial window size. Each change touches every open stream.
fn settings_windows(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    for index in 0..usize::from(WINDOWS) {
        wire.call(odd(index), "etcdserverpb.Watch/Watch", &[]);
    }
    wire.flush()?;
    let changes: Vec<(u16, u32)> = (0..2_700).map(|index| (4, 1_000 + index % 2)).collect();
    flood(&mut wire, |wire, index| {
        if index < 20_000 {
            wire.settings(&changes);
        } else {
            wire.settings(&[]);
        }
    })
}

fn ping(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    flood(&mut wire, |wire, _| wire.frame(kind::PING, 0, 0, &[0; 8]))
}

fn window_update(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    flood(&mut wire, |wire, _| wire.frame(kind::WINDOW_UPDATE, 0, 0, &1_u32.to_be_bytes()))
}

fn empty_data(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    wire.call(1, "etcdserverpb.Watch/Watch", &[]);
    flood(&mut wire, |wire, _| wire.frame(kind::DATA, 0, 1, b""))
}

/// DATA frames that contain only padding.
fn padding(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    wire.call(1, "etcdserverpb.Watch/Watch", &[]);
    flood(&mut wire, |wire, _| wire.frame(kind::DATA, flag::PADDED, 1, &[3, 0, 0, 0]))
}

/// Repeatedly sends a header list above the limit.
fn header_list(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    // Each field counts as its length plus 32 bytes.
    let mut large = block("etcdserverpb.KV/Range", &[]);
    while large.len() < 60_000 {
        put_field(&mut large, "a", b"");
    }
    flood(&mut wire, |wire, index| {
        let mut chunks = large.chunks(16_384);
        let first = chunks.next().unwrap_or_default();
        wire.frame(kind::HEADERS, 0, odd(index), first);
        let rest: Vec<&[u8]> = chunks.collect();
        for (at, chunk) in rest.iter().enumerate() {
            let flags = if at + 1 == rest.len() { flag::END_HEADERS } else { 0 };
            wire.frame(kind::CONTINUATION, flags, odd(index), chunk);
        }
    })
}

/// Adds one large entry to the dynamic table, then fills blocks with one-byte references to it.
fn hpack_bomb(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    let mut first = block("etcdserverpb.KV/Range", &[]);
    first.push(0x40);
    put_text(&mut first, b"bomb");
    put_text(&mut first, &[b'x'; 3_900]);
    wire.frame(kind::HEADERS, flag::END_HEADERS, 1, &first);
    // 62 is the first entry of the dynamic table.
    let mut bomb = block("etcdserverpb.KV/Range", &[]);
    bomb.resize(16_000, 0x80 | 62);
    flood(&mut wire, |wire, index| {
        wire.frame(kind::HEADERS, flag::END_HEADERS, odd(index + 1), &bomb);
    })
}

/// Opens streams with large headers and sends nothing more. Above the limit the server must reset
/// each stream or close the connection. Streams below the limit stay open.
fn open_streams(server: &Server) -> Result<String, String> {
    let mut wire = server.connect()?.with_preface()?;
    let (mut opened, mut refused) = (0, 0);
    while opened < HEADER_BLOCKS {
        let value = format!("{opened:012000}");
        wire.call(odd(opened), "etcdserverpb.KV/Range", &[("x-large", value.as_bytes())]);
        opened += 1;
        if opened % 100 != 0 {
            continue;
        }
        // Read the resets periodically, or backpressure would stop the server from reading.
        if wire.flush().is_err() {
            break;
        }
        while let Ok(frame) = wire.next(Duration::from_millis(1)) {
            if frame.kind == kind::GOAWAY {
                return check_refusals(
                    opened,
                    refused,
                    &format!(", then GOAWAY {}", frame.number(4)),
                );
            }
            refused += usize::from(is_refusal(&frame));
        }
    }
    // Collect the remaining resets. The PING acknowledgement follows the last of them.
    wire.frame(kind::PING, 0, 0, &[0; 8]);
    let _closed_already = wire.flush();
    loop {
        match wire.next(END_TIME) {
            Ok(frame) if frame.kind == kind::GOAWAY => {
                return check_refusals(
                    opened,
                    refused,
                    &format!(", then GOAWAY {}", frame.number(4)),
                );
            }
            Ok(frame) if frame.kind == kind::PING && frame.flags & flag::ACK != 0 => {
                return check_refusals(opened, refused, "");
            }
            Ok(frame) => refused += usize::from(is_refusal(&frame)),
            Err(end) => {
                return Err(format!("{end:?} after {refused} resets, without GOAWAY or PING ack"));
            }
        }
    }
}

/// Whether the frame resets a stream with `ENHANCE_YOUR_CALM` or `REFUSED_STREAM`.
fn is_refusal(frame: &Frame) -> bool {
    frame.kind == kind::RST_STREAM && matches!(frame.number(0), ENHANCE_YOUR_CALM | REFUSED_STREAM)
}

/// Succeeds if the server reset a stream or closed the connection, but did not reset all streams.
fn check_refusals(opened: usize, refused: usize, end: &str) -> Result<String, String> {
    let summary = format!("{refused} of {opened} streams with 12 kB of headers reset{end}");
    let ended = !end.is_empty();
    if (refused > 0 || ended) && refused < opened { Ok(summary) } else { Err(summary) }
}
