//! `check-aof --accept-edits`: removes the annotations that an edit has made untrue. These are the checksums, and the
//! replication positions, with which a replica could otherwise resume from different data.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::commands::{End, scan_annotations};
use super::source::Source;
use crate::base::sys::MappedFile;
use crate::persistence::{Annotation, SnapshotFile, Syncs, checksums, side_files};
use crate::rdb::has_signature;

/// Rewrites a part without those annotations. Returns the side file that has its previous content, if it had any.
pub(super) fn accept(path: &Path) -> io::Result<Option<PathBuf>> {
    let file = File::open(path)?;
    let mapped = MappedFile::new(&file)?;
    let bytes = mapped.bytes();
    if has_signature(bytes) {
        return Ok(None);
    }
    let mut new = SnapshotFile::in_folder(&path.with_file_name("."), Syncs::AtTheEnd)?;
    let (mut copied, mut written) = (0, Ok(()));
    let scan = scan_annotations(&mut Source::of_file(&mapped, &file), 0, None, &mut |range| {
        let line = &bytes[range.clone()];
        let is_position = matches!(Annotation::parse(line), Some(Annotation::Position(_) | Annotation::Closed));
        if written.is_ok() && (is_position || checksums::is_proof(line)) {
            written = new.write(&bytes[copied..range.start]);
            copied = range.end;
        }
    });
    written?;
    if let (End::Damaged(flaw), false) = (scan.end, scan.is_torn) {
        return Err(io::Error::other(format!("at byte {}, {}", flaw.at, flaw.what)));
    }
    if copied == 0 {
        return Ok(None);
    }
    new.write(&bytes[copied..])?;
    let (side, old) = (side_files::preserve_file(path, "edited")?, file.metadata()?);
    new.rename_to(path)?;
    restore_access(path, &old).map(|()| Some(side))
}

/// Gives the new file the owner and the permissions of the old one, as root may run the checker for another user.
fn restore_access(path: &Path, old: &fs::Metadata) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, chown};
    if fs::metadata(path)?.uid() != old.uid() {
        chown(path, Some(old.uid()), Some(old.gid()))?;
    }
    fs::set_permissions(path, old.permissions())
}
