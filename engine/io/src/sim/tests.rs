//! Tests of the simulated world: determinism, clocks, crashes and network links.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::{Bandwidth, CrashKind, Hang, MachineId, SimConfig, World};
use crate::buffer::AlignedBuffer;
use crate::bulk::{BulkWriter, read_all, temporary_path};
use crate::disk::{Durability, OpenFlags};
use crate::exec::Io;
use crate::mailbox::mailbox;
use crate::net::{Address, ListenOptions, Stream};

const LONG: Duration = Duration::from_secs(60);

fn world_of(seed: u64, machines: usize) -> (World, Vec<MachineId>) {
    let mut world = World::new(seed, SimConfig::default());
    let machines = (0..machines).map(|_| world.add_machine()).collect();
    (world, machines)
}

/// Spawns a task that writes, sleeps and syncs in an endless loop.
fn busy(io: &Io) {
    let inner = io.clone();
    io.spawn("busy", async move {
        inner.disk().create_dir_all("/d".as_ref()).await.expect("made");
        let file = inner.disk().open("/d/f".as_ref(), OpenFlags::CREATE).await.expect("opens");
        for round in 0..u64::MAX {
            let mut buffer = AlignedBuffer::zeroed(4096);
            buffer[..8].copy_from_slice(&inner.random_u64().to_le_bytes());
            let offset = round % 16 * 4096;
            file.write_at(buffer, offset, Durability::System).await.0.expect("written");
            inner.sleep(Duration::from_micros(inner.random_u64() % 3000)).await;
            file.sync().await.expect("synced");
        }
    });
}

fn crashing_run(seed: u64) -> u64 {
    let (mut world, machines) = world_of(seed, 2);
    for round in 0..6u64 {
        for machine in &machines {
            if !world.is_running(*machine) {
                world.start(*machine, busy);
            }
        }
        world.crash_after_ops(machines[0], 20 + round, CrashKind::Power);
        world.run_for(Duration::from_millis(50));
        world.crash(machines[1], CrashKind::Process);
    }
    world.trace_hash()
}

/// The same seed yields the same trace hash, and a different seed a different one.
#[test]
fn one_seed_one_trace() {
    assert_eq!(crashing_run(11), crashing_run(11));
    assert_ne!(crashing_run(11), crashing_run(12));
}

/// `crash_after_ops(n)` kills the process at exactly the n-th operation and drops all its tasks.
#[test]
fn crash_after_ops_counts_operations() {
    for count in 1..30 {
        let (mut world, machines) = world_of(count, 1);
        world.start(machines[0], busy);
        world.crash_after_ops(machines[0], count, CrashKind::Process);
        assert!(world.run_until(LONG, |world| !world.is_running(machines[0])));
        assert_eq!(world.ops_of(machines[0]), count);
        world.run_for(Duration::from_secs(1));
        assert_eq!(world.ops_of(machines[0]), count);
        assert!(world.tasks_alive(machines[0]).is_empty());
    }
}

/// `crash_at_write` kills the process while the selected write is in flight. The write hook sees
/// every write, including that last one.
#[test]
fn crash_at_write_counts_writes_of_a_size() {
    for skip in 0..5 {
        let (mut world, machines) = world_of(skip, 1);
        let seen = Rc::new(Cell::new(0));
        let count = seen.clone();
        world.on_write(
            machines[0],
            Rc::new(move |path: &Path, _, bytes: &[u8]| {
                assert_eq!((path, bytes.len()), ("/d/f".as_ref(), 4096));
                count.set(count.get() + 1);
            }),
        );
        world.start(machines[0], busy);
        world.crash_at_write(machines[0], 4097, 0, CrashKind::Power);
        world.run_for(Duration::from_millis(50));
        assert!(world.is_running(machines[0]), "no write is that large");
        let before = seen.get();
        world.crash_at_write(machines[0], 4096, skip, CrashKind::Power);
        assert!(world.run_until(LONG, |world| !world.is_running(machines[0])));
        assert_eq!(seen.get(), before + skip + 1);
    }
}

/// Timers follow the machine's own clock: on a fast clock they fire early in world time.
#[test]
fn timers_follow_the_machines_clock() {
    let (mut world, machines) = world_of(1, 3);
    world.set_clock_drift(machines[1], 500_000);
    let ends: Vec<Rc<Cell<bool>>> = (0..3).map(|_| Rc::default()).collect();
    for (machine, end) in machines.iter().zip(&ends) {
        let end = end.clone();
        world.start(*machine, |io| {
            let inner = io.clone();
            io.spawn("sleeper", async move {
                inner.sleep(Duration::from_secs(3)).await;
                end.set(true);
            });
        });
    }
    world.run_for(Duration::from_millis(2100));
    assert_eq!([ends[0].get(), ends[1].get(), ends[2].get()], [false, true, false]);
    world.jump_monotonic(machines[2], Duration::from_secs(3));
    world.run_for(Duration::from_millis(100));
    assert_eq!([ends[0].get(), ends[2].get()], [false, true]);
    world.run_for(Duration::from_millis(900));
    assert!(ends[0].get());
}

