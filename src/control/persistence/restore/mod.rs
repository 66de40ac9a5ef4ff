//! Loads the data set from files at start-up, with the same code that a replica uses for its primary's data.
//! `control/persistence/startup.rs` chooses between the RDB file and the append-only file.
//!
//! Invariants
//! - Clients get `LOADING` until everything is loaded, or wait if the files are small.
//! - An append-only file that ends inside a command or MULTI block is truncated there if `aof-load-truncated` allows
//!   it, and the removed tail is kept in a separate file. Any other damage ends the process and leaves the files
//!   untouched ([`failures`]).
//! - The node resumes at the replication position recorded in the files, so replicas that are not past it need no full
//!   sync.
//!
//! An RDB file is loaded into a separate data set, which then replaces the empty one atomically. Commands are applied
//! as if a primary had sent them.

mod failures;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use super::startup::StartupFiles;
use super::{Files, Saved, aof_names};
use crate::base::clock::Now;
use crate::base::random::random_hex;
use crate::config::Config;
use crate::control::barriers::Barriers;
use crate::control::replication::primary::Event as PrimaryEvent;
use crate::control::replication::primary::io::PrimarySide;
use crate::control::replication::replica::io::ReplicaSide;
use crate::control::replication::replica::load::{LoadError, Loader, SnapshotPosition};
use crate::control::{ControlExecutor, Env};
use crate::observe::daemon::Supervisor;
use crate::observe::replication::LoadingStatus;
use crate::persistence::aof_threads::FileEnd;
use crate::persistence::check::trial;
use crate::persistence::checksums::{self, Checksum};
use crate::persistence::compressed;
use crate::persistence::{
    Annotation, AofWriter, AppendOnly, Disk, Kind, Lock, Part, annotations, page_cache, side_files,
};
use crate::rdb::{self, Reason};
use crate::shard::barrier::BarrierWork;
use crate::shard::limits::MAX_STRING_BYTES;
use crate::shard::mesh::tasks::Answer;
use crate::shard::orders::Order;
use crate::shard::role::Loading;
use crate::shard::{Message, ShardIo};

const READ_BYTES: usize = 256 << 10;
/// How often loading progress is logged.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

enum Stage {
    /// Waiting for the shards to pass a barrier.
    Waiting,
    /// Reading an RDB file into a separate data set.
    Data(Box<Loader>),
    /// The RDB data is read, but the shards may still be inserting it.
    Loaded(Box<Loader>),
    /// Applying commands up to file offset `end`.
    Commands { end: u64 },
}

pub(super) struct Restore {
    id: u64,
    began: Instant,
    reported: Instant,
    files: Option<AppendOnly<Disk>>,
    /// The checksum of the verified start of the last part.
    proven: Checksum,
    /// Whether the parts are those of an append-only file, in which commands may follow RDB data.
    is_log: bool,
    parts: VecDeque<Part>,
    /// The file that is being loaded.
    part: Part,
    read: u64,
    file: Option<File>,
    stage: Stage,
    total_bytes: u64,
    read_before: u64,
    keys: u64,
    started: Now,
    /// Whether the files record the data's position in a replication stream.
    has_position: bool,
    /// The offset at which to truncate the last file, if it ends with an incomplete command.
    torn_at: Option<u64>,
    /// The number of commands that failed during replay and were skipped, as the configuration allows.
    skipped_commands: u64,
    /// The pending reply to DEBUG RELOAD. `None` during start-up.
    reloads: Option<Answer<Saved>>,
    _locks: Vec<Lock>,
}

impl Restore {
    pub(super) fn status(&self) -> LoadingStatus {
        LoadingStatus {
            is_async: false,
            started: self.started,
            total_bytes: self.total_bytes,
            loaded_bytes: self.read_before + self.read,
        }
    }

    pub(super) fn log_progress(&mut self) {
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            let (loaded, total) = (self.read_before + self.read, self.total_bytes);
            info!("Loading: {}%, {loaded} of {total} bytes", loaded * 100 / total.max(1));
        }
    }

    fn exit_on_read_error(&self, error: &io::Error) -> ! {
        exit_with_error(&format!("Fatal error: {} cannot be read: {error}", self.display_path()))
    }

    /// The file that is being read, for messages.
    fn display_path(&self) -> String {
        self.part.path.display().to_string()
    }
}

