//! Lets raft-proto build without `protoc`.
//!
//! The build script of raft-proto calls prost-build 0.11, which runs `protoc`. The workspace
//! patches that crate with this one. It has the three functions that the script uses, parses the
//! `.proto` files with protox and generates the code with the prost-build of our own messages.

use std::io;
use std::path::{Path, PathBuf};

/// The part of `prost_build::Config` that raft-proto uses.
#[derive(Default)]
pub struct Config(generator::Config);

impl Config {
    /// A generator with prost's default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the directory that receives the generated files.
    pub fn out_dir(&mut self, path: impl Into<PathBuf>) -> &mut Self {
        self.0.out_dir(path);
        self
    }

    /// Generates one Rust file per protobuf package. Imports are looked up in `includes`.
    pub fn compile_protos(
        &mut self,
        protos: &[impl AsRef<Path>],
        includes: &[impl AsRef<Path>],
    ) -> io::Result<()> {
        let descriptors = protox::compile(protos, includes).map_err(io::Error::other)?;
        self.0.compile_fds(descriptors)
    }
}
