//! Implements `cjson.decode`.
//!
//! Growing a Lua table entry by entry is slow, so the first entries of a container wait on the Lua stack until its size
//! is known. The table gets the layout that growing would have given it, which scripts observe through `pairs` and `#`.

use std::ffi::c_int;

use super::super::buffer::{Bytes, Nesting};
use super::super::stack::{Stack, Value};
use super::{
    ARRAY_FLAG, DECODE_INVALID_NUMBERS, DECODE_MAX_DEPTH, MARK_DECODED_ARRAYS, ON, expect_one_argument, layout, number,
};

/// The nesting limit regardless of settings. In Redis, the Lua stack overflows at this depth.
const MAX_DEPTH: usize = 7998;
/// The maximum number of elements kept on the Lua stack before their array is created.
const MAX_DEFERRED_ELEMENTS: i32 = 64;
/// The maximum number of members kept on the Lua stack before their object is created.
const MAX_DEFERRED_MEMBERS: i32 = layout::MAX_KEYS as i32;
/// When the Lua stack is higher than this, tables are created immediately instead of collecting their entries on the
/// stack first. The rest of the stack stays free for nested containers.
const MAX_STACK_HEIGHT_FOR_DEFERRED_TABLES: c_int = 512;

/// A JSON token. The value of a scalar token is on the Lua stack.
#[derive(Clone, Copy, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String,
    Number,
    Boolean,
    Null,
    Colon,
    Comma,
    End,
    Invalid,
    InvalidNumber,
    InvalidEscape,
    InvalidUnicodeEscape,
    UnfinishedString,
}

impl Token {
    fn name(self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::String => "T_STRING",
            Token::Number => "T_NUMBER",
            Token::Boolean => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid => "invalid token",
            Token::InvalidNumber => "invalid number",
            Token::InvalidEscape => "invalid escape code",
            Token::InvalidUnicodeEscape => "invalid unicode escape code",
            Token::UnfinishedString => "unexpected end of string",
        }
    }
}

