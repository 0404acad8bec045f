//! Tests of task scheduling, timers, and mailboxes between shard threads.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use super::{SEED, engines, on_each_driver};
use crate::exec::Executor;
use crate::local::Notify;
use crate::mailbox::{SendError, Sender, mailbox};
use crate::net::{Address, Detached, ListenOptions};
use crate::select;

/// Timers fire in deadline order and never early, and a timeout ends a future that stays pending.
#[test]
fn timers_fire_in_order_and_not_early() {
    on_each_driver(|io, _| async move {
        let start = io.now();
        let last = Rc::new(Cell::new(0u64));
        let tasks: Vec<_> = [7u64, 1, 3, 2, 5]
            .into_iter()
            .map(|number| {
                let (io, last) = (io.clone(), last.clone());
                io.clone().spawn("timer", async move {
                    let wait = Duration::from_micros(number * 1500);
                    io.sleep_until(start + wait).await;
                    assert!(io.now().since(start) >= wait);
                    assert!(last.replace(number) < number);
                })
            })
            .collect();
        assert!(io.timeout(Duration::from_millis(1), std::future::pending::<()>()).await.is_none());
        for task in tasks {
            task.await;
        }
        assert_eq!(last.get(), 7);
    });
}

/// A task that calls `yield_background` resumes only after completions and timers were processed.
#[test]
fn a_background_yield_polls_the_driver() {
    on_each_driver(|io, _| async move {
        let done = Rc::new(Cell::new(false));
        let (set, clock) = (done.clone(), io.clone());
        let task = io.spawn("waits for a moment", async move {
            clock.sleep(Duration::from_nanos(1)).await;
            set.set(true);
        });
        let mut slices = 0;
        while !done.get() {
            io.yield_background().await;
            slices += 1;
        }
        assert!(slices < 10, "{slices} slices before a timer that was due");
        task.await;
    });
}

fn burn(time: Duration) {
    let begun = Instant::now();
    while begun.elapsed() < time {}
}

/// A woken foreground task must not wait for a time slice of every background task.
#[test]
fn background_tasks_do_not_delay_foreground_tasks() {
    const JOBS: usize = 60;
    const ROUNDS: usize = 50;
    on_each_driver(|io, _| async move {
        let (slices, stop) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
        let jobs: Vec<_> = (0..JOBS)
            .map(|_| {
                let (inner, slices, stop) = (io.clone(), slices.clone(), stop.clone());
                io.spawn("long job", async move {
                    while !stop.get() {
                        burn(Duration::from_micros(100));
                        slices.set(slices.get() + 1);
                        inner.yield_background().await;
                    }
                })
            })
            .collect();
        let (there, back) = (Rc::new(Notify::default()), Rc::new(Notify::default()));
        let (ping, pong) = (there.clone(), back.clone());
        let echo = io.spawn("echo", async move {
            for _ in 0..ROUNDS {
                ping.notified().await;
                pong.notify();
            }
        });
        for _ in 0..ROUNDS {
            there.notify();
            back.notified().await;
        }
        stop.set(true);
        let slices = slices.get();
        assert!(slices < 2 * ROUNDS * JOBS / 4, "{slices} slices in {ROUNDS} rounds");
        echo.await;
        for job in jobs {
            job.await;
        }
    });
}

