//! A caching client never keeps an old value.

use super::harness::{Client, key, keys_of, launch, marker_keys, on_all_servers};
use crate::common::conn::{Reply, encode_into};
use crate::common::{Launch, Rng, Server, WAIT_TIMEOUT, seed, wait_until};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A later read repairs a stale value, so only the end of a round can show one.
const WRITES_PER_ROUND: usize = 30;
const ROUNDS: usize = 60;

/// A client-side cache that is updated only by what arrives on its connection.
struct Cache {
    client: Client,
    /// The keys of each pending request.
    asked: VecDeque<Vec<usize>>,
    values: BTreeMap<usize, Reply>,
}

impl Cache {
    fn ask(&mut self, rng: &mut Rng, hot: usize) {
        let mut bytes = Vec::new();
        for _ in 0..rng.below(20) + 1 {
            if rng.chance(6) {
                let some: Vec<usize> = (0..rng.below(3) + 1).map(|_| rng.below(hot)).collect();
                encode_into(&mut bytes, &["MULTI"]);
                some.iter().for_each(|one| encode_into(&mut bytes, &["GET".to_owned(), key(*one)]));
                encode_into(&mut bytes, &["EXEC"]);
                self.asked.extend(vec![Vec::new(); some.len() + 1]);
                self.asked.push_back(some);
            } else if rng.chance(4) {
                let some: Vec<usize> = (0..rng.below(4) + 2).map(|_| rng.below(hot)).collect();
                let words: Vec<String> = ["MGET".to_owned()].into_iter().chain(some.iter().copied().map(key)).collect();
                encode_into(&mut bytes, &words);
                self.asked.push_back(some);
            } else {
                let one = rng.below(hot);
                encode_into(&mut bytes, &["GET".to_owned(), key(one)]);
                self.asked.push_back(vec![one]);
            }
        }
        self.client.conn.send_raw(&bytes).expect("a server that reads");
    }

    /// Processes one reply or invalidation. Returns the invalidated keys, if any.
    fn receive(&mut self) -> Vec<String> {
        match self.client.conn.read().expect("something") {
            push @ Reply::Push(_) => {
                let invalidated = keys_of(&push);
                for key in &invalidated {
                    let number = key.strip_prefix("key:").and_then(|number| number.parse().ok());
                    number.map(|number: usize| self.values.remove(&number));
                }
                invalidated
            }
            reply => {
                let asked = self.asked.pop_front().expect("a question");
                if asked.is_empty() {
                    assert!(matches!(reply, Reply::Simple(_)), "{reply:?}");
                    return Vec::new();
                }
                let values = if let Reply::Array(values) = reply { values } else { vec![reply] };
                assert_eq!(asked.len(), values.len());
                self.values.extend(asked.into_iter().zip(values));
                Vec::new()
            }
        }
    }
}

/// Readers cache values while writers keep changing them, and no cache may end up stale. An invalidation that is lost,
/// or overtakes the reply to the read, would leave a stale value.
#[test]
fn no_cache_keeps_an_old_value() {
    let seed = seed();
    let time = Duration::from_secs(crate::common::amount("BASALT_TRACKING_SECONDS", 0) as u64);
    on_all_servers(|server, shards| {
        let (began, mut rng, mut kept) = (Instant::now(), Rng::new(seed), 0);
        for _ in (0..).take_while(|round| *round < ROUNDS || began.elapsed() < time) {
            kept += run_round(server, shards, rng.next());
        }
        println!("{kept} values were in caches");
        assert!(kept > 0);
    });
}

