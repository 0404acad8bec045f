//! Hostile clients against the release binary, from outside: what each sends, what must come back,
//! and what the server may grow by meanwhile, while a quiet client goes on.

pub mod checker;
pub mod floods;
pub mod many_clients;
pub mod messages;
pub mod probe;
pub mod server;
pub mod streams;
pub mod transport;
pub mod wire;

use server::Server;

/// One attack.
pub struct Attack {
    /// Its name on the command line and in the report.
    pub name: &'static str,
    /// What bounds it.
    pub limit: &'static str,
    /// The most the server may grow by while it lasts.
    pub growth_bytes_max: u64,
    /// How long the quiet client's puts may take meanwhile. All of them are answered.
    pub latency: Latency,
    /// Does it; gives one line of what came back, or what should have.
    pub run: fn(&Server) -> Result<String, String>,
}

/// How long the puts of the quiet client may take: three to four times what they took on a machine
/// whose two cores the server shares with the attacker and the quiet client.
#[derive(Clone, Copy, Debug)]
pub struct Latency {
    /// Half of them: so much more than four times the median of the client alone.
    pub p50_us_more: u64,
    /// Ninety-nine of a hundred.
    pub p99_us_max: u64,
    /// The slowest one.
    pub slowest_us_max: u64,
}

impl Latency {
    /// What holds where an attack gives no reason for more: its work is refused early, or done in
    /// small pieces.
    pub const SHORT: Latency =
        Latency { p50_us_more: 4_000, p99_us_max: 100_000, slowest_us_max: 400_000 };
}

/// What most attacks may make the server grow by.
const SMALL_GROWTH_BYTES: u64 = 32 << 20;

impl Attack {
    /// One that the server and its other clients hardly notice.
    fn small(
        name: &'static str,
        limit: &'static str,
        run: fn(&Server) -> Result<String, String>,
    ) -> Attack {
        Attack { name, limit, growth_bytes_max: SMALL_GROWTH_BYTES, latency: Latency::SHORT, run }
    }
}

/// Every attack, in the order it is made.
#[must_use]
pub fn attacks() -> Vec<Attack> {
    [
        floods::attacks(),
        transport::attacks(),
        messages::attacks(),
        many_clients::attacks(),
        streams::attacks(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
