//! Tells a bad sector from a disk that fails for a moment. The kernel reports both as `EIO`, but only the first is evidence of damage.

use std::io;

use rustix::io::Errno;

use super::direct::BLOCK_BYTES;

/// Runs `read`. It fails with `EIO` only if the disk then delivers another block of the file, and `read` fails again after that.
pub(super) fn confirm(
    mut read: impl FnMut() -> io::Result<usize>,
    read_from_disk: impl Fn(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<usize> {
    // Zeros may be a hole, which needs no disk. A file of one block has no other, so only the second read decides.
    let is_delivered = |offset| {
        let mut block = vec![0; BLOCK_BYTES];
        read_from_disk(&mut block, offset)
            .is_ok_and(|count| count == 0 || block != [0; BLOCK_BYTES])
    };
    read().or_else(|error| {
        if Errno::from_io_error(&error) != Some(Errno::IO) {
            Err(error)
        } else if is_delivered(0) || is_delivered(BLOCK_BYTES as u64) {
            read()
        } else {
            let error =
                format!("{error}: the disk fails other reads too, so the data may be intact");
            Err(io::Error::other(error))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_bad_sector(failures: usize, first_blocks: [Option<u8>; 2]) -> bool {
        let mut reads = (0..failures).map(|_| Err(Errno::IO.into()));
        let from_disk = |block: &mut [u8], offset: u64| {
            block.fill(first_blocks[usize::from(offset > 0)].ok_or(Errno::IO)?);
            Ok(block.len())
        };
        confirm(|| reads.next().unwrap_or(Ok(1)), from_disk)
            .is_err_and(|error| crate::is_unreadable(&error))
    }

    #[test]
    fn read_error_is_a_bad_sector_only_if_it_repeats_while_the_disk_works() {
        assert!(is_bad_sector(2, [Some(1), Some(1)]));
        assert!(is_bad_sector(2, [None, Some(1)]));
        assert!(!is_bad_sector(1, [Some(1), Some(1)]));
        assert!(!is_bad_sector(2, [None, None]));
        assert!(!is_bad_sector(2, [None, Some(0)]));
    }
}
