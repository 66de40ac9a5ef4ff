//! Lua's table of interned strings, with a hash that reads every byte.
//!
//! Lua 5.1 hashes at most 31 bytes of a string. Long strings that differ only in other bytes, such as JSON documents
//! with a serial number, all share one chain, so creating `n` of them takes `n * n` comparisons.
//!
//! The hash has no hook. This module therefore defines all three symbols of Lua's `lstring.c`, and the linker leaves
//! that member of the static library out. If Lua needed another symbol from it, the link would fail with duplicates.
//!
//! Invariants
//! - the structs repeat the layout of Lua 5.1.5's `lobject.h` and `lstate.h`, up to the last field that is used
//! - a string is in the bucket that the low bits of its hash select; the number of buckets is a power of two
//! - an allocation may raise a Lua error, so it happens only while the table is consistent

use std::ffi::{c_int, c_void};
use std::{ptr, slice};

use mlua_sys::{LUA_TSTRING, LUA_TUSERDATA};

/// Strings up to this length use Redis's hash function, so that `pairs` and `cjson.encode` list such keys in the same
/// order as Redis. The limit covers names, UUIDs and SHA-1 digests. Longer strings use a faster hash, because Redis's
/// takes several CPU cycles per byte.
const MAX_REDIS_HASH_BYTES: usize = 40;

/// The two "white" (not yet reached) mark bits of Lua's garbage collector, which alternate between cycles. An object
/// that has the previous cycle's white bit is garbage that has not been swept yet.
const WHITE_MARKS: u8 = 0b11;
/// The garbage collector phase that sweeps the string table bucket by bucket. The table must not be resized in this
/// phase.
const SWEEPING_STRINGS: u8 = 2;

#[repr(C)]
struct StringHeader {
    next: *mut StringHeader,
    kind: u8,
    marks: u8,
    keyword: u8,
    hash: u32,
    len: usize,
}

#[repr(C)]
struct UserdataHeader {
    next: *mut c_void,
    kind: u8,
    marks: u8,
    metatable: *mut c_void,
    environment: *mut c_void,
    len: usize,
}

#[repr(C)]
struct Thread {
    next: *mut c_void,
    _kind_marks_status: [u8; 3],
    _top_base: [*mut c_void; 2],
    global: *mut Global,
}

#[repr(C)]
struct Global {
    buckets: *mut *mut StringHeader,
    string_count: u32,
    bucket_count: c_int,
    _allocator: [*mut c_void; 2],
    white: u8,
    collector_phase: u8,
    _sweep_position: c_int,
    _object_lists: [*mut c_void; 6],
    _concatenation_buffer: [usize; 3],
    _byte_counts: [usize; 4],
    _collector_settings: [c_int; 2],
    _panic: *mut c_void,
    _registry: [f64; 2],
    main_thread: *mut Thread,
}

const _: () = assert!(size_of::<usize>() == 8, "the layouts are those of 64-bit targets");

unsafe extern "C-unwind" {
    fn luaM_realloc_(l: *mut Thread, block: *mut c_void, old_bytes: usize, new_bytes: usize) -> *mut c_void;
    fn luaM_toobig(l: *mut Thread) -> *mut c_void;
}

/// Hashes a Lua string. There is no random seed, so the order of `pairs` is the same on every node.
#[inline]
pub(super) fn hash(bytes: &[u8]) -> u32 {
    if bytes.len() > MAX_REDIS_HASH_BYTES {
        return rapidhash::v3::rapidhash_v3(bytes) as u32;
    }
    let mix = |hash: u32, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add((*byte).into());
    bytes.iter().rev().fold(bytes.len() as u32, mix)
}

/// Returns the string with these bytes, and creates it if there is none.
#[unsafe(export_name = "luaS_newlstr")]
unsafe extern "C-unwind" fn intern(l: *mut Thread, start: *const u8, len: usize) -> *mut StringHeader {
    // Lua passes null for an empty buffer.
    // SAFETY: Lua passes `len` readable bytes.
    let bytes = if len == 0 { &[] } else { unsafe { slice::from_raw_parts(start, len) } };
    // SAFETY: `l` is a live Lua thread. A hash chain holds only allocated strings, each with `len` bytes after its
    // header.
    unsafe {
        let (global, hash) = ((*l).global, hash(bytes));
        let mut string = *bucket(global, hash);
        while !string.is_null() {
            if (*string).hash == hash && slice::from_raw_parts(string.add(1).cast::<u8>(), (*string).len) == bytes {
                let is_garbage = (*string).marks & !(*global).white & WHITE_MARKS != 0;
                if is_garbage {
                    (*string).marks ^= WHITE_MARKS;
                }
                return string;
            }
            string = (*string).next;
        }
        create(l, bytes, hash)
    }
}

unsafe fn create(l: *mut Thread, bytes: &[u8], hash: u32) -> *mut StringHeader {
    // SAFETY: `l` is a live thread.
    let (global, len) = (unsafe { (*l).global }, bytes.len());
    // SAFETY: the allocation has room for the header, the bytes and a terminator. The string is in its hash chain
    // before `resize` can raise an error.
    unsafe {
        let string = allocate::<StringHeader>(l, len + 1);
        let marks = (*global).white & WHITE_MARKS;
        string.write(StringHeader { next: ptr::null_mut(), kind: LUA_TSTRING as u8, marks, keyword: 0, hash, len });
        let text = string.add(1).cast::<u8>();
        text.copy_from_nonoverlapping(bytes.as_ptr(), len);
        text.add(len).write(0);
        link(global, string);
        (*global).string_count += 1;
        if (*global).string_count > (*global).bucket_count as u32
            && let Some(doubled) = (*global).bucket_count.checked_mul(2)
        {
            resize(l, doubled);
        }
        string
    }
}

