//! Random histories of appends, syncs and rewrites on storage that fails and loses power. What survives must be a base
//! and a prefix of the later appends that includes everything synced.
//!
//! `BASALT_FILE_HISTORIES` (3000) is the number of histories; `BASALT_TEST_SEED` repeats one.

use super::*;
use crate::persistence::simulated_disk::SimulatedDisk;
use crate::types::rng::Rng;

const FOLDER: &str = "appendonlydir";
const FILE: &str = "appendonly.aof";
const HEAD: &[u8] = b"#head\r\n";
const STEPS: usize = 40;
const ALL: u64 = u64::MAX;

/// Returns a record to append. Lengths vary with `number`.
fn record(number: usize) -> Vec<u8> {
    format!("<{number}{}>", ".".repeat(number * 7 % 23)).into_bytes()
}

/// Returns a base that represents `records` records.
fn base(records: usize) -> Vec<u8> {
    format!("REDIS {records} {}", "b".repeat(40)).into_bytes()
}

struct History {
    disk: SimulatedDisk,
    rng: Rng,
    /// `None` while the node writes no append-only file.
    files: Option<AppendOnly<SimulatedDisk>>,
    /// The number of records that the node has produced.
    made: usize,
    /// The number of records that must survive.
    synced: usize,
    /// Whether the files must exist after a restart.
    exists: bool,
    /// Whether the current append-only file has a complete base file.
    has_base: bool,
    /// The number of records in the base that is being written, if any.
    rewrites: Option<usize>,
    /// The number of records that would show only a part of the increments that were added together.
    half: Option<usize>,
}

impl History {
    fn new(seed: u64) -> History {
        let (disk, rng) = (SimulatedDisk::new(seed), Rng::new(!seed));
        History {
            disk,
            rng,
            files: None,
            made: 0,
            synced: 0,
            exists: false,
            has_base: false,
            rewrites: None,
            half: None,
        }
    }

    fn step(&mut self) {
        if self.rng.below(6) == 0 {
            self.disk.fail_after(Some(self.rng.below(30)));
        }
        match self.rng.below(16) {
            0 => self.lose_power(),
            1 => self.restart(),
            2 => self.files = None,
            _ if self.files.is_none() => self.start(),
            3..=8 => self.append(),
            9..=11 => self.sync(),
            12 => self.abandon(),
            13 if self.rewrites.is_none() && self.has_base => self.add_together(),
            _ if self.rewrites.is_none() => self.begin_base(),
            _ => self.finish_base(),
        }
    }

    /// Starts an append-only file, replacing any old one.
    fn start(&mut self) {
        // Records produced while the append-only file was off.
        self.made += self.rng.below(3);
        (self.rewrites, self.has_base) = (None, false);
        let disk = self.disk.clone();
        if self.rng.below(2) == 0 {
            self.files = AppendOnly::create(disk, FOLDER, FILE, &base(self.made), HEAD).ok();
            if self.files.is_some() {
                self.has_base = true;
                self.record_successful_sync();
            }
        } else {
            self.files = AppendOnly::begin(disk, FOLDER, FILE, HEAD).ok();
            if let Some(files) = &mut self.files {
                files.new_base();
                self.rewrites = Some(self.made);
            }
        }
    }

    fn record_successful_sync(&mut self) {
        if self.has_base {
            (self.synced, self.exists) = (self.made, true);
        }
    }

    fn files(&mut self) -> &mut AppendOnly<SimulatedDisk> {
        self.files.as_mut().unwrap()
    }

    fn append(&mut self) {
        let records: Vec<Vec<u8>> = (self.made..self.made + 1 + self.rng.below(4)).map(record).collect();
        let pieces: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
        match self.files().append(&pieces) {
            Ok(()) => self.made += records.len(),
            Err(_) => self.roll_back(),
        }
    }

    fn sync(&mut self) {
        let result = if self.rng.below(2) == 0 { self.files().sync() } else { self.sync_during_append() };
        match result {
            Ok(()) => self.record_successful_sync(),
            Err(_) => self.roll_back(),
        }
    }

    /// Syncs concurrently with a further append, which the sync does not cover.
    fn sync_during_append(&mut self) -> io::Result<()> {
        let mut file = self.files().open_tail()?;
        let (len, made) = (self.files().begin_sync()?, self.made);
        let appended = self.files().append(&[&record(made)]);
        self.made += usize::from(appended.is_ok());
        let synced = self.disk.sync(&mut file);
        self.files().end_sync(len, synced)?;
        if self.has_base {
            (self.synced, self.exists) = (self.synced.max(made), true);
        }
        appended?;
        self.files().sync()
    }

    /// Repairs the file after an error. The records that this discards are appended again next.
    fn roll_back(&mut self) {
        assert!(
            self.files().sync().is_err() || self.files().roll_back().unwrap() == 0,
            "nothing succeeds after an error"
        );
        if self.rng.below(3) == 0 {
            self.disk.fail_after(Some(self.rng.below(3)));
        }
        let mut taken_back = loop {
            if let Ok(bytes) = self.files().roll_back() {
                break bytes;
            }
        };
        while taken_back > 0 {
            self.made -= 1;
            taken_back = taken_back.checked_sub(record(self.made).len() as u64).expect("whole appends");
        }
        assert!(!self.has_base || self.made >= self.synced);
    }