/// Exits the process because the data cannot be loaded.
fn exit_with_error(message: &str) -> ! {
    error!("{message}");
    eprintln!("{message}");
    std::process::exit(1);
}

impl Files {
    /// Whether load `id`, named in a shard's message, is the loading of this node's files rather than a full sync.
    pub(crate) fn is_restore(&self, id: u64) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.id == id)
    }

    /// Prepares to read the RDB data of the current file. Called once the shards are ready to load it.
    fn begin_rdb_data(&mut self, config: &Config, replica: &ReplicaSide) {
        let databases = u16::try_from(config.databases).unwrap_or(u16::MAX);
        let slots = replica.applier.slots().clone();
        let mut loader = Loader::new(slots, databases, MAX_STRING_BYTES, config.rdbchecksum);
        if let Some(restore) = &mut self.restore {
            // As in Redis, count expired keys only when a primary loads `dump.rdb`. Do not count them on a replica, or
            // in the base of an append-only file.
            if !restore.is_log && config.replicaof.is_none() {
                loader.expired_before_ms = restore.started.unix_ms;
            }
            restore.stage = Stage::Data(Box::new(loader));
        }
    }

    /// Posts RDB data to the shards until they apply backpressure. Returns whether all of it has been read.
    fn read_records(&mut self, io: &mut ShardIo) -> bool {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let Some(restore) = &mut self.restore else { return false };
            let (Stage::Data(loader), Some(file)) = (&mut restore.stage, &mut restore.file) else { return false };
            if loader.is_full() {
                return false;
            }
            let read = match file.read(&mut buffer) {
                Ok(read) => read,
                Err(error) => restore.exit_on_read_error(&error),
            };
            page_cache::release_read(file, restore.read..restore.read + read as u64);
            // The loader also reads the frames of a full sync, which are not a file format.
            if restore.read == 0 && !rdb::has_signature(&buffer[..read]) {
                restore.refuse_rdb(&rdb::Error { offset: 0, reason: Reason::Magic }.into());
            }
            let fed = match loader.feed(&buffer[..read]) {
                // In an append-only file, bytes after the RDB data are commands, not an error.
                Err(LoadError::Trailing { offset }) if restore.is_log => Ok(Some(offset)),
                Err(error) => Err(error),
                Ok(()) => Ok((read == 0).then_some(restore.read)),
            };
            restore.read += read as u64;
            let ended = fed.and_then(|ended| match ended {
                Some(end) => match loader.finish() {
                    // The RDB reader can also find the trailing commands only now, if it had read ahead past a large
                    // value.
                    Err(LoadError::Damaged(rdb::Error { offset, reason: Reason::Trailing })) if restore.is_log => {
                        Ok(Some((offset, loader.flush().keys)))
                    }
                    finished => finished.map(|summary| Some((end, summary.keys))),
                },
                None => Ok(None),
            });
            let (id, ready) = (restore.id, std::mem::take(&mut loader.ready));
            match ended {
                Ok(None) => {}
                Ok(Some((end, keys))) => {
                    restore.keys += keys;
                    restore.read = end;
                    if let Stage::Data(loader) = std::mem::replace(&mut restore.stage, Stage::Waiting) {
                        restore.stage = Stage::Loaded(loader);
                    }
                }
                Err(error) => restore.refuse_rdb(&error),
            }
            for (shard, parcel) in ready {
                io.post(shard, Message::order(Order::Load { id, parcel }));
            }
            if is_past_rdb_data(&self.restore) {
                return true;
            }
        }
    }

    /// Handles a shard's confirmation of loaded data.
    pub(crate) fn on_parcel_loaded(&mut self, bytes: usize, result: &Result<(), String>) {
        let Some(restore) = &mut self.restore else { return };
        if let Err(error) = result {
            exit_with_error(&format!("Fatal error loading {}: {error}", restore.display_path()));
        }
        if let Some(loader) = self.loader() {
            loader.on_parcel_loaded(bytes);
        }
    }

    /// Returns the loader of the snapshot that is being restored.
    pub(crate) fn loader(&mut self) -> Option<&mut Loader> {
        let (Stage::Data(loader) | Stage::Loaded(loader)) = &mut self.restore.as_mut()?.stage else { return None };
        Some(loader)
    }

    /// Replaces the empty data set with the loaded one.
    fn install_data(&mut self, io: &mut ShardIo, barriers: &mut Barriers) {
        let Some(restore) = &mut self.restore else { return };
        let Stage::Loaded(loader) = std::mem::replace(&mut restore.stage, Stage::Waiting) else { return };
        let id = restore.id;
        let placed = loader.position();
        restore.keys -= loader.expired;
        self.stats.keys_expired = loader.expired;
        let then = move |executor: &mut ControlExecutor, io: &mut ShardIo, _| executor.on_data_installed(io, placed);
        barriers.request(io, BarrierWork::FinishLoading { id }, Box::new(then));
    }

    /// Resumes appending to `files`. `sum` covers the start of their last part.
    fn resume_aof(
        &mut self,
        io: &mut ShardIo,
        env: &Env,
        primary: &mut PrimarySide,
        files: AppendOnly<Disk>,
        sum: Checksum,
    ) {
        let stream = primary.machine.stream();
        let end = FileEnd::new(stream.history().id(), stream.offset(), sum);
        let begin = |signal| AofWriter::start_at(None, signal, Some(files), aof_names(&env.config), end);
        let started = self.signal(io).and_then(begin);
        match started {
            Ok(log) => self.log = Some(log),
            Err(error) => exit_with_error(&format!("The append-only file cannot be reopened for appending: {error}")),
        }
        self.on_aof_progress(io, env, primary);
    }
}