#[unsafe(export_name = "luaS_resize")]
unsafe extern "C-unwind" fn resize(l: *mut Thread, bucket_count: c_int) {
    // SAFETY: `l` is a live thread.
    let global = unsafe { (*l).global };
    // SAFETY: the global state outlives its threads.
    if unsafe { (*global).collector_phase } == SWEEPING_STRINGS {
        return;
    }
    let bytes = |count: c_int| count as usize * size_of::<*mut StringHeader>();
    // SAFETY: the allocation, which may raise, comes before any change. The old array has `old_count` chains and is
    // freed after all have moved.
    unsafe {
        let buckets = luaM_realloc_(l, ptr::null_mut(), 0, bytes(bucket_count)).cast::<*mut StringHeader>();
        buckets.write_bytes(0, bucket_count as usize);
        let (old, old_count) = ((*global).buckets, (*global).bucket_count);
        ((*global).buckets, (*global).bucket_count) = (buckets, bucket_count);
        for index in 0..old_count as usize {
            let mut string = *old.add(index);
            while !string.is_null() {
                let next = (*string).next;
                link(global, string);
                string = next;
            }
        }
        luaM_realloc_(l, old.cast(), bytes(old_count), 0);
    }
}

/// Creates a userdata. This function must be replaced too, because Lua defines it in `lstring.c` together with the
/// string functions.
#[unsafe(export_name = "luaS_newudata")]
unsafe extern "C-unwind" fn new_userdata(l: *mut Thread, len: usize, environment: *mut c_void) -> *mut UserdataHeader {
    // SAFETY: `l` is a live Lua thread, and the new userdata is initialized before the collector's list includes it.
    unsafe {
        let (global, userdata) = ((*l).global, allocate::<UserdataHeader>(l, len));
        // Link the userdata after the main thread, because the collector looks for finalizers only in that part of its
        // object list.
        let main = (*global).main_thread;
        let (next, kind, marks) = ((*main).next, LUA_TUSERDATA as u8, (*global).white & WHITE_MARKS);
        userdata.write(UserdataHeader { next, kind, marks, metatable: ptr::null_mut(), environment, len });
        (*main).next = userdata.cast();
        userdata
    }
}

/// Allocates a header and `payload_bytes` after it, or raises a Lua error.
unsafe fn allocate<Header>(l: *mut Thread, payload_bytes: usize) -> *mut Header {
    // SAFETY: `l` is a live Lua thread, and the callers allocate only while the string table is consistent.
    unsafe {
        match payload_bytes.checked_add(size_of::<Header>()) {
            Some(bytes) => luaM_realloc_(l, ptr::null_mut(), 0, bytes).cast(),
            None => luaM_toobig(l).cast(),
        }
    }
}

#[inline]
unsafe fn bucket(global: *mut Global, hash: u32) -> *mut *mut StringHeader {
    // SAFETY: the count is a power of two, so the mask keeps the index within the array.
    unsafe { (*global).buckets.add(hash as usize & ((*global).bucket_count as usize - 1)) }
}

#[inline]
unsafe fn link(global: *mut Global, string: *mut StringHeader) {
    // SAFETY: `string` has an initialized header and is in no hash chain of the current bucket array.
    unsafe { (*string).next = bucket(global, (*string).hash).replace(string) };
}

#[cfg(test)]
mod tests {
    use mlua_sys::{
        lua_close, lua_newthread, lua_pushthread, lua_tothread, luaL_dostring, luaL_newstate, luaL_openlibs,
    };

    use super::*;

    #[test]
    fn similar_long_strings_spread_over_the_buckets() {
        let script = c"kept = {} for i = 1, 20000 do kept[i] = ('{\"job\":%07d,%s}'):format(i, ('t'):rep(400)) end";
        // SAFETY: a new state, in which no Lua code runs while the buckets are read.
        unsafe {
            let l = luaL_newstate();
            luaL_openlibs(l);
            assert_eq!(luaL_dostring(l, script.as_ptr()), 0);
            let global = (*l.cast::<Thread>()).global;
            let chain_len = |index: c_int| {
                let first = ptr::NonNull::new(*(*global).buckets.add(index as usize));
                std::iter::successors(first, |string| ptr::NonNull::new(string.as_ref().next)).count()
            };
            let lengths: Vec<usize> = (0..(*global).bucket_count).map(chain_len).collect();
            assert_eq!(lengths.iter().sum::<usize>(), (*global).string_count as usize);
            assert!((*global).string_count > 20_000 && lengths.iter().all(|len| *len <= 16));
            lua_close(l);
        }
    }

    #[test]
    fn the_layout_is_that_of_the_linked_lua() {
        // SAFETY: a new state.
        unsafe {
            let l = luaL_newstate();
            let global = (*lua_newthread(l).cast::<Thread>()).global;
            assert_eq!(lua_pushthread(l), 1);
            assert_eq!((*global).main_thread, lua_tothread(l, -1).cast());
            lua_close(l);
        }
    }
}
