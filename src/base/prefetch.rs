//! Cache prefetch hints.

pub(crate) const LINE_BYTES: usize = 64;

/// Prefetches the cache line at an address. Never faults, and may do nothing.
#[inline]
pub(crate) fn line<T>(at: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is only a hint, and is valid for any address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

/// Prefetches the cache line at an address for a write, which takes it from the caches of other CPUs.
#[inline]
fn line_for_write<T>(at: *const T) {
    // The intrinsic would become a prefetch for reading. A CPU without this instruction ignores it.
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is only a hint, and is valid for any address.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) at.addr(), options(nomem, nostack, preserves_flags));
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = at;
}

/// Prefetches a line that appending to a buffer will soon reach. If another CPU has read the buffer last, each store
/// would otherwise wait for that CPU.
#[inline(always)]
pub(crate) fn for_append<T>(buffer: &[T], lines_ahead: usize) {
    line_for_write(buffer.as_ptr_range().end.wrapping_byte_add(lines_ahead * LINE_BYTES));
}
