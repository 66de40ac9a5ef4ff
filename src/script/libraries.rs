//! The function libraries of a node as plain data: their code and registered functions, without any Lua objects.
//!
//! Invariants
//! - Function names are unique, ignoring case.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashSet;

use super::shebang::ScriptFlags;
use crate::commands::Error;

pub(super) const INVALID_NAME_ERROR: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

pub(super) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

pub(super) struct Function {
    pub name: Box<[u8]>,
    pub description: Option<Box<[u8]>>,
    pub flags: ScriptFlags,
}

impl Function {
    pub(super) fn bytes(&self) -> usize {
        size_of::<Function>() + self.name.len() + self.description.as_ref().map_or(0, |text| text.len())
    }
}

pub(super) struct Library {
    pub name: Box<[u8]>,
    pub code: Box<[u8]>,
    pub functions: Vec<Function>,
}

impl Library {
    fn bytes(&self) -> usize {
        self.code.len() + self.functions.iter().map(Function::bytes).sum::<usize>()
    }
}

/// A copy-on-write set of libraries. A clone is cheap and is not affected by later changes.
#[derive(Clone, Default)]
pub(crate) struct Libraries(Arc<Index>);

#[derive(Clone, Default)]
struct Index {
    by_name: BTreeMap<Box<[u8]>, Arc<Library>>,
    /// The library of each function, by lower-case function name.
    by_function: BTreeMap<Vec<u8>, Arc<Library>>,
    bytes: usize,
}

impl Libraries {
    /// Returns the code of each library, as given to FUNCTION LOAD.
    pub(crate) fn codes(&self) -> impl Iterator<Item = &[u8]> {
        self.iter().map(|library| &*library.code)
    }

    pub(super) fn len(&self) -> usize {
        self.0.by_name.len()
    }

    pub(super) fn function_count(&self) -> usize {
        self.0.by_function.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.bytes
    }

    #[cfg(test)]
    pub(super) fn index_address(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.0.by_name.values()
    }

    pub(super) fn with_function(&self, lower_case_name: &[u8]) -> Option<&Arc<Library>> {
        self.0.by_function.get(lower_case_name)
    }

    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.0.by_name.contains_key(name)
    }

    /// Adds all of `new` or nothing. The names in `new` must be distinct, and each library replaces an existing one of
    /// the same name. Returns the number of functions in the replaced libraries.
    pub(super) fn insert(&mut self, new: &[Arc<Library>]) -> Result<usize, Error> {
        let replaced: HashSet<&[u8]> = new.iter().map(|library| &*library.name).collect();
        let is_taken = |function: &&Function| {
            self.with_function(&function.name.to_ascii_lowercase())
                .is_some_and(|owner| !replaced.contains(&*owner.name))
        };
        if let Some(taken) = new.iter().flat_map(|library| &library.functions).find(is_taken) {
            return Err(Error::concat(&[b"ERR Function ", &taken.name, b" already exists"]));
        }
        let removed = new.iter().filter_map(|library| self.remove(&library.name)).sum();
        let index = Arc::make_mut(&mut self.0);
        for library in new {
            let entry = |function: &Function| (function.name.to_ascii_lowercase(), library.clone());
            index.by_function.extend(library.functions.iter().map(entry));
            index.by_name.insert(library.name.clone(), library.clone());
            index.bytes += library.bytes();
        }
        Ok(removed)
    }

    /// Removes a library. Returns its number of functions if it existed.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<usize> {
        let index = Arc::make_mut(&mut self.0);
        let library = index.by_name.remove(name)?;
        for function in &library.functions {
            index.by_function.remove(&function.name.to_ascii_lowercase());
        }
        index.bytes -= library.bytes();
        Some(library.functions.len())
    }
}
