//! Stands in for `src/base`.

mod containers;
pub(crate) mod sync;