pub(super) fn decode(stack: &mut Stack) -> c_int {
    expect_one_argument(stack);
    let settings = stack.settings().get();
    let text = stack.terminated_string_argument(1);
    if let [0, _, _, ..] | [_, 0, _, ..] = text {
        stack.fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let lenient_numbers = settings[DECODE_INVALID_NUMBERS.index] == ON;
    let marks_arrays = settings[MARK_DECODED_ARRAYS.index] == ON;
    let max_depth = MAX_DEPTH.min(settings[DECODE_MAX_DEPTH.index] as usize);
    let unescaped = &mut Bytes::new(stack);
    let mut nesting = Nesting::<Container>::new(stack);
    let mut lexer = Lexer { stack, text, offset: 0, token_offset: 0, lenient_numbers, marks_arrays, unescaped };
    loop {
        lexer.stack.count_value();
        if nesting.items().last().is_some_and(|container| container.is_object) {
            lexer.expect(Token::String, "object key string");
            if !lexer.skip(b':') {
                lexer.expect(Token::Colon, "colon");
            }
        }
        match lexer.next_token() {
            Token::String | Token::Number | Token::Boolean | Token::Null => {}
            token @ (Token::ObjectBegin | Token::ArrayBegin) => {
                let (depth, offset) = (nesting.len() + 1, lexer.offset);
                if depth > max_depth || !lexer.stack.reserve(6) {
                    lexer
                        .stack
                        .fail(format_args!("Found too many nested data structures ({depth}) at character {offset}"));
                }
                let container = Container { is_object: token == Token::ObjectBegin, entries: 0, has_table: false };
                if !lexer.skip(container.closing_bracket()) {
                    nesting.push(lexer.stack, container);
                    continue;
                }
                lexer.stack.push_table(0, 0);
                container.finish(&mut lexer);
            }
            token => lexer.unexpected(token, "value"),
        }
        if !finish_value(&mut lexer, &mut nesting) {
            lexer.expect(Token::End, "the end");
            return 1;
        }
    }
}

/// Adds the value on top of the Lua stack to its container, and closes every container that ends after the value.
/// Returns whether any container is still open.
fn finish_value(lexer: &mut Lexer, nesting: &mut Nesting<Container>) -> bool {
    while let Some(container) = nesting.items().last_mut() {
        container.add(lexer.stack);
        if lexer.skip(b',') {
            return true;
        }
        if !lexer.skip(container.closing_bracket()) {
            let token = lexer.next_token();
            lexer.unexpected(token, if container.is_object { "comma or object end" } else { "comma or array end" });
        }
        if !container.has_table {
            container.make_table(lexer.stack);
        }
        container.finish(lexer);
        nesting.pop();
    }
    false
}

#[derive(Clone, Copy)]
struct Container {
    is_object: bool,
    entries: i32,
    /// Whether the table has been created. Until then, its entries are on the stack.
    has_table: bool,
}

impl Container {
    fn closing_bracket(self) -> u8 {
        if self.is_object { b'}' } else { b']' }
    }

    fn add(&mut self, stack: &mut Stack) {
        self.entries = self.entries.saturating_add(1);
        let max_waiting = if self.is_object { MAX_DEFERRED_MEMBERS } else { MAX_DEFERRED_ELEMENTS };
        if self.has_table && self.is_object {
            stack.set_entry(-3);
        } else if self.has_table {
            stack.set_element(-2, self.entries);
        } else if self.entries == max_waiting || stack.top() > MAX_STACK_HEIGHT_FOR_DEFERRED_TABLES {
            self.make_table(stack);
        }
    }

    /// Completes the array or object whose table is on top of the Lua stack, by marking it as an array if that is
    /// configured.
    #[inline]
    fn finish(self, lexer: &mut Lexer) {
        if lexer.marks_arrays && !self.is_object {
            lexer.stack.set_metatable_flag(ARRAY_FLAG);
        }
    }

    fn make_table(&mut self, stack: &mut Stack) {
        self.has_table = true;
        if !self.is_object {
            return stack.collect_array(self.entries, (self.entries as u8).next_power_of_two());
        }
        let count = self.entries as usize;
        let mut keys = [&[][..]; layout::MAX_KEYS];
        for (member, key) in (-self.entries..0).zip(&mut keys) {
            let Value::String(string) = stack.get(2 * member) else { unreachable!("keys are strings") };
            *key = string;
        }
        let (slots, order) = layout::plan_insertion_order(&keys[..count]);
        stack.collect_map(&order[..count], slots);
    }
}

struct Lexer<'a, 'call> {
    stack: &'a mut Stack<'call>,
    /// The input. It ends at its first zero byte, which `offset` never passes.
    text: &'call [u8],
    offset: usize,
    /// The offset of the last token, or of the error within it.
    token_offset: usize,
    /// Whether to accept everything that `strtod` does: hexadecimal, `inf`, `nan`, and a leading plus or zero.
    lenient_numbers: bool,
    marks_arrays: bool,
    unescaped: &'a mut Bytes<'call>,
}

impl Lexer<'_, '_> {
    /// Skips white space and returns the next byte without consuming it.
    #[inline]
    fn peek(&mut self) -> u8 {
        while matches!(self.text[self.offset], b' ' | b'\t' | b'\n' | b'\r') {
            self.offset += 1;
        }
        self.text[self.offset]
    }

    #[inline]
    fn skip(&mut self, punctuation: u8) -> bool {
        let found = self.peek() == punctuation;
        // This is not written as `+= usize::from(found)`, because an optimisation pass of rustc 1.95
        // (SimplifyComparisonIntegral) miscompiles that form.
        if found {
            self.offset += 1;
        }
        found
    }

    #[inline]
    fn expect(&mut self, expected: Token, description: &str) {
        let token = self.next_token();
        if token != expected {
            self.unexpected(token, description);
        }
    }

    fn unexpected(&self, token: Token, expected: &str) -> ! {
        self.stack.fail(format_args!(
            "Expected {expected} but found {} at character {}",
            token.name(),
            self.token_offset + 1
        ))
    }

    /// Reads the next token, with a fast path for strings without escape sequences.
    #[inline(always)]
    fn next_token(&mut self) -> Token {
        let first = self.peek();
        self.token_offset = self.offset;
        if first == b'"'
            && let (plain, [b'"', ..]) = split_plain(&self.text[self.offset + 1..])
        {
            self.offset += plain.len() + 2;
            self.stack.push_string(plain);
            return Token::String;
        }
        self.other_token(first)
    }

    fn other_token(&mut self, first: u8) -> Token {
        let rest = &self.text[self.offset..];
        let (token, length) = match first {
            b'"' => return self.escaped_string(),
            b'{' => (Token::ObjectBegin, 1),
            b'}' => (Token::ObjectEnd, 1),
            b'[' => (Token::ArrayBegin, 1),
            b']' => (Token::ArrayEnd, 1),
            b':' => (Token::Colon, 1),
            b',' => (Token::Comma, 1),
            0 => (Token::End, 0),
            b't' | b'f' if rest.starts_with(b"true") || rest.starts_with(b"false") => {
                self.stack.push_boolean(first == b't');
                (Token::Boolean, if first == b't' { 4 } else { 5 })
            }
            b'n' if rest.starts_with(b"null") => {
                self.stack.push_null();
                (Token::Null, 4)
            }
            b'-' | b'0'..=b'9' if !self.lenient_numbers && is_nonstandard_number(rest) => (Token::InvalidNumber, 0),
            b'-' | b'0'..=b'9' => self.number(rest),
            _ if self.lenient_numbers && is_nonstandard_number(rest) => self.number(rest),
            _ => (Token::Invalid, 0),
        };
        self.offset += length;
        token
    }

    fn number(&mut self, text: &[u8]) -> (Token, usize) {
        let (value, length) = number::parse(text);
        self.stack.push_number(value);
        (if length == 0 { Token::InvalidNumber } else { Token::Number }, length)
    }

    fn escaped_string(&mut self) -> Token {
        self.offset += 1;
        self.unescaped.clear();
        loop {
            let (plain, rest) = split_plain(&self.text[self.offset..]);
            self.offset += plain.len();
            self.unescaped.extend(self.stack, plain);
            if rest[0] == b'"' {
                self.offset += 1;
                self.stack.push_string(self.unescaped.items());
                return Token::String;
            }
            match unescape(rest) {
                Ok((character, length)) => {
                    self.unescaped.extend(self.stack, character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.offset += length;
                }
                Err(token) => {
                    self.token_offset = self.offset;
                    return token;
                }
            }
        }
    }
}

/// Splits before the first quote, backslash or zero byte.
#[inline]
fn split_plain(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)).count())
}

fn is_nonstandard_number(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    text[0] == b'+'
        || matches!(unsigned, [b'0', b'x' | b'X' | b'0'..=b'9', ..])
        || unsigned.get(..3).is_some_and(|word| word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan"))
}

/// Decodes the escape sequence at the start of `text`. Returns the character and the length of the sequence.
fn unescape(text: &[u8]) -> Result<(char, usize), Token> {
    let &[b'\\', letter, ..] = text else { return Err(Token::UnfinishedString) };
    let character = match letter {
        b'"' | b'\\' | b'/' => letter.into(),
        b'b' => '\x08',
        b't' => '\t',
        b'n' => '\n',
        b'f' => '\x0c',
        b'r' => '\r',
        b'u' => {
            let units = text.as_chunks::<6>().0.iter().map_while(|sequence| {
                let mut digits = sequence.strip_prefix(b"\\u")?.iter();
                digits.try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
            });
            let character = char::decode_utf16(units).next().and_then(Result::ok).ok_or(Token::InvalidUnicodeEscape)?;
            return Ok((character, 6 * character.len_utf16()));
        }
        _ => return Err(Token::InvalidEscape),
    };
    Ok((character, 2))
}
