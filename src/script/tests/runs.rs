//! Tests conversions, errors and interleaved runs.

use super::*;
use crate::script::run::MAX_RUNS;

#[test]
fn every_type_of_reply_passes_through_a_script() {
    let engine = &mut engine();
    for reply in [":-5", "$1 a", "+OK", "*2 :1 *0", "%1 :1 #f", "~1 $0 ", "_", "#t", ",1.5", ",-inf", "(12", "=5 txt:a"]
    {
        let raw = format!("{reply} ").replace(' ', "\r\n");
        let mut run =
            start(engine, Source::Body, "redis.setresp(3) return redis.call('RAW', KEYS[1])", &[&raw]).unwrap();
        assert_eq!(finish(&mut run), reply.trim_end());
    }
}

#[test]
fn results_are_those_of_redis() {
    let engine = &mut engine();
    for (expression, reply) in [
        ("{1.9, true, false, 1e30, nil, 2}", "*4 :1 :1 _ :-9223372036854775808"),
        ("redis.call('ECHO', 0.1)", "$3 0.1"),
        ("redis.call('ECHO', 2^53)", "$16 9007199254740992"),
        ("#redis.call('ECHO', ('x'):rep(50000))", ":50000"),
        ("#redis.call('DRAW', 2000)", ":2000"),
        (r"redis.call('RAW', '|1\r\n:1\r\n:2\r\n:3\r\n')", ":3"),
        (r"redis.acl_check_cmd('RAW', ':0\r\n') == false", ":1"),
        (r"{pcall(redis.call, 'RAW', '-A b\r\n')}", "*2 _ $3 A b"),
        ("redis.error_reply('word')", "-ERR word"),
        ("redis.sha1hex('')", "$40 da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("math.randomseed(0) or math.random(1000000)", ":170829"),
        ("{coroutine.running() == nil, (next(os)), rawget(_G, 'server') == redis}", "*3 :1 $5 clock :1"),
        ("{('a=1, b=22'):gsub('(%w+)=(%d*)', '%2%%%1')}", "*2 $9 1%a, 22%b :2"),
        ("{('x (a(b)) yy'):find('%b() %f[%l]()(.)%2$')}", "*4 :3 :11 :10 $1 y"),
        ("{('a]-c'):match('^[^]]-([]%-]+)[b-d]?'), ('ab'):gmatch('.')()}", "*2 $2 ]- $1 a"),
    ] {
        assert_eq!(eval(engine, &format!("return {expression}")), reply, "{expression}");
    }
}

#[test]
fn an_error_names_its_line_and_its_origin() {
    let engine = &mut engine();
    for (body, message, from_call) in
        [("#!lua\nredis.call('RAW', '-A b\\r\\n')", "A b", true), ("\nerror('x')", "ERR user_script:2: x", false)]
    {
        let sha = text(engine.program(Source::Body, body.as_bytes()).unwrap().name());
        let mut run = start(engine, Source::Sha, &sha, &[]).unwrap();
        assert_eq!(finish(&mut run), format!("-{message} script: {sha}, on @user_script:2."));
        assert_eq!(run.failed_in_call(), from_call);
    }
}

#[test]
fn interleaved_runs_keep_their_own_state() {
    let engine = &mut engine();
    let body = "local seen = {}
        local function look()
            collectgarbage()
            table.insert(seen, redis.call('ECHO', KEYS[1]) .. ARGV[1] .. math.random(9))
        end
        math.randomseed(ARGV[1]) redis.setresp(ARGV[1])
        assert(pcall(look)) table.sort({1, 2}, look) coroutine.wrap(look)() string.gsub('a', '.', look) load(look)
        return {table.concat(seen), setmetatable({}, {__index = look}).x == nil}";
    let inputs = [["a", "2"], ["b", "3"]];
    let alone = inputs.map(|input| finish(&mut start(engine, Source::Body, body, &input).unwrap()));
    assert!(alone[0].starts_with("*2 $15 a2") && alone[1].ends_with("#t"), "{alone:?}");
    let mut runs = inputs.map(|input| start(engine, Source::Body, body, &input).unwrap());
    while runs.each_mut().map(step) != [Event::Done; 2] {
        command(engine, &["SCRIPT", "FLUSH"]).unwrap();
        engine.maintain();
    }
    assert_eq!(runs.each_mut().map(finish), alone);
}

#[test]
fn a_dropped_run_stops_and_leaks_no_memory() {
    let engine = &mut engine();
    let source = "local count, thread = 0
        local function work() local s = ('x'):rep(9999) pcall(redis.call, 'ECHO', s) count = count + 1 end
        redis.register_function('f', function() thread = coroutine.create(work) coroutine.resume(thread) count = 9 end)
        redis.register_function('g', function() collectgarbage() return {count, coroutine.resume(thread)} end)";
    load(engine, "a", source).unwrap();
    for _ in 0..500 {
        assert_eq!(start(engine, Source::Function, "f", &[]).unwrap().resume(), Event::Call);
    }
    assert_eq!(invoke(engine, Source::Function, "g"), "*3 :0 _ $30 cannot resume normal coroutine");
    assert!(engine.memory_bytes() < 100 << 10);
}

#[test]
fn runs_are_limited_and_outlive_their_engine() {
    let mut engine = engine();
    let mut runs: Vec<_> =
        (0..=MAX_RUNS).map_while(|_| start(&mut engine, Source::Body, "return 1", &[]).ok()).collect();
    assert_eq!(runs.len(), MAX_RUNS);
    runs.truncate(1);
    (0..200).for_each(|_| engine.maintain());
    assert!(engine.memory_bytes() < 1 << 20);
    drop(engine);
    assert_eq!(finish(&mut runs[0]), ":1");
}
