//! The items that make up a module's value: a [`ModuleId`], numbers and strings that each follow an opcode, and an end
//! mark.

use std::fmt;

use crate::rdb::source::{Arriving, Source};
use crate::rdb::string::Chunks;
use crate::rdb::{Compression, Reason, length, string};

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

const NAME_CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;
const MAX_VERSION: u16 = (1 << VERSION_BITS) - 1;

/// The ID of a module's data type: nine 6-bit characters above a 10-bit version. It is displayed as those characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(u64);

impl ModuleId {
    /// The version that marks the parts of a split value, which only Basalt's frames contain.
    pub(super) const PARTS_VERSION: u16 = MAX_VERSION;

    pub(super) const fn new(name: &[u8; 9], version: u16) -> ModuleId {
        let (mut id, mut at) = (0, 0);
        while at < name.len() {
            let mut index = 0;
            while NAME_CHARACTERS[index] != name[at] {
                index += 1;
            }
            (id, at) = (id << 6 | index as u64, at + 1);
        }
        ModuleId(id << VERSION_BITS).with_version(version)
    }

    pub(super) const fn with_version(self, version: u16) -> ModuleId {
        ModuleId(self.0 >> VERSION_BITS << VERSION_BITS | version as u64)
    }

    pub(in crate::rdb) fn version(self) -> u16 {
        self.0 as u16 & MAX_VERSION
    }

    pub(super) fn read(input: &mut &[u8]) -> Result<ModuleId, Reason> {
        length::read_plain(input).map(ModuleId)
    }
}

impl fmt::Display for ModuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (0..9).try_for_each(|i| {
            let index = self.0 >> (VERSION_BITS + 6 * (8 - i)) & 63;
            write!(f, "{}", char::from(NAME_CHARACTERS[index as usize]))
        })
    }
}

/// Appends the items of a value.
pub(super) struct ItemWriter<'a>(pub &'a mut Vec<u8>);

impl ItemWriter<'_> {
    pub(super) fn id(&mut self, id: ModuleId) {
        length::write(self.0, id.0);
    }

    pub(super) fn unsigned(&mut self, number: u64) {
        length::write(self.0, UNSIGNED);
        length::write(self.0, number);
    }

    pub(super) fn double(&mut self, number: f64) {
        length::write(self.0, DOUBLE);
        self.0.extend_from_slice(&number.to_le_bytes());
    }

    pub(super) fn string(&mut self, bytes: &[u8], compression: Compression) {
        length::write(self.0, STRING);
        string::write_bytes(self.0, bytes, compression);
    }

    /// Starts an uncompressed string. Exactly `len` bytes must follow through [`ItemWriter::continue_string`].
    pub(super) fn begin_string(&mut self, len: usize) {
        length::write(self.0, STRING);
        length::write(self.0, len as u64);
    }

    pub(super) fn continue_string(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn end(&mut self) {
        length::write(self.0, END);
    }
}

/// Reads the items of a value. An item of another type than expected is an error.
pub(super) struct ItemReader<'i, S> {
    id: ModuleId,
    input: &'i mut S,
    max_string_bytes: u64,
}

impl<'i, S: Source> ItemReader<'i, S> {
    /// Consumes the ID with which a value starts.
    pub(super) fn open(input: &'i mut S, max_string_bytes: u64) -> Result<Self, Reason> {
        Ok(ItemReader { id: input.parse(ModuleId::read)?, input, max_string_bytes })
    }

    pub(super) fn id(&self) -> ModuleId {
        self.id
    }

    pub(super) fn unsigned(&mut self) -> Result<u64, Reason> {
        self.expect(UNSIGNED)?;
        self.input.length()
    }

    pub(super) fn double(&mut self) -> Result<f64, Reason> {
        self.expect(DOUBLE)?;
        self.input.array().map(f64::from_le_bytes)
    }

    /// Passes all bytes of a string to `visit`.
    pub(super) fn string<T>(&mut self, visit: impl FnMut(&[u8]) -> Result<T, Reason>) -> Result<T, Reason> {
        self.expect(STRING)?;
        self.input.with_string(self.max_string_bytes, visit)
    }

    /// Runs `decode` on the bytes of a string while they arrive.
    pub(super) fn long_string<T>(
        &mut self,
        decode: impl FnOnce(&mut Arriving<'_>) -> Result<T, Reason>,
    ) -> Result<T, Reason> {
        self.begin_string()?.decode(self.input, decode)
    }

    /// Consumes the head of a string, whose bytes must then be read with [`ItemReader::continue_string`].
    pub(super) fn begin_string(&mut self) -> Result<Chunks, Reason> {
        self.expect(STRING)?;
        Chunks::open(self.input, self.max_string_bytes)
    }

    /// Appends the next chunk of a string to `out`. Returns false if none is left.
    pub(super) fn continue_string(&mut self, string: &mut Chunks, out: &mut Vec<u8>) -> Result<bool, Reason> {
        string.read(self.input, out)
    }

    pub(super) fn end(mut self) -> Result<(), Reason> {
        self.expect(END)
    }

    /// Consumes the remaining items and the end mark.
    pub(super) fn skip_rest(self) -> Result<(), Reason> {
        loop {
            match self.input.length()? {
                END => return Ok(()),
                SIGNED | UNSIGNED => drop(self.input.length()?),
                FLOAT => drop(self.input.array::<4>()?),
                DOUBLE => drop(self.input.array::<8>()?),
                STRING => self.input.skip_string(self.max_string_bytes)?,
                opcode => return Err(Reason::ModuleOpcode(opcode)),
            }
        }
    }

    fn expect(&mut self, opcode: u64) -> Result<(), Reason> {
        if self.input.length()? == opcode { Ok(()) } else { Err(Reason::ModuleValue(self.id)) }
    }
}
