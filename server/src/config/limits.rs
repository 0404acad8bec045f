//! Limits of the configuration.

/// Letters of an unknown name that is compared with known ones; a longer one is like none of them.
pub const FLAG_NAME_CHARS_MAX: usize = 64;
/// Letters from which on the beginning of a name stands for it.
pub const FLAG_PREFIX_CHARS_MIN: usize = 4;
/// Stores in one process, `default` included.
pub const KEYSPACES_MAX: usize = 64;
/// Bytes of the path of a Unix socket. Source: unix(7), `sun_path`.
pub const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Bytes of a configuration file.
pub const CONFIG_FILE_BYTES_MAX: usize = 1024 * 1024;
/// Letters of a keyspace's name, which is also the name of a directory.
pub const KEYSPACE_NAME_CHARS_MAX: usize = 63;
/// Threads that serve.
pub const SHARDS_MAX: u64 = 256;
/// Least `--memory-budget`: below it a handful of connections could not work.
pub const MEMORY_BUDGET_MIN: u64 = 16 * 1024 * 1024;
/// Bytes of the largest request that may be allowed: segments of the log are as large, and three of
/// them stand by.
pub const REQUEST_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Bytes of all keys of a configuration file once its aliases and merge keys are expanded.
pub const YAML_KEY_BYTES_MAX: usize = 4 * CONFIG_FILE_BYTES_MAX;
/// Characters of a file's value or key that an error or a warning repeats.
pub const SHOWN_CHARS_MAX: usize = 128;
/// Bytes of one list of a configuration file once its aliases are expanded.
pub const YAML_LIST_BYTES_MAX: usize = CONFIG_FILE_BYTES_MAX;
/// Unknown and repeated keys of a configuration file once its aliases are expanded.
pub const YAML_IGNORED_KEYS_MAX: usize = 256 * 1024;
/// Comments of a configuration file that lack the space before `#`; each costs one more parse.
pub const YAML_TIGHT_COMMENTS_MAX: usize = 128;
