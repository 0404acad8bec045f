//! Every byte that a client makes the server hold is charged to the memory budget.
//!
//! Each method gets its largest and its most numerous requests, from clients that stop reading. The
//! budget is the most that the server may charge, so its peak memory must stay within `FACTOR`
//! times the budget. That finds memory that is not charged, and memory that is charged too late.
//!
//! `OURS` names another server than the built one, and `LOADS` selects loads by a part of a name.

mod clients;
mod loads;
mod shapes;
mod stores;

use std::process::Command;
use std::time::Instant;

use ringbolt_proto::method::METHODS;

use self::clients::Clients;
use self::loads::Load;
use crate::support::{Harness, Server, raise_file_limit, server_path};

const BUDGET_BYTES: u64 = 16 << 20;
/// Allows for the allocator's waste, for reservations that are granted beyond the budget
/// (overdrafts), and for the copies of writes in the log.
const FACTOR: u64 = 4;

#[test]
fn memory_stays_near_the_budget_with_one_shard() {
    check_all_methods(&["--shards=1"]);
}

#[test]
fn memory_stays_near_the_budget_with_relayed_connections() {
    check_all_methods(&["--shards=4", "--home-connections=0"]);
}

fn check_all_methods(flags: &[&str]) {
    raise_file_limit();
    let selected = std::env::var("LOADS").unwrap_or_default();
    let (mut count, mut excessive) = (0, Vec::new());
    for load in METHODS.iter().flat_map(loads::of).filter(|it| it.name().contains(&selected)) {
        let (start, name) = (Instant::now(), load.name());
        // One load that fails must not hide the results of the others.
        let bytes = std::panic::catch_unwind(|| growth_bytes(load, flags)).ok();
        let result = bytes.map_or("failed".to_owned(), |bytes| format!("{} MiB", bytes >> 20));
        let line = format!("{name}: {result}");
        println!("{} {line} in {:.1?}", flags[0], start.elapsed());
        excessive.extend(bytes.is_none_or(|it| it > FACTOR * BUDGET_BYTES).then_some(line));
        count += 1;
    }
    assert!(count > 0, "no load has {selected:?} in its name");
    let (limit, lines) = ((FACTOR * BUDGET_BYTES) >> 20, excessive.join("\n"));
    assert!(excessive.is_empty(), "{flags:?}: the server grew by more than {limit} MiB:\n{lines}");
}

/// By how much `load` makes a new server grow at its peak, beyond what it adds to the store.
fn growth_bytes(mut load: Load, flags: &[&str]) -> u64 {
    let harness = Harness::new("charged");
    let program = std::env::var("OURS").unwrap_or_else(|_| server_path().to_owned());
    let mut command = Command::new(std::path::absolute(program).expect("a path"));
    command.env_clear().current_dir(&harness.path);
    let budget = format!("--memory-budget={BUDGET_BYTES}");
    let mut server = harness.spawn_with(command, &[&[&budget, "--bcrypt-cost=4"], flags].concat());
    assert_eq!(server.failure(), None);
    load.requests = load.first_request.map_or(load.requests, |ask| vec![ask(&server)]);
    (load.prepare)(&server);
    load.assert_response(&server);
    let before = server.status_bytes("VmRSS:").saturating_sub(stored_bytes(&server));
    // This resets the peak, which the preparation has raised.
    std::fs::write(format!("/proc/{}/clear_refs", server.pid()), "5").expect("Linux");
    let mut clients = Clients::start(&server, &load);
    clients.stall(&server);
    if let Some(trigger) = load.trigger {
        trigger(&server);
        clients.stall(&server);
    }
    clients.resume_reading(&server);
    drop(clients);
    server.peak_bytes().saturating_sub(before + stored_bytes(&server))
}

fn stored_bytes(server: &Server) -> u64 {
    let metrics = server.metrics();
    let value = metrics.lines().find_map(|line| line.strip_prefix("ringbolt_store_stored_bytes "));
    let bytes: f64 = value.expect("the metric").parse().expect("a number");
    format!("{bytes:.0}").parse().expect("a size")
}
