//! Removes passwords from the command line that `ps` and `/proc/PID/cmdline` show to every local user.
//!
//! Invariants
//! - It happens first in every mode and tool, before any input is read, and no directive turns it off.
//! - If the command line is malformed, too much is hidden rather than too little.

use std::ffi::{CStr, OsString, c_char};
use std::os::unix::ffi::OsStrExt;

use crate::config;

/// What is shown for a secret. It has one byte, so that it fits in the place of any secret.
const HIDDEN: u8 = b'*';

/// The directives, also after `sentinel`, that have a secret among several arguments.
const LINES_WITH_SECRETS: [&[u8]; 4] = [b"user", b"rename-command", b"auth-pass", b"sentinel-pass"];

unsafe extern "C" {
    /// `argv[0]`, as glibc and musl export it.
    static program_invocation_name: *mut c_char;
}

/// Returns the arguments of the process, and hides their secrets. Afterwards `std::env::args_os` is meaningless.
/// Call it before any thread starts.
pub(crate) fn take_arguments() -> Vec<OsString> {
    let args: Vec<OsString> = std::env::args_os().collect();
    let words: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
    let shown = without_secrets(&words);
    if shown != words {
        overwrite(&words, &shown.join(&0));
    }
    args
}

/// Replaces the kernel's copy of `args` with `title`.
fn overwrite(args: &[&[u8]], title: &[u8]) {
    // SAFETY: the C library sets the pointer before `main`.
    let (start, mut len) = (unsafe { program_invocation_name }, 0);
    for arg in args {
        // SAFETY: the kernel stores the arguments as consecutive C strings, and all earlier ones have matched.
        if start.is_null() || unsafe { CStr::from_ptr(start.add(len)) }.to_bytes() != *arg {
            return;
        }
        len += arg.len() + 1;
    }
    // SAFETY: these bytes are on the initial stack, which is writable, and no other thread runs. The last NUL stays, so
    // every pointer in `argv` still leads to a C string.
    let area = unsafe { std::slice::from_raw_parts_mut(start.cast::<u8>(), len.saturating_sub(1)) };
    area.fill(0);
    area.iter_mut().zip(title).for_each(|(old, new)| *old = *new);
}

/// Hides everything between the name of a directive with a secret and the next option.
fn without_secrets(args: &[&[u8]]) -> Vec<Vec<u8>> {
    // Directly after the name, a value may start with dashes.
    let (mut is_in_secret, mut is_value_due) = (false, false);
    let shown = args.iter().map(|arg| {
        is_in_secret &= is_value_due || !arg.starts_with(b"--");
        let name_end = end_of_secret_name(arg);
        let kept = if is_in_secret { 0 } else { name_end.unwrap_or(arg.len()) };
        let kept = start_of_url_login(arg).map_or(kept, |start| start.min(kept));
        is_in_secret |= name_end.is_some();
        is_value_due = name_end.is_some_and(|end| arg[end..].trim_ascii().is_empty());
        arg[..kept].iter().copied().chain((kept < arg.len()).then_some(HIDDEN)).collect()
    });
    shown.collect()
}

/// Returns the offset after `://` if `arg` is a URL with a login.
fn start_of_url_login(arg: &[u8]) -> Option<usize> {
    arg.windows(3).position(|bytes| bytes == b"://").filter(|_| arg.contains(&b'@')).map(|at| at + 3)
}

/// Returns the offset after the first word of `arg` that names a directive with a secret. One argument can hold a whole
/// line, as in `"--requirepass x"`.
fn end_of_secret_name(arg: &[u8]) -> Option<usize> {
    let mut end = 0;
    arg.split(|byte| byte.is_ascii_whitespace() || b"=\"'".contains(byte)).find_map(|word| {
        end += word.len() + 1;
        let name = word.strip_prefix(b"--").unwrap_or(word);
        let is_line = LINES_WITH_SECRETS.iter().any(|line| name.eq_ignore_ascii_case(line));
        (is_line || config::is_secret(name) == Some(true)).then_some(end.min(arg.len()))
    })
}
