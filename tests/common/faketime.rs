//! libfaketime, which shifts the time of day of one process.

use std::path::{Path, PathBuf};

/// Returns the path of libfaketime, if it is installed.
pub(crate) fn faketime_library() -> Option<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let folders = [multiarch.as_str(), "/usr/lib", "/usr/lib64", "/usr/local/lib"];
    folders.iter().map(|folder| Path::new(folder).join("faketime/libfaketimeMT.so.1")).find(|path| path.exists())
}

/// Removes the files that libfaketime leaves when its process is killed.
pub(crate) fn clean_up_after(pid: u32) {
    for name in ["faketime_shm", "sem.faketime_sem"] {
        drop(std::fs::remove_file(format!("/dev/shm/{name}_{pid}")));
    }
}