/// A wall-clock jump does not affect timers, and a paused process does not run until resumed.
#[test]
fn wall_jumps_and_pauses() {
    let (mut world, machines) = world_of(1, 1);
    let ticks = Rc::new(Cell::new(0u64));
    let wall = Rc::new(Cell::new(0u64));
    let (count, seen) = (ticks.clone(), wall.clone());
    world.start(machines[0], |io| {
        let inner = io.clone();
        io.spawn("ticker", async move {
            loop {
                inner.sleep(Duration::from_millis(10)).await;
                count.set(count.get() + 1);
                seen.set(inner.wall().as_secs());
            }
        });
    });
    world.run_for(Duration::from_secs(1));
    assert!((95..=100).contains(&ticks.get()));
    let (before, so_far) = (wall.get(), ticks.get());
    world.jump_wall(machines[0], -3_600_000_000_000);
    world.run_for(Duration::from_secs(1));
    assert!((95..=100).contains(&(ticks.get() - so_far)), "timers do not follow the wall clock");
    assert!((3598..=3600).contains(&(before - wall.get())));
    let before = ticks.get();
    world.pause(machines[0], Duration::from_secs(1));
    world.run_for(Duration::from_millis(999));
    assert_eq!(ticks.get(), before);
    world.run_for(Duration::from_millis(100));
    assert!(ticks.get() > before);
}

/// The shards of one process can communicate through mailboxes.
#[test]
fn shards_share_mailboxes() {
    let (mut world, machines) = world_of(1, 1);
    let got = Rc::new(RefCell::new(Vec::new()));
    let mut sender = None;
    let sink = got.clone();
    world.start_shards(machines[0], 2, |shard, io| {
        let inner = io.clone();
        if shard == 0 {
            let (send, receive) = mailbox::<u32>(io, 2);
            sender = Some(send);
            let sink = sink.clone();
            io.spawn("receiver", async move {
                while let Some(value) = receive.receive().await {
                    sink.borrow_mut().push(value);
                }
            });
        } else {
            let send = sender.take().expect("shard 0 came first");
            io.spawn("sender", async move {
                for value in 0..10 {
                    send.send(&inner, value).await.expect("the receiver is alive");
                }
            });
        }
    });
    world.run_for(Duration::from_secs(1));
    assert_eq!(*got.borrow(), (0..10).collect::<Vec<u32>>());
}

/// Spawns an echo server on `address`.
fn echo(io: &Io, address: Address) {
    let inner = io.clone();
    io.spawn("echo", async move {
        let listener = inner.listen(&address, &ListenOptions::default()).expect("free");
        while let Ok((stream, _)) = listener.accept().await {
            inner.spawn("connection", serve(stream));
        }
    });
}

async fn serve(stream: Stream) {
    loop {
        let (count, bytes) = stream.read(Vec::new()).await;
        if count.unwrap_or(0) == 0 || stream.write(vec![Bytes::from(bytes)]).await.is_err() {
            return;
        }
    }
}

/// Starts a client that does `rounds` echo round trips. The cell holds the number completed, or -1
/// while connecting, -2 if the connect failed and -3 if the connection broke.
fn echo_client(
    world: &mut World,
    machine: MachineId,
    address: Address,
    rounds: u32,
) -> Rc<Cell<i64>> {
    let echoed = Rc::new(Cell::new(-1));
    let count = echoed.clone();
    world.start(machine, |io| {
        let inner = io.clone();
        io.spawn("caller", async move {
            let Ok(stream) = inner.connect(&address).await else { return count.set(-2) };
            count.set(0);
            for round in 0..rounds {
                let message = Bytes::from(round.to_le_bytes().to_vec());
                if stream.write(vec![message.clone()]).await.is_err() {
                    return count.set(-3);
                }
                let (result, bytes) = stream.read(Vec::new()).await;
                if result.unwrap_or(0) == 0 {
                    return count.set(-3);
                }
                assert_eq!(bytes, message);
                count.set(count.get() + 1);
            }
        });
    });
    echoed
}

