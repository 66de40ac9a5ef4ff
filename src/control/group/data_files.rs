//! Verifies a member's data files at its start, and keeps them in a numbered folder when it must give them up.
//!
//! Invariants
//! - A numbered folder is complete and durable before any original is removed.
//! - A folder is removed only if it has damaged files, and the member has copied a primary since.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tracing::warn;

use crate::base::files::sync_folder;
use crate::config::Config;
use crate::control::persistence::aof_names;
use crate::persistence::aof_threads::MAX_CONCURRENT_SYNCS;
use crate::persistence::append_only::{lacks_manifest, manifest_path};
use crate::persistence::verify::{self, Damage, Scope};
use crate::persistence::{Lock, side_files};

/// The most folders of each kind. Each can be as large as the data.
pub const MAX_KEPT_COPIES: usize = 3;
const DAMAGED: &str = "damaged";
const LOST_WRITES: &str = "lost-writes";
const UNFINISHED: &str = "temp-kept-files";

/// The files that a start would load, relative to `dir`.
pub(super) struct DataFiles {
    snapshot: PathBuf,
    /// The manifest, with `appendonly yes`.
    manifest: Option<PathBuf>,
}

/// Returns the damage in the files that a start would load. If `has_synced_bound`, a hole that a power loss may have
/// left is cut off like a torn end, and the bound shows whether anything is missing. The error is a message for the
/// operator.
pub(super) fn find_damage(config: &Config, has_synced_bound: bool) -> Result<Option<Damage>, String> {
    // Look twice, so that a passing read error does not cost the files.
    let Some(damage) = inspect(config, has_synced_bound).and_then(|_| inspect(config, has_synced_bound)) else {
        return Ok(None);
    };
    let may_be_unsynced = |appends| appends <= MAX_CONCURRENT_SYNCS || !config.syncs_always();
    if !has_synced_bound || !damage.appends_from_hole.is_some_and(may_be_unsynced) {
        return Ok(Some(damage));
    }
    if !config.aof_load_truncated {
        return Err(format!("{damage}, as after a power loss. Set 'aof-load-truncated yes' to cut the file there."));
    }
    DataFiles::of(config).cut(&damage).map_err(|error| format!("{damage}. The file cannot be cut there: {error}."))?;
    Ok(inspect(config, false))
}

/// If `is_proven`, this version has written the end of the append-only file, with a checksum after each append.
fn inspect(config: &Config, is_proven: bool) -> Option<Damage> {
    let (files, names) = (DataFiles::of(config), aof_names(config));
    match &files.manifest {
        Some(manifest) if manifest.exists() => verify::append_only(manifest, Scope::Everything)
            .and_then(|proven| if is_proven { verify::unproven_end(manifest, &proven) } else { Ok(()) })
            .err(),
        Some(manifest) if lacks_manifest(&names.folder, &names.file) => {
            Some(Damage::of_file(manifest, "the file is missing"))
        }
        Some(_) | None => verify::snapshot(&files.snapshot).err(),
    }
}

/// Returns the latest folder of [`DataFiles::keep_lost_writes`].
pub(super) fn lost_writes_folder() -> Option<String> {
    numbers(LOST_WRITES).ok()?.last().map(|number| format!("{LOST_WRITES}.{number}"))
}

impl DataFiles {
    pub(super) fn of(config: &Config) -> DataFiles {
        let names = aof_names(config);
        let manifest = config.appendonly.then(|| manifest_path(&names.folder, &names.file));
        DataFiles { snapshot: config.dbfilename.clone().into(), manifest }
    }

    /// Moves damaged files into a new folder, and returns its name. `has_copied_primary` says whether the member has
    /// done so since it last set files aside.
    pub(super) fn set_aside(&self, has_copied_primary: bool) -> io::Result<String> {
        let _locks = self.lock()?;
        let numbers = numbers(DAMAGED)?;
        if has_copied_primary && numbers.len() >= MAX_KEPT_COPIES {
            warn!("Group: removing {DAMAGED}.{}, the oldest folder with damaged files.", numbers[0]);
            fs::remove_dir_all(format!("{DAMAGED}.{}", numbers[0]))?;
        }
        let folder = self.keep(DAMAGED)?;
        self.paths()?.iter().try_for_each(fs::remove_file)?;
        self.log_folder().into_iter().chain([Path::new(".")]).try_for_each(sync_folder)?;
        Ok(folder)
    }

    /// Keeps the files of a running member in a new folder, and returns its name.
    pub(super) fn keep_lost_writes(&self) -> io::Result<String> {
        self.keep(LOST_WRITES)
    }

    /// Links the files into a new folder. Links suffice, because synced bytes are never changed in place.
    fn keep(&self, kind: &str) -> io::Result<String> {
        let numbers = numbers(kind)?;
        if numbers.len() >= MAX_KEPT_COPIES {
            return Err(io::Error::other(format!("{MAX_KEPT_COPIES} folders '{kind}.*' exist already; move one away")));
        }
        let draft = Path::new(UNFINISHED);
        if draft.exists() {
            fs::remove_dir_all(draft)?;
        }
        let inner = self.log_folder().map_or(draft.to_owned(), |folder| draft.join(folder));
        fs::create_dir_all(&inner)?;
        let paths = self.paths()?;
        for path in &paths {
            let kept = draft.join(path);
            fs::hard_link(fs::canonicalize(path)?, &kept).or_else(|_| side_files::copy(path, 0, &kept))?;
        }
        if self.paths()? != paths {
            return Err(io::Error::other("a rewrite has changed them meanwhile"));
        }
        sync_folder(&inner).and_then(|()| sync_folder(draft))?;
        let folder = format!("{kind}.{}", numbers.last().map_or(1, |last| u64::from(*last) + 1));
        fs::rename(draft, &folder)?;
        sync_folder(Path::new(".")).map(|()| folder)
    }

    fn cut(&self, hole: &Damage) -> io::Result<()> {
        let _locks = self.lock()?;
        let side = side_files::preserve_tail(&hole.path, hole.flaw.at)?;
        let file = fs::File::options().write(true).open(&hole.path)?;
        file.set_len(hole.flaw.at).and_then(|()| file.sync_all())?;
        warn!("Group: {hole}, as after a power loss. The file is cut there, and the rest is in {}.", side.display());
        Ok(())
    }

    fn log_folder(&self) -> Option<&Path> {
        self.manifest.as_deref()?.parent().filter(|folder| folder.exists())
    }

    fn lock(&self) -> io::Result<Vec<Lock>> {
        let paths = self.log_folder().into_iter().chain([&*self.snapshot]);
        paths.map(|path| Lock::take(path).map_err(io::Error::other)).collect()
    }

    /// Lists the files one by one, because their folder may be a mount point.
    fn paths(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = vec![self.snapshot.clone()];
        for entry in self.log_folder().map(fs::read_dir).transpose()?.into_iter().flatten() {
            paths.push(entry?.path());
        }
        paths.retain(|path| path.is_file());
        paths.sort();
        Ok(paths)
    }
}

/// Returns the numbers of the folders of one kind, in ascending order.
fn numbers(kind: &str) -> io::Result<Vec<u32>> {
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix(kind)?.strip_prefix('.')?.parse().ok();
    let mut numbers: Vec<u32> = fs::read_dir(".")?.flatten().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}