/// On a shard that is always busy, background tasks share CPU time with the foreground tasks
/// instead of getting only one time slice per turn in total.
#[test]
fn background_tasks_get_half_of_a_busy_shard() {
    const JOBS: usize = 20;
    const SLICES: usize = 20;
    on_each_driver(|io, _| async move {
        let (polls, stop) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(false)));
        let busy: Vec<_> = (0..8)
            .map(|_| {
                let (inner, polls, stop) = (io.clone(), polls.clone(), stop.clone());
                io.spawn("busy", async move {
                    while !stop.get() {
                        burn(Duration::from_micros(500));
                        polls.set(polls.get() + 1);
                        inner.yield_foreground().await;
                    }
                })
            })
            .collect();
        let jobs: Vec<_> = (0..JOBS)
            .map(|_| {
                let inner = io.clone();
                io.spawn("long job", async move {
                    for _ in 0..SLICES {
                        burn(Duration::from_micros(50));
                        inner.yield_background().await;
                    }
                })
            })
            .collect();
        for job in jobs {
            job.await;
        }
        stop.set(true);
        // Each turn polls the busy tasks about five times.
        let polls = polls.get();
        assert!(polls < 5 * JOBS * SLICES / 2, "{polls} foreground polls meanwhile");
        for one in busy {
            one.await;
        }
    });
}

/// 10 000 tasks that sleep and yield all run to completion.
#[test]
fn ten_thousand_tasks() {
    on_each_driver(|io, _| async move {
        let count = Rc::new(Cell::new(0));
        let tasks: Vec<_> = (0..10_000u64)
            .map(|number| {
                let (io, count) = (io.clone(), count.clone());
                io.clone().spawn("one of many", async move {
                    io.sleep(Duration::from_micros(number % 977)).await;
                    io.yield_background().await;
                    count.set(count.get() + 1);
                })
            })
            .collect();
        for task in tasks {
            task.await;
        }
        assert_eq!(count.get(), 10_000);
    });
}

/// 100 000 values make a round trip to another thread through tiny mailboxes and stay in order. A
/// full mailbox blocks the sender, and no wakeup is lost, whichever side is parked.
#[test]
fn mailboxes_between_threads_keep_order_under_backpressure() {
    const COUNT: u64 = 100_000;
    for engine in engines() {
        let (post, posted) = std::sync::mpsc::channel();
        let echo = std::thread::spawn(move || {
            let executor = Executor::new(select::driver(engine, SEED).unwrap().0);
            let io = executor.io();
            let (to_echo, receiver) = mailbox::<(u64, Sender<u64>)>(&io, 1);
            post.send(to_echo).unwrap();
            executor.run(async move {
                let (first, back) = receiver.receive().await.unwrap();
                assert_eq!(first, 0);
                let mut expected = 1;
                while let Some((value, _)) = receiver.receive().await {
                    assert_eq!(value, expected);
                    expected += 1;
                    back.send(&io, value).await.unwrap();
                }
                assert_eq!(expected, COUNT);
            });
        });
        let to_echo = posted.recv().unwrap();
        let executor = Executor::new(select::driver(engine, SEED).unwrap().0);
        let io = executor.io();
        executor.run(async move {
            let (back, echoes) = mailbox::<u64>(&io, 4);
            let sender = io.clone();
            let sending = io.spawn("sender", async move {
                for value in 0..COUNT {
                    to_echo.send(&sender, (value, back.clone())).await.map_err(drop).unwrap();
                }
            });
            for expected in 1..COUNT {
                assert_eq!(echoes.receive().await, Some(expected));
            }
            sending.await;
        });
        echo.join().unwrap();
    }
}

/// A send to a full or closed mailbox fails and returns the value.
#[test]
fn full_and_closed_mailboxes() {
    on_each_driver(|io, _| async move {
        let (sender, receiver) = mailbox::<u32>(&io, 1);
        sender.try_send(1).unwrap();
        assert_eq!(sender.try_send(2), Err(SendError::Full(2)));
        assert_eq!(receiver.receive().await, Some(1));
        drop(receiver);
        assert_eq!(sender.try_send(3), Err(SendError::Closed(3)));
        assert_eq!(sender.send(&io, 4).await, Err(4));
    });
}

