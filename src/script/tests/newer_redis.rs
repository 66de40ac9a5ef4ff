//! Behaviour that differs from Redis 7.0, or that the differential tests do not generate. The replies are those of
//! Redis 8.8.

use super::*;

#[track_caller]
fn assert_texts(cases: &[(&str, &str)]) {
    let engine = &mut engine();
    for (body, expected) in cases {
        assert_eq!(eval(engine, body), format!("${} {expected}", expected.len()), "{body}");
    }
}

#[test]
fn numbers_reach_commands_in_their_shortest_form() {
    for (number, text) in [
        ("19.99", "19.99"),
        ("0.1 + 0.2", "0.30000000000000004"),
        ("math.ceil(-0.5)", "0"),
        ("1e17", "100000000000000000"),
        ("-2^62", "-4611686018427387904"),
        ("2^63", "9223372036854776000"),
        ("1e300", "1e+300"),
        ("1e-5", "0.00001"),
        ("1.5e-7", "1.5e-7"),
        ("-1/0", "-inf"),
        ("tonumber('nan')", "nan"),
        ("tonumber('-nan')", "-nan"),
    ] {
        assert_texts(&[(&format!("return redis.call('ECHO', {number})"), text)]);
    }
}

#[test]
fn long_strings_and_comments_may_contain_opening_brackets() {
    assert_texts(&[
        ("return [[a[[b]]", "a[[b"),
        ("return [[[[]]", "[["),
        ("return [[[[ ]=] ]==]] .. [=[[[]]]=]", "[[ ]=] ]==[[]]"),
        ("--[[ a [[ ' ]] return 'x[[y[[z]]'", "x[[y[[z]]"),
        ("-- it's [[\nreturn \"\\\"[[\" .. [[a[[b]] -- [[", "\"[[a[[b"),
        ("return loadstring('return [[a[[b]]')()", "a[[b"),
    ]);
    let engine = &mut engine();
    assert_fails(engine, "return [[a[[b", "unfinished long string");
    assert_fails(engine, "local s = [[\n[[\n]] return '\\", "user_script:3: unfinished string");
}

#[test]
fn decoded_arrays_can_stay_arrays() {
    assert_texts(&[
        ("return cjson.encode(cjson.decode('[[]]'))", "[{}]"),
        ("return tostring(cjson.decode_array_with_array_mt(true))", "true"),
        ("return cjson.encode(cjson.decode('[[],{},[1,[]]]'))", "[[],{},[1,[]]]"),
        (
            "local t = cjson.decode('[' .. ('1,'):rep(99) .. '1]') for i = 1, 100 do t[i] = nil end return cjson.encode(t)",
            "[]",
        ),
        ("local t = cjson.decode('[1,2]') t.x = 1 return cjson.encode(t)", "[1,2]"),
        ("return cjson.encode(setmetatable(cjson.decode('[]'), nil))", "{}"),
        ("return cjson.encode(setmetatable({}, {__is_cjson_array = true}))", "[]"),
        ("return cjson.encode(setmetatable({}, {__is_cjson_array = false}))", "{}"),
        ("return cjson.encode(cjson.new().decode('[]'))", "{}"),
    ]);
}

#[test]
fn keys_as_long_as_a_uuid_are_listed_in_the_order_of_redis() {
    let body = "local t, order = {}, ''
        for i, id in ipairs{'1:000', '1:001', '1:abc', '9:abd'} do
            t[id:gsub(':', '23e4567-e89b-12d3-a456-426614174')] = i
        end
        for _, i in pairs(t) do order = order .. i end
        return order";
    assert_texts(&[(body, "4321")]);
}
