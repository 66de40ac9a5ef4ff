//! The regular expressions of the filter operator `=~`. Matching takes linear time, and is charged to the query's budget.

use std::convert::Infallible;

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, NFA};
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag};
use regex_syntax::hir::translate::Translator;
use regex_syntax::hir::{Hir, HirKind};

use super::{Budget, Overrun};

/// The longest pattern. Parsing one can expand each `\w` to several kilobytes.
const MAX_PATTERN_BYTES: usize = 4 << 10;
/// The memory of one compiled pattern. It allows about a hundred `\w`.
const MAX_COMPILED_BYTES: usize = 4 << 20;
/// The patterns that a command keeps compiled. It compiles further ones at each use.
const MAX_CACHED_PATTERNS: usize = 16;

/// The steps that parsing costs per byte of the pattern.
const STEPS_PER_PATTERN_BYTE: usize = 64;
/// The bytes of a compiled pattern that cost one step to build.
const COMPILED_BYTES_PER_STEP: usize = 8;
/// The characters of a class that cost one step to make case-insensitive.
const FOLDED_CHARACTERS_PER_STEP: usize = 4;
/// The states that cost one step to advance by one byte.
const STATES_PER_STEP: usize = 4;

struct Compiled {
    matcher: PikeVM,
    cache: Cache,
    steps_per_byte: usize,
}

/// The patterns that one command has compiled. An invalid pattern is `None`.
pub(super) struct Patterns(Vec<(Vec<u8>, Option<Compiled>)>);

impl Patterns {
    pub(super) const NONE: Patterns = Patterns(Vec::new());

    /// Returns whether `pattern` matches anywhere in `text`. As in Redis, an invalid pattern matches nothing.
    pub(super) fn is_match(&mut self, pattern: &[u8], text: &[u8], budget: &mut Budget) -> Result<bool, Overrun> {
        let place = match self.0.iter().position(|(known, _)| known == pattern) {
            Some(place) => place,
            None => {
                self.0.truncate(MAX_CACHED_PATTERNS - 1);
                self.0.push((pattern.to_vec(), compile(pattern, budget)?));
                self.0.len() - 1
            }
        };
        let Some(compiled) = &mut self.0[place].1 else { return Ok(false) };
        budget.spend(compiled.steps_per_byte.saturating_mul(text.len() + 1))?;
        Ok(compiled.matcher.is_match(&mut compiled.cache, text))
    }
}

fn compile(pattern: &[u8], budget: &mut Budget) -> Result<Option<Compiled>, Overrun> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Overrun::Pattern);
    }
    budget.spend(pattern.len() * STEPS_PER_PATTERN_BYTE)?;
    let Ok(pattern) = str::from_utf8(pattern) else { return Ok(None) };
    let Ok(parsed) = ast::parse::Parser::new().parse(pattern) else { return Ok(None) };
    let Ok(folded_characters) = ast::visit(&parsed, Folding::default());
    budget.spend(folded_characters / FOLDED_CHARACTERS_PER_STEP)?;
    let Ok(syntax) = Translator::new().translate(pattern, &parsed) else { return Ok(None) };
    let config =
        NFA::config().nfa_size_limit(Some(MAX_COMPILED_BYTES)).which_captures(thompson::WhichCaptures::Implicit);
    let nfa = NFA::compiler().configure(config).build_from_hir(&syntax).map_err(|_| Overrun::Pattern)?;
    budget.spend(nfa.memory_usage() / COMPILED_BYTES_PER_STEP)?;
    let matcher = PikeVM::new_from_nfa(nfa).map_err(|_| Overrun::Pattern)?;
    let steps_per_byte = 1 + active_states(&syntax) / STATES_PER_STEP;
    Ok(Some(Compiled { cache: matcher.create_cache(), matcher, steps_per_byte }))
}

/// Finds an upper bound for the characters that are visited to make a pattern's classes case-insensitive.
#[derive(Default)]
struct Folding {
    ignores_case: bool,
    characters: usize,
}

impl ast::Visitor for Folding {
    type Output = usize;
    type Err = Infallible;

    fn finish(self) -> Result<usize, Infallible> {
        Ok(if self.ignores_case { self.characters } else { 0 })
    }

    fn visit_pre(&mut self, part: &Ast) -> Result<(), Infallible> {
        let ignores_case = |flags: &ast::Flags| flags.flag_state(Flag::CaseInsensitive) == Some(true);
        match part {
            Ast::Flags(set) => self.ignores_case |= ignores_case(&set.flags),
            Ast::Group(group) => self.ignores_case |= group.flags().is_some_and(ignores_case),
            Ast::ClassUnicode(_) => self.characters += char::MAX as usize,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        self.characters += match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) | ClassSetItem::Union(_) => 0,
            ClassSetItem::Range(range) => range.end.c as usize - range.start.c as usize,
            ClassSetItem::Ascii(class) if !class.negated => 128,
            _ => char::MAX as usize,
        };
        Ok(())
    }
}

/// Estimates the states that can be active at the same time. A class has many states, but only one of them is active.
fn active_states(syntax: &Hir) -> usize {
    match syntax.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(group) => active_states(&group.sub),
        HirKind::Repetition(repeated) => {
            active_states(&repeated.sub).saturating_mul(repeated.max.unwrap_or(repeated.min).max(1) as usize)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(active_states).fold(0, usize::saturating_add)
        }
    }
}
