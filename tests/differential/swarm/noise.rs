//! A client whose replies cannot be predicted: it shares its keys, uses chance and the clock, and runs the commands of
//! operators. It must get one reply per command. Its writes show in the comparison of replicas and files.

use super::Round;
use super::client::{Client, Interrupted, is_push};
use super::nodes::Nodes;
use super::plan::size_up_to;
use super::templates::{SIZED, Templates};
use crate::common::{Reply, Rng};
use crate::differential::generator::{Args, words};

/// No later write hides the loss or repetition of one of these.
const GROWTH: &str = "INCR count%, INCR count%, APPEND text% N, APPEND long# M, RPUSH list% N, RPUSH list# ( M ), \
    HINCRBY hash#|hash% M 1, HSET hash# ( M N ), ZINCRBY zset#|zset% 1.5 M, ZADD zset# ( C|-0 M ), SADD set# ( M ), \
    XADD stream# * f M, SETNX long#|once% V, BF.MADD filter# ( M ), \
    PEXPIREAT once%|list#|zset#|long# T NX, \
    JSON.SET json# $ [] NX; JSON.ARRAPPEND json# $ ( C ), LMOVE list% list% LEFT RIGHT, MSETNX pair% C pair% C";

pub(super) const DATA: &[&str] = &[
    "SADD e# ( M ), SPOP e#, SPOP e# C, SRANDMEMBER e# -C|C, HRANDFIELD hash# -C WITHVALUES, ZRANDMEMBER zset# -C",
    "SET s% V PX 1|5|20, PEXPIRE s%|s#|l#|n% N, GETEX s% PX 9, INCR n%, APPEND s% N, MGET ( s% ), DEL s% s%, RENAME s% s%",
    "HSET h# ( N N ), HPEXPIRE h# N FIELDS 2 N N, HINCRBYFLOAT h# N 0.1, HGETALL h#, SADD e# ( N ), SMOVE e# e# N, \
     SPEXPIRE e# N MEMBERS 1 N, SEXPIRE e# 100000 MEMBERS 1 N, STTL|SPTTL e# MEMBERS 1 N, SUNIONSTORE e# e# e#",
    "XADD q# MAXLEN 50 * f V, XGROUP CREATE q# g 0 MKSTREAM, XREADGROUP GROUP g N COUNT 3 BLOCK 1 STREAMS q# >, \
     XAUTOCLAIM q# g N N 0 COUNT 3",
    "RPUSH w# M, RPUSH w# M M, BLPOP w# w# 0.002, BLMOVE w# w# LEFT RIGHT 0.002, ZADD y# N M, BZPOPMIN y# y# 0.002",
    "SCRIPT LOAD return~1; EVALSHA|EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 s#, \
     FUNCTION LOAD REPLACE #!lua~name=swarm\nredis.register_function('f',function(k)return~redis.call('INCR',k[1])end), \
     FCALL|FCALL_RO f 1 count%, EVAL redis.call('INCR',KEYS[1])for~i=1,2e5~do~end~redis.call('INCR',ARGV[1]) 1 count% count%",
    "MOVE s#|l# 2|3, COPY list#|long# copy# DB 3 REPLACE, SWAPDB 2 3, RANDOMKEY, DBSIZE, SCAN 0, KEYS s*, DUMP list#, \
     JSON.DEBUG MEMORY json#, \
     MEMORY USAGE hash#, RESTORE-ASKING s# 0 V, MIGRATE 127.0.0.1 0 nothing 0 1, SORT list% BY count:* GET text:*",
];

pub(super) const SERVER: &str = "ACL WHOAMI|LIST|LOG|GENPASS, AUTH default x, ASKING|READONLY|READWRITE|ROLE|TIME, \
    CLIENT LIST|INFO|ID|TRACKINGINFO, CLIENT NO-TOUCH ON|OFF, CLUSTER INFO, CLUSTERSCAN 0, TRIMSLOTS RANGES 1 0 0, \
    COMMAND INFO|DOCS set, COMMANDLOG GET N slow, CONFIG GET maxm*, FUNCTION LIST|STATS|DUMP, GROUP STATUS, \
    HOTKEYS START METRICS 1 CPU, HOTKEYS GET|STOP, INFO everything, LASTSAVE|LOLWUT, LATENCY LATEST|HISTOGRAM, \
    MEMORY STATS|PURGE, MODULE LIST, PUBSUB CHANNELS|NUMPAT, SCRIPT FLUSH, SLOWLOG GET, WAIT 1 1, WAITAOF 0 1 1, \
    MEMORY PREFIXES, MEMORY PREFIXES STEP, INFO keysizes, WATCH count% s#, HELLO, RESET; SELECT 1";

