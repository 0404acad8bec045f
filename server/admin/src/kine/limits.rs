//! The limits of moving from and to kine.

use std::time::Duration;

/// The time to connect and log in to a database server, unless the URL sets another.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle time after which TCP probes a database server that may be gone.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// How long an import watches for writes if the database has other sessions. An idle apiserver
/// writes its lease every 10 s.
pub const QUIET_TIME: Duration = Duration::from_secs(12);
/// The interval at which an import polls kine's table for writes during [`QUIET_TIME`].
pub const QUIET_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval at which the progress display moves during a step that has no count.
pub const SPINNER_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of rows in one `INSERT` in MySQL, which allows 65535 parameters.
pub const INSERT_ROWS_MAX: usize = 500;
/// The maximum size of one `INSERT` with several rows. MySQL's default packet limit is 4 MiB or
/// more.
pub const INSERT_BYTES_MAX: usize = 1024 * 1024;
/// The length of kine's `name` column in MySQL.
pub const MYSQL_NAME_BYTES_MAX: usize = 630;
/// The maximum size of a value in MySQL, which is the capacity of a `MEDIUMBLOB`.
pub const MYSQL_VALUE_BYTES_MAX: usize = (1 << 24) - 1;
/// The largest number in kine's `lease` column, an `INTEGER`: 68 years.
pub const TTL_S_MAX: i64 = i32::MAX as i64;
/// A message to the user shows at most this many bytes from the start of a key.
pub const SHOWN_KEY_BYTES_MAX: usize = 200;
