//! Converts Lua values to and from RESP, as described under "Data type conversion" in Redis's "Lua API reference".

use super::context::{Buffers, Context, LOOP_ITERATION_COST, charge, may_recurse};
use super::libs::truncate;
use super::lua::*;
use crate::commands::c_string;
use crate::resp::{DoubleText, Mark, Overflow, Position, Proto, Span, Writer};
use crate::types::numbers::{as_integer, parse_i64};

pub(super) const REPLY_TOO_LARGE_ERROR: &[u8] = b"ERR The reply of the script is too large";
/// The Lua stack slots needed per nesting level of a reply, including those that [`charge`] needs to suspend the run.
const STACK_SLOTS_PER_LEVEL: c_int = 8;
/// The size limit of a command, because argument offsets have 32 bits.
const MAX_CALL_BYTES: usize = i32::MAX as usize;

/// Moves all stack values into the context's buffers as a command. Returns an error message on failure.
#[inline]
pub(super) unsafe fn take_command(l: State, context: &Context) -> Result<(), &'static str> {
    // SAFETY: the context's buffers belong to the script while it executes, and this function does not suspend it.
    let Buffers { words, spans, reply } = unsafe { &mut *context.buffers.get() };
    words.clear();
    spans.clear();
    reply.clear();
    let max_bytes = context.vm.heap.limit().min(MAX_CALL_BYTES);
    // SAFETY: only reads the stack's height.
    let count = unsafe { lua_gettop(l) };
    for index in 1..count + 1 {
        let start = words.len();
        // SAFETY: `index` is on the stack, and the string is copied before it is popped.
        unsafe {
            if lua_type(l, index) == LUA_TNUMBER {
                write_number(words, lua_tonumber(l, index));
            } else {
                let word = to_bytes(l, index).ok_or("Lua redis lib command arguments must be strings or integers")?;
                if start + word.len() > max_bytes {
                    return Err("The arguments of the command exceed the memory limit of the Lua interpreter");
                }
                words.extend_from_slice(word);
            }
        }
        spans.push(Span::inline(start, words.len() - start));
    }
    // SAFETY: no slice of the arguments is left.
    unsafe { lua_settop(l, 0) };
    context.vm.heap.spend(words.len());
    if spans.is_empty() { Err("Please specify at least one argument for this redis lib call") } else { Ok(()) }
}

/// Writes a number as an argument of a command, as Redis 7.2 and later do: an integer in full, minus zero as `0`, and
/// any other number with the fewest digits that identify it.
#[inline]
fn write_number(out: &mut Vec<u8>, number: f64) {
    match as_integer(number) {
        Some(integer) => out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
        None if number.is_nan() && number.is_sign_negative() => out.extend_from_slice(b"-nan"),
        None => out.extend_from_slice(DoubleText::of(number).as_bytes()),
    }
}

/// Returns the reply to the script's last command as one contiguous slice.
#[inline]
pub(super) unsafe fn call_reply(l: State, context: &Context) -> &[u8] {
    // SAFETY: the context's buffers belong to the script. The shard does not access them when the script yields only
    // for a time check.
    let Buffers { words, reply, .. } = unsafe { &mut *context.buffers.get() };
    if reply.attached.is_empty() {
        return &reply.buf;
    }
    words.clear();
    let mut from = 0;
    for (offset, part) in &mut reply.attached {
        words.extend_from_slice(&reply.buf[from..*offset]);
        from = *offset;
        loop {
            if words.len() + part.len() > context.vm.heap.limit() {
                // SAFETY: this frame holds only references, so it may be abandoned.
                unsafe { context.out_of_memory(l) };
            }
            words.extend_from_slice(part);
            // SAFETY: the reply's pieces belong to the context, so nothing leaks if the suspended script is never
            // resumed.
            unsafe { charge(l, part.len()) };
            if !part.has_more() {
                break;
            }
            part.next_piece();
        }
    }
    words.extend_from_slice(&reply.buf[from..]);
    reply.clear();
    words
}

