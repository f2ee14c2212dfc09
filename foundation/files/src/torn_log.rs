//! Recovers a write-ahead log whose last write was torn by a power loss.
//!
//! A file system may store the new length of a file before its data. The last record then ends in zeros, and the database reports a
//! checksum mismatch. Without the zeros it is a truncated record, which the database discards as it should.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Disks write whole sectors, so a zero-filled tail of any length is plausible if it starts at a sector boundary.
const SECTOR_BYTES: u64 = 512;
/// The minimum length of a torn tail that does not start at a sector boundary. A shorter run of zeros can be the normal end of a record, so
/// a checksum mismatch there is real corruption.
const MIN_ZEROS: u64 = 16;
const CHUNK_BYTES: u64 = 64 << 10;

/// Calls `open`. If that fails with an error that `is_corruption` and the newest `NUMBER.log` in `directory` ends in zeros, calls it
/// again without them. If that fails too, restores the log and returns the first error.
pub fn open_despite_torn_log<T, E>(
    directory: &Path,
    open: impl Fn() -> Result<T, E>,
    is_corruption: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let error = match open() {
        Err(error) if is_corruption(&error) => error,
        other => return other,
    };
    let Ok(Some((log, length))) = cut_zeros(directory) else { return Err(error) };
    open().map_err(|_| {
        // Extending the file restores the zeros. If that fails, only those zeros are lost.
        let _ = log.set_len(length);
        error
    })
}

/// Returns the log and its previous length, if it had a zero-filled tail.
fn cut_zeros(directory: &Path) -> io::Result<Option<(File, u64)>> {
    let logs = fs::read_dir(directory)?.flatten().filter_map(|entry| {
        let number: u64 = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
        (entry.metadata().ok()?.len() > 0).then(|| (number, entry.path()))
    });
    let Some((_, path)) = logs.max() else { return Ok(None) };
    let log = crate::open_private(&path, File::options().read(true).write(true))?;
    let length = log.metadata()?.len();
    let end = end_of_data(&log, length)?;
    if length - end < MIN_ZEROS && end.next_multiple_of(SECTOR_BYTES) >= length {
        return Ok(None);
    }
    log.set_len(end)?;
    Ok(Some((log, length)))
}

/// The offset after the last byte that is not zero.
fn end_of_data(file: &File, mut end: u64) -> io::Result<u64> {
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES);
        let mut chunk = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        file.read_exact_at(&mut chunk, start)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}
