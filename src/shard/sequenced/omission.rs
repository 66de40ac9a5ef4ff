//! Disables one safety rule of sequenced commands, so that tests can show that they detect it. Only unit tests and
//! builds with the feature `omit-rules` can do so.

#[cfg(any(test, feature = "omit-rules"))]
use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Rule {
    /// A shard runs its placed bundles before it handles an event or a message.
    CatchUp,
    /// Bundles run in the order of their places.
    Order,
    /// A bundle gets no place while one of its keys is locked.
    LockCheck,
}

#[cfg(any(test, feature = "omit-rules"))]
thread_local! {
    /// The rule that this thread ignores.
    pub(in crate::shard) static OMITTED: Cell<Option<Rule>> =
        Cell::new(match std::env::var("BASALT_OMIT_SEQUENCING_RULE").as_deref() {
            Ok("catch-up") => Some(Rule::CatchUp),
            Ok("order") => Some(Rule::Order),
            Ok("lock-check") => Some(Rule::LockCheck),
            _ => None,
        });
}

impl Rule {
    #[cfg(any(test, feature = "omit-rules"))]
    #[inline]
    pub(super) fn is_omitted(self) -> bool {
        OMITTED.get() == Some(self)
    }

    #[cfg(not(any(test, feature = "omit-rules")))]
    #[inline]
    pub(super) fn is_omitted(self) -> bool {
        false
    }
}