#[test]
fn no_cache_keeps_an_old_value_while_the_table_gives_way() {
    let mut rng = Rng::new(seed());
    for shards in [1, 4] {
        let server = launch(Launch::basalt().args(&["--maxmemory", "8mb"]), &shards.to_string());
        let done = AtomicBool::new(false);
        let mut greedy = Client::tracking(&server, "");
        let mut missing_keys = (0..).map(|n| format!("{n}{}", "k".repeat(100_000)));
        let mut read_one = || {
            greedy.conn.send(&["GET", &missing_keys.next().unwrap()]).unwrap();
            greedy.reply();
            greedy.pushes.drain(..).count()
        };
        wait_until("the table is full", || read_one() > 0);
        for _ in 0..5 {
            let seed = rng.next();
            done.store(false, Ordering::Relaxed);
            std::thread::scope(|scope| {
                let writer = scope.spawn(|| write(&server, 0, Rng::new(seed), 40));
                let reader = scope.spawn(|| read(&server, Rng::new(!seed), 40, &done));
                while !writer.is_finished() {
                    read_one();
                }
                done.store(true, Ordering::Relaxed);
                let cache = reader.join().expect("a reader");
                // The markers must not be invalidated early.
                server.conn().ok("CONFIG SET maxmemory 0");
                settle_caches(&server, shards, vec![cache], 40);
                server.conn().ok("CONFIG SET maxmemory 8mb");
            });
        }
    }
}

/// Returns the number of values that were compared.
fn run_round(server: &Server, shards: usize, seed: u64) -> usize {
    let hot = 40;
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..3).map(|n| scope.spawn(move || write(server, n, Rng::new(seed ^ n), hot))).collect();
        let done = &done;
        let readers: Vec<_> =
            (0..4).map(|n| scope.spawn(move || read(server, Rng::new(seed ^ 64 ^ n), hot, done))).collect();
        writers.into_iter().for_each(|writer| writer.join().expect("a writer"));
        done.store(true, Ordering::Relaxed);
        let caches: Vec<Cache> = readers.into_iter().map(|reader| reader.join().expect("a reader")).collect();
        settle_caches(server, shards, caches, hot)
    })
}

fn write(server: &Server, writer: u64, mut rng: Rng, hot: usize) {
    let mut client = Client::resp2(server);
    for serial in 1..=WRITES_PER_ROUND {
        let (a, b) = (key(rng.below(hot)), key(rng.below(hot)));
        let line = match rng.below(5) {
            0 => format!("MSET {a} {writer}:{serial} {b} {writer}:{serial}"),
            1 => format!("DEL {a} {b}"),
            2 => format!("SET {a} {writer}:{serial} PX {}", rng.below(5) + 1),
            3 => format!("APPEND {a} x"),
            _ => format!("SET {a} {writer}:{serial}"),
        };
        client.ok(&line);
    }
}

/// Reads until shortly after the writers stop, so that the cache is not empty at the end.
fn read(server: &Server, mut rng: Rng, hot: usize, done: &AtomicBool) -> Cache {
    let client = Client::tracking(server, "");
    let mut cache = Cache { client, asked: VecDeque::new(), values: BTreeMap::new() };
    let mut last = false;
    while !last {
        last = done.load(Ordering::Relaxed);
        cache.ask(&mut rng, hot);
        while !cache.asked.is_empty() {
            cache.receive();
        }
    }
    cache
}

fn settle_caches(server: &Server, shards: usize, caches: Vec<Cache>, hot: usize) -> usize {
    let mut other = Client::resp2(server);
    // Wait until the keys with a short TTL have expired.
    let far = |reply: Reply| reply.int() < 0;
    wait_until("nothing expires any more", || (0..hot).all(|n| far(other.cmd(&format!("PTTL {}", key(n))))));
    let now: Vec<Reply> = {
        let mut client = Client::resp3(server);
        (0..hot).map(|n| client.cmd(&format!("GET {}", key(n)))).collect()
    };
    let mut kept = 0;
    for mut cache in caches {
        // Trigger one more invalidation from each shard, so that all earlier ones have arrived.
        let last = marker_keys(shards);
        for key in &last {
            cache.client.send(&format!("GET {key}"));
            cache.asked.push_back(vec![hot]);
        }
        while !cache.asked.is_empty() {
            cache.receive();
        }
        for key in &last {
            other.ok(&format!("SET {key} x"));
        }
        let mut missing = last;
        let start = Instant::now();
        while !missing.is_empty() {
            assert!(start.elapsed() < WAIT_TIMEOUT, "no message about {missing:?}");
            for key in cache.receive() {
                missing.remove(&key);
            }
        }
        cache.values.remove(&hot);
        for (n, value) in &cache.values {
            assert_eq!(*value, now[*n], "{} in a cache, and on the server", key(*n));
        }
        kept += cache.values.len();
    }
    kept
}
