//! The languages inside arguments: JSONPath, glob patterns, Lua, and the formats of Lua's libraries.

use std::cell::RefCell;
use std::sync::Arc;

use super::commands::sample;
use super::input::{MAX_STEPS, command, join, parts, tagged};
use super::store::{MAX_BYTES, Store};
use super::{Entry, Seeds};
use crate::rdb;
use crate::resp::{Mark, Out, OwnedArgs, Proto, Writer};
use crate::script::{Engine, Event, Program, Source};
use crate::types::glob::{self, Case};

/// A choice of the command that writes, a part with a path, and one with a document or the name of a sample.
pub(super) const JSON_PATH: Entry = Entry { name: "path", run: run_path, seeds: paths };
/// The arguments of `libraries.lua`, as parts.
pub(super) const LUA_LIBRARIES: Entry = Entry { name: "library", run: run_library, seeds: library_calls };
/// A script, a library with the function `f`, or a payload of FUNCTION RESTORE without its trailer.
pub(super) const SCRIPT: Entry = Entry { name: "script", run: run_script, seeds: scripts };
/// A pattern and a text, as parts.
pub(super) const GLOB: Entry =
    Entry { name: "glob", run: run_glob, seeds: || vec![join(["a\\*?[b-d\\]][^x]*e*", "a*1cyzzef"])] };

