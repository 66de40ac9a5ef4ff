//! A matcher for Lua patterns (reference manual 5.1, section 5.4.1). Lua's own matcher recurses without a limit, and
//! can backtrack for years without reaching the instruction hook that interrupts scripts.

use std::ops::Range;

use crate::commands::c_string;
use crate::script::context::{LOOP_ITERATION_COST, charge, may_recurse};
use crate::script::lua::*;

/// The maximum number of captures in a pattern, as in Lua.
const MAX_CAPTURES: usize = 32;
/// The maximum number of quantifiers and captures being tried at once. Later versions of Lua allow 200.
const MAX_DEPTH: usize = 1000;

#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Closed(usize, usize),
    Position(usize),
}

pub(super) struct Matcher<'a> {
    l: State,
    text: &'a [u8],
    pattern: &'a [u8],
    captures: [Capture; MAX_CAPTURES],
    count: usize,
}

impl<'a> Matcher<'a> {
    pub(super) unsafe fn new(l: State, text: &'a [u8], pattern: &'a [u8]) -> Matcher<'a> {
        // SAFETY: the caller keeps both strings on the stack or in upvalues while `charge` suspends.
        unsafe {
            if !may_recurse() {
                raise(l, "C stack overflow");
            }
            charge(l, pattern.len());
        }
        Matcher { l, text, pattern: c_string(pattern), captures: [Capture::Open(0); MAX_CAPTURES], count: 0 }
    }

    /// Removes a leading `^` from the pattern, and returns whether there was one.
    pub(super) fn take_anchor(&mut self) -> bool {
        self.pattern.strip_prefix(b"^").map(|rest| self.pattern = rest).is_some()
    }

    /// Returns the first match that begins in `starts`.
    pub(super) unsafe fn search(&mut self, mut starts: Range<usize>) -> Option<Range<usize>> {
        starts.find_map(|start| {
            self.count = 0;
            // SAFETY: `new` checked that the native stack has room for a match.
            Some(start..unsafe { self.matches(start, self.pattern, 0) }?)
        })
    }

    pub(super) fn capture_count(&self) -> usize {
        self.count
    }

    /// Pushes a capture. If the pattern has none, index 0 is the whole match.
    pub(super) unsafe fn push_capture(&self, index: usize, whole: &Range<usize>) {
        // SAFETY: each arm pushes one value or raises, and a matcher has no destructor.
        unsafe {
            match self.captures[..self.count].get(index) {
                Some(&Capture::Closed(start, end)) => push_bytes(self.l, &self.text[start..end]),
                Some(&Capture::Position(at)) => lua_pushnumber(self.l, (at + 1) as f64),
                Some(Capture::Open(_)) => raise(self.l, "unfinished capture"),
                None if index == 0 => push_bytes(self.l, &self.text[whole.clone()]),
                None => raise(self.l, "invalid capture index"),
            }
        }
    }

    /// Pushes all captures, or the whole match if there are none. Returns the number of values.
    pub(super) unsafe fn push_captures(&self, whole: &Range<usize>) -> c_int {
        let count = self.count.max(1);
        // SAFETY: `luaL_checkstack_` reserves a Lua stack slot for each capture, and two for `charge`.
        unsafe {
            luaL_checkstack_(self.l, count as c_int + 2, c"too many captures".as_ptr());
            (0..count).for_each(|index| self.push_capture(index, whole));
        }
        count as c_int
    }

    /// Matches `pattern` at offset `at`, and returns the end of the match.
    unsafe fn matches(&mut self, mut at: usize, mut pattern: &'a [u8], depth: usize) -> Option<usize> {
        // SAFETY: no frame of the recursion has a destructor, so each may raise or suspend. `MAX_DEPTH` bounds the
        // native stack.
        unsafe {
            if depth > MAX_DEPTH {
                raise(self.l, "pattern too complex");
            }
            loop {
                charge(self.l, LOOP_ITERATION_COST);
                (at, pattern) = match pattern {
                    [] => return Some(at),
                    [b'$'] => return (at == self.text.len()).then_some(at),
                    [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                    [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                    [b')', rest @ ..] => return self.close(at, rest, depth),
                    [b'%', b'b', open, close, rest @ ..] => (self.match_balanced(at, *open, *close)?, rest),
                    [b'%', b'b', ..] => raise(self.l, "unbalanced pattern"),
                    [b'%', b'f', rest @ ..] => (at, self.match_frontier(at, rest)?),
                    [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                    _ => match self.split_class(pattern) {
                        (class, [b'*', rest @ ..]) => return self.match_greedy(at, 0, class, rest, depth),
                        (class, [b'+', rest @ ..]) => return self.match_greedy(at, 1, class, rest, depth),
                        (class, [b'-', rest @ ..]) => return self.match_lazy(at, class, rest, depth),
                        (class, [b'?', rest @ ..]) => {
                            if self.class_matches_at(class, at)
                                && let Some(end) = self.matches(at + 1, rest, depth + 1)
                            {
                                return Some(end);
                            }
                            (at, rest)
                        }
                        (class, rest) => self.class_matches_at(class, at).then_some((at + 1, rest))?,
                    },
                };
            }
        }
    }

    unsafe fn match_greedy(
        &mut self,
        at: usize,
        least: usize,
        class: &[u8],
        rest: &'a [u8],
        depth: usize,
    ) -> Option<usize> {
        // SAFETY: the iterators have no destructors, and passing `depth + 1` keeps the recursion bounded.
        unsafe {
            let max_repeats = (at..).take_while(|at| self.class_matches_at(class, *at)).count();
            (least..max_repeats + 1).rev().find_map(|taken| self.matches(at + taken, rest, depth + 1))
        }
    }

    unsafe fn match_lazy(&mut self, mut at: usize, class: &[u8], rest: &'a [u8], depth: usize) -> Option<usize> {
        // SAFETY: this frame has no destructors, and passing `depth + 1` keeps the recursion bounded.
        unsafe {
            loop {
                let end = self.matches(at, rest, depth + 1);
                if end.is_some() || !self.class_matches_at(class, at) {
                    return end;
                }
                at += 1;
            }
        }
    }

    unsafe fn open(&mut self, capture: Capture, at: usize, rest: &'a [u8], depth: usize) -> Option<usize> {
        // SAFETY: this frame has no destructors that the Lua error would skip.
        let Some(place) = self.captures.get_mut(self.count) else { unsafe { raise(self.l, "too many captures") } };
        *place = capture;
        self.count += 1;
        // SAFETY: passing `depth + 1` keeps the recursion bounded.
        let end = unsafe { self.matches(at, rest, depth + 1) };
        self.count -= usize::from(end.is_none());
        end
    }

    unsafe fn close(&mut self, at: usize, rest: &'a [u8], depth: usize) -> Option<usize> {
        for index in (0..self.count).rev() {
            let Capture::Open(start) = self.captures[index] else { continue };
            self.captures[index] = Capture::Closed(start, at);
            // SAFETY: passing `depth + 1` keeps the recursion bounded.
            let end = unsafe { self.matches(at, rest, depth + 1) };
            if end.is_none() {
                self.captures[index] = Capture::Open(start);
            }
            return end;
        }
        // SAFETY: this frame has no destructors that the Lua error would skip.
        unsafe { raise(self.l, "invalid pattern capture") }
    }

    unsafe fn match_balanced(&self, at: usize, open: u8, close: u8) -> Option<usize> {
        let mut level = 1isize;
        let inner = self.text[at..].strip_prefix(&[open])?.iter().position(|byte| {
            // SAFETY: the text stays alive if `charge` suspends the script, and the iterator has no destructor.
            unsafe { charge(self.l, 4) };
            level += if *byte == close { -1 } else { isize::from(*byte == open) };
            level == 0
        })?;
        Some(at + inner + 2)
    }

    /// Matches a `%f` frontier at offset `at`, using the set at the start of `pattern`. Returns the rest of the
    /// pattern.
    unsafe fn match_frontier(&self, at: usize, pattern: &'a [u8]) -> Option<&'a [u8]> {
        if !pattern.starts_with(b"[") {
            // SAFETY: this frame has no destructors that the Lua error would skip.
            unsafe { raise(self.l, "missing '[' after '%f' in pattern") };
        }
        // SAFETY: `split_class` may raise a Lua error, and this frame has no destructors that the error would skip.
        let (set, rest) = unsafe { self.split_class(pattern) };
        // SAFETY: the text and the pattern stay alive if `charge` suspends the script.
        unsafe { charge(self.l, 4 * set.len()) };
        let inside = |at: usize| in_class(set, self.text.get(at).copied().unwrap_or(0));
        (!inside(at.wrapping_sub(1)) && inside(at)).then_some(rest)
    }

    unsafe fn back_reference(&self, at: usize, digit: u8) -> Option<usize> {
        match self.captures[..self.count].get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Closed(start, end)) => {
                // SAFETY: the text stays alive if `charge` suspends the script.
                unsafe { charge(self.l, end - start) };
                self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start)
            }
            Some(Capture::Position(_)) => None,
            // SAFETY: this frame has no destructors that the Lua error would skip.
            Some(Capture::Open(_)) | None => unsafe { raise(self.l, "invalid capture index") },
        }
    }

    /// Splits `pattern` into its leading character class and the rest.
    #[inline]
    unsafe fn split_class(&self, pattern: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        let mut end = match pattern {
            // SAFETY: this frame has no destructors that the Lua error would skip.
            [b'%'] => unsafe { raise(self.l, "malformed pattern (ends with '%')") },
            [b'%', ..] => return pattern.split_at(2),
            [b'[', b'^', ..] => 2,
            [b'[', ..] => 1,
            _ => return pattern.split_at(1),
        };
        while let Some(byte) = pattern.get(end) {
            end += if *byte == b'%' { 2 } else { 1 };
            if pattern.get(end) == Some(&b']') {
                return pattern.split_at(end + 1);
            }
        }
        // SAFETY: this frame has no destructors that the Lua error would skip.
        unsafe { raise(self.l, "malformed pattern (missing ']')") }
    }

    #[inline]
    unsafe fn class_matches_at(&self, class: &[u8], at: usize) -> bool {
        // SAFETY: the text and the pattern stay alive if `charge` suspends the script.
        unsafe { charge(self.l, 4 * class.len()) };
        self.text.get(at).is_some_and(|byte| in_class(class, *byte))
    }
}

#[inline]
fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => in_named_class(*letter, byte),
        [b'[', b'^', set @ ..] => !in_set(set, byte),
        [b'[', set @ ..] => in_set(set, byte),
        _ => class == [byte],
    }
}

/// Returns whether `byte` is in `set`, which includes the closing bracket.
fn in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (found, len) = match *set {
            [] | [_] => return false,
            [b'%', letter, ..] => (in_named_class(letter, byte), 2),
            [low, b'-', high, _, ..] => ((low..=high).contains(&byte), 3),
            [single, ..] => (single == byte, 1),
        };
        if found {
            return true;
        }
        set = &set[len..];
    }
}

fn in_named_class(letter: u8, byte: u8) -> bool {
    let found = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    found == letter.is_ascii_lowercase()
}
