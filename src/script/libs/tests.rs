//! Tests `cjson`, `cmsgpack`, `struct` and `bit` in a plain Lua interpreter.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{CStr, c_void};
use std::{ptr, thread};

use mlua_sys::*;

use super::{bit, cjson, cmsgpack, structs};

const MEMORY_LIMIT_BYTES: usize = 8 << 20;
/// The native stack size for these tests. It is so small that a conversion that recursed on nested input would overflow
/// it.
const NATIVE_STACK_BYTES: usize = 128 << 10;

const PRELUDE: &str = "
    local function same(got, expected) if got ~= expected then error(tostring(got) .. ' is not ' .. expected, 2) end end
    local function fails(expected, ...)
        local ok, message = pcall(...)
        if ok or not message:find(expected, 1, true) then error(tostring(message) .. ' lacks ' .. expected, 2) end
    end";

unsafe extern "C" fn allocate(used: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    // SAFETY: `used` is the counter in `run`, and Lua passes only blocks that this function allocated.
    unsafe {
        let used = &*used.cast::<Cell<usize>>();
        let total = (used.get() - old).saturating_add(new);
        if total > MEMORY_LIMIT_BYTES {
            return ptr::null_mut();
        }
        used.set(total);
        let layout = |bytes| Layout::from_size_align(bytes, align_of::<f64>()).unwrap();
        match (old, new) {
            (0, 0) => ptr::null_mut(),
            (0, _) => alloc::alloc(layout(new)).cast(),
            (_, 0) => {
                alloc::dealloc(block.cast(), layout(old));
                ptr::null_mut()
            }
            _ => alloc::realloc(block.cast(), layout(old), new).cast(),
        }
    }
}

/// Runs a script in a new interpreter, and panics if it fails.
fn run(script: &str) {
    let script = format!("{} {script}", PRELUDE.replace('\n', " "));
    let libraries: [(_, lua_CFunction); 4] =
        [(c"bit", bit::open), (c"cjson", cjson::open), (c"cmsgpack", cmsgpack::open), (c"struct", structs::open)];
    // SAFETY: the counter outlives the interpreter, and all that can fail runs in a protected call.
    let interpret = move || unsafe {
        let used = Cell::new(0usize);
        let state = lua_newstate(allocate, used.as_ptr().cast());
        luaL_openlibs(state);
        for (name, open) in libraries {
            lua_pushcfunction(state, open);
            lua_call(state, 0, 1);
            lua_setglobal(state, name.as_ptr());
        }
        let passed = luaL_loadbuffer(state, script.as_ptr().cast(), script.len(), c"=test".as_ptr()) == 0
            && lua_pcall(state, 0, 0, 0) == 0;
        assert!(passed, "{:?}", CStr::from_ptr(lua_tostring(state, -1)));
        lua_close(state);
        assert_eq!(used.get(), 0);
    };
    thread::Builder::new().stack_size(NATIVE_STACK_BYTES).spawn(interpret).unwrap().join().unwrap();
}

#[test]
fn json_is_read_and_written_as_in_redis() {
    run(r#"same(cjson.encode(cjson.decode(' [0x10, -0, 1e100, null, [], {"a": "/\\ud83d\\ude00\\u0001"}]')),
            '[16,-0,1e+100,null,{},{"a":"\\/😀\\u0001"}]')
        same(cjson.encode({[3] = true}), '[null,null,true]')
        fails('excessively sparse array', cjson.encode, {[11] = 1})
        fails('must not be NaN or Inf', cjson.encode, 0 / 0)
        fails('Expected value but found T_ARR_END at character 4', cjson.decode, '[1,]')
        local own = cjson.new()
        own.encode_sparse_array(true)
        same(own.encode({[11] = 1}), '{"11":1}')
        assert(not cjson.encode_sparse_array())"#);
}

