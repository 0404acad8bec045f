//! Limits of certificates and their files.

/// Maximum size of a file of certificates or keys. A bundle of all public CAs has about 220 KiB.
pub const PEM_FILE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of a CRL file: about a million entries.
pub const CRL_FILE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of signatures checked for one chain. It bounds the work that a stranger can
/// cause, and the length of a chain.
pub const SIGNATURE_CHECKS_MAX: usize = 32;
/// Maximum number of comparisons of a name with a name constraint for one chain. The holder of a
/// constrained CA chooses both the number of names and that of constraints, so it could otherwise
/// cause a huge amount of work.
pub const NAME_COMPARISONS_MAX: usize = 1_000_000;
/// Maximum size of the CA names sent to a client. The message's length field has 16 bits.
pub const CA_HINTS_BYTES_MAX: usize = 32 * 1024;
/// Maximum size of a name or an OID that messages and metrics show. Formatting an OID takes
/// quadratic time, and an unauthenticated peer chooses the OID.
pub const PRINTED_BYTES_MAX: usize = 1024;
/// The RSA key sizes that aws-lc signs and verifies with.
pub const RSA_BITS: std::ops::RangeInclusive<u64> = 2048..=8192;