/// A transfer larger than the window arrives complete and in order at a slow reader.
#[test]
fn streams_carry_bytes_in_order() {
    let (mut world, machines) = world_of(5, 2);
    let address = world.address(machines[1], 2379);
    let any = Address::Tcp("0.0.0.0:2379".parse().expect("an address"));
    let ended = Rc::new(Cell::new(false));
    let flag = ended.clone();
    world.start(machines[1], |io| {
        let inner = io.clone();
        io.spawn("slow reader", async move {
            let listener = inner.listen(&any, &ListenOptions::default()).expect("free");
            let (stream, _) = listener.accept().await.expect("a client connects");
            let mut all = Vec::new();
            loop {
                inner.sleep(Duration::from_millis(1)).await;
                let (count, bytes) = stream.read(all).await;
                all = bytes;
                if count.expect("no error") == 0 {
                    break;
                }
            }
            assert_eq!(all.len(), 3_000_000);
            let words = all.as_chunks::<4>().0.iter().zip(0u32..);
            assert!(words.into_iter().all(|(part, at)| *part == at.to_le_bytes()));
            stream
                .write(vec![Bytes::from_static(b"thanks")])
                .await
                .expect("the first write is buffered");
            inner.sleep(Duration::from_millis(10)).await;
            stream
                .write(vec![Bytes::from_static(b"?")])
                .await
                .expect_err("the remote end is closed");
            flag.set(true);
        });
    });
    world.start(machines[0], |io| {
        let inner = io.clone();
        io.spawn("sender", async move {
            let stream = inner.connect(&address).await.expect("the server is listening");
            let all: Vec<u8> = (0..750_000u32).flat_map(u32::to_le_bytes).collect();
            for part in all.chunks(100_000) {
                stream.write(vec![Bytes::copy_from_slice(part)]).await.expect("sent");
            }
        });
    });
    assert!(world.run_until(LONG, |_| ended.get()));
}

/// A connect without a listener is refused, a cut link delays data until it is healed, and the
/// client notices a killed server.
#[test]
fn links_cut_heal_and_break() {
    let (mut world, machines) = world_of(6, 2);
    let address = world.address(machines[1], 2379);
    let refused = echo_client(&mut world, machines[0], address.clone(), 1);
    world.run_for(Duration::from_secs(1));
    assert_eq!(refused.get(), -2);

    world.crash(machines[0], CrashKind::Process);
    let bound = address.clone();
    world.start(machines[1], |io| echo(io, bound));
    world.run_for(Duration::from_millis(1));
    let echoed = echo_client(&mut world, machines[0], address, 1_000_000);
    world.run_for(Duration::from_secs(1));
    assert!(echoed.get() > 100);

    world.cut_link(machines[1], machines[0]);
    world.run_for(Duration::from_millis(10));
    let before = echoed.get();
    world.run_for(Duration::from_secs(1));
    assert_eq!(echoed.get(), before);
    world.heal_link(machines[1], machines[0]);
    world.run_for(Duration::from_secs(1));
    assert!(echoed.get() > before + 100);

    world.crash(machines[1], CrashKind::Process);
    world.run_for(Duration::from_secs(1));
    assert_eq!(echoed.get(), -3);
}

/// A client notices a connection reset, and a cancelled read leaves its stream usable.
#[test]
fn connections_break_and_waits_end() {
    let (mut world, machines) = world_of(7, 2);
    let address = world.address(machines[1], 2379);
    let bound = address.clone();
    world.start(machines[1], |io| echo(io, bound));
    world.run_for(Duration::from_millis(1));
    let echoed = echo_client(&mut world, machines[0], address.clone(), 1_000_000);
    world.run_for(Duration::from_secs(1));
    world.break_connections(machines[0], machines[1]);
    world.run_for(Duration::from_secs(1));
    assert_eq!(echoed.get(), -3);

    world.crash(machines[0], CrashKind::Process);
    let ended = Rc::new(Cell::new(false));
    let flag = ended.clone();
    world.start(machines[0], |io| {
        let inner = io.clone();
        io.spawn("impatient", async move {
            let stream = inner.connect(&address).await.expect("the server is listening");
            let nothing = inner.timeout(Duration::from_millis(50), stream.read(Vec::new())).await;
            assert!(nothing.is_none());
            stream.write(vec![Bytes::from_static(b"x")]).await.expect("still good");
            let (count, bytes) = stream.read(Vec::new()).await;
            assert_eq!((count.expect("echoed"), &bytes[..]), (1, &b"x"[..]));
            stream.shutdown();
            assert_eq!(stream.read(Vec::new()).await.0.expect("the end"), 0);
            flag.set(true);
        });
    });
    world.run_for(Duration::from_secs(1));
    assert!(ended.get());
}

