//! A black-box load generator: it uses only the wire protocol and does not link the engine.
//!
//! The `commands` run the `workloads` or a `load`, on running servers or on those that `server`
//! starts, and compare servers in `rounds`. All of them send through the `driver` and the `client`,
//! and the `report` presents the results. What they write comes from `values`.
//!
//! The exports are only what `ringbolt-measures` needs, so that the compiler finds dead code.

mod certificates;
mod cli;
mod client;
mod commands;
mod driver;
mod flags;
mod kube;
mod limits;
mod load;
mod probe;
mod report;
mod rounds;
mod server;
mod stalls;
mod tail;
mod values;
mod workloads;

use cli::command;
pub use cli::{exit_code, main, prepare_process};
pub use client::{
    Code, Connection, Endpoint, Metrics, Observer, Status, Target, header_block, http_get, method,
};
pub use driver::messages::{PREFIX, compare_and_put, current_revision, put, request_watch};
pub use driver::pacing::{Loop, Pacing, Requests, Tag, WhenBehind};
pub use driver::progress::bar as progress_bar;
pub use driver::watch::{create_request, response as watch_response};
pub use driver::{
    Estimate, Pool, Recorder, Reply, catch_interrupts, float, interrupted, prefix_end, whole,
};
pub use flags::{megabytes as parse_megabytes, time_in as parse_time_in};
pub use kube::replica_set;
pub use limits::{BULK_KEYS_PER_TXN, LATENCY_US_MAX, RESPONSE_S_MAX};
pub use load::disturbance::save_snapshot;
pub use load::kubernetes::{Background, run as run_with_background};
pub use load::workload::{KEYS, OwnedKey, Workload as Request, key};
pub use load::{Load, Outcome, Shape, VALUE_BYTES, result_of};
pub use probe::{durable_ping_pong, durable_writes, ping_pong};
pub use report::model::{
    BUSIEST, BUSIEST_NOTE, Better, Figure, Report, Run, SERVER_CPU, Target as TargetResult,
};
pub use report::plot::{Axis, Line, LineChart, Style, WIDTH};
pub use report::rounds::{Cell, Spread};
pub use report::text::{latency, list, quantity, significant, with_time_unit, wrap};
pub use report::{Options as ReportOptions, check_plot, notes_table, summarize, write_plot};
pub use rounds::{Contest, Options as RoundsOptions, Rounds, Turn, UNEQUAL_RATES_NOTE, program};
pub use server::cluster::{Cluster, Layout, Leader, Members};
pub use server::cpu::{CpuTicks, Stopwatch, Used};
pub use server::product::{Fsync, Product};
pub use server::scratch::{Scratch, sync_file_system};
pub use server::{LARGE_QUOTA, Profile, Server};
pub use stalls::Stalls;
pub use tail::QuietClient;
pub use values::{Kind, PARAMETER as VALUES_PARAMETER, POD, json, random};
pub use workloads::{Workload, failure};