    fn add_together(&mut self) {
        // The writer has synced the rest of the stream before.
        self.sync();
        let records = [record(self.made), record(self.made + 1)];
        (self.half, self.made) = (Some(self.made + 1), self.made + 2);
        match self.files().add_together(&[&[HEAD, &records[0]], &[HEAD, &records[1]], &[HEAD]]) {
            Ok(()) => self.record_successful_sync(),
            Err(_) => self.files = None,
        }
    }

    fn begin_base(&mut self) {
        match self.files().begin_increment(HEAD) {
            Ok(()) => {
                self.record_successful_sync();
                self.files().new_base();
                self.rewrites = Some(self.made);
            }
            Err(_) => self.roll_back(),
        }
    }

    fn abandon(&mut self) {
        self.files().abandon_base();
        self.rewrites = None;
    }

    fn finish_base(&mut self) {
        let Some(records) = self.rewrites.take() else { return };
        let files = self.files.as_mut().unwrap();
        let written = files.write_file(&files.names.new_base(), &base(records));
        if written.is_ok() && files.finish_base().is_ok() {
            self.has_base = true;
            assert_eq!(self.files().base_size(), self.files().size());
        } else {
            self.files().abandon_base();
        }
    }

    fn lose_power(&mut self) {
        self.files = None;
        self.disk.crash();
        if self.rng.below(2) == 0 {
            // The restart also fails at a random point, and power is lost again.
            self.disk.fail_after(Some(self.rng.below(15)));
            if let Ok(Some(mut files)) = AppendOnly::open(self.disk.clone(), FOLDER, FILE) {
                let _ = files.resume();
            }
            self.disk.crash();
        }
        self.open();
    }

    /// Simulates a process restart.
    fn restart(&mut self) {
        self.disk.fail_after(None);
        let was_complete = self.files.is_some() && self.has_base;
        let made = self.made;
        self.open();
        assert!(!was_complete || self.made == made, "{made} were written, {} are there", self.made);
    }

    /// Loads the existing files and resumes appending.
    fn open(&mut self) {
        (self.rewrites, self.files) = (None, None);
        let Some(mut files) = AppendOnly::open(self.disk.clone(), FOLDER, FILE).unwrap() else {
            assert!(!self.exists, "it was on disk");
            (self.made, self.has_base, self.half) = (0, false, None);
            return;
        };
        let found = load(&self.disk, &mut files);
        assert!((self.synced..=self.made).contains(&found), "{found} of {}, {} were synced", self.made, self.synced);
        assert_ne!(Some(found), self.half.take());
        files.resume().unwrap();
        self.files = Some(files);
        self.made = found;
        self.has_base = true;
        self.record_successful_sync();
        let mut names = self.disk.list(FOLDER).unwrap();
        names.retain(|name| !name.contains(".unlisted"));
        assert_eq!(names.len(), 1 + self.files().parts().len(), "something is left over: {names:?}");
    }
}

/// Counts the records in all parts, and truncates the last part after its last whole record.
fn load(disk: &SimulatedDisk, files: &mut AppendOnly<SimulatedDisk>) -> usize {
    let parts = files.parts();
    let mut records = 0;
    for (index, part) in parts.iter().enumerate() {
        let bytes = disk.read(part.path.to_str().unwrap(), ALL).unwrap();
        assert_eq!(bytes.len() as u64, part.len);
        if part.kind == Kind::Rdb {
            assert_eq!(index, 0);
            records = str::from_utf8(&bytes).unwrap().split(' ').nth(1).unwrap().parse().unwrap();
            assert_eq!(bytes, base(records));
            continue;
        }
        let mut rest = bytes.strip_prefix(HEAD).expect("an increment has its head");
        while let Some(behind) = rest.strip_prefix(&record(records)[..]) {
            records += 1;
            rest = behind;
        }
        if !rest.is_empty() {
            assert_eq!(index + 1, parts.len(), "only the last part may be torn");
            files.truncate_last(part.len - rest.len() as u64).unwrap();
        }
    }
    records
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|value| value.parse().ok())
}

#[test]
fn synced_records_survive_any_power_loss() {
    let seeds = match number("BASALT_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("BASALT_FILE_HISTORIES").unwrap_or(3000),
    };
    for seed in seeds {
        let history = std::panic::catch_unwind(|| {
            let mut history = History::new(seed);
            (0..STEPS).for_each(|_| history.step());
            history.lose_power();
        });
        assert!(history.is_ok(), "repeat with BASALT_TEST_SEED={seed}");
    }
}

