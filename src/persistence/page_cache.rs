//! Keeps snapshot files out of the page cache, which counts towards a container's memory.
//!
//! A file is written or read in windows, and the pages of each finished window are dropped. The kernel drops only clean
//! pages, so a writer has one more window on its way to the disk. `io_uring-notes.md` compares this with direct I/O.

use std::fs::File;
use std::io;
use std::ops::Range;

use crate::base::{files, sys};

/// The size of a window: Redis's `REDIS_AUTOSYNC_BYTES`.
pub(crate) const WINDOW_BYTES: u64 = 4 << 20;

/// Call after appending the bytes at `range`. If they finish a window, waits until the disk has all earlier ones.
/// That makes nothing durable, but keeps a later sync short.
pub(crate) fn release_written(file: &File, range: Range<u64>) -> io::Result<()> {
    let Some(windows) = finished_windows(range) else { return Ok(()) };
    let written = match sys::write_behind(file, windows.clone()) {
        // A seccomp profile may refuse the call.
        Err(error) if files::is_unsupported(&error) || error.kind() == io::ErrorKind::PermissionDenied => {
            file.sync_data()
        }
        written => written,
    };
    // Starting at 0 also drops the pages that were still being written at an earlier call.
    sys::drop_cached_pages(file, 0..windows.end);
    written.or_else(|error| if files::is_unsupported(&error) { Ok(()) } else { Err(error) })
}

/// Call after reading the bytes at `range`. The pages that the kernel has read ahead stay.
pub(crate) fn release_read(file: &File, range: Range<u64>) {
    if let Some(windows) = finished_windows(range) {
        sys::drop_cached_pages(file, windows);
    }
}

/// Returns the bytes of all windows whose last byte is in `range`.
fn finished_windows(range: Range<u64>) -> Option<Range<u64>> {
    let [start, end] = [range.start, range.end].map(|offset| offset - offset % WINDOW_BYTES);
    (start < end).then_some(start..end)
}