/// A slow flush takes the configured time, and a hung disk completes nothing until the fault is
/// cleared.
#[test]
fn disks_flush_slowly_and_hang() {
    let (mut world, machines) = world_of(8, 1);
    world.start(machines[0], busy);
    let ops_in = |world: &mut World, seconds| {
        let before = world.ops();
        world.run_for(Duration::from_secs(seconds));
        world.ops() - before
    };
    assert!(ops_in(&mut world, 1) > 500);
    for hang in [Hang::Changes, Hang::Everything] {
        world.disk_faults(machines[0], |disk| disk.hang = Some(hang));
        assert!(ops_in(&mut world, 60) <= 1);
        world.disk_faults(machines[0], |disk| disk.hang = None);
        assert!(ops_in(&mut world, 1) > 500);
    }
    world.disk_faults(machines[0], |disk| disk.flush_us = Some(800_000));
    // A write and a sync every 0.8 s.
    assert!((24..=28).contains(&ops_in(&mut world, 10)));
}

/// On a bandwidth-limited link, a send completes when its last byte is in the send buffer. The
/// bytes arrive in order at the link's rate, after its latency and before the end of the stream.
#[test]
fn narrow_links_bound_the_send_buffer() {
    let (mut world, machines) = world_of(9, 2);
    world.shape_link(machines[0], machines[1], |link| {
        link.latency = Duration::from_millis(50);
        link.bandwidth = Some(Bandwidth { bytes_per_s: 100_000, send_buffer_bytes: 20_000 });
    });
    let address = world.address(machines[1], 2379);
    let data: Bytes = (0..100_000u32).flat_map(u32::to_le_bytes).collect();
    let (sent, received) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(false)));
    let (bound, expected, flag) = (address.clone(), data.clone(), received.clone());
    world.start(machines[1], |io| {
        let listener = io.listen(&bound, &ListenOptions::default()).expect("free");
        io.spawn("reader", async move {
            let (stream, _) = listener.accept().await.expect("a client connects");
            let mut read = stream.read(Vec::new()).await;
            while read.0.expect("no error") > 0 {
                read = stream.read(read.1).await;
            }
            assert!(read.1 == expected);
            flag.set(true);
        });
    });
    let flag = sent.clone();
    world.start(machines[0], |io| {
        let inner = io.clone();
        io.spawn("sender", async move {
            let stream = inner.connect(&address).await.expect("the server is listening");
            stream.write(vec![data.slice(..7), data.slice(7..)]).await.expect("sent");
            flag.set(true);
        });
    });
    for (flag, range_ms) in [(sent, 3_800..3_900), (received, 4_100..4_110)] {
        assert!(world.run_until(LONG, |_| flag.get()));
        assert!(range_ms.contains(&world.now().as_millis()), "at {:?}", world.now());
    }
}

/// A sender that waits for the window sends nothing that the closed end could refuse, so the close
/// itself must reset the connection.
#[test]
fn a_close_with_a_full_window_resets_the_sender() {
    let (mut world, machines) = world_of(10, 2);
    let address = world.address(machines[1], 2379);
    world.start(machines[1], |io| {
        let listener = io.listen(&address, &ListenOptions::default()).expect("free");
        let inner = io.clone();
        io.spawn("idle reader", async move {
            let _unread = listener.accept().await.expect("a client connects");
            inner.sleep(Duration::from_secs(1)).await;
        });
    });
    let has_failed = Rc::new(Cell::new(false));
    let flag = has_failed.clone();
    world.start(machines[0], |io| {
        let inner = io.clone();
        io.spawn("sender", async move {
            let stream = inner.connect(&address).await.expect("the server is listening");
            while stream.write(vec![vec![0; 100_000].into()]).await.is_ok() {}
            flag.set(true);
        });
    });
    assert!(world.run_until(LONG, |_| has_failed.get()), "the sender still waits");
    assert_eq!(world.now().as_secs(), 1);
}

/// A killed process may have a truncation of its partial file in flight. That must not hit the file
/// that the next process writes.
#[test]
fn a_late_truncation_of_a_leftover_spares_the_next_bulk_file() {
    let (mut world, machines) = world_of(11, 1);
    world.make_dir(machines[0], Path::new("/d"));
    let content = Rc::new(RefCell::new(None));
    let slot = content.clone();
    world.start(machines[0], |io| {
        let inner = io.clone();
        io.spawn("writer", async move {
            let target = Path::new("/d/f");
            let leftover = inner.disk().open(&temporary_path(target), OpenFlags::CREATE).await;
            let mut writer = BulkWriter::create(&inner, target).await.expect("created");
            writer.write(b"kept").await.expect("written");
            writer.finish().await.expect("finished");
            leftover.expect("opens").truncate(0).await.expect("truncated");
            *slot.borrow_mut() = read_all(&inner, target).await.ok();
        });
    });
    world.run_for(LONG);
    assert_eq!(content.take(), Some(b"kept".to_vec()));
}