/// Parses one RESP value from `input` and pushes it.
pub(super) unsafe fn push_reply(l: State, input: &mut &[u8]) {
    let line_end = input.iter().position(|byte| *byte == b'\r').unwrap_or(input.len());
    // SAFETY: each arm pushes one value, and `check_nesting` ensures space on the Lua stack and the native stack before
    // each level of recursion. `input` is in the context's buffers, which outlive a suspension.
    unsafe {
        let [kind, line @ ..] = take_line(l, input, line_end) else { raise_malformed_reply(l) };
        let integer = || parse_i64(line).unwrap_or_else(|| raise_malformed_reply(l));
        let double =
            || str::from_utf8(line).ok().and_then(|text| text.parse().ok()).unwrap_or_else(|| raise_malformed_reply(l));
        charge(l, LOOP_ITERATION_COST);
        match kind {
            b':' => lua_pushnumber(l, parse_i64(line).map_or_else(double, |integer| integer as f64)),
            b'$' | b'*' if line == b"-1" => lua_pushboolean(l, 0),
            b'$' => push_bytes(l, take_line(l, input, integer() as usize)),
            b'+' => Slot::Ok.table(l, || push_bytes(l, line)),
            b'-' => {
                push_coded_error(l, line);
                Slot::Counted.push(l);
                lua_pushboolean(l, 1);
                lua_rawset(l, -3);
            }
            b'*' => {
                let len = c_int::try_from(integer()).unwrap_or_else(|_| raise_malformed_reply(l));
                check_nesting(l);
                lua_createtable(l, len, 0);
                for index in 0..len {
                    push_reply(l, input);
                    lua_rawseti_(l, -2, index + 1);
                }
            }
            b'%' => Slot::Map.table(l, || push_pairs(l, input, integer(), push_reply)),
            b'~' => Slot::Set.table(l, || push_pairs(l, input, integer(), |l, _| lua_pushboolean(l, 1))),
            b'|' => {
                push_pairs(l, input, integer(), push_reply);
                lua_pop(l, 1);
                push_reply(l, input);
            }
            b'_' => lua_pushnil(l),
            b'#' => lua_pushboolean(l, (line == b"t").into()),
            b',' => Slot::Double.table(l, || lua_pushnumber(l, double())),
            b'(' => Slot::BigNumber.table(l, || push_bytes(l, line)),
            b'=' => Slot::Verbatim.table(l, || {
                let Some((format, text)) = take_line(l, input, integer() as usize).split_at_checked(4) else {
                    raise_malformed_reply(l)
                };
                Slot::String.table(l, || push_bytes(l, text));
                Slot::Format.push(l);
                push_bytes(l, &format[..3]);
                lua_rawset(l, -3);
            }),
            _ => raise_malformed_reply(l),
        }
    }
}

unsafe fn push_pairs(l: State, input: &mut &[u8], count: i64, push_value: unsafe fn(State, &mut &[u8])) {
    // SAFETY: `check_nesting` reserves the Lua stack slots. A key and a value are pushed above the table for each
    // `lua_rawset`.
    unsafe {
        check_nesting(l);
        lua_newtable(l);
        for _ in 0..count {
            push_reply(l, input);
            push_value(l, input);
            lua_rawset(l, -3);
        }
    }
}

/// Raises an error unless the Lua stack and the native stack both have room for one more nesting level of a reply.
unsafe fn check_nesting(l: State) {
    // SAFETY: replies are converted only during a script run. This frame has no destructors that a Lua error would
    // skip.
    unsafe {
        if !may_recurse() || lua_checkstack(l, STACK_SLOTS_PER_LEVEL) == 0 {
            raise(l, "stack overflow (reply is nested too deeply)");
        }
    }
}

/// Consumes `len` bytes and a CRLF from `input`.
#[inline]
unsafe fn take_line<'a>(l: State, input: &mut &'a [u8], len: usize) -> &'a [u8] {
    // SAFETY: this frame has no destructors that the Lua error would skip.
    let Some((line, [_, _, rest @ ..])) = input.split_at_checked(len) else { unsafe { raise_malformed_reply(l) } };
    *input = rest;
    line
}

#[cold]
unsafe fn raise_malformed_reply(l: State) -> ! {
    // SAFETY: the contract in `script/mod.rs` allows this function to raise a Lua error.
    unsafe { raise_error(l, "The reply of the command cannot be converted to a Lua value") }
}

