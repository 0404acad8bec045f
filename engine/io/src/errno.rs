//! The system's errors in words, for whoever reads a log or a refusal.

use std::fmt::Display;

/// An error in words, in Go's shape: without the number the standard library puts behind it, and
/// lower case where it does not begin with a name. Shape: owned text. Every text of the system that
/// a user may read comes through here.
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
        // A word that goes on in lower case; `I/O` does not, nor does a path.
        (Some(first), Some(second)) if first.is_uppercase() && second.is_lowercase() => {
            let rest = text.chars().skip(1);
            first.to_lowercase().chain(rest).collect()
        }
        _ => text,
    }
}

/// Whether the system lacks something that it may have again soon: space, memory, descriptors or
/// threads. Nothing was done, and nothing is broken.
#[must_use]
pub fn is_resource_shortage(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{OutOfMemory, WouldBlock};
    is_disk_full(error)
        || matches!(error.kind(), OutOfMemory | WouldBlock)
        || matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Whether the disk, or what the user or the process may have of it, is full.
#[must_use]
pub fn is_disk_full(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge)
}

/// Whether the medium does not give back what was written to it. Direct reads tell it by numbers of
/// their own. Source: Linux, `blk_errors`: critical medium, protection.
#[must_use]
pub fn is_media_error(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{error_text, is_resource_shortage};

    /// The log of a process without descriptors was taken for broken, and the member ended.
    #[test]
    fn exhausted_resources_are_shortages_but_eio_is_not() {
        for number in [libc::ENOSPC, libc::EMFILE, libc::ENFILE, libc::ENOMEM, libc::EAGAIN] {
            assert!(is_resource_shortage(&io::Error::from_raw_os_error(number)), "{number}");
        }
        assert!(!is_resource_shortage(&io::Error::from_raw_os_error(libc::EIO)));
    }

    /// A full disk was told as "No space left on device (os error 28)" wherever an error passed on
    /// as it was.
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
