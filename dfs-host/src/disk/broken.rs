//! Classifies I/O errors: disk failure, as opposed to a problem of one file or of this process.

use std::{error::Error, io};

/// Errnos that indicate a failed device or file system.
const DISK_FAILURES: &[i32] = &[
    libc::EIO,
    libc::ENXIO,
    libc::ENODEV,
    libc::EROFS,
    libc::ESHUTDOWN,
    libc::EREMOTEIO,
    libc::ENOTCONN,
    libc::ESTALE,
    // From ext4 and others: corrupt metadata, or a metadata checksum mismatch.
    libc::EUCLEAN,
    libc::EBADMSG,
];

/// Whether the error makes the whole disk untrustworthy. A disk that fails in one place may lose
/// data in another.
pub fn is_broken(error: &io::Error) -> bool {
    number(error).is_some_and(|number| DISK_FAILURES.contains(&number))
}

/// Whether the error is a transient resource shortage of the process or machine, unrelated to the
/// disk.
pub fn is_scarce(error: &io::Error) -> bool {
    let transient = [
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOMEM,
        libc::EINTR,
        libc::EAGAIN,
    ];
    number(error).is_some_and(|number| transient.contains(&number))
}

/// Returns the errno beneath any context wrapped around it.
fn number(error: &io::Error) -> Option<i32> {
    let mut below: &(dyn Error + 'static) = error;
    loop {
        if let Some(error) = below.downcast_ref::<io::Error>() {
            match (error.raw_os_error(), error.get_ref()) {
                (Some(number), _) => return Some(number),
                (None, Some(inner)) => below = inner,
                (None, None) => return None,
            }
        } else {
            below = below.source()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn disk_errors_are_distinguished_from_file_errors() {
        let raw = io::Error::from_raw_os_error;
        for number in DISK_FAILURES {
            assert!(is_broken(&raw(*number)));
            let named = io::Error::new(raw(*number).kind(), raw(*number));
            assert!(is_broken(&named), "{named}");
        }
        let others = [libc::ENOENT, libc::ENOSPC, libc::EMFILE, libc::EACCES];
        for number in others {
            assert!(!is_broken(&raw(number)));
        }
        assert!(!is_broken(&io::ErrorKind::NotFound.into()));
    }

    #[test]
    fn adding_the_file_name_preserves_the_errno() {
        let folder = tempfile::tempdir().expect("a folder");
        let disk = RealDisk::open(folder.path()).expect("is there");
        let Err(error) = disk.open("none") else {
            panic!("opened a missing file");
        };
        assert_eq!(number(&error), Some(libc::ENOENT));
    }
}