impl ControlExecutor {
    /// Loads the data in the files that were found at start-up. If they hold none, only sets up the append-only file.
    pub(in crate::control) fn start_from_files(&mut self, io: &mut ShardIo, mut found: StartupFiles) {
        self.files.folder.clone_from(&self.env.config.dir);
        if found.has_data() {
            if let Some(age) = found.age() {
                self.replica.note_age_of_files(age);
            }
            // Role changes wait until the data is loaded.
            self.roles.defer_changes();
            return self.restore(io, found, None);
        }
        self.files.locks = std::mem::take(&mut found.locks);
        if let Some(files) = found.files {
            self.files.resume_aof(io, &self.env, &mut self.primary, files, found.proven);
        } else {
            self.configure_files(io);
        }
    }

    /// Starts loading the files in `found`. For DEBUG RELOAD, `reloads` is the pending reply to that command.
    pub(super) fn restore(&mut self, io: &mut ShardIo, found: StartupFiles, reloads: Option<Answer<Saved>>) {
        let total_bytes = found.total_bytes();
        let StartupFiles { mut parts, files, proven, locks } = found;
        let Some(part) = parts.pop_front() else { return };
        self.files.restore = Some(Box::new(Restore {
            id: self.replica.next_load_id(),
            began: Instant::now(),
            reported: Instant::now(),
            is_log: files.is_some() || self.env.config.is_trial(),
            files,
            proven,
            parts,
            part,
            read: 0,
            file: None,
            stage: Stage::Waiting,
            total_bytes,
            read_before: 0,
            keys: 0,
            started: Now::read(),
            has_position: false,
            torn_at: None,
            skipped_commands: 0,
            reloads,
            _locks: locks,
        }));
        self.read_part(io);
    }

    /// Starts reading the current file.
    fn read_part(&mut self, io: &mut ShardIo) {
        let Some(restore) = &mut self.files.restore else { return };
        let path = restore.part.path.clone();
        info!("Reading {}: {} bytes", path.display(), restore.part.len);
        let opened = compressed::open(&path, File::options().read(true));
        let (plain_len, file) = match opened.and_then(|file| Ok((file.metadata()?.len(), file))) {
            Ok(opened) => opened,
            Err(error) => {
                exit_with_error(&format!("Fatal error: {} cannot be opened for reading: {error}", path.display()))
            }
        };
        restore.read = 0;
        if restore.part.kind == Kind::Rdb {
            restore.total_bytes = (restore.total_bytes + plain_len).saturating_sub(restore.part.len);
            restore.part.len = plain_len;
            restore.file = Some(file);
            let (id, flushes) = (restore.id, restore.reloads.is_some());
            let begin = BarrierWork::BeginLoading { id, mode: Loading::Blocking, flushes };
            let then = |executor: &mut ControlExecutor, io: &mut ShardIo, _| {
                executor.files.begin_rdb_data(&executor.env.config, &executor.replica);
                executor.continue_restore(io);
            };
            return self.barriers.request(io, begin, Box::new(then));
        }
        let placed = first_position(&file).unwrap_or_else(|error| restore.exit_on_read_error(&error));
        restore.file = Some(file);
        let placed = placed.or_else(|| (restore.has_position && restore.part.len > 0).then(unknown_history));
        self.start_command_replay(io, placed);
    }

