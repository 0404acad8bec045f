//! Classifies OS errors and formats them for logs and error messages.

use std::fmt::Display;

/// Formats an error in Go's style: without Rust's `(os error N)` suffix, and with a lower-case
/// first letter unless the text starts with an acronym. Every OS error that a user can see goes
/// through this function.
///
/// `No space left on device (os error 28)` becomes `no space left on device`.
#[must_use]
pub fn error_text(error: &impl Display) -> String {
    let mut text = error.to_string();
    while let Some(start) = text.find(" (os error ") {
        let size = text[start..].find(')').map_or(text.len() - start, |end| end + 1);
        text.replace_range(start..start + size, "");
    }
    let mut letters = text.chars();
    let (first, second) = (letters.next(), letters.next());
    match (first, second) {
        // Lower-case only an ordinary capitalized word, not `I/O` or a path.
        (Some(first), Some(second)) if first.is_uppercase() && second.is_lowercase() => {
            let rest = text.chars().skip(1);
            first.to_lowercase().chain(rest).collect()
        }
        _ => text,
    }
}

/// Whether the error is a temporary lack of disk space, memory, file descriptors or threads, or an
/// exceeded file size limit. The operation had no effect and can be retried.
#[must_use]
pub fn is_resource_shortage(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{FileTooLarge, OutOfMemory, WouldBlock};
    is_disk_full(error)
        || matches!(error.kind(), FileTooLarge | OutOfMemory | WouldBlock)
        || matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Whether the error is ENOSPC or EDQUOT. No other error may be reported as a full disk.
#[must_use]
pub fn is_disk_full(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Whether the device cannot return data that was written to it. Besides EIO, direct reads report
/// ENODATA (critical medium error) and EILSEQ (protection error). Source: Linux, `blk_errors`.
#[must_use]
pub fn is_media_error(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{error_text, is_resource_shortage};

    /// Running out of file descriptors must not count as a disk failure, which stops the member.
    #[test]
    fn exhausted_resources_are_shortages_but_eio_is_not() {
        for number in [libc::ENOSPC, libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EAGAIN] {
            assert!(is_resource_shortage(&io::Error::from_raw_os_error(number)), "{number}");
        }
        assert!(!is_resource_shortage(&io::Error::from_raw_os_error(libc::EIO)));
    }

    /// No message contains "(os error N)", even when the OS error is nested in another error's
    /// text.
    #[test]
    fn error_texts_omit_the_errno() {
        let text_of = |number| error_text(&io::Error::from_raw_os_error(number));
        assert_eq!(text_of(libc::ENOSPC), "no space left on device");
        assert_eq!(text_of(libc::EADDRINUSE), "address already in use");
        assert_eq!(text_of(libc::EIO), "input/output error");
        assert_eq!(error_text(&"I/O error (os error 5)"), "I/O error");
        for number in 1..=libc::EHWPOISON {
            let text = text_of(number);
            assert!(!text.contains("os error") && !text.ends_with([' ', ')']), "{text}");
        }
        let wrapped = io::Error::other("a.wal: No such file (os error 2); b: Bad (os error 9) end");
        assert_eq!(error_text(&wrapped), "a.wal: No such file; b: Bad end");
        assert_eq!(error_text(&""), "");
    }
}
