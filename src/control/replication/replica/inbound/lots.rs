//! Deals the primary's frames to the shards while they arrive faster than the control executor can read them.
//!
//! A *lot* is about one receive of frames. Its shard verifies and decompresses them, cuts their commands into stretches
//! (`apply/precut.rs`), and copies them for the backlog. The control executor then only keeps the order.
//!
//! A shard cannot decode a lot that needs the preceding stream as its dictionary. But one thread of the primary has
//! compressed such frames, so they arrive at a rate that suits one thread.
//!
//! Invariants
//! - Lots are passed on in stream order, before any later frame. Until then they count towards no offset.
//! - The ordinary reader gets a lot that its shard cannot decode, so damage has the same effect in both cases.
//! - Once dealing stops, the control executor takes back the lots that no shard has begun. So a slow shard delays no lot.
//! - Lots are dealt only while the socket has unread bytes. So the end of the connection cannot overtake them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Weak};

use super::Inbound;
use crate::base::swarm::{rare_path, threshold};
use crate::base::transit::Headroom;
use crate::control::replication::frames::{Reader, Unverified};
use crate::control::replication::replica::apply::{Precutter, Section};

/// A smaller receive is not worth two messages.
const MIN_LOT_BYTES: usize = 32 << 10;
/// A lot takes no further frame once it has this much of the stream. That bounds its shard's work.
const MAX_LOT_BYTES: usize = 384 << 10;
/// About four shards must prepare lots to match the rate of receiving. Further lots may wait for busy shards.
const MAX_LOTS: usize = 8;
/// About the most memory of all lots: their frames, their text, its copy and its stretches.
const ALL_LOTS_BYTES: usize = 4 * MAX_LOTS * MAX_LOT_BYTES;
/// This much of the stream is not dealt after a lot that the shard has mostly left uncut, as with large values.
const DEALING_PAUSE_BYTES: usize = 16 << 20;

/// Returns whether lots would leave half of the headroom free.
pub(super) fn fit_into(headroom: Headroom) -> bool {
    headroom.used_bytes + ALL_LOTS_BYTES <= headroom.half()
}

struct Lot {
    frames: Unverified,
    is_claimed: AtomicBool,
}

impl Lot {
    /// Returns true for the first caller, which is the shard or the control executor.
    fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::Relaxed)
    }
}

/// A shard's work for one lot. It keeps no frames alive that the control executor has taken back.
pub(super) struct Job {
    lot: Weak<Lot>,
    result: SyncSender<Vec<Section>>,
}

impl Job {
    /// Returns whether the control executor must be notified.
    pub(super) fn run(self, cutter: Precutter) -> bool {
        let Some(lot) = self.lot.upgrade().filter(|lot| lot.claim()) else { return false };
        if let Ok(text) = lot.frames.decode() {
            // The receiver is gone if the link has ended.
            _ = self.result.send(cutter.cut(text));
        }
        true
    }
}

/// The input that precedes [`Inbound::reader`]: `sections` or `returned`, and then `dealt`.
#[derive(Default)]
pub(super) struct Lots {
    sections: std::vec::IntoIter<Section>,
    /// The unread frames of a lot that its shard has not prepared.
    pub returned: Option<Reader>,
    dealt: VecDeque<(Arc<Lot>, Receiver<Vec<Section>>)>,
    /// The stream offset before which nothing is dealt.
    paused_until: u64,
}

impl Lots {
    pub(super) fn is_empty(&self) -> bool {
        self.sections.len() == 0 && self.returned.is_none() && self.dealt.is_empty()
    }
}

impl Inbound {
    /// Returns whether there may be enough frames for a lot.
    pub(super) fn may_deal(&self) -> bool {
        !self.is_starved
            && self.held.is_none()
            && self.reader.pending_bytes() >= threshold!(MIN_LOT_BYTES)
            && self.reader.stream_position() >= self.lots.paused_until
    }

    /// Makes a lot of the next frames, if there is room for one. The socket must have more input.
    pub(super) fn deal(&mut self) -> Option<Job> {
        if self.lots.dealt.len() >= threshold!(MAX_LOTS) {
            return None;
        }
        let frames = self.reader.split_off(threshold!(MAX_LOT_BYTES))?;
        self.is_starved = self.reader.is_starved();
        let (lot, (result, receiver)) = (Arc::new(Lot { frames, is_claimed: false.into() }), sync_channel(1));
        let job = Job { lot: Arc::downgrade(&lot), result };
        self.lots.dealt.push_back((lot, receiver));
        Some(job)
    }

    /// Returns the next bytes of the stream if a shard has prepared them. Otherwise try [`Inbound::read_stream`].
    pub(super) fn next_section(&mut self) -> Option<Section> {
        if self.lots.sections.len() == 0 && self.lots.returned.is_none() {
            self.open_lot();
        }
        self.lots.sections.next().inspect(|section| self.decoder.skip(&section.text))
    }

