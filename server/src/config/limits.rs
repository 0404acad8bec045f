//! Limits on configuration values and files.

/// An unknown flag, key or command with a longer name than this gets no spelling suggestion.
pub const FLAG_NAME_CHARS_MAX: usize = 64;
/// Minimum length at which a prefix of a known name yields that name as a suggestion.
pub const FLAG_PREFIX_CHARS_MIN: usize = 4;
/// Maximum number of keyspaces in one process, including `default`.
pub const KEYSPACES_MAX: usize = 64;
/// Maximum length of a Unix socket path. Source: unix(7), `sun_path`.
pub const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Maximum size of a configuration file.
pub const CONFIG_FILE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum length of a keyspace name, which is also a directory name.
pub const KEYSPACE_NAME_CHARS_MAX: usize = 63;
/// Maximum value of `--shards`.
pub const SHARDS_MAX: u64 = 256;
/// Minimum `--memory-budget`. A smaller budget could not serve even a few connections.
pub const MEMORY_BUDGET_MIN: u64 = 16 * 1024 * 1024;
/// Cap on `--max-request-bytes`. Each WAL segment must hold the largest request, and the active
/// segment and two spares are preallocated.
pub const REQUEST_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum total size of a configuration file's keys after expanding aliases and merge keys.
pub const YAML_KEY_BYTES_MAX: usize = 4 * CONFIG_FILE_BYTES_MAX;
/// Keys and values quoted in an error or a warning are truncated to this length.
pub const SHOWN_CHARS_MAX: usize = 128;
/// Maximum size of one list in a configuration file after expanding aliases.
pub const YAML_LIST_BYTES_MAX: usize = CONFIG_FILE_BYTES_MAX;
/// Maximum number of unknown and repeated keys in a configuration file after expanding aliases.
pub const YAML_IGNORED_KEYS_MAX: usize = 256 * 1024;
/// Maximum number of YAML comments without a space before `#`. Each costs another parse.
pub const YAML_TIGHT_COMMENTS_MAX: usize = 128;
/// Maximum number of a file's documents that are searched for ignored restrictions.
pub const YAML_DOCUMENTS_SEARCHED_MAX: usize = 8;
/// Maximum number of `--unix-allow` rules.
pub const UNIX_RULES_MAX: usize = 4096;
/// The values of `--bcrypt-cost` that bcrypt allows.
pub const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
/// A smaller `--auto-compaction-retention` in size mode gets a warning.
pub const RETENTION_BYTES_USUAL_MIN: i64 = 1_000_000;
/// Maximum number of `--limit` flags. Each write is compared with the prefix of each.
pub const PREFIX_LIMITS_MAX: usize = 1024;
/// Maximum total size of the headers in `OTEL_EXPORTER_OTLP_HEADERS`. The headers of a trace export
/// must fit into one HTTP/2 frame.
pub const TRACE_HEADERS_BYTES_MAX: usize = 15_000;
