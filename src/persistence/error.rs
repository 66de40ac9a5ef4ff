//! Errors that make persistence files unusable, with advice for the operator.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::manifest::BadLine;

#[derive(Debug)]
pub enum Error {
    Io {
        path: PathBuf,
        error: io::Error,
    },
    Manifest {
        path: PathBuf,
        bad: BadLine,
    },
    /// The manifest lists a file that does not exist.
    Missing {
        manifest: PathBuf,
        file: PathBuf,
    },
    /// Parts of an append-only file exist, but its manifest does not.
    NoManifest {
        manifest: PathBuf,
        part: PathBuf,
    },
    /// Another process holds the lock.
    Held {
        path: PathBuf,
        /// A description of that process, if known.
        holder: String,
    },
}

impl Error {
    pub fn io(path: impl AsRef<Path>, error: io::Error) -> Error {
        Error::Io { path: path.as_ref().to_owned(), error }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Io { path, error } => write!(f, "{}: {error}", path.display()),
            Error::Manifest { path, bad } => {
                write!(f, "{}, {bad}. Correct the line, or restore the whole folder from a backup.", path.display())
            }
            Error::Missing { manifest, file } => write!(
                f,
                "{} is not there, but {} names it. Restore it from a backup, or remove its line and run 'basalt check-aof --accept-edits' to start without its data.",
                file.display(),
                manifest.display()
            ),
            Error::NoManifest { manifest, part } => write!(
                f,
                "{} is not there, but {} is, which it should name. Restore it from a backup, or move the folder away to begin without its data.",
                manifest.display(),
                part.display()
            ),
            Error::Held { path, holder } => write!(
                f,
                "{} is in use by {holder}. Two nodes must not write the same files: stop the other one, or give this one another 'dir'.",
                path.display()
            ),
        }
    }
}

impl std::error::Error for Error {}
