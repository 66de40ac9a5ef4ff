//! Tests the script engine with mock commands: `ECHO x` replies `x`, `RAW x` replies with the RESP in `x`, and `DRAW n`
//! generates an array.

mod commands;
mod newer_redis;
mod runs;
mod sandbox;
mod scale;

use std::sync::Arc;

use super::{Engine, Event, Run, Source};
use crate::commands::Error;
use crate::resp::{Out, OwnedArgs, Pool, Proto, RandomDraws, Writer};
use crate::types::numbers::parse_u64;
use crate::types::rng::Rng;

const MAX_REPLY_BYTES: usize = 256 << 10;

fn engine() -> Engine {
    Engine::new(Arc::default())
}

/// Starts a run. The first element of `rest` is a key.
fn start(engine: &mut Engine, source: Source, text: &str, rest: &[&str]) -> Result<Run, Error> {
    let args: OwnedArgs = ["EVAL", text, "1"].iter().chain(rest).collect();
    let program = engine.program(source, text.as_bytes())?;
    engine.start(&program, &args.args(), rest.len().min(1), Proto::Resp3, MAX_REPLY_BYTES)
}

fn step(run: &mut Run) -> Event {
    let event = run.resume();
    if matches!(event, Event::Call | Event::Check) {
        let call = run.call();
        let (mut out, word) = (Writer::new(call.reply, call.proto), call.args.get(1));
        match call.args.get(0) {
            b"ECHO" => out.bulk_shared(&word.to_vec().into()),
            b"RAW" => out.raw(word),
            b"DRAW" => {
                let (mut pool, count) = (Pool::new(call.proto), parse_u64(word).unwrap());
                pool.add(|out| out.bulk(&[b'x'; 100]));
                out.array(count as usize);
                out.draws(RandomDraws::new(pool, count, Rng::new(1)));
            }
            name => panic!("unknown command {}", name.escape_ascii()),
        }
    }
    event
}

/// Formats RESP with spaces in place of CRLF.
fn text(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).replace("\r\n", " ").trim_end().to_owned()
}

fn finish(run: &mut Run) -> String {
    while step(run) != Event::Done {}
    text(&run.reply().buf)
}

fn invoke(engine: &mut Engine, source: Source, text: &str) -> String {
    start(engine, source, text, &[]).map_or_else(|error| format!("-{error}"), |mut run| finish(&mut run))
}

fn eval(engine: &mut Engine, body: &str) -> String {
    invoke(engine, Source::Body, body)
}

fn command(engine: &mut Engine, words: &[impl AsRef<[u8]>]) -> Result<Vec<u8>, Error> {
    let (args, mut out) = (words.iter().collect::<OwnedArgs>(), Out::default());
    let handler = if args.args().is(0, "script") { Engine::script_command } else { Engine::function_command };
    handler(engine, &args.args(), &mut Writer::new(&mut out, Proto::Resp3)).map(|()| out.buf)
}

fn load(engine: &mut Engine, name: &str, source: &str) -> Result<Vec<u8>, Error> {
    command(engine, &["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name={name}\n{source}")])
}

#[track_caller]
fn assert_fails(engine: &mut Engine, body: &str, error: &str) {
    let reply = eval(engine, body);
    assert!(reply.starts_with('-') && reply.contains(error), "{body}: {reply}");
    assert_eq!(eval(engine, "return #{redis.call('ECHO', 1)}"), ":1", "after {body}");
}
