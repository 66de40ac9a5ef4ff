//! Random Bloom filter commands, and the contents of a filter in a form that Redis and Basalt share.

use super::{Conn, Rng};

/// Returns a write on one of `keys`. It may fail, for example because a filter is full or exists already.
pub(crate) fn random_write(rng: &mut Rng, keys: &[&str]) -> String {
    let key = rng.pick(keys);
    let items = (0..1 + rng.below(6)).map(|_| format!("item{}", rng.below(500))).collect::<Vec<_>>().join(" ");
    let (rate, capacity) = (rng.pick(&["0.5", "0.03", "0.0001"]), 1 + rng.below(40));
    let scaling = rng.pick(&["", " NONSCALING", " EXPANSION 0", " EXPANSION 1", " EXPANSION 3"]);
    match rng.below(16) {
        0 => format!("DEL {key}"),
        1..3 => format!("BF.RESERVE {key} {rate} {capacity}{scaling}"),
        3..6 => format!("BF.INSERT {key} ERROR {rate} CAPACITY {capacity}{scaling} ITEMS {items}"),
        6 => format!("BF.LOADCHUNK {key} {} bits", rng.below(40)),
        7..11 => format!("BF.MADD {key} {items}"),
        _ => format!("BF.ADD {key} item{}", rng.below(500)),
    }
}

pub(crate) fn write_randomly(conn: &mut Conn, rng: &mut Rng, keys: &[&str], count: usize) {
    (0..count).for_each(|_| drop(conn.cmd(&random_write(rng, keys))));
}

/// Creates a filter of 1.4 MB, which is written in many pieces, with items in most of its pages.
pub(crate) fn create_large(conn: &mut Conn, key: &str) {
    let items: Vec<String> = (0..100).map(|n| format!("first{n}")).collect();
    conn.ok(&format!("BF.INSERT {key} CAPACITY 1000000 ITEMS {}", items.join(" ")));
}

/// Returns the iterators and data of BF.SCANDUMP.
pub(crate) fn chunks(conn: &mut Conn, key: &str) -> Vec<(i64, Vec<u8>)> {
    let mut chunks: Vec<(i64, Vec<u8>)> = Vec::new();
    loop {
        let reply = conn.ok(&format!("BF.SCANDUMP {key} {}", chunks.last().map_or(0, |chunk| chunk.0))).items();
        match reply[0].int() {
            0 => return chunks,
            iterator => chunks.push((iterator, reply[1].bytes())),
        }
    }
}

/// Returns a filter's header and bits, or `None` if the key is missing.
pub(crate) fn contents(conn: &mut Conn, key: &str) -> Option<Vec<u8>> {
    let exists = conn.ok(&format!("EXISTS {key}")).int() == 1;
    exists.then(|| chunks(conn, key).into_iter().flat_map(|(_, data)| data).collect())
}