    /// Starts replaying the commands of the current file. `placed` is the replication position of the first command, if
    /// known.
    fn start_command_replay(&mut self, io: &mut ShardIo, placed: Option<SnapshotPosition>) {
        let Some(restore) = &mut self.files.restore else { return };
        let Some(file) = &restore.file else { return };
        let end = end_without_zeros(file, restore.read, restore.part.len);
        restore.stage = Stage::Commands { end: end.unwrap_or_else(|error| restore.exit_on_read_error(&error)) };
        let stream = self.primary.machine.stream();
        let database = match &placed {
            Some(placed) => placed.db,
            // An empty file keeps the position of the data before it.
            None if restore.has_position => self.replica.stream.database(),
            None => 0,
        };
        if let Some(SnapshotPosition { id, offset, .. }) = placed {
            let continues = restore.has_position && stream.offset() == offset;
            restore.has_position = true;
            self.drive_primary(
                io,
                if continues {
                    PrimaryEvent::Continued { id, offset }
                } else {
                    PrimaryEvent::NewHistory { id, offset }
                },
            );
        }
        let offset = self.primary.machine.stream().offset();
        self.replica.reset_stream_to(&self.env.config, offset, database);
        self.replica.stream.skip_annotations();
        self.continue_restore(io);
    }

    /// Continues loading until the shards apply backpressure.
    pub(in crate::control) fn continue_restore(&mut self, io: &mut ShardIo) {
        match self.files.restore.as_ref().map(|restore| &restore.stage) {
            Some(Stage::Data(_)) => {
                if self.files.read_records(io) {
                    self.continue_restore(io);
                }
            }
            Some(Stage::Loaded(loader)) if loader.is_drained() => {
                // Without the field, a writable replica may have saved the file. A member of a group never is one, and
                // data without a position begins a new history. A primary is trusted, because no full sync would ever
                // end the doubt.
                let config = &self.env.config;
                let is_doubtful = loader.position().is_some() && config.group.is_none() && config.replicaof.is_some();
                if loader.may_have_local_writes.unwrap_or(is_doubtful) {
                    info!(
                        "Repairs are off until this node receives a full sync: its file may have a replica's local writes."
                    );
                    self.replica.may_have_local_writes = true;
                }
                self.files.install_data(io, &mut self.barriers);
            }
            Some(&Stage::Commands { end }) => self.read_commands(io, end),
            Some(Stage::Loaded(_) | Stage::Waiting) | None => {}
        }
    }

    fn on_data_installed(&mut self, io: &mut ShardIo, placed: Option<SnapshotPosition>) {
        let Some(restore) = &mut self.files.restore else { return };
        if restore.reloads.is_some() {
            return self.finish_restore(io);
        }
        if restore.read < restore.part.len {
            self.start_command_replay(io, placed.map(|_| unknown_history()));
        } else if placed.is_some() {
            self.start_command_replay(io, placed);
        } else {
            self.next_part(io);
        }
    }

