//! Tests that the cost of one change does not grow with the number of scripts, libraries or functions.

use super::*;
use crate::script::registry::MAX_EVICTABLE_SCRIPTS;

const LIBRARIES: usize = 640;

/// Loads the library `l{n}`, whose function `f{n}` counts its calls from `first`.
fn load_counter(engine: &mut Engine, n: usize, first: usize) {
    let source = format!("local n = {first} - 1 redis.register_function('f{n}', function() n = n + 1 return n end)");
    load(engine, &format!("l{n}"), &source).unwrap();
}

#[test]
fn a_change_of_one_library_does_not_copy_the_others() {
    let engine = &mut engine();
    load_counter(engine, 0, 1);
    let dump = command(engine, &["FUNCTION", "DUMP"]).unwrap();
    let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
    let before = engine.registry.stats();
    let address = engine.registry.libraries().index_address();
    let replace = b"#!lua name=l1\nredis.register_function('g', function() end)";
    for words in [
        &[b"FUNCTION", &b"LOAD"[..], replace][..],
        &[b"FUNCTION", b"LOAD", b"REPLACE", replace],
        &[b"FUNCTION", b"RESTORE", payload, b"REPLACE"],
        &[b"FUNCTION", b"DELETE", b"l1"],
    ] {
        command(engine, words).unwrap();
        assert_eq!(engine.registry.libraries().index_address(), address);
    }
    assert_eq!(engine.registry.stats(), before);
}

#[test]
fn a_removed_function_is_gone_before_the_cache_is_swept() {
    let engine = &mut engine();
    for n in 0..LIBRARIES {
        load_counter(engine, n, 1);
        assert_eq!(invoke(engine, Source::Function, &format!("f{n}")), ":1");
    }
    command(engine, &["FUNCTION", "DELETE", "l0"]).unwrap();
    load_counter(engine, 1, 100);
    let replies = ["f0", "f1", "f2"].map(|name| invoke(engine, Source::Function, name));
    assert_eq!(replies, ["-ERR Function not found", ":100", ":2"]);
    assert_eq!(engine.compiled_count(), LIBRARIES);
    engine.maintain();
    assert_eq!(engine.compiled_count(), LIBRARIES - 1);
    command(engine, &["FUNCTION", "FLUSH"]).unwrap();
    assert_eq!(engine.compiled_count(), 0);
}

#[test]
fn sweeps_for_evicted_scripts_are_rarer_in_a_larger_cache() {
    const LOADED: usize = 20_000;
    const EVICTED: usize = 1000;
    let engine = &mut engine();
    (0..LOADED).for_each(|n| drop(command(engine, &["SCRIPT", "LOAD", &format!("return {n}")]).unwrap()));
    let mut sweeps = 0;
    for n in 0..MAX_EVICTABLE_SCRIPTS + EVICTED {
        let before = engine.compiled_count();
        engine.program(Source::Body, format!("return -{n}").as_bytes()).unwrap();
        sweeps += usize::from(engine.compiled_count() <= before);
    }
    assert_eq!(sweeps, 2);
    command(engine, &["SCRIPT", "FLUSH"]).unwrap();
    assert_eq!(engine.compiled_count(), 0);
}

#[test]
fn a_library_can_register_very_many_functions() {
    let code = "#!lua name=many\nfor i = 1, 100000 do redis.register_function('f' .. i, redis.log) end";
    let libraries = engine().compile_libraries([code.as_bytes()].into_iter()).unwrap();
    assert_eq!(libraries.function_count(), 100_000);
    let twice = "redis.register_function('f', redis.log) redis.register_function('F', redis.log)";
    assert!(load(&mut engine(), "a", twice).unwrap_err().to_string().contains("already exists in the library"));
}
