//! The server: listeners, HTTP/2, gRPC, the services and their configuration.

mod auto_compaction;
pub mod budget;
pub mod cli;
pub mod config;
pub mod connection;
mod data_dir;
pub mod error;
mod fatal;
pub mod grpc;
pub mod http;
pub mod http1;
pub mod http2;
mod keyspace_status;
pub mod limits;
pub mod log;
pub mod metrics;
pub mod relay;
pub mod rpc;
pub mod services;
pub mod start;
pub mod version;
pub mod web;
