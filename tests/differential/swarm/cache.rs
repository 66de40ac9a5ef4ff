//! A round in a full cache that has plenty of cold keys. No write may get OOM, and the hot keys must stay.

use super::checks;
use super::client::{Client, Interrupted};
use super::disturbances::{self, Disturbance};
use super::nodes::Nodes;
use super::plan::{one_of, size_up_to};
use crate::common::{Reply, Rng};
use crate::differential::generator::{Args, with, words};

const VALUE_BYTES: usize = 4000;
const COLD_KEYS: usize = 3000;
const HOT_KEYS: usize = 100;
/// Eviction samples keys, so it may meet a few hot ones.
const MIN_HOT_KEYS: i64 = 90;
const WRITERS: usize = 3;
/// All writers together replace about a quarter of the cold keys.
const BYTES_PER_WRITER: usize = COLD_KEYS * VALUE_BYTES / 4 / WRITERS;
/// Ways to store about as many bytes as the value `V`, the offset `N` or the bit offset `B` says, in the key `K`.
const WRITES: &str = "SET K V|MSET K V other 1|APPEND K V|RPUSH K V|SETRANGE K N x|SETBIT K B 1|BITFIELD K SET u1 B 1|\
    MULTI;SETRANGE source N x;COPY source K;COPY source K REPLACE;DEL source;EXEC|\
    EVAL redis.call('SETRANGE',KEYS[1],ARGV[1],1) 1 K N";

pub(super) fn run(nodes: &Nodes, rng: &mut Rng) {
    let Some(policy) = nodes.plan.eviction.filter(|policy| *policy != "noeviction") else { return };
    if nodes.plan.has_tier {
        // The cold keys would take no memory, so the limit of this round would leave none for the hot keys.
        return;
    }
    nodes.note("the round of hot keys begins".to_owned());
    // A group may change its primary on a busy machine. The copies must then still be equal.
    _ = churn(nodes, policy, rng);
    checks::assert_clients_are_gone(nodes);
    checks::assert_data_fits(nodes);
    checks::assert_replicas_are_equal(nodes);
    nodes.primary().cmd("FLUSHALL SYNC");
}

fn churn(nodes: &Nodes, policy: &str, rng: &mut Rng) -> Result<(), Interrupted> {
    let client = &mut Client::connect(nodes, rng)?;
    send(client, vec![with(words("SET model"), [rng.bytes(VALUE_BYTES)])])?;
    let payload = client.ask("DUMP model")?.bytes();
    let (cold, hot) = if policy.ends_with("lru") { ("IDLETIME 9999", "IDLETIME 0") } else { ("FREQ 0", "FREQ 255") };
    let restore = |key: String, ttl: u64, heat: &str| {
        with(words(&format!("RESTORE {key} {ttl}")), [payload.clone()].into_iter().chain(words(heat)))
    };
    send(client, (0..COLD_KEYS).map(|n| restore(format!("cold{n}"), 1 << 20, cold)).collect())?;
    send(client, (0..HOT_KEYS).map(|n| restore(format!("hot{n}"), 1 << 30, hot)).collect())?;
    client.ask("SELECT 1")?;
    send(client, (0..rng.pick(&[1, 300])).map(|n| restore(format!("flushed{n}"), 1 << 20, cold)).collect())?;
    client.ask(&format!("CONFIG SET maxmemory {}", checks::data_bytes(nodes) - rng.pick(&[0, 2 << 20])))?;
    if rng.chance(2) {
        crowd_one_shard(nodes, client, rng)?;
    } else if rng.chance(2) {
        copy_more_than_expected(client)?;
    }
    std::thread::scope(|scope| {
        for seed in [(); WRITERS].map(|()| rng.next()) {
            scope.spawn(move || write(nodes, &mut Rng::new(seed)));
        }
        let disturbance = rng.pick(&[Disturbance::Save, Disturbance::Pause, Disturbance::MoveSlots]);
        disturbances::disturb(nodes, disturbance, rng);
        client.ask("FLUSHDB ASYNC")
    })?;
    client.ask("SELECT 0")?;
    let left = client.ask(&format!("EXISTS{}", (0..HOT_KEYS).map(|n| format!(" hot{n}")).collect::<String>()))?.int();
    assert!(left >= MIN_HOT_KEYS || policy.ends_with("random"), "seed {}: {left} hot keys stay", nodes.plan.seed);
    Ok(())
}

/// Lets large writes reach one shard together, so that the first take the room with which the others were admitted.
/// They share two keys, and so displace few others.
fn crowd_one_shard(nodes: &Nodes, client: &mut Client, rng: &mut Rng) -> Result<(), Interrupted> {
    client.ask("CLIENT PAUSE 50 WRITE")?;
    std::thread::scope(|scope| {
        for (line, seed) in (0..12).map(|n| (format!("SETRANGE {{c}}{} 1000000 x", n % 2), rng.next())) {
            scope.spawn(move || send_lines(&mut Client::connect(nodes, &mut Rng::new(seed))?, &line));
        }
    });
    send_lines(client, "SELECT 0;DEL {c}0 {c}1;SELECT 1")
}

/// Lets the node expect small copies, and then orders large ones.
fn copy_more_than_expected(client: &mut Client) -> Result<(), Interrupted> {
    for _ in 0..30 {
        send_lines(client, "MULTI;COPY {c}1 {c}2;COPY {c}1 {c}3;EXEC")?;
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    send_lines(client, "MULTI;SETRANGE {c}1 600000 x;COPY {c}1 {c}2;COPY {c}1 {c}3;DEL {c}1 {c}2 {c}3;EXEC")
}

fn send_lines(client: &mut Client, lines: &str) -> Result<(), Interrupted> {
    send(client, lines.split(';').map(words).collect())
}

fn write(nodes: &Nodes, rng: &mut Rng) -> Result<(), Interrupted> {
    let (client, mut left) = (&mut Client::connect(nodes, rng)?, BYTES_PER_WRITER);
    let mut commands = Vec::new();
    while left > 0 {
        let (key, bytes) = (format!("new{}", rng.next()), size_up_to(rng, left.min(BYTES_PER_WRITER / 2)));
        left -= bytes;
        for line in one_of(rng, WRITES).split(';') {
            let fill = |word| match word {
                "K" => key.clone().into_bytes(),
                "V" => rng.bytes(bytes),
                "N" => bytes.to_string().into_bytes(),
                "B" => (8 * bytes).to_string().into_bytes(),
                word => word.into(),
            };
            commands.push(line.split(' ').map(fill).collect());
        }
        if left == 0 || rng.chance(10) {
            send(client, std::mem::take(&mut commands))?;
        }
    }
    Ok(())
}

fn send(client: &mut Client, commands: Vec<Args>) -> Result<(), Interrupted> {
    let (count, mut replies) = (commands.len(), Vec::new());
    client.exchange(commands, count, &mut replies)?;
    for (index, reply) in replies.iter().enumerate() {
        let parts = if let Reply::Array(parts) = reply { parts } else { std::slice::from_ref(reply) };
        if let Some(error) = parts.iter().find(|part| part.is_error()) {
            assert!(!error.text().contains("OOM"), "a write is refused although cold keys are left: {reply:?}");
            return Err(client.reject(index, reply, &"no error"));
        }
    }
    Ok(())
}