    fn read_commands(&mut self, io: &mut ShardIo, end: u64) {
        let mut buffer = std::mem::take(&mut self.replica.scratch);
        buffer.resize(READ_BYTES, 0);
        let mut is_read = false;
        while !self.replica.has_pending_units() {
            let Some(restore) = &mut self.files.restore else { return };
            let Some(file) = &mut restore.file else { return };
            let wanted = (end - restore.read).min(READ_BYTES as u64) as usize;
            match file.read_at(&mut buffer[..wanted], restore.read) {
                Ok(0) => {
                    is_read = true;
                    break;
                }
                Ok(read) => {
                    let read = checksums::piece_len(&buffer[..read]);
                    page_cache::release_read(file, restore.read..restore.read + read as u64);
                    restore.read += read as u64;
                    self.replica.stream.feed(&buffer[..read]);
                    self.apply_stream(io);
                }
                Err(error) => restore.exit_on_read_error(&error),
            }
        }
        self.replica.scratch = buffer;
        if !is_read || !self.replica.applier.is_idle() {
            return;
        }
        let Some(restore) = &self.files.restore else { return };
        self.replica.has_loaded_data |= self.replica.stream.offset() > 0;
        let (whole, is_placed) = (restore.read - self.replica.stream.pending_file_bytes(), restore.has_position);
        if whole < restore.part.len {
            self.files.on_incomplete_end(&self.env.config, whole, end);
        }
        if is_placed && self.replica.stream.has_foreign_commands() {
            info!(
                "Another server has appended to the append-only file: the replication history before that is dropped"
            );
            // Change the replication ID but keep the offset, because the file's later position annotations count from
            // it.
            let offset = self.primary.machine.stream().offset();
            self.drive_primary(io, PrimaryEvent::NewHistory { id: random_hex(), offset });
        }
        for (id, offset) in self.replica.stream.take_annotated_ids().into_iter().filter(|_| is_placed) {
            self.drive_primary(io, PrimaryEvent::Continued { id, offset });
        }
        self.next_part(io);
    }

    fn next_part(&mut self, io: &mut ShardIo) {
        let Some(restore) = &mut self.files.restore else { return };
        restore.read_before += restore.part.len;
        restore.read = 0;
        match restore.parts.pop_front() {
            Some(part) => {
                restore.part = part;
                self.read_part(io);
            }
            None => self.finish_restore(io),
        }
    }

    /// Finishes the restore after the last file has been loaded.
    fn finish_restore(&mut self, io: &mut ShardIo) {
        if self.env.config.is_trial() {
            trial::succeed();
        }
        let Some(restore) = self.files.restore.take() else { return };
        let load = restore.status();
        let Restore {
            began,
            files,
            proven,
            part,
            keys,
            has_position: is_placed,
            torn_at,
            skipped_commands,
            reloads,
            _locks: locks,
            ..
        } = *restore;
        let took = began.elapsed().as_secs_f64();
        self.files.stats.keys_loaded = keys;
        self.replica.has_loaded_data |= keys > 0 || !self.env.shared.library_codes().is_empty();
        if let Some(answer) = reloads {
            info!("DB reloaded: {keys} keys, in {took:.3} seconds");
            self.end_reloading(io);
            return answer.send(io, Ok(()));
        }
        if files.is_some() {
            info!(
                "DB loaded from append only file: {took:.3} seconds, keys loaded: {keys} from its base, plus those that its commands wrote"
            );
        } else {
            info!("DB loaded from disk: {took:.3} seconds, keys loaded: {keys}");
        }
        if skipped_commands > 0 {
            warn!("{skipped_commands} commands of the append-only file failed and were skipped.");
        }
        self.files.locks = locks;
        let target = self.env.config.replicaof.clone();
        // Reset the stream parser. This frees its buffers and stops it from accepting AOF annotations, which a primary
        // never sends.
        let (offset, database) = (self.primary.machine.stream().offset(), self.replica.stream.database());
        self.replica.reset_stream_to(&self.env.config, offset, database);
        if is_placed && target.is_none() {
            // Take a new replication ID, as in a promotion, because the writes that follow are not part of the history
            // that replicas may have.
            self.drive_primary(io, PrimaryEvent::Promoted);
        }
        self.replica.mark_position_known();
        if let Some(mut files) = files {
            if let Some(end) = torn_at {
                truncate_incomplete_tail(&mut files, &part.path, end);
            }
            let history = self.primary.machine.stream().history();
            // Record database 0 on a primary, which sends a SELECT before its first write anyway. A replica continues
            // in the database that its primary's stream had selected.
            let database = if target.is_some() { self.replica.stream.database() } else { 0 };
            let head = annotations::position_annotation(history.id(), history.offset(), database);
            let sum = reopen(&mut files, proven, &head, is_placed).unwrap_or_else(|error| {
                exit_with_error(&format!("The append-only file cannot be reopened for appending: {error}"))
            });
            self.files.resume_aof(io, &self.env, &mut self.primary, files, sum);
        }
        let logs = self.files.log.is_some() || self.env.config.appendonly || is_placed;
        let then = move |executor: &mut ControlExecutor, io: &mut ShardIo, number| {
            executor.env.shared.persistence.saved_changes.store(0, Ordering::Relaxed);
            if let Some(target) = target {
                executor.change_role(io, Some(target), number);
            }
            executor.configure_files(io);
            executor.end_change(io);
            executor.join_cluster(io);
            info!("Ready to accept connections");
            if let Err(error) = Supervisor::detect(executor.env.config.supervised).ready("Ready to accept connections")
            {
                warn!("{error}");
            }
        };
        self.barriers.end_load(io, load, BarrierWork::Restored { logs }, Box::new(then));
    }
}

