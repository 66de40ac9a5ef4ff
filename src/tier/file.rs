//! The tier's file: its creation, its lock, and blocking direct I/O.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use crate::base::transit::Transit;
use crate::base::{cgroup, files, sys};

const FILE_NAME: &str = "basalt.tier";
const OWNER_ONLY: u32 = 0o600;
/// The alignments that disks demand of direct I/O.
const SECTOR_BYTES: usize = 512;
pub(super) const PAGE_BYTES: usize = 4096;
/// A killed predecessor keeps the lock until its I/O has ended.
const LOCK_WAIT: Duration = Duration::from_secs(1);
/// How often one read or write continues after `EAGAIN`, `EINTR` or a short transfer, before it counts as failed.
pub const MAX_IO_RETRIES: usize = 16;
/// The pause after `EAGAIN` or `EINTR`.
const RETRY_PAUSE: Duration = Duration::from_millis(1);
/// The magic numbers of file systems.
const TMPFS: u32 = 0x0102_1994;
const COPY_ON_WRITE: [(u32, &str); 3] = [(0x9123_683e, "Btrfs"), (0x2fc1_2fc1, "ZFS"), (0xca45_1a4e, "bcachefs")];

pub(crate) struct TierFile {
    file: File,
    path: PathBuf,
    block_bytes: u64,
    is_removed: AtomicBool,
}

pub(super) fn explain(dir: &Path, size_bytes: u64, error: &io::Error) -> String {
    let reason = match error.kind() {
        ErrorKind::NotFound => "the folder does not exist. Create it".to_owned(),
        ErrorKind::WouldBlock => "another node uses it. Give each node its own folder".to_owned(),
        ErrorKind::StorageFull => format!("the disk lacks room for {size_bytes} bytes. Lower 'tier-size'"),
        ErrorKind::InvalidInput | ErrorKind::Unsupported => {
            "its file system lacks direct I/O or preallocation. Use ext4 or XFS".to_owned()
        }
        _ => error.to_string(),
    };
    format!("'tier-dir' {} cannot be used: {reason}.", dir.display())
}

