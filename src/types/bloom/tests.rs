//! Tests the error rate, the sharing of pages, and memory.

use super::*;

fn filter(capacity: u64, error_rate: f64, scales: bool) -> Bloom {
    Bloom::new(&Outline::new(capacity, error_rate, 2, scales).expect("valid parameters"), |_| true).expect("a filter")
}

fn fill(filter: &mut Bloom, items: Range<u64>) {
    items.for_each(|n| assert!(filter.add(&n.to_le_bytes(), |_| true).is_ok()));
}

fn count(filter: &Bloom, items: Range<u64>) -> usize {
    items.filter(|n| filter.contains(&n.to_le_bytes())).count()
}

fn allocated_since(before: i64) -> usize {
    (memory::thread_bytes() - before) as usize
}

#[test]
fn false_positives_stay_within_the_rate() {
    const ITEMS: u64 = 30_000;
    const PROBES: u64 = 100_000;
    // A scaling filter approaches its rate with every layer, and a full one that does not scale has reached it. Those
    // two get three standard deviations of the sample.
    for (capacity, rate, scales, tolerance) in [
        (ITEMS, 0.01, true, 1.0),
        (ITEMS, 0.001, true, 1.0),
        (5000, 0.01, true, 1.0),
        (500, 0.01, true, 1.1),
        (ITEMS, 0.01, false, 1.1),
    ] {
        let mut filter = filter(capacity, rate, scales);
        fill(&mut filter, 0..ITEMS);
        assert_eq!(count(&filter, 0..ITEMS), ITEMS as usize);
        let measured = count(&filter, ITEMS..ITEMS + PROBES) as f64 / PROBES as f64;
        assert!(measured <= rate * tolerance, "{measured} with capacity {capacity} and rate {rate}");
    }
}

#[test]
fn a_clone_shares_pages_and_keeps_its_bits() {
    let mut original = filter(2_000_000, 0.01, true);
    fill(&mut original, 0..2000);
    let before = memory::thread_bytes();
    let clone = original.clone();
    fill(&mut original, 2000..2001);
    assert!(allocated_since(before) < 64 << 10);
    fill(&mut original, 2001..3000);
    assert_eq!((count(&clone, 0..3000), count(&original, 0..3000)), (2000, 3000));
}

#[test]
fn memory_is_counted_from_the_start_and_freed_in_steps() {
    for (capacity, max_bytes, min_steps) in [(100, 256, 1), (30_000, 48_000, 1), (3_000_000, 4_200_000, 4)] {
        let before = memory::thread_bytes();
        let mut filter = filter(capacity, 0.01, true);
        assert_eq!(allocated_since(before), filter.heap_bytes());
        assert!((filter.bytes()..=max_bytes).contains(&filter.heap_bytes()), "{}", filter.heap_bytes());
        fill(&mut filter, 0..1000);
        assert_eq!(allocated_since(before), filter.heap_bytes());
        let mut steps = 1;
        while filter.drop_some(100) {
            steps += 1;
        }
        drop(filter);
        assert!(steps >= min_steps && allocated_since(before) == 0, "{steps} steps");
    }
}

#[test]
fn chunks_may_start_and_end_anywhere() {
    let mut original = filter(30_000, 0.01, true);
    fill(&mut original, 0..31_000);
    for max_bytes in [777, 4080, 50_000] {
        let mut copy = Bloom::new(&original.outline(), |_| true).expect("a filter");
        let (mut offset, mut data) = (0, Vec::new());
        while let Some(chunk) = original.copy_used_chunk(offset, max_bytes, &mut data) {
            copy.write_chunk(chunk.start, &std::mem::take(&mut data)).expect("a chunk of the same filter");
            offset = chunk.end;
        }
        assert_eq!(count(&copy, 0..40_000), count(&original, 0..40_000));
    }
}

#[test]
fn pages_that_were_never_written_are_skipped() {
    let mut filter = filter(MAX_CAPACITY as u64, 0.001, true);
    filter.write_chunk(5_000_000, &[0; 10_000]).expect("a chunk within the layer");
    assert_eq!(filter.copy_used_chunk(0, 100, &mut Vec::new()), None);
    filter.write_chunk(2_000_000_000, &[1]).expect("a chunk within the layer");
    let chunk = filter.copy_used_chunk(0, 5000, &mut Vec::new());
    assert!(chunk.is_some_and(|chunk| chunk.contains(&2_000_000_000)));
}

#[test]
fn a_refused_layer_changes_nothing() {
    let mut filter = filter(1, 0.01, true);
    fill(&mut filter, 0..1);
    let before = filter.outline();
    assert_eq!(filter.add(b"more", |_| false), Err(Refusal::NoMemory));
    filter.newest.shape.capacity = 1 << 40;
    filter.newest.items = 1 << 40;
    assert_eq!(filter.add(b"more", |_| true), Err(Refusal::TooLarge));
    assert!(filter.len() == before.layers.len() && !filter.contains(b"more"));
}