#[test]
fn rollback_discards_a_failed_append_or_all_unsynced_bytes() {
    let disk = SimulatedDisk::new(1);
    let mut files = AppendOnly::create(disk.clone(), FOLDER, FILE, &base(0), HEAD).unwrap();
    files.append(&[b"one"]).unwrap();
    disk.fail_after(Some(0));
    assert!(files.append(&[b" two"]).is_err());
    assert!(files.append(&[b" two"]).is_err() && files.sync().is_err(), "nothing succeeds after a partial write");
    assert_eq!(files.roll_back().unwrap(), 0);
    files.append(&[b" three"]).unwrap();
    disk.fail_after(Some(0));
    assert!(files.sync().is_err());
    assert!(files.sync().is_err(), "the kernel would say that all is well");
    assert_eq!(files.roll_back().unwrap(), 6);
    files.append(&[b" three"]).unwrap();
    files.sync().unwrap();
    disk.crash();
    assert_eq!(disk.read("appendonlydir/appendonly.aof.1.incr.aof", ALL).unwrap(), b"#head\r\none three");
}

/// Returns a disk that holds an append-only file in Redis 6's single-file format.
fn with_single_file(seed: u64) -> SimulatedDisk {
    let disk = SimulatedDisk::new(seed);
    let mut file = disk.create(FILE).unwrap();
    write_all(&disk, &mut file, &[b"commands, torn"]).unwrap();
    disk.sync(&mut file).unwrap();
    disk.sync_folder("").unwrap();
    disk
}

#[test]
fn a_redis_6_file_is_adopted_despite_interruptions() {
    for seed in 0..400 {
        let disk = with_single_file(seed);
        disk.fail_after(Some(seed as usize % 20));
        let _ = AppendOnly::open(disk.clone(), FOLDER, FILE);
        if seed % 3 > 0 {
            disk.crash();
        }
        disk.fail_after(None);
        let mut files = AppendOnly::open(disk.clone(), FOLDER, FILE).unwrap().expect("the file");
        let path = PathBuf::from("appendonlydir/appendonly.aof");
        assert_eq!(files.parts(), [Part { path, kind: Kind::Commands, len: 14 }]);
        files.truncate_last(8).unwrap();
        files.resume().unwrap();
        files.append(&[b" and more"]).unwrap();
        files.sync().unwrap();
        disk.crash();
        let files = AppendOnly::open(disk.clone(), FOLDER, FILE).unwrap().expect("the files");
        let texts =
            files.parts().iter().map(|part| disk.read(part.path.to_str().unwrap(), ALL).unwrap()).collect::<Vec<_>>();
        assert_eq!(texts.concat(), b"commands and more");
    }
}

fn put(disk: &SimulatedDisk, name: &str, text: &str) {
    let mut file = disk.create(name).unwrap();
    write_all(disk, &mut file, &[text.as_bytes()]).unwrap();
}

#[test]
fn foreign_files_stay_and_history_files_are_removed() {
    let disk = SimulatedDisk::new(1);
    disk.create_folder(FOLDER).unwrap();
    for name in
        ["a.2.base.rdb", "a.2.incr.aof", "old", "a.1.incr.aof", "temp-a.manifest", "a.9.base.rdb.bak", "b.1.incr.aof"]
    {
        put(&disk, &format!("{FOLDER}/{name}"), "REDIS");
    }
    let manifest = "file a.2.base.rdb seq 2 type b\nfile old seq 1 type h\nfile a.2.incr.aof seq 2 type i\n";
    put(&disk, "appendonlydir/a.manifest", manifest);
    AppendOnly::open(disk.clone(), FOLDER, "a").unwrap().expect("a manifest");
    let left = ["a.2.base.rdb", "a.2.incr.aof", "a.9.base.rdb.bak", "a.manifest", "b.1.incr.aof"];
    assert_eq!(disk.list(FOLDER).unwrap(), left);
    let text = disk.read("appendonlydir/a.manifest", ALL).unwrap();
    assert_eq!(String::from_utf8(text).unwrap(), manifest.replace("file old seq 1 type h\n", ""));
}

#[test]
fn inconsistent_files_are_left_unchanged() {
    let disk = SimulatedDisk::new(1);
    disk.create_folder(FOLDER).unwrap();
    put(&disk, "appendonlydir/a.1.incr.aof", "data");
    let said = AppendOnly::open(disk.clone(), FOLDER, "a").err().expect("no manifest").to_string();
    assert!(said.contains("a.manifest is not there") && said.contains("a.1.incr.aof"), "{said}");
    assert!(AppendOnly::create(disk.clone(), FOLDER, "a", b"", b"").is_err(), "nothing is begun over it");
    put(&disk, "appendonlydir/a.manifest", "file a.1.incr.aof seq 1 type i\nfile a.2.incr.aof seq 2 type i\n");
    let said = AppendOnly::open(disk.clone(), FOLDER, "a").err().expect("a file is missing").to_string();
    assert!(said.contains("a.2.incr.aof is not there"), "{said}");
    put(&disk, "appendonlydir/a.manifest", "file a.1.incr.aof seq 1 type x\n");
    let said = AppendOnly::open(disk.clone(), FOLDER, "a").err().expect("a bad line").to_string();
    assert!(said.contains("a.manifest, line 1: 'type'"), "{said}");
    assert_eq!(disk.read("appendonlydir/a.1.incr.aof", ALL).unwrap(), b"data");
}
