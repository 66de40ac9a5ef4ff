//! Tests the sandbox with the hostile scripts listed in `README.md`.

use super::*;

const MEMORY_LIMIT_ERROR: &str = "exceeded the memory limit";

fn small_engine() -> Engine {
    let mut engine = engine();
    engine.set_memory_limit(1 << 20);
    engine
}

#[test]
fn cve_2014_5461_many_parameters_of_a_vararg_function() {
    let body =
        "return coroutine.wrap(loadstring('local function f(' .. ('a,'):rep(190) .. '...) return 1 end return f()'))()";
    assert_eq!(eval(&mut engine(), body), ":1");
}

#[test]
fn cve_2015_4335_bytecode_is_not_loaded() {
    for body in [
        "\x1bLuaQ",
        "assert(loadstring(string.dump(function() end)))",
        "assert(load(string.dump(function() end):gmatch('.')))",
    ] {
        assert_fails(&mut engine(), body, "unexpected symbol near 'char(27)'");
    }
}

#[test]
fn cve_2021_32626_deep_replies_do_not_overflow_a_stack() {
    let engine = &mut engine();
    for body in [
        "local t = {} t[1] = t return t",
        "local t = {} t.map = {t} return t",
        "local t = {} t.set = {[t] = 1} return t",
    ] {
        assert!(eval(engine, body).ends_with("-ERR reached lua stack limit"));
    }
    assert_fails(engine, r"redis.call('RAW', ('*1\r\n'):rep(9000))", "nested too deeply");
}

#[test]
fn cve_2022_0543_cve_2024_46981_cve_2025_46818_dangerous_globals_are_absent() {
    for name in "package require module io debug dofile loadfile print newproxy getfenv setfenv".split(' ') {
        assert_fails(&mut engine(), &format!("return loadstring('return {name}')()"), "nonexistent global variable");
    }
}

#[test]
fn cve_2022_24735_nothing_shared_can_be_changed() {
    let check = "local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function assign(t, k, v) t[k] = v end
        local function visit(t)
            if seen[t] then return end
            seen[t] = true
            if getmetatable(t) then visit(getmetatable(t)) end
            if type(t) ~= 'table' then return end
            count = count + 1
            for _, try in ipairs{{assign, t, next(t), 1}, {assign, t, 1, 1}, {rawset, t, 1, 1}, {setmetatable, t, {}},
                                 {table.insert, t, 1}, {loadstring('x = 1')}} do
                assert(select(2, pcall(unpack(try))):find('Attempt to modify a readonly table'))
            end
            visit((select(2, pairs(t))))
            for k, v in pairs(t) do visit(v) visit(rawget(t, k)) end
        end
        visit(_G) return count";
    let engine = &mut engine();
    assert_eq!(eval(engine, check), ":13");
    load(engine, "a", &format!("redis.register_function('f', function(KEYS, ARGV) {check} end)")).unwrap();
    assert_eq!(invoke(engine, Source::Function, "f"), ":13");
}

#[test]
fn cve_2022_24736_odd_errors_run_no_metamethods() {
    for value in ["{}", "_G", "{err = {}}", "setmetatable({}, {__index = error, __newindex = error})"] {
        assert_fails(&mut engine(), &format!("error({value})"), "ERR unknown error");
    }
}

#[test]
fn cve_2025_46817_unpack_does_not_overflow() {
    let engine = &mut engine();
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2, 2^31 - 1"] {
        assert_fails(engine, &format!("unpack({{1}}, {range})"), "too many results to unpack");
    }
    assert_eq!(eval(engine, "return select('#', unpack({1}, -2^31, -2^31), unpack({1}, 2^31 - 1, 2^31 - 1))"), ":2");
}

#[test]
fn cve_2025_46819_a_long_delimiter_does_not_reach_the_lexer() {
    let mut body = vec![b'='; crate::script::lua::MAX_SOURCE_BYTES + 1];
    body[0] = b'[';
    assert!(engine().program(Source::Body, &body).is_err_and(|error| error.to_string().ends_with("too long")));
}

