//! Operating a node with an SSD tier: its file, its threads, its reports and its restart.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use crate::commands::compression::for_keys;
use crate::commands::tier::{filled, set, spill_all, start, value};
use crate::common::conn::encode_into;
use crate::common::server::{TempDir, basalt_binary};
use crate::common::{Launch, info_field, info_number, proc, wait_until};

#[test]
fn a_tier_on_tmpfs_gets_a_warning_or_is_refused() {
    for (maxmemory, verdict) in [("8mb", "warning"), ("999999gb", "error")] {
        let args = ["check-config", "--tier-dir", "/dev/shm", "--tier-size", "16mb", "--maxmemory", maxmemory];
        let output = Command::new(basalt_binary()).args(args).output().unwrap();
        let report = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(report.lines().any(|line| line.starts_with(verdict) && line.contains("tmpfs")), "{report}");
    }
}

#[test]
#[cfg_attr(feature = "system-allocator", ignore = "AddressSanitizer must be the first library")]
fn a_file_that_cannot_be_locked_stops_the_start() {
    let folder = TempDir::new();
    let [source, library] = ["library.c", "library.so"].map(|name| folder.path().join(name));
    fs::write(&source, "#include <errno.h>\nint flock(int fd, int how) { errno = ENOLCK; return -1; }\n").unwrap();
    assert!(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status().unwrap().success());
    let launch = Launch::basalt().through(&["env", &format!("LD_PRELOAD={}", library.display())]);
    let (status, log) = launch.args(&["--tier-dir", folder.path().to_str().unwrap(), "--tier-size", "16mb"]).run();
    assert!(!status.success() && log.contains("its file cannot be locked"), "{log}");
}

#[test]
fn the_exit_frees_the_space_of_a_file_that_is_still_open() {
    let (mut node, _conn) = filled(1, &[]);
    let file = File::open(node.server().dir().join("basalt.tier")).unwrap();
    let allocated = file.metadata().unwrap().blocks();
    node.stop();
    // Queued writes may still land.
    assert!(file.metadata().unwrap().blocks() < allocated / 2);
}

#[test]
fn idle_storage_threads_sleep_outside_their_rings() {
    // Nine shards have two storage executors.
    let (node, mut conn) = filled(9, &[("maxmemory", "16mb")]);
    let read = |task: &str, name: &str| fs::read_to_string(format!("{task}/{name}")).unwrap_or_default();
    let is_storage = |task: &String| read(task, "comm").starts_with("basalt-tier");
    let threads: Vec<String> = proc::tasks(node.server().pid()).filter(is_storage).collect();
    assert!(threads.len() >= 2);
    let futex = format!("{} ", libc::SYS_futex);
    for key in 0..20 {
        wait_until("the threads are parked", || threads.iter().all(|task| read(task, "syscall").starts_with(&futex)));
        assert!(conn.ok(&format!("GET {key}")).bytes() == value(key));
    }
}

#[test]
fn memory_prefixes_and_the_console_cover_cold_values() {
    let node = start(2, &[]);
    let mut conn = node.conn();
    assert_eq!(set(&mut conn, 0..10), 0);
    conn.ok(&format!("SET image:1 {}", "x".repeat(50_000)));
    spill_all(&mut conn, 11);
    let report = conn.ok("MEMORY PREFIXES");
    for (table, cold_bytes) in [("prefixes", 50_000), ("largest-keys", 50_000), ("types", 50_000 + 10 * value(0).len())]
    {
        let first = report.get(table).unwrap().items().remove(0);
        assert_eq!(first.get("cold-bytes").unwrap().int(), cold_bytes as i64, "{table}");
        assert!(first.get("bytes").unwrap().int() < 2000, "{table}");
    }
    wait_until("the console has a complete pass", || {
        let top = Command::new(basalt_binary()).args(["top", "--once", "-p", &node.port.to_string()]).output().unwrap();
        String::from_utf8_lossy(&top.stdout).contains(" on SSD")
    });
}

#[test]
fn a_cache_with_a_tier_estimates_no_miss_ratio() {
    let (_node, mut conn) = filled(1, &[("maxmemory-policy", "allkeys-lru")]);
    assert_eq!(info_field(&mut conn, "miss_ratio_estimate").unwrap(), "off");
}

#[test]
#[cfg_attr(feature = "system-allocator", ignore = "AddressSanitizer keeps freed memory")]
fn a_replay_waits_for_the_tier_when_short_commands_create_large_values() {
    // 160 MB of values. Half of the BITOPs span shards, and so take the virtual client.
    const KEYS: usize = 10_000;
    for line in ["SETBIT # 127999 1", "BITOP NOT # source"] {
        let mut node = start(2, &[("tier-size", "256mb"), ("appendonly", "yes"), ("auto-aof-rewrite-percentage", "0")]);
        let mut conn = node.conn();
        conn.ok("SETBIT source 127999 1");
        let replies = for_keys(&mut conn, KEYS, |key, out| {
            encode_into(out, &Vec::from_iter(line.replace('#', &key.to_string()).split(' ')));
        });
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None, "{line}");
        let before = node.server().peak_rss();
        node.stop();
        node.restart();
        let mut conn = node.conn();
        wait_until("the file is loaded", || info_number(&mut conn, "loading") == 0);
        assert_eq!(conn.ok("DBSIZE").int(), KEYS as i64 + 1);
        let after = node.server().peak_rss();
        assert!(after < before + (48 << 20), "{line}: {before} bytes to write, {after} to restart");
    }
}