/// Last commands, whose replies the client does not wait for.
pub(super) const ENDINGS: &str = "QUIT, MONITOR, BLPOP nothing% nothing% 0, BLMOVE w# w# LEFT LEFT 0, WAIT 9 0, \
    WATCH s# s%; MULTI; INCR count%, PSUBSCRIBE __key*, SUBSCRIBE ( M ); UNSUBSCRIBE, PUNSUBSCRIBE|SUNSUBSCRIBE, \
    XREAD BLOCK 0 STREAMS q# q# $ $";

/// Keys that are only written together.
const TWINS: [&str; 4] = ["twin:a", "twin:b", "twin:c", "twin:d"];

/// Writes the data that the first snapshots meet.
pub(super) fn fill(nodes: &Nodes, rng: &mut Rng) {
    let growth = Templates::new(&[GROWTH], nodes.plan.max_value_bytes.min(40_000));
    let commands = (0..rng.pick(&[10, 500])).flat_map(|_| growth.commands(rng));
    let commands: Vec<Args> = [words("SELECT 1")].into_iter().chain(commands).collect();
    let count = commands.len();
    // A run is valid with any part of this data.
    _ = Client::connect(nodes, rng).and_then(|mut client| client.exchange(commands, count, &mut Vec::new()));
}

enum Expected {
    Any,
    Echo(usize),
    Twins,
}

pub(super) fn run(round: &Round, rng: &mut Rng) -> Result<(), Interrupted> {
    let plan = round.nodes.plan;
    let mut client = Client::connect_to(round.nodes, rng.chance(5), rng)?;
    client.ask(rng.pick(&["SELECT 1", "SELECT 1", "SELECT 2"]))?;
    let data = Templates::some_of(&[DATA, DATA, SIZED].concat(), plan, rng);
    let [growth, server, endings] = [GROWTH, SERVER, ENDINGS].map(|row| Templates::new(&[row], 2000));
    let (kinds, mut pipelines) = (rng.pick(&[14, 17, 18]), size_up_to(rng, 30));
    loop {
        // Each reply that is expected, with the index of its command.
        let (mut commands, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..size_up_to(rng, 100) {
            let (start, number) = (commands.len(), rng.below(1 << 30));
            let mut answered = start;
            match rng.below(kinds) {
                0..=3 => commands.extend(data.commands(rng)),
                4..=7 => commands.extend(growth.commands(rng)),
                8..=10 => commands.extend(rng.pick(&[&data, &growth]).sequence(rng)),
                11 => commands.extend(write_twins(rng, number)),
                12 => {
                    commands.push(words(&format!("MGET {}", TWINS.join(" "))));
                    expected.push((start, Expected::Twins));
                    continue;
                }
                13..=15 => {
                    commands.push(words(&format!("ECHO {number}")));
                    expected.push((start, Expected::Echo(number)));
                    continue;
                }
                16 => commands.extend(server.commands(rng)),
                _ => {
                    commands.push(words("CLIENT REPLY OFF"));
                    commands.extend([&growth, &data, &growth].iter().flat_map(|it| it.sequence(rng)));
                    answered = commands.len();
                    commands.push(words("CLIENT REPLY ON"));
                }
            }
            expected.extend((answered..commands.len()).map(|index| (index, Expected::Any)));
        }
        pipelines -= 1;
        if pipelines == 0 || round.is_over() {
            commands.extend(endings.commands(rng));
            client.send(commands)?;
            std::thread::sleep(std::time::Duration::from_millis(rng.pick(&[0, 0, 5, 50])));
            return Ok(());
        }
        exchange(&mut client, commands, &expected)?;
    }
}

fn write_twins(rng: &mut Rng, number: usize) -> Vec<Args> {
    let pairs = TWINS.map(|key| format!("{key} {number}"));
    let lines = if rng.chance(2) {
        format!("MSET {}", pairs.join(" "))
    } else {
        format!("MULTI;SET {};EXEC", pairs.join(";SET "))
    };
    lines.split(';').map(words).collect()
}

fn exchange(client: &mut Client, commands: Vec<Args>, expected: &[(usize, Expected)]) -> Result<(), Interrupted> {
    let mut replies = Vec::new();
    let end = client.exchange(commands, expected.len(), &mut replies);
    for ((index, expected), reply) in expected.iter().zip(replies.iter().filter(|reply| !is_push(reply))) {
        match expected {
            Expected::Echo(number) if *reply != Reply::Bulk(number.to_string().into_bytes()) => {
                return Err(client.reject(*index, reply, number));
            }
            Expected::Twins if !are_twins(reply) => return Err(client.reject(*index, reply, &"equal values")),
            Expected::Any | Expected::Echo(_) | Expected::Twins => {}
        }
    }
    end
}

fn are_twins(reply: &Reply) -> bool {
    let Reply::Array(values) = reply else { return false };
    let present = || values.iter().filter(|value| !value.is_nil());
    values.len() == TWINS.len() && present().min() == present().max()
}
