//! `basalt backup`: downloads snapshots until every slot is in one, and then writes the manifest.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use clap::ArgMatches;

use super::download::{Download, Received, create_private, failure_of};
use super::manifest::{MANIFEST, Manifest, Part};
use super::primaries::{Deployment, unserved};
use crate::admin::client::{is_final, refusal, retry_pause};
use crate::admin::progress::Progress;
use crate::base::clock::unix_ms;
use crate::base::files::sync_folder;
use crate::base::terminal;

/// Marks the folder of an unfinished backup, and is locked while the tool runs.
const DRAFT_MANIFEST: &str = "manifest.json.part";
const FILE_PREFIX: &str = "part-";
/// Each download has a thread and a few megabytes of buffers.
const MAX_DOWNLOADS: usize = 8;
/// How many rounds in a row may begin a snapshot and still save nothing.
const MAX_WASTED_ROUNDS: u32 = 5;

pub(in crate::admin) fn create(matches: &ArgMatches) -> io::Result<()> {
    let (folder, deployment) = super::start(matches)?;
    let mut draft = claim(&folder).map_err(failure_of(&folder))?;
    let manifest = Manifest { began_unix_ms: unix_ms(), parts: Vec::new() };
    let (wait, round) = (deployment.wait, Round::default());
    let mut backup = Backup {
        folder,
        deployment,
        manifest,
        round,
        files: 0,
        wasted_rounds: 0,
        trying_since: None,
        lineages: HashMap::new(),
    };
    Progress::watch(wait, |progress| backup.step(progress))?;
    let Backup { folder, manifest, .. } = backup;
    let mut complete = || {
        draft.write_all(manifest.encode().as_bytes())?;
        draft.sync_all()?;
        sync_folder(&folder)?;
        fs::rename(folder.join(DRAFT_MANIFEST), folder.join(MANIFEST))?;
        sync_folder(&folder)
    };
    complete().map_err(failure_of(&folder))?;
    writeln!(terminal::stdout(), "The backup is complete: {} keys in {}", manifest.keys(), folder.display())
}

/// Takes a new or empty folder, or clears that of an unfinished backup. Returns the locked draft of the manifest.
fn claim(folder: &Path) -> io::Result<File> {
    fs::create_dir_all(folder)?;
    let mut names = fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != "lost+found");
    if names.iter().any(|name| name == MANIFEST) {
        return Err(refusal("it already has a complete backup. Name another folder"));
    } else if !names.is_empty() && names.iter().all(|name| name != DRAFT_MANIFEST) {
        return Err(refusal("it is not empty. Name another folder"));
    }
    let draft = create_private(&folder.join(DRAFT_MANIFEST))?;
    if matches!(draft.try_lock(), Err(fs::TryLockError::WouldBlock)) || folder.join(MANIFEST).exists() {
        return Err(refusal("another backup is writing to it"));
    }
    let mut parts = names.iter().filter(|name| name.as_encoded_bytes().starts_with(FILE_PREFIX.as_bytes()));
    parts.try_for_each(|name| fs::remove_file(folder.join(name)))?;
    draft.set_len(0).map(|()| draft)
}

struct Backup {
    folder: PathBuf,
    deployment: Deployment,
    manifest: Manifest,
    round: Round,
    /// The number of file names that have been used.
    files: usize,
    wasted_rounds: u32,
    /// The start of the first round since a part was last saved.
    trying_since: Option<Instant>,
    /// The first lineage of each source.
    lineages: HashMap<String, String>,
}

/// The downloads that run at the same time.
#[derive(Default)]
struct Round {
    downloads: Vec<JoinHandle<io::Result<Part>>>,
    /// The results of the downloads that have ended.
    results: Vec<io::Result<Part>>,
    received: Arc<Received>,
    /// The number of keys on all primaries.
    total_keys: u64,
    /// Why the previous round has left slots out.
    failure: Option<String>,
}

impl Backup {
    /// Succeeds once all slots are saved. Until then the error says what the backup waits for.
    fn step(&mut self, progress: &mut Progress) -> io::Result<()> {
        for download in self.round.downloads.extract_if(.., |download| download.is_finished()) {
            match download.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                Err(error) if is_final(&error) => return Err(error),
                result => self.round.results.push(result),
            }
        }
        if self.round.downloads.is_empty() {
            self.end_round(progress)?;
            if self.manifest.missing_slots().is_empty() {
                return Ok(());
            }
            match self.trying_since {
                Some(start) => thread::sleep(retry_pause(start.elapsed())),
                None => self.trying_since = Some(Instant::now()),
            }
            self.begin_round()?;
        }
        let Round { received, total_keys, failure, .. } = &self.round;
        match received.bytes.load(Relaxed) {
            0 => Err(io::Error::other(failure.as_deref().unwrap_or("the snapshots have not begun"))),
            bytes => {
                let keys = self.manifest.keys() + received.keys.load(Relaxed);
                progress.advance(bytes);
                progress.show(keys as usize, keys.max(*total_keys) as usize, "keys")?;
                Err(io::Error::other("the snapshots are not complete"))
            }
        }
    }

    fn begin_round(&mut self) -> io::Result<()> {
        let (mut nodes, missing) = (self.deployment.survey()?, self.manifest.missing_slots());
        for node in nodes.iter().filter(|node| !node.slots.intersection(&missing).is_empty()) {
            if *self.lineages.entry(node.name.clone()).or_insert_with(|| node.lineage.clone()) != node.lineage {
                let name = &node.name;
                return Err(refusal(format!(
                    "'{name}' has restarted, and may have lost writes. Check it, and run this again"
                )));
            }
        }
        self.round.total_keys = nodes.iter().map(|node| node.keys).sum();
        nodes.retain(|node| !node.slots.intersection(&missing).is_empty());
        for node in nodes.into_iter().take(MAX_DOWNLOADS) {
            self.files += 1;
            let (wanted, file) = (node.slots.intersection(&missing), format!("{FILE_PREFIX}{}.rdb", self.files));
            let (folder, received) = (self.folder.clone(), self.round.received.clone());
            let download = move || Download { node, wanted, file }.run(&folder, &received);
            self.round.downloads.push(thread::Builder::new().spawn(download)?);
        }
        if self.round.downloads.is_empty() { Err(unserved(&missing)) } else { Ok(()) }
    }

    fn end_round(&mut self, progress: &mut Progress) -> io::Result<()> {
        let Round { results, received, .. } = std::mem::take(&mut self.round);
        let is_broken_off =
            results.iter().any(|it| matches!(it, Err(error) if error.kind() == io::ErrorKind::UnexpectedEof));
        self.wasted_rounds += u32::from(is_broken_off || received.bytes.load(Relaxed) > 0);
        for result in results {
            match result {
                Ok(part) => {
                    let Part { keys, slots, source, file, .. } = &part;
                    progress
                        .report(&format!("Saved {keys} keys in {} slots from '{source}' as {file}", slots.len()))?;
                    self.manifest.parts.push(part);
                    self.wasted_rounds = 0;
                    self.trying_since = None;
                    progress.advance(self.files as u64);
                }
                Err(error) => self.round.failure = Some(error.to_string()),
            }
        }
        match self.round.failure.as_ref().filter(|_| self.wasted_rounds >= MAX_WASTED_ROUNDS) {
            Some(failure) => Err(refusal(format!("The download has failed {MAX_WASTED_ROUNDS} times: {failure}"))),
            None => Ok(()),
        }
    }
}
