//! Connects libFuzzer to the targets in `src/fuzzing`.

use std::{env, process};

use basalt::base::memory::Counting;
use basalt::fuzzing::{Target, format_log_lines, misuse_slab, mutate_word};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[macro_export]
macro_rules! target {
    ($name:ident) => {
        use basalt::fuzzing::$name as TARGET;

        libfuzzer_sys::fuzz_target!(init: $crate::start(&TARGET), |input: &[u8]| TARGET.run(input));
        libfuzzer_sys::fuzz_mutator!(|buffer: &mut [u8], size: usize, max_size: usize, seed: u32| {
            $crate::mutate(buffer, size, max_size, seed)
        });
    };
}

/// Sets up the log. If `run.sh` asks for something other than fuzzing, does that and exits.
pub fn start(target: &Target) {
    format_log_lines();
    if let Ok(mistake) = env::var("BASALT_FUZZ_MISUSE") {
        misuse_slab(&mistake);
    } else if let Some(folder) = env::var_os("BASALT_FUZZ_PREPARE") {
        target.prepare(folder.as_ref()).expect("the seeds are written");
    } else {
        return;
    }
    process::exit(0);
}

/// Mutates a word in a third of the calls, and leaves the others to libFuzzer.
pub fn mutate(buffer: &mut [u8], size: usize, max_size: usize, seed: u32) -> usize {
    if !seed.is_multiple_of(3) {
        // Long inputs are slow, so they grow in small steps.
        return libfuzzer_sys::fuzzer_mutate(buffer, size, max_size.min(size + 128));
    }
    let mutated = mutate_word(&buffer[..size], seed);
    let size = mutated.len().min(max_size);
    buffer[..size].copy_from_slice(&mutated[..size]);
    size
}