/// Pushes the error table for `CODE message`. A single word is treated as a message with the code `ERR`.
pub(super) unsafe fn push_coded_error(l: State, text: &[u8]) {
    let text = c_string(text);
    // SAFETY: `text` stays valid while it is copied, because nothing is popped and nothing suspends.
    unsafe {
        match text.iter().position(|byte| *byte == b' ') {
            Some(space) => push_error_parts(l, &text[..=space], &text[space + 1..]),
            None => push_error_parts(l, b"ERR ", text),
        }
    }
}

pub(super) unsafe fn push_error(l: State, message: &str) {
    // SAFETY: the contract in `script/mod.rs` provides the four stack slots that this needs.
    unsafe { push_error_parts(l, b"ERR ", message.as_bytes()) };
}

pub(super) unsafe fn raise_error(l: State, message: &str) -> ! {
    // SAFETY: `push_error` leaves the error value on top.
    unsafe {
        push_error(l, message);
        lua_error(l)
    }
}

unsafe fn push_error_parts(l: State, code: &[u8], mut message: &[u8]) {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    // SAFETY: the closure joins its two strings into the one value that `table` expects.
    unsafe {
        Slot::Err.table(l, || {
            push_bytes(l, code);
            push_bytes(l, message);
            lua_concat(l, 2);
        });
    }
}

/// Returns whether the error table at the absolute index `table` came from a command, and so is already counted in the
/// error statistics. May push a value.
pub(super) unsafe fn is_counted_in_error_stats(l: State, table: c_int) -> bool {
    // SAFETY: `table` is a table, and `field` pushes the flag when it returns true.
    unsafe { Slot::Counted.field(l, table, LUA_TBOOLEAN) && lua_toboolean(l, -1) != 0 }
}

/// Pops the script's result and writes it as the reply. Calls no metamethods.
#[inline]
pub(super) unsafe fn write_result(l: State, context: &Context) {
    // SAFETY: the context's buffers belong to the script until the run ends.
    let reply = unsafe { &mut (*context.buffers.get()).reply };
    reply.clear();
    let max_bytes = context.settings.max_reply_bytes.min(context.vm.heap.limit());
    let proto = context.settings.client_proto;
    let written = reply.write_reply(proto, max_bytes, |out| {
        // SAFETY: the result is on top, and the encoder has no destructor.
        unsafe { Encoder { l, context, start: out.mark(), out }.value() }.ok_or(())
    });
    if written != Ok(Overflow::None) {
        context.settings.failed_in_call.set(false);
        Writer::new(reply, proto).error(REPLY_TOO_LARGE_ERROR);
    }
    reply.debug_assert_values(Mark::default(), 1..=1);
}

/// Writes Lua values as RESP. Its methods return `None` if the reply becomes too large.
struct Encoder<'a> {
    l: State,
    context: &'a Context,
    out: Writer<'a>,
    start: Position,
}

impl<'a> Encoder<'a> {
    /// Pops a value and writes it.
    unsafe fn value(&mut self) -> Option<()> {
        // SAFETY: the value stays at `index` until it is written. A table is entered only after `lua_checkstack`
        // succeeds.
        unsafe {
            let (l, index) = (self.l, lua_gettop(self.l));
            charge(l, LOOP_ITERATION_COST);
            match lua_type(l, index) {
                LUA_TSTRING => {
                    let text = self.text(index)?;
                    self.out.bulk(text);
                }
                LUA_TNUMBER => self.out.int(truncate(lua_tonumber(l, index))),
                LUA_TBOOLEAN => match (self.context.settings.proto.get(), lua_toboolean(l, index) != 0) {
                    (Proto::Resp3, value) => self.out.bool(value),
                    (Proto::Resp2, true) => self.out.int(1),
                    (Proto::Resp2, false) => self.out.null(),
                },
                LUA_TTABLE if lua_checkstack(l, STACK_SLOTS_PER_LEVEL) == 0 => {
                    self.out.error("ERR reached lua stack limit")
                }
                LUA_TTABLE => self.table(index)?,
                _ => self.out.null(),
            }
            lua_settop(l, index - 1);
        }
        self.out.room().map(drop)
    }

