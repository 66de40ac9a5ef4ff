//! A start with little locked memory, few descriptors, or no io_uring.

use super::is_basalt;
use crate::common::conn::Conn;
use crate::common::{Launch, info_field, wait_until};

/// Sets the soft and hard limits of a resource.
fn limit(resource: libc::__rlimit_resource_t, to: libc::rlim_t) -> std::io::Result<()> {
    let limit = libc::rlimit { rlim_cur: to, rlim_max: to };
    // SAFETY: reads a live local.
    match unsafe { libc::setrlimit(resource, &limit) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Without usable io_uring, a node that requires it exits with the reason. Any other node logs the reason and uses
/// epoll.
fn serves_without_io_uring(prepare: fn() -> std::io::Result<()>, why: &[&str]) {
    let launch = || Launch::basalt().prepare(prepare);
    if !is_basalt(&launch()) {
        return;
    }
    let (status, said) = launch().args(&["--io-driver", "io_uring"]).run();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(why.iter().all(|part| said.contains(part)) && said.contains("'io-driver'"), "{said}");
    let mut server = launch().args(&["--io-driver", "auto", "--shards", "2"]).start();
    wait_until("the log names the driver", || server.log().contains("I/O driver: "));
    let log = server.log();
    let line = log.lines().find(|line| line.contains("I/O driver: epoll")).unwrap_or_else(|| panic!("{log}"));
    assert!(why.iter().all(|part| line.contains(part)), "{line}");
    let mut conn = server.conn();
    for field in ["io_driver", "multiplexing_api"] {
        assert_eq!(info_field(&mut conn, field).as_deref(), Some("epoll"));
    }
    server.assert_healthy();
    assert_eq!(server.stop().code(), Some(0), "{}", server.log());
}

#[test]
fn too_little_locked_memory() {
    serves_without_io_uring(|| limit(libc::RLIMIT_MEMLOCK, 64 * 1024), &["locked memory is 65536 bytes", "ulimit -l"]);
}

/// Makes io_uring_setup fail as a container's seccomp profile does.
fn forbid_io_uring() -> std::io::Result<()> {
    let op = |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
    let mut filter = [
        // The number of the system call is the first field that a filter sees.
        op(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        op(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, libc::SYS_io_uring_setup as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        op(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the kernel copies the program, which is alive during the call.
    let done = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) == 0
    };
    if done { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

#[test]
fn a_forbidden_io_uring() {
    serves_without_io_uring(forbid_io_uring, &["io_uring is forbidden", "seccomp"]);
}

#[test]
fn too_few_open_files_are_named() {
    const CAP_SYS_RESOURCE: libc::c_ulong = 24;
    let launch = Launch::basalt().args(&["--shards", "2"]).prepare(|| {
        // With this capability, root's node would raise the limit. The call fails for other users, who lack it anyway.
        // SAFETY: the call takes no pointer.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE, 0, 0, 0) };
        limit(libc::RLIMIT_NOFILE, 40)
    });
    if is_basalt(&launch) {
        let (status, said) = launch.run();
        assert_eq!(status.code(), Some(1), "{said}");
        assert!(said.contains("open files is 40") && said.contains("ulimit -n"), "{said}");
    }
}

#[test]
fn the_listeners_of_many_shards_leave_room_for_all_clients() {
    let args = "--shards 15 --maxclients 100 --bind 127.0.0.1 127.0.0.2 127.0.0.3 127.0.0.4 127.0.0.5 127.0.0.6";
    let launch = Launch::basalt().args(&args.split(' ').collect::<Vec<_>>());
    if is_basalt(&launch) {
        let server = launch.through(&["prlimit", "--nofile=64:"]).start();
        let mut conns: Vec<Conn> = (0..99).map(|_| server.conn()).collect();
        conns.iter_mut().for_each(|conn| drop(conn.ok("PING")));
        conns[0].ok("SAVE");
    }
}