/// Each command, with its arguments after the path.
const JSON_WRITES: [(&str, &[&str]); 10] = [
    ("json.set", &["[1]"]),
    ("json.del", &[]),
    ("json.merge", &[r#"{"a":null,"c":1}"#]),
    ("json.nummultby", &["2"]),
    ("json.arrinsert", &["0", "{}"]),
    ("json.arrpop", &[]),
    ("json.arrtrim", &["1", "2"]),
    ("json.strappend", &[r#""x""#]),
    ("json.toggle", &[]),
    ("json.clear", &[]),
];

fn run_path(input: &[u8]) -> Option<()> {
    let (&choice, input) = input.split_first()?;
    let mut parts = parts(input);
    let (path, document) = (parts.next()?, parts.next().unwrap_or(b"json"));
    let mut store = Store::new(choice);
    match sample(document, 0) {
        Some(value) => store.put(b"k", value),
        None => _ = store.run(&OwnedArgs::from_iter([&b"json.set"[..], b"k", b"$", document]).args())?,
    }
    let [read, _] =
        [("json.get", &[][..]), JSON_WRITES[usize::from(choice) % JSON_WRITES.len()]].map(|(name, rest)| {
            let words = [name.as_bytes(), b"k", path].into_iter().chain(rest.iter().map(|word| word.as_bytes()));
            store.run(&words.collect::<OwnedArgs>().args())
        });
    store.check_values();
    read.map(drop)
}

fn paths() -> Seeds {
    let document = r#"{"a":[1,-2.5e3,"\u00e9\n",{"a":[[]]}],"b":false,"n":18446744073709551615}"#;
    let paths = [
        "$..*",
        ".a[0]",
        "a[-1]",
        "$..a",
        "$.a[-9,1,7]",
        "$.a[1:-1:2]",
        r#"$['a',"b\"\\"][*]"#,
        "$.*[?(@>1&&@!=3||@<=$.n)]",
        r#"$.a[?(@=~"^x")]"#,
        r#"$[?((@.a[*]=="x")||@.b==true||@==null||@>=-1.5)].a"#,
        "$..[?(@.a)]",
    ];
    let inputs = paths.into_iter().flat_map(|path| [path.into(), join([path, document]), join([path, "bigjson"])]);
    inputs.zip(0..).map(|(input, choice)| tagged(choice, input)).collect()
}

fn new_engine() -> Engine {
    let mut engine = Engine::new(Arc::default());
    engine.set_memory_limit(2 << 20);
    engine
}

/// Runs a program, and returns its reply unless it is an error or takes too long.
fn execute(engine: &mut Engine, program: &Program, args: &OwnedArgs) -> Option<Vec<u8>> {
    let mut run = engine.start(program, &args.args(), 0, Proto::Resp3, MAX_BYTES as usize).ok()?;
    for _ in 0..MAX_STEPS {
        match run.resume() {
            Event::Call | Event::Check => {
                let call = run.call();
                let reply = match call.args.len() {
                    1 => "-ERR ",
                    2 => ":1 ",
                    _ => "*8 +OK $1 a %1 ,1.5 #t ~1 :2 _ (12 =5 txt:a $-1 ",
                };
                Writer::new(call.reply, call.proto).raw(reply.replace(' ', "\r\n").as_bytes());
            }
            Event::Tick => {}
            Event::Done => {
                run.reply().debug_assert_values(Mark::default(), 1..=1);
                return Some(run.reply().buf.clone()).filter(|reply| !reply.starts_with(b"-"));
            }
        }
    }
    run.kill();
    None
}

fn run_library(input: &[u8]) -> Option<()> {
    thread_local! {
        /// A new interpreter would take a hundred times as long as the call.
        static ENGINE: RefCell<Engine> = RefCell::new(new_engine());
    }
    let mut args = command("eval script 0");
    parts(input).for_each(|part| args.push(part));
    let reply = ENGINE.with_borrow_mut(|engine| {
        engine.maintain();
        let program = engine.program(Source::Body, include_bytes!("libraries.lua")).ok()?;
        execute(engine, &program, &args)
    })?;
    assert!(!reply.ends_with(b"changed\r\n"), "a value does not survive its encoding");
    reply.ends_with(b"accepted\r\n").then_some(())
}

fn library_calls() -> Seeds {
    let calls = [
        r#"j|{"a":[1,-2.5e3,true,false,null,{}],"b":"x\n\"\/"}"#,
        r#"j|"\u00e9\ud83d\ude00""#,
        "j| 0x1f",
        "s|>bBhH<lLi3I8|0123456789012345678901234567890123456789|1",
        "s|!4 x f d T c2|0123456789012345678901234567890123456789|2",
        "s|sBc0|text\0\x02ab|1",
        "b|tohex|255|-4",
        "b|rol|1|33",
        "b|arshift|-8|1",
        "b|bxor|1|2|3",
        "t|find|one (two) 3|^(%a+)%s*%b()().-[^%d_a-f]?%f[%w]3$|1",
        "t|find|a.b|.|-2|1",
        "t|match|abab|(a(b))%1|1",
        "t|gmatch|a=1, b=2|(%w+)=(%w*)",
        "t|gsub|hello world|(o)%s?|%1%0%%|2",
        "t|format|%5d %-8.3f %q %s %x %c|1|2.5|a\n|b|255|65",
        "t|rep|ab|3",
        "t|sub|text|-3|9",
        "t|byte|text|1|-1",
    ];
    let packed: [&[u8]; 5] = [
        b"\x82\xa1a\x94\x01\xff\xc2\xc3\x02\xc0",
        b"\x94\xcc\x80\xcd\x01\0\xce\0\x01\0\0\xcf\0\0\0\x01\0\0\0\0",
        b"\x94\xd0\x80\xd1\x80\0\xd2\x80\0\0\0\xd3\xff\0\0\0\0\0\0\0",
        b"\xdc\0\x02\xca\x3f\xc0\0\0\xcb\x3f\xb9\x99\x99\x99\x99\x99\x9a",
        b"\xdd\0\0\0\x01\xde\0\x01\xd9\x01a\xdf\0\0\0\x01\xda\0\x01b\xdb\0\0\0\x01c",
    ];
    let packed = packed.map(|bytes| join([b"m", bytes, b"1", b"2"]));
    calls.into_iter().map(|call| join(call.split('|'))).chain(packed).collect()
}

fn run_script(input: &[u8]) -> Option<()> {
    let mut engine = new_engine();
    let mut load = |name: &str, bytes: &[u8]| {
        let args = OwnedArgs::from_iter([b"function", name.as_bytes(), bytes]);
        engine.function_command(&args.args(), &mut Writer::new(&mut Out::default(), Proto::Resp3)).ok()?;
        engine.program(Source::Function, b"f").ok()
    };
    let program = if input.starts_with(&[rdb::FUNCTION]) {
        let mut payload = input.to_vec();
        rdb::seal(&mut payload, rdb::WRITE_VERSION);
        load("restore", &payload)?
    } else if input.starts_with(b"#!lua n") {
        load("load", input)?
    } else {
        engine.program(Source::Body, input).ok()?
    };
    execute(&mut engine, &program, &command("eval script 0 a 1")).map(drop)
}

fn scripts() -> Seeds {
    let library = "#!lua name=l\nredis.register_function{function_name='f',callback=function(k,a) return a end,\
                   flags={'no-writes'},description='d'}";
    let scripts = [
        library,
        "#!lua flags=no-writes,allow-oom\nreturn [==[a]]]==] .. ARGV[1] --[[c]]",
        "redis.setresp(3) return {redis.call('a',1,2.5), redis.pcall('b'), redis.sha1hex('')}",
        "return {{ok='a'},{double=1.5},{map={a=1}},{set={a=true}},{big_number='1'},redis.error_reply('E x')}",
        "return {verbatim_string={format='txt',string='a'}}",
        "local t={3,1,2} table.sort(t) table.insert(t,2,5) table.remove(t,1) return {table.concat(t,',',1,3),unpack(t,1,2)}",
        "return coroutine.wrap(function(...) coroutine.yield(select(2,...)) end)(1,tonumber('z',36))",
        "return {xpcall(function() error({1},2) end,tostring),math.random(1,9),('ab'):gsub('.',{a=1})}",
        "cjson.encode_sparse_array(true,2,3) cjson.encode_number_precision(5) return cjson.encode({[9]=0.1,{1}})",
        "local t=setmetatable({},{__index=rawget}) t[1]=t collectgarbage() return cmsgpack.pack(t,2^53)",
    ];
    let payload = tagged(rdb::FUNCTION, super::foreign_values::string(library.as_bytes()));
    scripts.into_iter().map(Vec::from).chain([payload]).collect()
}

fn run_glob(input: &[u8]) -> Option<()> {
    let mut parts = parts(input);
    let (pattern, text) = (parts.next()?, parts.next()?);
    glob::matches(pattern, text, Case::Insensitive);
    glob::matches(pattern, text, Case::Sensitive).then(|| assert!(text.starts_with(glob::literal_prefix(pattern))))
}