/// Checks the free space, because a failing allocation would fill the disk for a moment. An old file counts as free.
pub(super) fn check_room(dir: &Path, size_bytes: u64) -> io::Result<()> {
    let earlier_bytes = fs::symlink_metadata(dir.join(FILE_NAME)).map_or(0, |file| file.len());
    let is_short =
        sys::free_disk_bytes(&File::open(dir.join("."))?).is_some_and(|free| free + earlier_bytes < size_bytes);
    if is_short { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
}

/// Returns a warning about an unsuitable file system, or an error if the file would exhaust the memory.
pub(crate) fn check_file_system(dir: &Path, size_bytes: u64, maxmemory: u64) -> Result<Option<String>, String> {
    let magic = File::open(dir.join(".")).and_then(|folder| sys::file_system_magic(&folder));
    magic.map_or(Ok(None), |magic| judge_file_system(magic, size_bytes.saturating_add(maxmemory)))
}

fn judge_file_system(magic: u32, total_bytes: u64) -> Result<Option<String>, String> {
    let limit_bytes = cgroup::available_bytes();
    match magic {
        TMPFS if total_bytes > limit_bytes => Err(format!(
            "'tier-dir' is on tmpfs, and 'tier-size' plus 'maxmemory' exceed the {limit_bytes} bytes of memory of \
             the {}. Use a folder on an SSD.",
            cgroup::limit_source()
        )),
        TMPFS => Ok(Some("'tier-dir' is on tmpfs, so all of 'tier-size' takes memory. Use a folder on an SSD.".into())),
        _ => Ok(COPY_ON_WRITE.iter().find(|(known, _)| *known == magic).map(|(_, name)| {
            format!("'tier-dir' is on {name}, which copies on write and may run out of space. Use ext4 or XFS.")
        })),
    }
}

impl TierFile {
    pub(super) fn create(dir: &Path, size_bytes: u64) -> io::Result<TierFile> {
        let mut file = TierFile::lock(dir.canonicalize()?.join(FILE_NAME))?;
        file.prepare(size_bytes).inspect_err(|_| file.remove())?;
        Ok(file)
    }

    fn lock(path: PathBuf) -> io::Result<TierFile> {
        let (mut options, began) = (OpenOptions::new(), Instant::now());
        options.read(true).write(true).create(true).mode(OWNER_ONLY).custom_flags(libc::O_DIRECT | libc::O_NOFOLLOW);
        loop {
            match files::open_and_lock(&options, &path)? {
                Some(file) => {
                    // `open_and_lock` accepts a file system without locks, where two nodes could share the file.
                    sys::try_lock(&file).map_err(|error| {
                        io::Error::other(format!("its file cannot be locked: {error}. Use ext4 or XFS"))
                    })?;
                    return Ok(TierFile { file, path, block_bytes: SECTOR_BYTES as u64, is_removed: false.into() });
                }
                None if began.elapsed() < LOCK_WAIT => std::thread::sleep(LOCK_WAIT / 100),
                None => return Err(ErrorKind::WouldBlock.into()),
            }
        }
    }

    fn prepare(&mut self, size_bytes: u64) -> io::Result<()> {
        self.file.set_permissions(Permissions::from_mode(OWNER_ONLY))?;
        // An earlier process's records would pass their checksums.
        self.file.set_len(0)?;
        sys::preallocate(&self.file, size_bytes)?;
        self.write(0, SECTOR_BYTES, |_| ()).or_else(|_| {
            self.block_bytes = PAGE_BYTES as u64;
            self.write(0, PAGE_BYTES, |_| ())
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Empties and removes the file. After a failure, the next start reuses it.
    pub(crate) fn remove(&self) {
        self.is_removed.store(true, SeqCst);
        // A ring can keep the file open beyond the exit, and a successor needs the space at once.
        _ = self.file.set_len(0);
        _ = fs::remove_file(&self.path);
    }

    /// Returns whether the node is exiting, so that failed I/O says nothing about the disk.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(SeqCst)
    }

    /// Returns the position and length of the whole blocks around `range`, and the place of `range` in them.
    pub(crate) fn blocks_around(&self, range: &Range<u64>) -> (u64, usize, Range<usize>) {
        let start = range.start - range.start % self.block_bytes;
        let within = |position: u64| (position - start) as usize;
        (start, within(range.end.next_multiple_of(self.block_bytes)), within(range.start)..within(range.end))
    }

    pub(crate) fn transfer(&self, len: usize) -> Transfer {
        Transfer { rest: 0..len, block_bytes: self.block_bytes as usize, retries: 0 }
    }

    pub(crate) fn read(&self, range: &Range<u64>) -> io::Result<Blocks> {
        let (position, len, wanted) = self.blocks_around(range);
        let mut blocks = Blocks::new(len);
        self.transfer(len).run(|done| self.file.read_at(&mut blocks.bytes_mut()[done..], position + done as u64))?;
        Ok(blocks.into_part(wanted))
    }

    /// Writes `len` bytes of whole blocks, which `fill` provides.
    pub(crate) fn write(&self, position: u64, len: usize, fill: impl FnOnce(&mut [u8])) -> io::Result<()> {
        let mut blocks = Blocks::new(len);
        fill(blocks.bytes_mut());
        self.transfer(len).run(|done| self.file.write_at(&blocks.bytes_mut()[done..], position + done as u64))
    }

    #[cfg(test)]
    pub(super) fn empty() -> TierFile {
        let file = File::open("/dev/null").unwrap();
        TierFile { file, path: PathBuf::new(), block_bytes: SECTOR_BYTES as u64, is_removed: false.into() }
    }
}

impl AsRawFd for TierFile {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// The progress of one read or write of whole blocks.
pub(crate) struct Transfer {
    rest: Range<usize>,
    block_bytes: usize,
    retries: usize,
}

impl Transfer {
    /// Returns the offset at which the next attempt starts, or `None` at the end.
    pub(crate) fn next_offset(&self) -> Option<usize> {
        (!self.rest.is_empty()).then_some(self.rest.start)
    }

    /// Takes the result of an attempt. Returns the pause before the next, if it needs one.
    pub(crate) fn advance(&mut self, result: io::Result<usize>) -> io::Result<Option<Duration>> {
        let may_retry = self.retries < MAX_IO_RETRIES;
        self.retries += 1;
        match result {
            Ok(bytes) if bytes == self.rest.len() || bytes > 0 && may_retry => {
                // Direct I/O cannot continue within a block.
                self.rest.start += bytes - bytes % self.block_bytes;
                Ok(None)
            }
            Ok(bytes) => Err(io::Error::other(format!("only {bytes} of {} bytes were transferred", self.rest.len()))),
            Err(error) if may_retry && matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                Ok(Some(RETRY_PAUSE))
            }
            Err(error) => Err(error),
        }
    }

    fn run(mut self, mut attempt: impl FnMut(usize) -> io::Result<usize>) -> io::Result<()> {
        while let Some(done) = self.next_offset() {
            if let Some(pause) = self.advance(attempt(done))? {
                std::thread::sleep(pause);
            }
        }
        Ok(())
    }
}

/// The buffer of a read or a write. A new one is aligned for direct I/O.
#[derive(Default)]
pub(crate) struct Blocks {
    buffer: Vec<u8>,
    start: usize,
    _transit: Transit,
}

impl Blocks {
    pub(crate) fn new(len: usize) -> Blocks {
        // A length that is not whole pages comes from a disk with small sectors.
        let alignment = if len.is_multiple_of(PAGE_BYTES) { PAGE_BYTES } else { SECTOR_BYTES };
        let mut buffer = vec![0; len + alignment];
        let start = buffer.as_ptr().align_offset(alignment);
        buffer.truncate(start + len);
        Blocks { buffer, start, _transit: Transit::of(len + alignment) }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.buffer[self.start..]
    }

    /// Narrows the buffer to `part`, without moving its bytes.
    pub(crate) fn into_part(mut self, part: Range<usize>) -> Blocks {
        self.buffer.truncate(self.start + part.end);
        self.start += part.start;
        self
    }
}

impl From<Vec<u8>> for Blocks {
    fn from(buffer: Vec<u8>) -> Blocks {
        Blocks { _transit: Transit::of(buffer.capacity()), buffer, start: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transfers four sectors, with these lengths or error numbers in a cycle. Returns the success and the offsets.
    fn attempts(results: &[Result<usize, i32>]) -> (bool, Vec<usize>) {
        let mut offsets = Vec::new();
        let transfer = Transfer { rest: 0..4 * SECTOR_BYTES, block_bytes: SECTOR_BYTES, retries: 0 };
        let result = transfer.run(|done| {
            offsets.push(done);
            results[(offsets.len() - 1) % results.len()].map_err(io::Error::from_raw_os_error)
        });
        (result.is_ok(), offsets)
    }

    #[test]
    fn a_transfer_continues_at_a_whole_block_a_bounded_number_of_times() {
        assert_eq!(attempts(&[Err(libc::EAGAIN), Ok(700), Err(libc::EINTR), Ok(1536)]), (true, vec![0, 0, 512, 512]));
        for endless in [Err(libc::EAGAIN), Ok(1)] {
            assert_eq!(attempts(&[endless]), (false, vec![0; 1 + MAX_IO_RETRIES]));
        }
        for fatal in [Err(libc::EIO), Ok(0)] {
            assert_eq!(attempts(&[fatal]), (false, vec![0]));
        }
    }

    #[test]
    fn unsuitable_file_systems_get_a_warning_and_an_oversized_tmpfs_an_error() {
        assert_eq!(judge_file_system(libc::EXT4_SUPER_MAGIC as u32, u64::MAX), Ok(None));
        assert!(judge_file_system(libc::BTRFS_SUPER_MAGIC as u32, u64::MAX).unwrap().unwrap().contains("Btrfs"));
        assert!(judge_file_system(TMPFS, 1).unwrap().unwrap().contains("tmpfs"));
        assert!(judge_file_system(TMPFS, u64::MAX).is_err());
    }
}
