//! Sets the scheduler time slice of a thread.
//!
//! A thread that serves clients requests short slices, which reduces its run-queue wait when it shares a CPU (EEVDF,
//! Linux 6.12, `sched_setattr(2)`). This needs no privileges and does not change any thread's CPU share. Older kernels
//! ignore it.

use std::io;
use std::mem::size_of;

/// The time slice of a thread that serves clients. It is one tenth of the kernel default, which is enough for a few
/// hundred commands.
const SERVING_SLICE_NANOS: u64 = 300_000;

/// The kind of work that a thread does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Answers clients.
    Serving,
    /// Work that is not latency-sensitive. It uses the kernel's default slice.
    Background,
}

/// The kernel's `struct sched_attr`, as of its first version.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
struct Attributes {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    /// The slice of a `SCHED_OTHER` thread, or 0 for the default.
    runtime_ns: u64,
    deadline_ns: u64,
    period_ns: u64,
}

/// Sets this thread's time slice for `work`. Threads with a policy other than `SCHED_OTHER` are left unchanged.
pub(crate) fn set(work: Work) -> io::Result<()> {
    let mut attributes = Attributes::default();
    // SAFETY: the kernel writes at most `size` bytes to the structure, and any bit pattern is valid for it.
    let got = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &mut attributes, size_of::<Attributes>(), 0) };
    if got != 0 {
        return Err(io::Error::last_os_error());
    }
    if attributes.policy != libc::SCHED_OTHER as u32 {
        return Ok(());
    }
    attributes.size = size_of::<Attributes>() as u32;
    attributes.runtime_ns = if work == Work::Serving { SERVING_SLICE_NANOS } else { 0 };
    // SAFETY: the kernel only reads the structure.
    let set = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &attributes, 0) };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice_ns() -> u64 {
        let mut attributes = Attributes::default();
        // SAFETY: the kernel writes at most `size` bytes to the structure, and any bit pattern is valid for it.
        let got = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &mut attributes, size_of::<Attributes>(), 0) };
        assert_eq!(got, 0);
        attributes.runtime_ns
    }

    #[test]
    fn the_kernel_applies_or_ignores_the_slice() {
        let before = slice_ns();
        set(Work::Serving).expect("a normal thread");
        // Kernels before 6.12 have no per-thread slices and report 0.
        assert!(slice_ns() == SERVING_SLICE_NANOS || before == 0 && slice_ns() == 0);
        set(Work::Background).expect("a normal thread");
        assert_eq!(slice_ns(), before);
    }
}
