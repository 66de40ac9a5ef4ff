//! The held stream, with a simulated disk that is slow or full.

use std::collections::HashMap;
use std::io;

use super::buffer::{BLOCK_BYTES, Job};
use super::*;
use crate::control::replication::frames::tests::{framed, noise};
use crate::keyspace::Rng;
use crate::shard::simulator::seeds;

fn hold(inbound: &mut Inbound, frame: &[u8]) -> Result<bool, Damage> {
    inbound.feed(frame);
    inbound.read_sync(Some(&mut Vec::new()))
}

#[test]
fn the_buffer_keeps_its_order_and_its_allowance_on_a_slow_or_full_disk() {
    let source = noise(1, 60 * BLOCK_BYTES);
    for seed in seeds(200) {
        let (mut rng, mut buffer, mut file) = (Rng::new(seed), Buffer::default(), HashMap::new());
        let (mut pushed, mut popped, mut peak, mut job) = (0, 0, 0, None);
        let (disk_blocks, loading_steps) = (rng.below(40), rng.below(500));
        for step in 0..3000 {
            buffer.set_allowance(8usize.saturating_sub(step / 20) * BLOCK_BYTES);
            job = job.or_else(|| buffer.next_job());
            match rng.below(3) {
                0 if !buffer.is_full() && !buffer.awaits_writes() => {
                    let len = rng.below(BLOCK_BYTES).min(source.len() - pushed);
                    buffer.push(&source[pushed..][..len]);
                    pushed += len;
                }
                1 if step > loading_steps => {
                    let bytes = buffer.pop().unwrap_or_default();
                    assert!(source[popped..].starts_with(&bytes), "BASALT_TEST_SEED={seed}");
                    popped += bytes.len();
                }
                2 => {
                    let result = match job.take() {
                        None => continue,
                        Some(Job::Write(..)) if file.len() >= disk_blocks => Err(io::ErrorKind::StorageFull.into()),
                        Some(Job::Write(place, block)) => Ok(file.entry(place).insert_entry(block).get().clone()),
                        Some(Job::Read(place)) => Ok(file[&place].clone()),
                    };
                    buffer.on_job_done(result).expect("no read fails");
                }
                _ => {}
            }
            let blocks = (pushed - popped) / BLOCK_BYTES;
            peak = peak.max(blocks);
            assert!(file.len() <= peak && blocks <= file.len() + 12, "BASALT_TEST_SEED={seed}");
        }
        assert_eq!(popped, source.len(), "BASALT_TEST_SEED={seed}");
    }
}

#[test]
fn a_full_buffer_asks_for_a_pause_and_reads_the_snapshot_unless_the_primary_ignores_that() {
    let (mut inbound, mut requests) = (Inbound::default(), Vec::new());
    inbound.set_limits(0, Some(100_000));
    for (at, frame) in framed(&vec![noise(1, 60_000); 40]).iter().enumerate() {
        if hold(&mut inbound, frame).is_err() {
            break;
        }
        requests.extend(inbound.take_pause_request().then_some(at));
        assert_eq!((inbound.has_room(true), inbound.has_room(false)), (true, at == 0));
    }
    assert_eq!(requests, [1]);
    assert!((MAX_BYTES_AFTER_PAUSE..MAX_BYTES_AFTER_PAUSE + 200_000).contains(&inbound.held_bytes()));
}

#[test]
fn catching_up_ends_although_the_primary_always_has_more() {
    let parts: Vec<_> = (0..1000).map(|seed| noise(seed, 80)).collect();
    let (mut inbound, mut frames, mut applied) = (Inbound::default(), framed(&parts).into_iter(), Vec::new());
    frames.by_ref().take(100).for_each(|frame| assert_eq!(hold(&mut inbound, &frame), Ok(false)));
    while inbound.read_stream(|plain| applied.push(plain.to_vec())) != Ok(None) {
        while inbound.held_bytes() > 0 && inbound.has_room(false) {
            hold(&mut inbound, &frames.next().expect("the replica has caught up by now")).unwrap();
        }
    }
    assert!(applied.len() > 700 && parts.starts_with(&applied), "it kept receiving");
}
