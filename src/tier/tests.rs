//! Runs a tier on a simulated disk, whose jobs the test finishes one by one.

use std::cell::Cell;

use super::*;
use crate::types::rng::Rng;

thread_local! {
    /// Takes the place of the process's tier, so that each test has its own.
    pub(super) static OWN_TIER: Cell<Option<&'static Tier>> = const { Cell::new(None) };
}

struct Disk {
    tier: &'static Tier,
    bytes: Vec<u8>,
    packer: Packer,
    reads: usize,
    /// The number of next jobs that fail.
    failures: usize,
    /// Whether writes report success without any effect.
    loses_writes: bool,
}

impl Disk {
    fn new() -> Disk {
        let tier = Box::leak(Box::new(Tier::new(TierFile::empty(), MIN_SIZE_BYTES)));
        OWN_TIER.set(Some(tier));
        let bytes = vec![0; MIN_SIZE_BYTES as usize];
        Disk { tier, bytes, packer: Packer::default(), reads: 0, failures: 0, loses_writes: false }
    }

    fn run_jobs(&mut self) {
        for job in self.tier.queue.jobs.try_iter() {
            let result = if self.failures > 0 { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) };
            self.failures = self.failures.saturating_sub(1);
            match job {
                Job::Read(read) => {
                    self.reads += 1;
                    let bytes = self.bytes[read.range().start as usize..read.range().end as usize].to_vec();
                    read.finish(result.map(|()| bytes.into()));
                }
                Job::Write(write) => {
                    if result.is_ok() && !self.loses_writes {
                        write.copy_to(&mut self.bytes[write.position() as usize..][..write.len()]);
                    }
                    write.finish(result);
                }
            }
        }
    }

    /// Packs the values, and enough after them that their extents are written.
    fn store(&mut self, values: &[&[u8]]) -> Vec<Stub> {
        let stubs = values.iter().map(|value| self.packer.pack(value, 0).unwrap()).collect();
        self.packer.pack(&vec![0; self.tier.extents.extent_bytes()], 0);
        self.run_jobs();
        stubs
    }

    fn fetch(&mut self, stubs: &[Stub]) -> Vec<Option<Vec<u8>>> {
        let mut reader = Reader::new(|_, stub| stub.len(), || ());
        reader.fetch((), stubs.to_vec());
        let attempt = |_| {
            reader.take_short_reads().for_each(Read::queue);
            self.run_jobs();
            reader.next_done()
        };
        let ((), values) = (0..2).find_map(attempt).unwrap();
        values.iter().map(|(_, value)| value.ok().map(<[u8]>::to_vec)).collect()
    }
}

/// Gives this thread a tier, and returns a read that has not been started.
pub(crate) fn short_read() -> (&'static Tier, Read) {
    let mut disk = Disk::new();
    let mut reader = Reader::new(|_, stub| stub.len(), || ());
    reader.fetch((), disk.store(&[b"value"]));
    let read = reader.take_short_reads().next().unwrap();
    (disk.tier, read)
}

#[test]
fn values_of_any_size_survive_turnovers_and_return_their_extents() {
    let mut disk = Disk::new();
    let mut rng = Rng::new(1);
    let source: Vec<u8> = (0..1 << 19).map(|_| rng.below(256) as u8).collect();
    let mut kept: Vec<Option<(Stub, &[u8])>> = vec![None; 40];
    for _ in 0..3000 {
        let max_len = 1 << rng.below(19);
        let value = &source[rng.below(1 << 18)..][..1 + rng.below(max_len)];
        if let Some((stub, old)) = kept[rng.below(40)].replace((disk.packer.pack(value, 0).unwrap(), value)) {
            assert!(disk.fetch(&[stub]) == [Some(old.to_vec())]);
        }
    }
    drop(kept);
    disk.run_jobs();
    assert!(disk.tier.stats.written_bytes.load(Relaxed) > 2 * MIN_SIZE_BYTES);
    assert_eq!(disk.tier.extents.used_bytes(), disk.tier.extents.extent_bytes() as u64);
}

#[test]
fn neighbours_share_a_read_and_damage_costs_only_its_own_value() {
    let mut disk = Disk::new();
    let stubs = disk.store(&[&[1; 600], &[2; 600], &[3; 600]]);
    let mut expected = [1, 2, 3].map(|byte| Some(vec![byte; 600]));
    assert_eq!(disk.fetch(&stubs), expected);
    assert_eq!(disk.reads, 1);
    disk.failures = 1;
    assert_eq!(disk.fetch(&stubs), expected);
    disk.bytes[900] ^= 1;
    expected[1] = None;
    assert_eq!(disk.fetch(&stubs), expected);
}

#[test]
fn a_lost_write_never_shows_the_record_that_was_there_before() {
    let mut disk = Disk::new();
    let len = disk.tier.extents.extent_bytes() - size_of::<u64>();
    for _ in 0..disk.tier.extents.all().len() {
        disk.packer.pack(&vec![1; len], 0).unwrap();
        disk.run_jobs();
    }
    disk.loses_writes = true;
    let stubs = disk.store(&[&vec![2; len]]);
    assert_eq!(disk.fetch(&stubs), [None]);
}

#[test]
fn a_failed_write_is_served_from_memory_until_it_succeeds() {
    let mut disk = Disk::new();
    disk.failures = 1;
    let stubs = disk.store(&[b"value"]);
    for (can_spill, reads) in [(false, 0), (true, 1)] {
        assert_eq!(disk.fetch(&stubs), [Some(b"value".to_vec())]);
        assert_eq!((disk.tier.can_spill(clock::steady_ms()), disk.reads), (can_spill, reads));
        disk.tier.queue.maintain(clock::steady_ms());
        disk.run_jobs();
    }
}

#[test]
fn a_value_that_does_not_fit_leaves_no_part_behind() {
    let mut disk = Disk::new();
    let value = vec![7; 3 << 20];
    let stubs: Vec<Stub> = std::iter::from_fn(|| disk.packer.pack(&value, 0)).collect();
    disk.run_jobs();
    assert_eq!(stubs.len(), 5);
    assert!(disk.tier.extents.used_bytes() <= (15 << 20) + disk.tier.extents.extent_bytes() as u64);
}

#[test]
fn fetches_beyond_the_limit_wait_and_a_silent_disk_counts_as_failing() {
    let mut disk = Disk::new();
    let stubs = disk.store(&[&vec![1; MAX_FETCHING_BYTES], b"short"]);
    let mut reader = Reader::new(|_, stub| stub.len(), || ());
    stubs.into_iter().enumerate().for_each(|(number, stub)| reader.fetch(number, vec![stub]));
    assert_eq!(reader.take_short_reads().count(), 0);
    let later_ms = clock::steady_ms() + 2 * WRITE_STALL_MS;
    assert!(disk.tier.queue.is_failing(later_ms));
    disk.run_jobs();
    assert!(!disk.tier.queue.is_failing(later_ms));
    assert_eq!(reader.next_done().map(|(number, _)| number), Some(0));
    assert_eq!(reader.take_short_reads().count(), 1);
}