#[test]
fn cve_2025_49844_the_name_of_a_chunk_survives_collections() {
    let body = "local pieces, kept = ('error(1)'):gmatch('.'), {}
        local f = load(function()
            collectgarbage()
            for i = 1, 200 do kept[#kept + 1] = tostring(1000000 + #kept) end
            return pieces()
        end)
        return (select(2, pcall(f)))";
    assert_eq!(eval(&mut engine(), body), "$11 (load):1: 1");
}

#[test]
fn recursion_ends_with_an_error() {
    let engine = &mut engine();
    for (body, error) in [
        ("local function f() f() end f()", "stack overflow"),
        ("local function f() string.gsub('a', '.', f) end f()", "C stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "C stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        ("error(select(2, xpcall(error, error)))", "error in error handling"),
        ("assert(loadstring(('('):rep(1000)))", "too many syntax levels"),
        ("string.find(('a'):rep(300000), ('a?'):rep(300000))", "pattern too complex"),
    ] {
        assert_fails(engine, body, error);
    }
}

#[test]
fn an_endless_script_yields_and_can_be_killed() {
    let sparse: String = (0..30).map(|bit| format!("[{}] = 1,", 1 << bit)).collect();
    let engine = &mut engine();
    for body in [
        "local function f() while true do end end while true do xpcall(f, f) end",
        "xpcall(error, function() while true do end end)",
        "local function f(n) for i = 1, n do coroutine.wrap(f)(n - 1) end end f(50)",
        "string.find(('a'):rep(99), ('a*'):rep(30) .. 'b')",
        "string.gsub(('('):rep(500000), '%b()', '')",
        "while true do string.rep('', 2^31 - 1) end",
        "table.insert({}, -2^31, 1)",
        "load(math.random)",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        &format!("table.remove({{{sparse}}}, 1)"),
        &format!("table.foreachi({{{sparse}}}, redis.debug)"),
        &format!("table.sort({{{sparse}}}, redis.debug)"),
    ] {
        let mut run = start(engine, Source::Body, body, &[]).unwrap();
        (0..3).for_each(|_| assert_eq!(run.resume(), Event::Tick, "{body}"));
        run.kill();
        assert_eq!(run.resume(), Event::Done);
        let reply = finish(&mut run);
        assert!(
            reply.starts_with("-ERR Script killed by user with SCRIPT KILL...") && reply.ends_with("@user_script:1."),
            "{reply}"
        );
    }
}

#[test]
fn memory_and_replies_are_bounded() {
    let engine = &mut small_engine();
    for (body, error) in [
        ("local t while true do pcall(function() t = {t} end) end", MEMORY_LIMIT_ERROR),
        ("coroutine.wrap(function() while true do KEYS[1] = {KEYS[1]} end end)()", MEMORY_LIMIT_ERROR),
        ("local s = 'x' while true do s = s .. s end", MEMORY_LIMIT_ERROR),
        ("string.rep('abc', 2^31 - 1)", MEMORY_LIMIT_ERROR),
        ("local s = ('x'):rep(9999) s:gsub('.', {x = s})", MEMORY_LIMIT_ERROR),
        ("cjson.decode('[' .. ('[[[[]]]],'):rep(40000) .. '1]')", MEMORY_LIMIT_ERROR),
        ("redis.call('DRAW', 2^50)", MEMORY_LIMIT_ERROR),
        ("local s = ('x'):rep(400000) redis.call('ECHO', s, s, s)", "exceed the memory limit"),
        ("string.format('%999999999s', '')", "invalid format"),
        ("local t = {} for i = 1, 60 do t = {t, t} end return t", "too large"),
        ("error(('x'):rep(300000), 0)", "too large"),
    ] {
        assert_fails(engine, body, error);
        assert!(engine.memory_bytes() < 5 << 18, "{body}");
    }
}

#[test]
fn garbage_alone_does_not_exceed_the_memory_limit() {
    let engine = &mut small_engine();
    let body = "collectgarbage('stop') local s = ('x'):rep(250000)
        for i = 1, 30 do local copy = s .. i end
        coroutine.wrap(function() for i = 1, 10 do s:upper() s:reverse() s:sub(i) end end)()
        for i = 1, 30000 do local t = {i} end return 1";
    assert_eq!(eval(engine, body), ":1");
}

/// An `xpcall` handler runs on top of the stack frames that raised the error, and is called again for errors that the
/// handler raises.
#[test]
fn error_handlers_on_top_of_deep_recursions_do_not_overflow_the_native_stack() {
    for deep in [
        "string.find('', ('a*'):rep(2000))",
        "string.gsub('', ('a-'):rep(990) .. '%', '')",
        r"redis.call('RAW', ('*1\r\n'):rep(9000))",
    ] {
        let body = format!("local function f() {deep} end error(select(2, xpcall(f, f)))");
        assert_fails(&mut engine(), &body, "error in error handling");
    }
}

/// A run that ended inside the parser would leave the collector stopped and leak the parser's buffer.
#[test]
fn no_error_handler_runs_inside_of_the_parser() {
    let body = "local source = ('do local ' .. ('a,'):rep(99) .. 'a end '):rep(330)
        return {xpcall(function() return select(2, loadstring(source)) end, function() return 'handled' end)}";
    assert_eq!(eval(&mut engine(), body), "*2 :1 $24 too many local variables");
}

/// Lua grows a table's array part before its hash part. If the second allocation fails, key 1 is in both parts, and a
/// traversal with `next` never ends.
#[test]
fn an_endless_traversal_of_a_table_that_failed_to_grow_still_yields() {
    for (base, convert) in [("1e6", "cjson.encode"), ("1e6", "cmsgpack.pack"), ("0.5", "cmsgpack.pack")] {
        let source = format!(
            "local t = {{}}
            for i = 1, 2^13 - 1 do t[{base} + i] = 1 end
            t[1] = 1
            redis.register_function('grow', function() redis.call('ECHO', 'grow') t[{base}] = 1 end)
            redis.register_function('convert', function() {convert}(t) end)"
        );
        let engine = &mut engine();
        load(engine, "a", &source).unwrap();
        let mut run = start(engine, Source::Function, "grow", &[]).unwrap();
        assert_eq!(step(&mut run), Event::Call);
        engine.set_memory_limit(0);
        assert!(finish(&mut run).contains(MEMORY_LIMIT_ERROR));
        engine.set_memory_limit(1 << 20);
        let mut run = start(engine, Source::Function, "convert", &[]).unwrap();
        (0..3).for_each(|_| assert_eq!(run.resume(), Event::Tick, "{convert}"));
    }
}

#[test]
fn xpcall_has_room_for_its_status_after_many_results() {
    let body = "local all = {xpcall(function() return ('a'):rep(99):byte(1, -1) end, error, 'ignored')}
        return {#all, all[1], all[100], xpcall(error, type)}";
    assert_eq!(eval(&mut engine(), body), "*5 :100 :1 :97 _ $3 nil");
}

#[test]
fn a_library_that_keeps_all_memory_is_reloaded() {
    let engine = &mut small_engine();
    let source = "local a, b, count = {}, {}, 0
        redis.register_function('count', function() count = count + 1 return count end)
        redis.register_function('fill', function() for i = 1, 1e9 do a[i], b[i] = i, i end end)";
    load(engine, "a", source).unwrap();
    assert_eq!(invoke(engine, Source::Function, "count"), ":1");
    assert_fails(engine, "local t while true do t = {t} end", MEMORY_LIMIT_ERROR);
    assert_eq!(invoke(engine, Source::Function, "count"), ":2");
    assert!(invoke(engine, Source::Function, "fill").contains(MEMORY_LIMIT_ERROR));
    assert_eq!(eval(engine, "return 1"), ":1");
    assert_eq!(invoke(engine, Source::Function, "count"), ":1");
}
