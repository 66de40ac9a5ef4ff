//! Names the function at an address, from the symbol table in the program's own ELF file.
//!
//! The symbolisers of `std` and the `backtrace` crate map the file and build tables of many megabytes. A process that has
//! no memory left cannot do that, so a lookup here reads the table through a buffer on the stack.

use std::ffi::CStr;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::{fmt, mem, ptr, slice};

use libc::{Elf64_Ehdr, Elf64_Shdr, Elf64_Sym};

const SYMBOL_TABLE_SECTION: u32 = 2;
const FUNCTION_SYMBOL: u8 = 2;
const SYMBOLS_PER_READ: usize = 1024;
/// A longer name is cut, and then shown in its mangled form.
const MAX_NAME_BYTES: usize = 1024;

/// The program's symbol table, if it has one.
pub(crate) struct Symbols(Option<Table>);

struct Table {
    /// It stays open, because a crashing process may have no descriptor left.
    file: File,
    /// The offsets of the symbols in the file.
    symbols: Range<u64>,
    names_offset: u64,
    /// The difference between an address in memory and that in the file.
    load_bias: u64,
}

/// A code address that is displayed as `FUNCTION (FILE+OFFSET)`. `addr2line` takes the offset.
struct Frame<'a> {
    table: Option<&'a Table>,
    address: usize,
}

impl Symbols {
    pub(crate) fn open() -> Symbols {
        Symbols(Table::open())
    }

    pub(crate) fn describe(&self, address: usize) -> impl fmt::Display {
        Frame { table: self.0.as_ref(), address }
    }
}

impl Table {
    fn open() -> Option<Table> {
        let file = File::open("/proc/self/exe").ok()?;
        let [header]: [Elf64_Ehdr; 1] = read(&file, 0, 1)?;
        let section = |index: u32| {
            let offset = header.e_shoff + u64::from(index) * u64::from(header.e_shentsize);
            read(&file, offset, 1).map(|[section]: [Elf64_Shdr; 1]| section)
        };
        let table = (0..header.e_shnum.into()).map_while(section).find(|it| it.sh_type == SYMBOL_TABLE_SECTION)?;
        let names_offset = section(table.sh_link)?.sh_offset;
        // SAFETY: `getauxval` takes only a number.
        let load_bias = unsafe { libc::getauxval(libc::AT_ENTRY) }.wrapping_sub(header.e_entry);
        Some(Table { file, symbols: table.sh_offset..table.sh_offset + table.sh_size, names_offset, load_bias })
    }

    fn name<'a>(&self, address: usize, buffer: &'a mut [u8]) -> Option<&'a str> {
        let symbol = self.function_at((address as u64).wrapping_sub(self.load_bias))?;
        self.file.read_at(buffer, self.names_offset + u64::from(symbol.st_name)).ok()?;
        str::from_utf8(buffer.split(|byte| *byte == 0).next()?).ok()
    }

    fn function_at(&self, address: u64) -> Option<Elf64_Sym> {
        let covers =
            |it: &&Elf64_Sym| address.wrapping_sub(it.st_value) < it.st_size && it.st_info & 0xf == FUNCTION_SYMBOL;
        self.symbols.clone().step_by(SYMBOLS_PER_READ * size_of::<Elf64_Sym>()).find_map(|offset| {
            let remaining = (self.symbols.end - offset) as usize / size_of::<Elf64_Sym>();
            read::<_, SYMBOLS_PER_READ>(&self.file, offset, remaining).as_ref()?.iter().find(covers).copied()
        })
    }
}

/// A record of an ELF file.
///
/// # Safety
/// The type consists of integers, without padding.
unsafe trait Record {}
// SAFETY: the ELF specification lays out all three in that way.
unsafe impl Record for Elf64_Ehdr {}
unsafe impl Record for Elf64_Shdr {}
unsafe impl Record for Elf64_Sym {}

/// Reads `count` records, or `N` if that is less. The other records of the result are zero.
fn read<T: Record, const N: usize>(file: &File, offset: u64, count: usize) -> Option<[T; N]> {
    // SAFETY: any bytes are a valid `Record`, and the slice lies within the array.
    unsafe {
        let mut records: [T; N] = mem::zeroed();
        let bytes = slice::from_raw_parts_mut(records.as_mut_ptr().cast(), count.min(N) * size_of::<T>());
        file.read_exact_at(bytes, offset).ok()?;
        Some(records)
    }
}

impl fmt::Display for Frame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // SAFETY: `dladdr` only compares the address. It leaves the fields zero, or points them to the loader's strings.
        let (path, exported_name, base, is_in_program) = unsafe {
            let [info, program] = [self.address, libc::getauxval(libc::AT_ENTRY) as usize].map(|address| {
                let mut info: libc::Dl_info = mem::zeroed();
                libc::dladdr(ptr::without_provenance(address), &mut info);
                info
            });
            let text =
                |text: *const _| if ptr::eq(text, ptr::null()) { None } else { CStr::from_ptr(text).to_str().ok() };
            (text(info.dli_fname), text(info.dli_sname), info.dli_fbase, info.dli_fbase == program.dli_fbase)
        };
        let mut buffer = [0; MAX_NAME_BYTES];
        // The loader's name for the program is the process title, which may have any content.
        let (file, name) = match is_in_program {
            true => (Some("basalt"), self.table.and_then(|table| table.name(self.address, &mut buffer))),
            false => (path.and_then(|path| path.rsplit('/').next()), exported_name),
        };
        let name = rustc_demangle::demangle(name.unwrap_or("?"));
        write!(f, "{name:#} ({}+{:#x})", file.unwrap_or("?"), self.address - base.addr())
    }
}
