//! The temporary file in `dir` to which a replica writes a snapshot before loading it.
//!
//! Invariants
//! - The file is unlinked as soon as it is open, so nothing remains however the process ends.
//! - It is written completely, then read from the start.
//!
//! Writes and reads are synchronous, so a slow disk stalls the control executor.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// The number of file names to try.
const MAX_FILE_NAME_ATTEMPTS: u64 = 5;

pub(super) struct Spool {
    file: File,
}

impl Spool {
    /// Creates a new file, never reusing an existing one.
    pub(super) fn create(directory: &Path, unix_s: u64) -> io::Result<Spool> {
        let mut last = io::Error::from(ErrorKind::AlreadyExists);
        for later in 0..MAX_FILE_NAME_ATTEMPTS {
            let path = directory.join(format!("temp-{}.{}.rdb", unix_s + later, std::process::id()));
            match OpenOptions::new().read(true).write(true).create_new(true).open(&path) {
                Ok(file) => return fs::remove_file(path).map(|()| Spool { file }),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Switches from writing to reading.
    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(0)).map(drop)
    }

    /// Reads the next bytes into `buffer`. Returns their number, or 0 at the end.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.file.read(buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spool_returns_its_bytes_and_is_unlinked() {
        let directory = std::env::temp_dir().join(format!("basalt-spool-{}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a directory");
        let taken = |later| directory.join(format!("temp-{}.{}.rdb", 7 + later, std::process::id()));
        (0..MAX_FILE_NAME_ATTEMPTS).for_each(|later| fs::write(taken(later), "").expect("a disk"));
        assert_eq!(Spool::create(&directory, 7).err().map(|error| error.kind()), Some(ErrorKind::AlreadyExists));
        (0..MAX_FILE_NAME_ATTEMPTS).for_each(|later| fs::remove_file(taken(later)).expect("a file"));
        let mut spool = Spool::create(&directory, 7).expect("a free name");
        spool.write(b"hello ").and_then(|()| spool.write(b"world")).and_then(|()| spool.rewind()).expect("a disk");
        let mut buffer = [0; 8];
        assert_eq!(spool.read(&mut buffer).expect("readable"), 8);
        assert_eq!(&buffer, b"hello wo");
        assert_eq!((spool.read(&mut buffer[..4]).expect("readable"), &buffer[..3]), (3, &b"rld"[..]));
        assert_eq!(spool.read(&mut buffer).expect("readable"), 0);
        assert_eq!(std::fs::read_dir(&directory).expect("still there").count(), 0);
        std::fs::remove_dir(&directory).expect("empty");
    }
}
