//! Tests the executors' io_uring resources, and that a node keeps serving when the kernel refuses them.

use std::{fs, io};

use io_uring::{EnterFlags, IoUring};

use crate::common::{Conn, Launch, Server, info_field, info_number, proc, wait_until};

/// A node with io_uring; `None`, with a message, on a host that has none.
fn start(launch: Launch) -> Option<Server> {
    let server = launch.start();
    let has_io_uring = info_field(&mut server.conn(), "io_driver").as_deref() == Some("io_uring");
    if !has_io_uring {
        crate::common::skip("the node has no io_uring");
    }
    has_io_uring.then_some(server)
}

fn with_shards(shards: &str) -> Launch {
    Launch::basalt().args(&["--shards", shards])
}

fn rings(server: &Server) -> usize {
    proc::open_files(server.pid()).iter().filter(|file| *file == "anon_inode:[io_uring]").count()
}

fn grow(conn: &mut Conn, shards: u64) {
    conn.ok(&format!("CONFIG SET shards {shards}"));
    wait_until("the new shards serve", || info_number(conn, "active_shards") == shards);
}

#[test]
fn added_shards_run_on_glommio() {
    let Some(server) = start(with_shards("1")) else { return };
    let mut conn = server.conn();
    // Each executor has three glommio rings and one of Basalt's.
    assert_eq!(rings(&server), 2 * 4);
    grow(&mut conn, 3);
    wait_until("each executor has four rings", || rings(&server) == 4 * 4);
}

#[test]
fn an_idle_node_is_not_counted_as_iowait() {
    let Some(server) = start(with_shards("2")) else { return };
    let flag = EnterFlags::NO_IOWAIT.bits();
    // SAFETY: the call submits nothing, waits for nothing and has no argument.
    if IoUring::new(1).and_then(|ring| unsafe { ring.submitter().enter::<()>(0, 0, flag, None) }).is_err() {
        crate::common::skip("this kernel lacks IORING_ENTER_NO_IOWAIT");
        return;
    }
    // The file has the number of the system call in which the thread sleeps, then its arguments. The fourth is the
    // flags.
    let flags_of_sleep = |task: fs::DirEntry| {
        let call = fs::read_to_string(task.path().join("syscall")).ok()?;
        let words: Vec<&str> = call.split(' ').collect();
        let is_enter = words[0] == libc::SYS_io_uring_enter.to_string();
        is_enter.then(|| u32::from_str_radix(words[4].trim_start_matches("0x"), 16).unwrap())
    };
    let mut sleeps = Vec::new();
    wait_until("all executors sleep", || {
        sleeps = fs::read_dir(format!("/proc/{}/task", server.pid()))
            .unwrap()
            .flatten()
            .filter_map(flags_of_sleep)
            .collect();
        sleeps.len() >= 3
    });
    assert!(sleeps.iter().all(|flags| flags & flag != 0), "{sleeps:?}");
}

/// Limits the node's thread count. The limit is per user and exempts root, so the node gets its own real user ID and
/// loses the capabilities that lift the limit.
fn limit_threads<const LIMIT: u64>() -> io::Result<()> {
    const CAP_SYS_ADMIN: libc::c_ulong = 21;
    const CAP_SYS_RESOURCE: libc::c_ulong = 24;
    let limit = libc::rlimit { rlim_cur: LIMIT, rlim_max: LIMIT };
    // SAFETY: system calls that read at most a live local.
    let done = unsafe {
        [CAP_SYS_ADMIN, CAP_SYS_RESOURCE].iter().all(|cap| libc::prctl(libc::PR_CAPBSET_DROP, *cap) == 0)
            && libc::setrlimit(libc::RLIMIT_NPROC, &limit) == 0
            && libc::setreuid(40_000 + libc::getpid() as u32 % 20_000, 0) == 0
    };
    if done { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[test]
fn a_limit_of_threads_refuses_more_shards() {
    // SAFETY: `geteuid` has no preconditions.
    if unsafe { libc::geteuid() } != 0 {
        crate::common::skip("only root can give the node a user of its own");
        return;
    }
    // An executor has two threads, and the limit may hit either.
    for limit in [limit_threads::<14>, limit_threads::<15>] {
        let Some(mut server) = start(with_shards("1").prepare(limit)) else { return };
        let mut conn = server.conn();
        let before = (proc::threads(server.pid()), rings(&server));
        for _ in 0..3 {
            let refused = conn.cmd("CONFIG SET shards 64").text();
            assert!(refused.contains("argument 'shards'") && refused.contains("thread: "), "{refused}");
            wait_until("the attempt has left nothing", || (proc::threads(server.pid()), rings(&server)) == before);
        }
        grow(&mut conn, 2);
        server.assert_healthy();
        assert!(server.stop().success());
    }
}

#[test]
fn a_limit_of_locked_memory_refuses_more_shards() {
    let Some(mut server) = start(with_shards("1")) else { return };
    let (mut conn, limit) = (server.conn(), libc::rlimit { rlim_cur: 64 << 10, rlim_max: 64 << 10 });
    // SAFETY: reads a live local.
    assert_eq!(unsafe { libc::prlimit(server.pid() as i32, libc::RLIMIT_MEMLOCK, &limit, std::ptr::null_mut()) }, 0);
    let refused = conn.cmd("CONFIG SET shards 4").text();
    assert!(refused.contains("argument 'shards'") && refused.contains("locked memory is 65536 bytes"), "{refused}");
    server.assert_healthy();
}

#[test]
fn a_limit_of_open_files_refuses_more_shards_at_each_descriptor() {
    let Some(mut server) = start(with_shards("1")) else { return };
    let mut conn = server.conn();
    // The node checks the limit against `maxclients`, which these clients exceed.
    let _clients: Vec<Conn> = (0..60).map(|_| server.conn()).collect();
    wait_until("all are connected", || info_number(&mut conn, "connected_clients") == 61);
    conn.ok("CONFIG SET maxclients 1");
    let open = proc::open_files(server.pid()).len() as u64;
    for free in 0..10 {
        proc::limit_open_files(server.pid(), open + free);
        let refused = conn.cmd("CONFIG SET shards 3").text();
        assert!(refused.contains("Too many open files"), "{free} free: {refused}");
    }
    proc::limit_open_files(server.pid(), open + 100);
    grow(&mut conn, 3);
    conn.ok("CONFIG SET maxclients 70");
    server.assert_healthy();
}

#[test]
fn a_shard_serves_on_its_small_ring_if_the_full_one_is_refused() {
    let Some(mut server) = start(with_shards("1")) else { return };
    let mut first = server.conn();
    // An added shard has had no connection.
    grow(&mut first, 2);
    let mut clients = Vec::new();
    // Each connection takes the last descriptor, until one reaches the shard with the small ring.
    while !server.log().contains("keeps its small io_uring ring") {
        let is_free = |fd: &u64| fs::symlink_metadata(format!("/proc/{}/fd/{fd}", server.pid())).is_err();
        proc::limit_open_files(server.pid(), (0..).find(is_free).unwrap() + 1);
        clients.push(server.conn());
        clients.last_mut().unwrap().ok("PING");
        assert!(clients.len() < 20, "{}", server.log());
    }
    proc::limit_open_files(server.pid(), 1000);
    let (client, value) = (clients.last_mut().unwrap(), "v".repeat(3_000_000));
    client.argv(&["SET", "large", &value]);
    assert!(client.ok("GET large").text() == value);
    server.assert_healthy();
}
