//! A parser for commands that have arrived whole. It keeps the arguments of several commands at once, but cannot resume
//! an incomplete one.
//!
//! Invariants
//! - Whatever it takes, [`Parser`] would take with the same arguments. It leaves all other input to that parser.

use super::{
    Limits, MAX_INPUT_BYTES, MAX_RETAINED_SCRATCH_BYTES, MAX_RETAINED_SPANS, Parsed, Parser, parse_short_length_line,
    take_whole_arguments,
};
use crate::base::transit::{Transit, capacity_of};
use crate::resp::{Args, Span};

/// The spans that are kept between uses: 32 KiB.
const MAX_RETAINED_WHOLE_SPANS: usize = 4 * MAX_RETAINED_SPANS;

/// Where a command is in the input, and its arguments in a [`WholeParser`].
#[derive(Clone, Copy, Default)]
pub(crate) struct WholeCommand {
    start: u32,
    end: u32,
    first_span: u32,
    spans_end: u32,
    is_inline: bool,
}

impl WholeCommand {
    /// Returns the offset in the input at which the command ends.
    #[inline(always)]
    pub(crate) fn end(self) -> usize {
        self.end as usize
    }
}

#[derive(Default)]
pub(crate) struct WholeParser {
    spans: Vec<Span>,
    /// The unquoted words of inline commands.
    words: Vec<u8>,
    transit: Transit,
    inline: Parser,
}

impl WholeParser {
    /// Parses the command that begins at offset `start`, which follows the commands parsed so far. The limits must be
    /// those of an authenticated client.
    #[inline(always)]
    pub(crate) fn parse(&mut self, input: &[u8], start: usize, limits: &Limits) -> Option<WholeCommand> {
        let request = input[..input.len().min(MAX_INPUT_BYTES)].get(start..)?;
        let first_span = self.spans.len() as u32;
        let is_inline = *request.first()? != b'*';
        let length = if is_inline {
            self.parse_inline(request, limits)?
        } else {
            parse_frame(request, limits, &mut self.spans)?
        };
        let end = (start + length) as u32;
        Some(WholeCommand { start: start as u32, end, first_span, spans_end: self.spans.len() as u32, is_inline })
    }

    #[inline(never)]
    fn parse_inline(&mut self, request: &[u8], limits: &Limits) -> Option<usize> {
        self.inline.reset();
        let Ok(Parsed::Command { consumed }) = self.inline.parse(request, limits) else { return None };
        for word in self.inline.args(request).iter_from(0) {
            self.spans.push(Span::inline(self.words.len(), word.len()));
            self.words.extend_from_slice(word);
        }
        Some(consumed)
    }

    /// Returns the arguments of a command that was parsed from `input`.
    #[inline(always)]
    pub(crate) fn args<'a>(&'a self, command: WholeCommand, input: &'a [u8]) -> Args<'a> {
        let spans = &self.spans[command.first_span as usize..command.spans_end as usize];
        if command.is_inline {
            Args::new(&self.words, spans, &[])
        } else {
            Args::framed(&input[command.start as usize..command.end()], spans)
        }
    }

    /// Forgets all commands. Keeps the capacity that ordinary commands need.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.spans.clear();
        if !self.words.is_empty() || self.spans.capacity() > MAX_RETAINED_WHOLE_SPANS {
            self.release_buffers();
        }
    }

    /// Counts the buffers as in transit. Call it after parsing.
    #[inline]
    pub(crate) fn count(&mut self) {
        self.transit.cover([capacity_of(&self.spans), self.words.capacity()]);
    }

    #[inline(never)]
    fn release_buffers(&mut self) {
        self.spans.shrink_to(MAX_RETAINED_WHOLE_SPANS);
        self.words.clear();
        self.words.shrink_to(MAX_RETAINED_SCRATCH_BYTES);
        self.inline.reset();
        self.count();
    }
}

/// Parses a multibulk request whose length lines are plain, and returns its length. Otherwise the added spans are junk.
#[inline(never)]
fn parse_frame(request: &[u8], limits: &Limits, spans: &mut Vec<Span>) -> Option<usize> {
    let (count @ 1.., at) = parse_short_length_line(request, 0, b'*')? else { return None };
    if count as i64 > limits.max_multibulk {
        return None;
    }
    let (end, missing) = take_whole_arguments(request, at, count, limits.max_bulk_bytes as usize, spans);
    (missing == 0).then_some(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PIECES: [&str; 16] = [
        "*1\r\n$4\r\nPING\r\n",
        "*2\r\n$3\r\nGET\r\n$10\r\n0123456789\r\n",
        "*2\r\n$4\r\nECHO\r\n$0\r\n\r\n",
        "SET 'a b' \"\\x41\"\r\n",
        "'' ''\n",
        "*2\r\n",
        "*0\r\n",
        "*01\r\n",
        "*-1\r\n",
        "$1\r\nx\r\n",
        "$1\rxxxx",
        "$01\r\nx\r\n",
        "$11\r\n01234567890\r\n",
        "$100\r\n",
        "\r\n",
        "\"",
    ];

    proptest! {
        #[test]
        fn it_takes_only_what_the_resumable_parser_takes(
            pieces in prop::collection::vec(prop::sample::select(&PIECES[..]), 0..8),
            cut in 0usize..3,
        ) {
            let input = pieces.concat().into_bytes();
            let input = &input[..input.len().saturating_sub(cut)];
            let limits = Limits { max_bulk_bytes: 10, ..Limits::default() };
            let (mut whole, mut commands, mut at) = (WholeParser::default(), Vec::new(), 0);
            while let Some(command) = whole.parse(input, at, &limits) {
                commands.push((at, command));
                at = command.end();
            }
            let plain = pieces.iter().take_while(|piece| PIECES[..5].contains(piece)).count();
            prop_assert!(cut > 0 || commands.len() >= plain);
            for (at, command) in commands {
                let mut parser = Parser::default();
                let consumed = command.end() - at;
                prop_assert_eq!(parser.parse(&input[at..], &limits), Ok(Parsed::Command { consumed }));
                let (found, expected) = (whole.args(command, input), parser.args(&input[at..]));
                prop_assert!(found.iter_from(0).eq(expected.iter_from(0)));
                prop_assert_eq!(found.frame(), expected.frame());
            }
        }
    }
}