    fn open_lot(&mut self) {
        let lots = &mut self.lots;
        let Some((lot, result)) = lots.dealt.front() else { return };
        let is_wasted = match result.try_recv() {
            Ok(sections) => {
                let bytes = sections.iter().map(|section| section.text.len()).sum();
                let cut = sections.iter().filter(|section| section.precut.is_some());
                let cut_bytes: usize = cut.map(|section| section.text.len()).sum();
                self.received.add(bytes, lot.frames.wire_bytes());
                self.received.by_shards += cut_bytes as u64;
                lots.sections = sections.into_iter();
                cut_bytes < bytes / 2
            }
            Err(TryRecvError::Empty) if self.is_starved || !lot.claim() => return,
            Err(TryRecvError::Empty | TryRecvError::Disconnected) => {
                rare_path!("a lot returns unprepared");
                lots.returned = Some(lot.frames.to_reader());
                false
            }
        };
        lots.dealt.pop_front();
        if is_wasted {
            lots.paused_until = self.reader.stream_position().saturating_add(threshold!(DEALING_PAUSE_BYTES) as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::lookup::Commands;
    use crate::control::replication::frames::tests::{json_sets, noise};
    use crate::control::replication::frames::{Damage, MAX_FRAME_BYTES, Writer};
    use crate::control::replication::replica::apply::Applier;
    use crate::control::replication::replica::stream::Stream;
    use crate::keyspace::Rng;
    use crate::shard::simulator::seeds;
    use crate::slots::SlotMap;

    fn runner() -> impl Fn(Job) -> bool {
        let applier = Applier::new(Arc::new(Commands::new()), SlotMap::even(2));
        move |job| job.run(applier.precutter(&Stream::new(0, 0)))
    }

    fn read_all(inbound: &mut Inbound, stream: &mut Vec<u8>) -> Result<(), Damage> {
        loop {
            if let Some(section) = inbound.next_section() {
                stream.extend_from_slice(&section.text);
            } else if inbound.read_stream(|plain| stream.extend_from_slice(plain))?.is_none() {
                return Ok(());
            }
        }
    }

    #[test]
    fn late_or_lost_jobs_and_damage_give_the_stream_of_the_ordinary_reader() {
        let (plain, run, mut prepared) = (json_sets(1, 600).concat(), runner(), 0);
        for seed in seeds(100) {
            let (mut rng, mut writer, mut wire) = (Rng::new(seed), Writer::default(), Vec::new());
            plain.chunks(1000 + rng.below(70_000)).for_each(|part| writer.write(part, rng.below(2) == 0, &mut wire));
            let at = rng.below(2 * wire.len());
            wire.get_mut(at).into_iter().for_each(|byte| *byte ^= 1);
            let [dealt, ordinary] = [true, false].map(|deals| {
                let (mut inbound, mut jobs, mut stream) = (Inbound::default(), Vec::new(), Vec::new());
                let result = wire.chunks(1000 + rng.below(100_000)).chain([&[][..]]).try_for_each(|received| {
                    inbound.feed(received);
                    jobs.extend((deals && !received.is_empty()).then(|| inbound.deal()).flatten());
                    while !jobs.is_empty() && rng.below(2) == 0 {
                        let job = jobs.swap_remove(rng.below(jobs.len()));
                        _ = rng.below(8) > 0 && run(job);
                    }
                    read_all(&mut inbound, &mut stream)
                });
                prepared += inbound.received.by_shards;
                (result, stream, inbound.received.plain, inbound.received.wire)
            });
            assert!(dealt == ordinary && dealt.0.is_err() == (at < wire.len()), "seed {seed}");
        }
        assert!(prepared > 0);
    }

    #[test]
    fn lots_are_bounded_and_a_stuck_shard_delays_none() {
        let (plain, mut wire, mut inbound) = (vec![7; (MAX_LOTS + 1) * MAX_LOT_BYTES], Vec::new(), Inbound::default());
        Writer::default().write(&plain, true, &mut wire);
        inbound.feed(&wire);
        let (jobs, mut stream): (Vec<_>, _) = (std::iter::from_fn(|| inbound.deal()).collect(), Vec::new());
        assert_eq!((jobs.len(), inbound.has_room(false)), (MAX_LOTS, false));
        assert!(read_all(&mut inbound, &mut stream).is_ok() && stream == plain && inbound.has_room(false));
        assert!(!jobs.into_iter().any(runner()));
    }

    #[test]
    fn a_small_or_used_headroom_has_no_room_for_lots() {
        let fits = |(mib, used_mib): (usize, usize)| {
            let mut headroom = Headroom::default();
            (headroom.bytes, headroom.used_bytes) = (mib << 20, used_mib << 20);
            fit_into(headroom)
        };
        assert_eq!([(16, 0), (64, 0), (64, 24)].map(fits), [false, true, false]);
    }

    #[test]
    fn dealing_pauses_within_large_values() {
        let (part, run, mut lots) = (noise(1, MAX_FRAME_BYTES), runner(), 0);
        let (mut writer, mut inbound) = (Writer::default(), Inbound::default());
        for _ in 0..DEALING_PAUSE_BYTES / part.len() + 9 {
            let mut wire = Vec::new();
            writer.write(&part, false, &mut wire);
            inbound.feed(&wire);
            lots += usize::from(inbound.may_deal() && inbound.deal().is_some_and(&run));
            assert_eq!(read_all(&mut inbound, &mut Vec::new()), Ok(()));
        }
        assert_eq!(lots, 2);
    }
}