/// A thread without an executor can wake a shard that is waiting only on a mailbox.
#[test]
fn a_plain_thread_wakes_a_parked_shard() {
    on_each_driver(|io, _| async move {
        let (sender, receiver) = mailbox::<u32>(&io, 1);
        let (ack, acks) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            for value in 0..20 {
                std::thread::sleep(Duration::from_millis(1));
                sender.try_send(value).unwrap();
                // The timeout is long enough that only a lost wakeup, not a slow machine, hits it.
                acks.recv_timeout(Duration::from_secs(60)).expect("the shard was woken");
            }
        });
        for expected in 0..20 {
            assert_eq!(receiver.receive().await, Some(expected));
            ack.send(()).unwrap();
        }
        assert_eq!(receiver.receive().await, None);
        thread.join().unwrap();
    });
}

/// Batches reach another thread complete and in order. Values that do not fit stay with the sender.
#[test]
fn batches_between_threads_keep_order() {
    const COUNT: u64 = 50_000;
    for engine in engines() {
        let (post, posted) = std::sync::mpsc::channel();
        let summing = std::thread::spawn(move || {
            let executor = Executor::new(select::driver(engine, SEED).unwrap().0);
            let (sender, receiver) = mailbox::<u64>(&executor.io(), 100);
            post.send(sender).unwrap();
            executor.run(async move {
                let (mut batch, mut expected) = (Vec::new(), 0);
                while receiver.receive_all(&mut batch).await {
                    for value in batch.drain(..) {
                        assert_eq!(value, expected);
                        expected += 1;
                    }
                }
                assert_eq!(expected, COUNT);
            });
        });
        let sender = posted.recv().unwrap();
        let mut batch = Vec::new();
        for value in 0..COUNT {
            batch.push(value);
            if value % 37 == 0 {
                let sent = sender.try_send_all(&mut batch);
                assert_eq!(sent.is_ok(), batch.is_empty());
            }
        }
        while sender.try_send_all(&mut batch).is_err() {
            std::thread::yield_now();
        }
        drop(sender);
        summing.join().unwrap();
    }
}

/// A connection accepted on one shard can be served by another. With io_uring, a stream that has
/// been read cannot be detached.
#[test]
fn an_untouched_stream_moves_to_another_shard() {
    for (from, to) in engines().into_iter().zip(engines().into_iter().rev()) {
        let (post, posted) = std::sync::mpsc::channel();
        let other = std::thread::spawn(move || {
            let executor = Executor::new(select::driver(to, SEED).unwrap().0);
            let io = executor.io();
            let (sender, receiver) = mailbox::<Detached>(&io, 1);
            post.send(sender).unwrap();
            executor.run(async move {
                let socket = receiver.receive().await.unwrap();
                let stream = io.adopt(socket).unwrap();
                let (count, bytes) = stream.read(Vec::new()).await;
                assert_eq!(count.unwrap(), 4);
                stream.write(vec![bytes.into()]).await.unwrap();
            });
        });
        let sender = posted.recv().unwrap();
        let executor = Executor::new(select::driver(from, SEED).unwrap().0);
        let io = executor.io();
        executor.run(async move {
            let any = Address::Tcp("127.0.0.1:0".parse().unwrap());
            let listener = io.listen(&any, &ListenOptions::default()).unwrap();
            let client = io.connect(listener.address()).await.unwrap();
            client.write(vec![bytes::Bytes::from_static(b"echo")]).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            let shared = stream.clone();
            let stream = stream.detach().expect_err("it has a clone");
            drop(shared);
            sender.try_send(stream.detach().ok().expect("the stream is unused")).unwrap();
            assert_eq!(client.read(Vec::new()).await.1, b"echo");
            let other = io.connect(listener.address()).await.unwrap();
            let (used, _) = listener.accept().await.unwrap();
            other.write(vec![bytes::Bytes::from_static(b"x")]).await.unwrap();
            assert_eq!(used.read(Vec::new()).await.1, b"x");
            if io.engine_name() == "uring" {
                assert!(used.detach().is_err(), "its receive is still in flight");
            }
        });
        other.join().unwrap();
    }
}
