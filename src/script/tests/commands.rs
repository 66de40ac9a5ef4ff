//! Tests SCRIPT and FUNCTION across the engines of two shards.

use super::*;
use crate::rdb;
use crate::script::registry::MAX_EVICTABLE_SCRIPTS;

fn two_engines() -> [Engine; 2] {
    let registry = Arc::default();
    [Engine::new(Arc::clone(&registry)), Engine::new(registry)]
}

fn function_source_returning(name: &str, value: u32) -> String {
    format!("redis.register_function('{name}', function() return {value} end)")
}

fn dump(engine: &mut Engine) -> Vec<u8> {
    let reply = command(engine, &["FUNCTION", "DUMP"]).unwrap();
    reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 2].to_vec()
}

fn restore(engine: &mut Engine, payload: &[u8], policy: &str) -> Result<Vec<u8>, Error> {
    command(engine, &[b"FUNCTION", &b"RESTORE"[..], payload, policy.as_bytes()])
}

#[test]
fn eviction_and_flush_reach_every_shard() {
    let [first, second] = &mut two_engines();
    let add =
        |engine: &mut Engine, n| text(engine.program(Source::Body, format!("return {n}").as_bytes()).unwrap().name());
    let shas: Vec<_> = (0..MAX_EVICTABLE_SCRIPTS).map(|n| add(first, n)).collect();
    command(second, &["SCRIPT", "LOAD", "return 0"]).unwrap();
    assert_eq!(invoke(second, Source::Sha, &shas[1].to_uppercase()), ":1");
    add(second, 1000);
    add(second, 1001);
    let known = |engine: &mut Engine| [0, 1, 2, 3].map(|n| engine.program(Source::Sha, shas[n].as_bytes()).is_ok());
    assert_eq!(known(first), [true, true, false, true]);
    assert_eq!(first.registry.stats().evicted_scripts, 1);
    command(second, &["SCRIPT", "FLUSH"]).unwrap();
    add(first, 3);
    assert_eq!([known(first), known(second)], [[false, false, false, true]; 2]);
}

#[test]
fn libraries_change_on_every_shard_or_not_at_all() {
    let [first, second] = &mut two_engines();
    load(first, "a", &function_source_returning("f", 1)).unwrap();
    let payload = dump(first);
    assert_eq!(invoke(second, Source::Function, "F"), ":1");
    load(first, "a", &function_source_returning("f", 2)).unwrap();
    load(first, "b", &function_source_returning("g", 3)).unwrap();
    for (source, error) in [
        (&*function_source_returning("G", 4), "Function G already exists"),
        ("", "No functions registered"),
        ("redis.call('ECHO', 1)", "nonexistent global variable 'call'"),
        ("server.register_function()", "arguments to server.register_function"),
        ("while true do end", "FUNCTION LOAD timeout"),
    ] {
        assert!(load(first, "a", source).unwrap_err().to_string().ends_with(error), "{source}");
    }
    assert_eq!(restore(first, &payload, "APPEND"), Err(Error::text("ERR Library a already exists")));
    assert_eq!(invoke(second, Source::Function, "f"), ":2");
    restore(first, &payload, "FLUSH").unwrap();
    assert_eq!(["f", "g"].map(|name| invoke(second, Source::Function, name)), [":1", "-ERR Function not found"]);
}

#[test]
fn a_damaged_payload_is_restored_or_changes_nothing() {
    let variable = |name, default| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let (engine, mut rng) = (&mut engine(), Rng::new(variable("BASALT_TEST_SEED", 1)));
    load(engine, "a", &[function_source_returning("f", 1), function_source_returning("g", 2)].concat()).unwrap();
    load(engine, "b", "redis.register_function{function_name='h', callback=redis.log, flags={'no-writes'}}").unwrap();
    let (original, mut accepted) = (dump(engine), 0);
    for _ in 0..variable("BASALT_FUZZ_ITERATIONS", 0).max(2000) {
        let mut payload = rdb::checked_content(&original).unwrap().to_vec();
        for _ in 0..=rng.below(3) {
            let at = rng.below(payload.len());
            match rng.below(5) {
                0 => payload.truncate(at + 1),
                1 => payload.insert(at, rng.next_u64() as u8),
                2 => payload[at] = rng.next_u64() as u8,
                _ => payload[at] ^= 1 << rng.below(8),
            }
        }
        rdb::seal(&mut payload, rdb::WRITE_VERSION);
        let before = engine.registry.libraries();
        match restore(engine, &payload, ["FLUSH", "APPEND", "REPLACE"][rng.below(3)]) {
            Ok(_) => accepted += 1,
            Err(_) => assert!(engine.registry.libraries().codes().eq(before.codes())),
        }
        assert!(engine.memory_bytes() < 1 << 20);
    }
    assert!(accepted > 0);
}