/// Reopens `files` for appending, and writes the position annotation `head` first.
///
/// The annotation is appended to the last file if that file is empty or its stream position is known. Otherwise it
/// starts a new incremental file. `proven` covers the start of the last file. Returns the checksum of the open file.
fn reopen(files: &mut AppendOnly<Disk>, proven: Checksum, head: &[u8], is_placed: bool) -> io::Result<Checksum> {
    files.resume().map_err(io::Error::other)?;
    let mut sum = Checksum::default();
    match files.parts().pop().filter(|last| is_placed || last.len == 0) {
        Some(last) => {
            if proven.covered_bytes() <= last.len {
                sum = proven;
            }
            sum.add_rest_of(&last.path)?;
            files.append(&[&sum.prove(head)])?;
            files.sync()?;
        }
        None => files.begin_increment(&sum.prove(head))?,
    }
    Ok(sum)
}

/// Truncates the last file of the append-only file, at `path`, to `end` bytes. The removed bytes are kept in a separate
/// file.
fn truncate_incomplete_tail(files: &mut AppendOnly<Disk>, path: &Path, end: u64) {
    let place = path.display();
    let side = side_files::preserve_tail(path, end).unwrap_or_else(|error| {
        exit_with_error(&format!(
            "The torn end of {place} cannot be kept in a side file: {error}. Make room in its folder."
        ))
    });
    if let Err(error) = files.truncate_last(end) {
        exit_with_error(&format!("The append-only file cannot be truncated to its last complete command: {error}"));
    }
    warn!(
        "AOF {place} loaded anyway because aof-load-truncated is enabled: it is cut to {end} bytes. The rest is kept in {}.",
        side.display()
    );
}

/// Returns a position with a new random replication ID. It is used for commands that have no position annotation, when
/// the data before them had one.
///
/// Another server wrote such commands, and its files do not match its replication stream byte for byte. Counting their
/// bytes would give a wrong offset, and a primary would then repeat or skip writes.
fn unknown_history() -> SnapshotPosition {
    SnapshotPosition { id: random_hex(), offset: 0, db: 0 }
}

fn is_past_rdb_data(restore: &Option<Box<Restore>>) -> bool {
    restore.as_ref().is_none_or(|restore| !matches!(restore.stage, Stage::Data(_)))
}

/// Returns the first stream position in the annotations at the start of a file.
fn first_position(file: &File) -> io::Result<Option<SnapshotPosition>> {
    let mut bytes = Vec::new();
    file.take(annotations::MAX_LINE_BYTES as u64).read_to_end(&mut bytes)?;
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let mut notes = lines.take_while(|line| line.starts_with(b"#") && line.ends_with(b"\n"));
    Ok(notes.find_map(|line| match Annotation::parse(line)? {
        // Database 0 is a placeholder: the stream parser reads the annotation again, and selects the database that it
        // names.
        Annotation::Position(at) => {
            Some(SnapshotPosition { id: at.replication_id.to_owned(), offset: at.offset, db: 0 })
        }
        Annotation::Time { .. } | Annotation::Closed => None,
    }))
}

/// Returns the end of the range `from..end` without trailing zeros, which a power loss leaves in place of unsynced
/// appends.
fn end_without_zeros(file: &File, from: u64, mut end: u64) -> io::Result<u64> {
    let mut buffer = vec![0; READ_BYTES];
    while end > from {
        let block = &mut buffer[..(end - from).min(READ_BYTES as u64) as usize];
        end -= block.len() as u64;
        file.read_exact_at(block, end)?;
        if let Some(last) = block.iter().rposition(|byte| *byte != 0) {
            return Ok(end + last as u64 + 1);
        }
    }
    Ok(from)
}