#[test]
fn json_numbers_agree_with_libc() {
    run("for precision = 1, 14 do
            cjson.encode_number_precision(precision)
            for exponent = -7, 16 do for n = 1, 20 do
                for _, factor in ipairs{n / 7, -n / 8, 1 - 10 ^ -n / 2} do
                    local number = factor * 10 ^ exponent
                    local text = ('%.' .. precision .. 'g'):format(number)
                    same(cjson.encode(number), text)
                    same(cjson.decode(text), tonumber(text))
                end
            end end
        end");
}

#[test]
fn a_decoded_object_has_the_order_of_a_table_filled_key_by_key() {
    run(r#"for round = 1, 1000 do
            local grown, members = {}, {}
            for member = 1, round % 40 do
                local key = ('k'):rep(round % 7 * member % 90) .. (round * member ^ 2) % 1009 % (round + 1)
                grown[key], members[member] = member, '"' .. key .. '":' .. member
            end
            same(cjson.encode(cjson.decode('{' .. table.concat(members, ',') .. '}')), cjson.encode(grown))
        end"#);
}

#[test]
fn binary_formats_are_read_and_written_as_in_redis() {
    run(r"local packed = cmsgpack.pack(-129, {256, 'a'}, {a = 0.5})
        same(packed, '\209\255\127\146\205\1\0\161a\129\161a\202\63\0\0\0')
        same(cmsgpack.pack(cmsgpack.unpack(packed)), packed)
        same(table.concat({cmsgpack.unpack_one(packed)}, ' '), '3 -129')
        same(cmsgpack.unpack_limit(packed, 2, 3), -1)
        same(struct.pack('>!4bi<Hc0s', -1, 2, 1, 'x', 'y'), '\255\0\0\0\0\0\0\2\1\0xy\0')
        same(table.concat({struct.unpack('bBc0s', '\255\1xy\0')}, ' '), '-1 x y 6')");
}

#[test]
fn nesting_is_limited_whatever_the_settings() {
    run(r#"local cycle = {}
        cycle[1] = cycle
        same(cmsgpack.pack(cycle), ('\145'):rep(16) .. '\192')
        fails('excessive nesting (1001)', cjson.encode, cycle)
        fails('nested data structures (1001) at character 1001', cjson.decode, ('['):rep(1001))
        local deep = ('[' .. ('1,'):rep(20)):rep(1000) .. '1' .. (']'):rep(1000)
        same(cjson.encode(cjson.decode(deep)), deep)
        cjson.encode_max_depth(2 ^ 31 - 1)
        cjson.decode_max_depth(2 ^ 31 - 1)
        fails('excessive nesting', cjson.encode, cycle)
        for _, level in ipairs{'[', '[1,', '{"a":', '{"a":1,"b":'} do
            fails('too many nested', cjson.decode, level:rep(20000))
        end
        fails('stack overflow', cmsgpack.unpack, ('\145'):rep(20000))
        fails('stack overflow', cmsgpack.unpack, ('\129'):rep(20000))"#);
}

/// Regression test for CVE-2018-11218.
#[test]
fn many_values_do_not_overrun_the_lua_stack() {
    run(r"local function values(count) return cmsgpack.unpack(('\1'):rep(count)) end
        same(#cmsgpack.pack(values(4000)), 4000)
        fails('Too many arguments for MessagePack pack.', cmsgpack.pack, values(4001))
        fails('too many return values at once', values, 8000)
        fails('too many results', struct.unpack, ('b'):rep(8000), ('x'):rep(8000))");
}

/// Regression test for CVE-2018-11219 and CVE-2020-14147.
#[test]
fn struct_sizes_and_offsets_do_not_overflow() {
    run(r"fails('data string too short', struct.unpack, 'bc0', '\255')
        fails('offset must be 1 or greater', struct.unpack, 'f', 'xxxx', 0)
        for _, position in ipairs{-3, 6, 2 ^ 32 + 1, 2 ^ 63, 0 / 0} do
            fails('data string too short', struct.unpack, 's', 'xxxx', position)
        end
        fails('needs a previous size', struct.unpack, 'c0', '1', 1)
        fails('integral size overflow', struct.pack, '>I2147483648', 10)
        fails('integral size 33 is larger than limit of 32', struct.pack, 'i33', 10)");
}

/// Regression test for CVE-2022-24834, an integer overflow in buffer sizes.
#[test]
fn oversized_output_fails_at_the_memory_limit() {
    run(r"local shared = ('x'):rep(1000)
        for _ = 1, 15 do shared = {shared, shared, shared, shared, shared, shared} end
        cjson.encode_sparse_array(false, 0)
        local calls = {
            {cjson.encode, shared}, {cmsgpack.pack, shared}, {cjson.encode, {[2 ^ 31 - 1] = 1}},
            {cjson.encode, ('\0'):rep(1.2e6)}, {cmsgpack.unpack, '\221\255\255\255\255' .. ('\144'):rep(2e5)},
        }
        for _, call in ipairs(calls) do
            local ok, message = pcall(unpack(call))
            collectgarbage()
            same(ok or message, 'not enough memory')
        end
        for _, marker in ipairs{'\219', '\221', '\223'} do
            fails('Missing bytes in input.', cmsgpack.unpack, marker .. '\255\255\255\255')
        end");
}

/// Regression test for CVE-2024-31449.
#[test]
fn to_hex_accepts_the_most_negative_width() {
    run("same(bit.tohex(65535, -2147483648), '0000FFFF')");
}

#[test]
fn a_hook_can_abort_a_long_conversion_or_reenter_the_library() {
    run(r#"local long = '[' .. ('"a\\n",'):rep(20000) .. '1]'
        local value, calls = cjson.decode(long), 0
        debug.sethook(function()
            calls = calls + 1
            cjson.decode(cjson.encode({('\n'):rep(5000)}))
            collectgarbage()
        end, '', 1000)
        same(cjson.encode(cjson.decode(long)), long)
        assert(calls > 5)
        for convert, input in pairs{[cjson.encode] = value, [cmsgpack.pack] = value, [cjson.decode] = long} do
            debug.sethook(function() error('killed') end, '', 1000)
            fails('killed', convert, input)
        end"#);
}

/// Looks for crashes and leaks. The differential test compares the results of the same script with Redis's.
#[test]
fn random_input_is_converted_or_refused() {
    const ROUNDS_PER_SEED: u64 = 50;
    let variable = |name, default| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let (first, rounds): (u64, u64) = (variable("BASALT_TEST_SEED", 1), variable("BASALT_FUZZ_ITERATIONS", 500));
    for seed in (first % (1 << 31)..).take(rounds.div_ceil(ROUNDS_PER_SEED) as usize) {
        println!("seed {seed}");
        run(&format!("local ARGV = {{{seed}, {ROUNDS_PER_SEED}}} {}", include_str!("fuzz.lua")));
    }
}
