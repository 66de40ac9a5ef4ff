//! Opens the snapshots that Valkey 9.2 compresses as a whole: an envelope, and one LZ4 or Zstandard frame of RDB data.
//!
//! The loader and the check tools need offsets into plain data, so they get an unnamed temporary copy. It lies beside
//! the file, or in the temporary folder if that place is read-only.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::StreamingDecoder;

use crate::rdb::is_compressed;

/// The signature, the version 1, the codec, a zero, and 1 for a snapshot.
const ENVELOPE_BYTES: usize = 7;
const LZ4: u8 = 1;
const ZSTD: u8 = 2;
const RDB_CHECKSUM_BYTES: usize = 8;

/// Opens the file at `path`, or returns a plain copy of it if it is compressed. `options` must allow reading.
pub(crate) fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    let file = options.open(path)?;
    let mut envelope = [0; ENVELOPE_BYTES];
    if file.read_exact_at(&mut envelope, 0).is_err() || !is_compressed(&envelope) {
        return Ok(file);
    }
    let explain =
        |error: io::Error| io::Error::other(format!("it is compressed as a whole, and cannot be unpacked: {error}"));
    unpack(file, path, envelope).map_err(explain)
}

fn unpack(file: File, path: &Path, envelope: [u8; ENVELOPE_BYTES]) -> io::Result<File> {
    let create =
        |folder| OpenOptions::new().read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(folder);
    let mut copy = create(path.with_file_name(".")).or_else(|_| create(std::env::temp_dir()))?;
    let mut frame = BufReader::new(file);
    frame.read_exact(&mut [0; ENVELOPE_BYTES])?;
    let len = match envelope {
        [.., 1, LZ4, 0, 1] => io::copy(&mut FrameDecoder::new(Unfinished(&mut frame)), &mut copy)?,
        [.., 1, ZSTD, 0, 1] => {
            let mut decoder = StreamingDecoder::new(&mut frame).map_err(io::Error::other)?;
            let len = io::copy(&mut decoder, &mut copy)?;
            let state = decoder.into_frame_decoder();
            if state.get_checksum_from_data().is_some_and(|stored| Some(stored) != state.get_calculated_checksum()) {
                return Err(io::Error::other("wrong checksum"));
            }
            len
        }
        _ => return Err(io::Error::other("its version or its codec is unknown")),
    };
    if frame.read(&mut [0])? > 0 {
        return Err(io::Error::other("more bytes follow its end"));
    }
    // The frame's checksum takes the place of the RDB checksum, which Valkey does not read. Zero means none.
    let checksum_at = len.checked_sub(RDB_CHECKSUM_BYTES as u64).ok_or(io::ErrorKind::UnexpectedEof)?;
    copy.write_all_at(&[0; RDB_CHECKSUM_BYTES], checksum_at)?;
    copy.rewind()?;
    Ok(copy)
}

/// The input of a frame that has not ended. The LZ4 decoder would accept an empty input, or a legacy frame that is cut
/// between two blocks.
struct Unfinished<R>(R);

impl<R: Read> Read for Unfinished<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() => Err(io::Error::other("it ends too early")),
            read => Ok(read),
        }
    }
}
