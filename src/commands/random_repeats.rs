//! Random elements with repetition: SRANDMEMBER, HRANDFIELD and ZRANDMEMBER with a negative count.
//!
//! The count is unbounded, so the reply may not fit in memory. The first elements are drawn from the collection itself.
//! The rest are drawn while the reply is being sent. The collection may have changed by then, so they come from a pool
//! of copied elements. If all elements fit in [`POOL_BYTES`], the pool holds them all, so every draw is independent and
//! uniform, as in Redis. Otherwise it holds a random sample of that size, taken with repetition.
//!
//! [`POOL_BYTES`]: crate::resp::POOL_BYTES

use crate::base::swarm::threshold;
use crate::keyspace::Rng;
use crate::resp::{Pool, RandomDraws, Writer};

/// The number of reply bytes that the command writes itself, about 60,000 short elements. The rest of the reply is
/// generated while it is sent.
const MAX_DIRECTLY_WRITTEN_BYTES: usize = 1024 * 1024;

/// Writes `count` random elements of a non-empty collection, or as many as the reply limit allows. The caller has
/// written the array header. `draw` writes one random element. `fill` copies the collection's elements into a pool for
/// the draws made during sending, and stops if the pool is full.
pub(super) fn write_repeated(
    out: &mut Writer<'_>,
    count: u64,
    mut rng: Rng,
    mut draw: impl FnMut(&mut Writer<'_>, &mut Rng),
    fill: impl FnOnce(&mut Pool),
) {
    let (start, mut left) = (out.mark(), count);
    while left > 0 && out.bytes_since(start) < threshold!(MAX_DIRECTLY_WRITTEN_BYTES) {
        if out.room().is_none() {
            return;
        }
        draw(out, &mut rng);
        left -= 1;
    }
    if left == 0 {
        return;
    }
    if left > 1 {
        let mut pool = Pool::new(out.proto());
        fill(&mut pool);
        if pool.is_full() {
            pool = Pool::new(out.proto());
            while !pool.is_full() {
                pool.add(|out| draw(out, &mut rng));
            }
        }
        out.draws(RandomDraws::new(pool, left - 1, Rng::new(rng.next_u64())));
    }
    // Write the last element directly, so that the reply does not end with an attachment (the lazily generated draws).
    // When several replies share a buffer, an attachment at a reply's end would be assigned to the next reply.
    draw(out, &mut rng);
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use crate::commands::testing::Node;
    use crate::keyspace::Rng;
    use crate::resp::{Out, POOL_BYTES, Proto, Writer};

    /// The most memory that a reply of random elements may hold: the directly written bytes, the pool of copied
    /// elements, and one lazily generated chunk, each of which may slightly exceed its limit.
    const MAX_HELD_BYTES: usize = super::MAX_DIRECTLY_WRITTEN_BYTES + 2 * POOL_BYTES;

    /// Returns a node with one collection of each type, with members `m0`, `m1` and so on.
    fn node(len: usize) -> Node {
        let mut node = Node::new();
        for from in (0..len).step_by(1000) {
            let members: Vec<String> = (from..len.min(from + 1000)).map(|n| format!("m{n}")).collect();
            node.run(&format!("sadd s {}", members.join(" ")));
            node.run(&format!("hset h {} 7", members.join(" 7 ")));
            node.run(&format!("zadd z 7 {}", members.join(" 7 ")));
        }
        node
    }

    /// Runs a command and appends its reply to a new output buffer, as happens to a reply that comes from another shard
    /// or waited in the reply queue.
    fn ask(node: &mut Node, line: &str) -> Out {
        let mut out = Out::default();
        out.append(&node.run_attached(&line.split(' ').collect()));
        out
    }

    /// Parses a member name such as `m12` and returns its number, if that is below `len`.
    fn member(element: &str, len: usize) -> Option<usize> {
        element.strip_prefix('m')?.parse().ok().filter(|n| *n < len)
    }

    #[test]
    fn a_reply_has_the_requested_length() {
        // The sizes cover a packed collection, a hash table small enough to be copied whole for later draws
        // (`POOL_BYTES`), and a larger hash table.
        for (len, least_seen) in [(3, 3), (1000, 1000), (100_000, 60_000)] {
            let mut node = node(len);
            for command in ["srandmember s", "hrandfield h", "zrandmember z"] {
                for count in [1, 1000, 300_000] {
                    let out = ask(&mut node, &format!("{command} -{count}"));
                    assert!(out.len() < MAX_HELD_BYTES, "{command} holds {} bytes for {count} elements", out.len());
                    let text = String::from_utf8(out.to_vec()).expect("text");
                    let mut lines = text.lines();
                    assert_eq!(lines.next(), Some(format!("*{count}").as_str()));
                    let mut seen = HashSet::new();
                    for n in 0..count {
                        let (length, element) = (lines.next().expect("a length"), lines.next().expect("an element"));
                        assert_eq!(length, format!("${}", element.len()), "{command}, element {n}");
                        seen.insert(member(element, len).expect("a member"));
                    }
                    assert_eq!(lines.next(), None);
                    assert!(count < 300_000 || seen.len() >= least_seen, "{command}: {} of {len}", seen.len());
                }
            }
        }
    }

    #[test]
    fn pairs_are_flat_in_resp2_and_nested_in_resp3() {
        let mut node = node(1000);
        for (proto, command, pair) in [
            (Proto::Resp2, "hrandfield h -200000 withvalues", "$0\r\nM\r\n$1\r\n7\r\n"),
            (Proto::Resp2, "zrandmember z -200000 withscores", "$0\r\nM\r\n$1\r\n7\r\n"),
            (Proto::Resp3, "hrandfield h -200000 withvalues", "*2\r\n$0\r\nM\r\n$1\r\n7\r\n"),
            (Proto::Resp3, "zrandmember z -200000 withscores", "*2\r\n$0\r\nM\r\n,7\r\n"),
        ] {
            node.proto = proto;
            let text = String::from_utf8(ask(&mut node, command).to_vec()).expect("text");
            let header = if proto == Proto::Resp2 { "*400000\r\n" } else { "*200000\r\n" };
            let mut rest = text.strip_prefix(header).expect("the header");
            let (before, after) = pair.split_once("$0\r\nM").expect("a place for the member");
            for _ in 0..200_000 {
                rest = rest.strip_prefix(before).expect("the beginning of a pair");
                let (length, element) = rest.split_once("\r\n").expect("a length");
                let (name, _) = element.split_once("\r\n").expect("a member");
                assert!(length == format!("${}", name.len()) && member(name, 1000).is_some(), "{length} {name}");
                rest = element[name.len()..].strip_prefix(after).expect("the end of a pair");
            }
            assert_eq!(rest, "");
        }
    }

    /// A reply stops growing once it exceeds the size limit, so the loop that writes elements must check the limit
    /// instead of waiting for the reply to reach some length.
    #[test]
    fn a_reply_stops_at_the_size_limit() {
        let mut out = Out::default();
        let mut writer = Writer::new(&mut out, Proto::Resp2).with_limit(1000);
        super::write_repeated(&mut writer, u64::MAX, Rng::new(1), |out, _| out.bulk(b"m"), |_| panic!("a pool"));
        assert!(writer.room().is_none() && out.len() < 1010, "{} bytes", out.len());
    }

    #[test]
    fn a_huge_reply_is_generated_lazily() {
        let mut node = node(1000);
        for (command, header) in [
            ("srandmember s -9223372036854775807", "*9223372036854775807\r\n"),
            ("hrandfield h -9223372036854775807", "*9223372036854775807\r\n"),
            ("hrandfield h -4611686018427387903 withvalues", "*9223372036854775806\r\n"),
            ("zrandmember z -9223372036854775807", "*9223372036854775807\r\n"),
            ("zrandmember z -4611686018427387903 withscores", "*9223372036854775806\r\n"),
        ] {
            let out = ask(&mut node, command);
            assert!(out.buf.starts_with(header.as_bytes()) && out.len() < MAX_HELD_BYTES, "{command}");
            assert!(out.attached.len() == 1 && out.attached[0].1.has_more());
        }
    }
}