    unsafe fn text(&self, index: c_int) -> Option<&'a [u8]> {
        // SAFETY: the caller keeps the string at `index` while it uses the slice.
        unsafe {
            let text = to_bytes(self.l, index).unwrap_or_default();
            charge(self.l, text.len());
            (text.len() <= self.out.room()?).then_some(text)
        }
    }

    unsafe fn table(&mut self, table: c_int) -> Option<()> {
        let l = self.l;
        // SAFETY: `Encoder::value` has checked that `table` is a table and has reserved `STACK_SLOTS_PER_LEVEL`. It
        // also pops the values that this function leaves on the stack.
        unsafe {
            if self.write_tagged_scalar(table)? {
                return Some(());
            }
            for tag in [Slot::Map, Slot::Set] {
                if tag.field(l, table, LUA_TTABLE) {
                    return self.write_map_or_set(tag);
                }
            }
            let mut len = 0;
            while lua_rawgeti(l, table, len + 1) != LUA_TNIL {
                lua_pop(l, 1);
                charge(l, LOOP_ITERATION_COST);
                len += 1;
            }
            lua_settop(l, table);
            self.out.array(len as usize);
            for index in 0..len as c_int {
                lua_rawgeti_(l, table, index + 1);
                self.value()?;
            }
        }
        Some(())
    }

    /// Writes a table that represents a single RESP value, such as `{ok = ...}` or `{err = ...}`. Returns false if the
    /// table has no such field.
    #[inline(never)]
    unsafe fn write_tagged_scalar(&mut self, table: c_int) -> Option<bool> {
        let (l, resp3) = (self.l, self.out.proto() == Proto::Resp3);
        // SAFETY: when `Slot::field` returns true, it has pushed a value of the requested type. That value stays on the
        // stack until `Encoder::value` resets the stack.
        unsafe {
            if Slot::Err.field(l, table, LUA_TSTRING) {
                let mut text = c_string(self.text(-1)?);
                while let [rest @ .., b'\r' | b'\n'] = text {
                    text = rest;
                }
                self.context
                    .settings
                    .failed_in_call
                    .set(self.out.mark() == self.start && is_counted_in_error_stats(l, table));
                self.out.error(text);
            } else if Slot::Ok.field(l, table, LUA_TSTRING) {
                self.out.line(b"+", c_string(self.text(-1)?));
            } else if Slot::Double.field(l, table, LUA_TNUMBER) {
                self.out.double(lua_tonumber(l, -1));
            } else if Slot::BigNumber.field(l, table, LUA_TSTRING) {
                let text = self.text(-1)?;
                if !resp3 {
                    self.out.line(b"$", itoa::Buffer::new().format(text.len()).as_bytes());
                }
                self.out.line(if resp3 { b"(" } else { b"" }, text);
            } else if Slot::Verbatim.field(l, table, LUA_TTABLE)
                && Slot::Format.field(l, table + 1, LUA_TSTRING)
                && Slot::String.field(l, table + 1, LUA_TSTRING)
            {
                let text = self.text(-1)?;
                if resp3 {
                    let mut format = *b"   :";
                    format[..3].iter_mut().zip(c_string(self.text(-2)?)).for_each(|(place, byte)| *place = *byte);
                    self.out.line(b"=", itoa::Buffer::new().format(format.len() + text.len()).as_bytes());
                    [&format, text, b"\r\n"].iter().for_each(|part| self.out.raw(part));
                } else {
                    self.out.bulk(text);
                }
            } else {
                return Some(false);
            }
        }
        Some(true)
    }

    /// Writes the table on top as a map or a set.
    unsafe fn write_map_or_set(&mut self, tag: Slot) -> Option<()> {
        let (l, is_map) = (self.l, matches!(tag, Slot::Map));
        let mut count = 0;
        // SAFETY: at each `lua_next` the table is directly below the key, because `Encoder::value` pops both the copied
        // key and the entry's value.
        unsafe {
            lua_pushnil(l);
            while lua_next(l, -2) != 0 {
                lua_pop(l, 1);
                charge(l, LOOP_ITERATION_COST);
                count += 1;
            }
            if is_map {
                self.out.map(count)
            } else {
                self.out.set(count)
            }
            lua_pushnil(l);
            for _ in 0..count {
                // Another run of the same library can change the table while this run is suspended.
                if lua_next(l, -2) == 0 {
                    raise_error(l, "The table was changed while it was converted to a reply");
                }
                lua_pushvalue(l, -2);
                self.value()?;
                if is_map { self.value()? } else { lua_pop(l, 1) }
            }
        }
        Some(())
    }
}
