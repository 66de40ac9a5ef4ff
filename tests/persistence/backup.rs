//! `basalt backup` and `basalt restore` for one node. The suite `group` has those for groups and clusters.

use crate::common::server::{Launch, Server, TempDir};
use crate::common::tool::{Tool, assert_fails, assert_says, run};
use crate::common::{Conn, Rng, info_number, wait_until};
use std::fs;

const AT_ONCE: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";

fn node() -> Server {
    Server::basalt(&AT_ONCE)
}

fn line(tool: &str, folder: &TempDir, server: &Server) -> String {
    format!("{tool} {} 127.0.0.1:{}", folder.path().display(), server.port)
}

fn fill(conn: &mut Conn) {
    let mut rng = Rng::new(1);
    for line in [
        "DEBUG POPULATE 3000",
        "SET ttl v PXAT 99999999999999",
        "HSET hash a 1",
        "ZADD zset 1.5 a",
        "XADD stream 1-1 a b",
        "ACL SETUSER app on >secret ~app:* +get (~other +set)",
        "SELECT 9",
        "SADD set a b",
    ] {
        conn.ok(line);
    }
    assert_eq!(conn.argv(&["FUNCTION", "LOAD", LIBRARY]).text(), "lib");
    assert!(!conn.argv(&[&b"SET"[..], b"long", &rng.bytes(3 << 20)]).is_error());
    (0..40).for_each(|_| assert!(!conn.argv(&[&b"RPUSH"[..], b"list", &rng.bytes(60_000)]).is_error()));
}

fn backup_of(source: &Server) -> TempDir {
    let folder = TempDir::new();
    fill(&mut source.conn());
    assert_says(&run(&line("backup", &folder, source)), "complete: 3007 keys");
    folder
}

#[track_caller]
fn assert_same_data(source: &Server, target: &Server) {
    for line in ["DEBUG DIGEST", "PEXPIRETIME ttl", "FCALL f 0"] {
        assert_eq!(target.conn().ok(line), source.conn().ok(line), "{line}");
    }
    assert_eq!(target.conn().ok("FUNCTION LIST").items().len(), 1);
}

#[test]
fn a_backup_has_all_data_and_users_and_redis_reads_it() {
    let (source, target) = (node(), node());
    let folder = backup_of(&source);
    assert_fails(&line("backup", &folder, &target), "already has a complete backup");
    run(&line("restore", &folder, &target));
    assert_same_data(&source, &target);
    assert_eq!(target.conn().ok("ACL LIST"), source.conn().ok("ACL LIST"));
    let file = ["--dir", folder.path().to_str().unwrap(), "--dbfilename", "part-1.rdb"];
    let redis = Server::redis(&[AT_ONCE, file].concat());
    wait_until("Redis has loaded the file", || info_number(&mut redis.conn(), "loading") == 0);
    assert_same_data(&source, &redis);
}

#[test]
fn a_backup_of_redis_is_restored() {
    for is_diskless in ["yes", "no"] {
        let (source, target) = (Server::redis(&AT_ONCE), node());
        source.conn().ok(&format!("CONFIG SET repl-diskless-sync {is_diskless}"));
        run(&line("restore", &backup_of(&source), &target));
        assert_same_data(&source, &target);
    }
}

#[test]
fn a_backup_without_custom_users_causes_no_warning_about_users() {
    let (source, target, folder) = (Server::redis(&AT_ONCE), node(), TempDir::new());
    run(&line("backup", &folder, &source));
    for rule in ["+@all", "-keys"] {
        target.conn().ok(&format!("ACL SETUSER default {rule}"));
        let output = run(&line("restore", &folder, &target));
        assert!(!output.contains("Warning"), "{output}");
    }
}

#[test]
fn a_damaged_backup_and_an_unfit_target_change_nothing() {
    let (folder, target) = (backup_of(&node()), node());
    let (restore, mut conn) = (line("restore", &folder, &target), target.conn());
    let with = |name: &str, change: &dyn Fn(&mut Vec<u8>), check: &dyn Fn()| {
        let path = folder.path().join(name);
        let (intact, mut changed) = (fs::read(&path).unwrap(), fs::read(&path).unwrap());
        change(&mut changed);
        fs::write(&path, changed).unwrap();
        check();
        fs::write(&path, intact).unwrap();
    };
    let replace = |from: &'static str, to: &'static str| {
        move |text: &mut Vec<u8>| *text = format!("\u{feff}{}", String::from_utf8_lossy(text).replace(from, to)).into()
    };
    for name in ["part-1.rdb", "manifest.json"] {
        let is_refused = || assert_fails(&restore, &format!("{name}: it is damaged"));
        with(name, &|bytes| bytes.truncate(bytes.len() - 5), &is_refused);
        with(name, &|bytes| bytes.push(0), &is_refused);
    }
    with("part-1.rdb", &|bytes| bytes[4 << 20] ^= 1, &|| assert_fails(&restore, "damaged"));
    with("manifest.json", &replace("+get", "+del"), &|| assert_fails(&restore, "has been edited"));
    with("manifest.json", &replace("\n", "\r\n"), &|| drop(run(&format!("{restore} --dry-run"))));
    assert_fails(&line("restore", &TempDir::new(), &target), "no backup");
    assert_fails(&line("restore", &folder, &Server::basalt(&["--databases", "2"])), "keys in database 9");
    conn.ok("CONFIG SET proto-max-bulk-len 2mb");
    assert_fails(&restore, "Raise proto-max-bulk-len");
    conn.ok("CONFIG SET proto-max-bulk-len 20mb");
    conn.ok("SET ttl newer");
    assert_fails(&restore, "already has 1 keys");
    assert_eq!((conn.ok("DBSIZE").int(), conn.ok("FUNCTION LIST").items().len()), (1, 0));

    run(&format!("{restore} --merge"));
    assert_eq!((conn.ok("DBSIZE").int(), conn.ok("GET ttl").text()), (3004, "newer".into()));
    assert_eq!(conn.ok("ACL USERS").items().len(), 1);
}

#[test]
fn both_tools_finish_after_an_interruption() {
    let (source, target, folder) = (node(), node(), TempDir::new());
    let (backup, restore, mut conn) =
        (line("backup", &folder, &source), line("restore", &folder, &target), source.conn());
    fill(&mut conn);
    conn.ok("CONFIG SET rdb-key-save-delay 100000");
    let killed = Tool::start(&backup);
    wait_until("the download begins", || folder.path().join("part-1.rdb.part").exists());
    assert_fails(&backup, "another backup is writing");
    drop(killed);
    assert_fails(&restore, "unfinished");
    conn.ok("CONFIG SET rdb-key-save-delay 0");
    run(&backup);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);

    let mut conn = target.conn();
    assert_eq!(conn.argv(&["FUNCTION", "LOAD", &LIBRARY.replace("=lib", "=other")]).text(), "other");
    assert_fails(&restore, "a function of the same name");
    assert_eq!(conn.ok("FUNCTION LIST").items().len(), 1);
    // Without this permission, the trial misses the clash.
    conn.ok("ACL SETUSER default -function|list");
    assert_fails(&restore, "The restore is unfinished");
    conn.ok("HSET hash a 1");
    assert_fails(&format!("{restore} --slots 0-99"), "already has");
    conn.ok("ACL SETUSER default +@all");
    conn.ok("FUNCTION DELETE other");
    assert_says(&run(&restore), "Continuing");
    assert_same_data(&source, &target);
}

/// Checks that a dry run and a restore both name `cause`, and leave the target empty.
#[track_caller]
pub(crate) fn assert_refused(restore: &str, target: &mut Conn, cause: &str) {
    let users = target.ok("ACL LIST");
    assert_fails(&format!("{restore} --dry-run"), cause);
    assert_fails(restore, cause);
    assert!(!target.ok("INFO keyspace").text().contains("keys="));
    assert!(target.ok("FUNCTION LIST").items().is_empty());
    assert_eq!(target.ok("ACL LIST"), users);
}

#[test]
fn a_missing_permission_is_found_before_the_first_write() {
    let (folder, target) = (backup_of(&node()), node());
    let restore = format!("{} --user tool", line("restore", &folder, &target));
    for rule in ["-restore", "-function|load", "-function|delete", "-acl|setuser", "-select", "resetkeys ~[^z]*"] {
        target.conn().ok(&format!("ACL SETUSER tool reset on nopass ~* +@all {rule}"));
        assert_refused(&restore, &mut target.conn(), "NOPERM");
    }
}

#[test]
fn the_trial_has_one_of_many_similar_keys_and_follows_the_memory_check() {
    let (source, target, folder) = (node(), node(), TempDir::new());
    let (restore, mut conn) = (line("restore", &folder, &target), target.conn());
    source.conn().ok("DEBUG POPULATE 10000 key 3000");
    run(&line("backup", &folder, &source));
    conn.ok("CONFIG SET maxmemory 20mb maxmemory-policy noeviction");
    assert_refused(&restore, &mut conn, "Raise maxmemory");
    conn.ok("CONFIG SET maxmemory 0");
    run(&restore);
    assert_says(&conn.ok("INFO commandstats").text(), "cmdstat_restore:calls=10001,");
}

#[test]
fn one_unfit_key_among_many_of_its_type_is_found_before_the_first_write() {
    let (source, target, folder) = (node(), node(), TempDir::new());
    let (restore, mut conn) = (line("restore", &folder, &target), target.conn());
    for line in ["DEBUG POPULATE 3000", "SET secret 1", "SETRANGE compressible 1500000 x"] {
        source.conn().ok(line);
    }
    run(&line("backup", &folder, &source));
    for rules in ["~[^s]*", "~[^s]* -acl|getuser", "~* -restore (~[^s]* +restore)"] {
        conn.ok(&format!("ACL SETUSER tool reset on nopass +@all {rules}"));
        assert_refused(&format!("{restore} --user tool"), &mut conn, "key 'secret'");
    }
    conn.ok("CONFIG SET proto-max-bulk-len 1mb");
    assert_refused(&restore, &mut conn, "key 'compressible'");
}

#[test]
fn a_missing_feature_is_found_before_the_first_write() {
    let target = Server::redis(&AT_ONCE);
    let library = LIBRARY.replace("redis.", "server.");
    for (command, cause) in [
        (vec!["HSETEX", "h", "EX", "9999", "FIELDS", "1", "a", "b"], "key 'h' (a hash with expiring fields)"),
        (vec!["ACL", "SETUSER", "app", "+hexpire"], "user 'app'"),
        (vec!["FUNCTION", "LOAD", library.as_str()], "library 'lib'"),
    ] {
        let (source, folder) = (node(), TempDir::new());
        source.conn().ok("SET plain 1");
        assert!(!source.conn().argv(&command).is_error());
        run(&line("backup", &folder, &source));
        assert_refused(&line("restore", &folder, &target), &mut target.conn(), cause);
    }
}

#[test]
fn newer_encodings_are_converted_for_redis_7() {
    let (source, target) = (node(), Server::redis(&AT_ONCE));
    source.conn().ok("CONFIG SET rdb-dialect valkey");
    run(&line("restore", &backup_of(&source), &target));
    assert_same_data(&source, &target);
}

#[test]
fn a_target_without_room_is_refused_unless_it_evicts() {
    let (source, target, folder) = (node(), node(), TempDir::new());
    let (restore, mut conn) = (line("restore", &folder, &target), target.conn());
    source.conn().ok("DEBUG POPULATE 10000 key 3000");
    run(&line("backup", &folder, &source));
    conn.ok("CONFIG SET maxmemory 20mb maxmemory-policy allkeys-lru");
    assert_says(&run(&format!("{restore} --dry-run")), "may not fit");
    for policy in ["volatile-lru", "noeviction"] {
        conn.ok(&format!("CONFIG SET maxmemory-policy {policy}"));
        assert_refused(&restore, &mut conn, "Raise maxmemory");
    }
    assert_fails(&format!("{restore} --ignore-memory"), "The restore is unfinished");
    // This is enough only because the keys that have arrived do not count twice.
    conn.ok("CONFIG SET maxmemory 45mb");
    run(&restore);
    assert_eq!(conn.ok("DEBUG DIGEST"), source.conn().ok("DEBUG DIGEST"));
}

#[test]
fn raised_encoding_limits_lower_the_memory_estimate() {
    let (source, target, folder) = (node(), node(), TempDir::new());
    let (mut from, mut to) = (source.conn(), target.conn());
    from.ok("CONFIG SET zset-max-listpack-entries 1000");
    from.ok(&format!("ZADD z {}", (0..500).map(|n| format!("{n} {n}")).collect::<Vec<_>>().join(" ")));
    for n in 0..2000 {
        from.ok(&format!("COPY z z{n}"));
    }
    run(&line("backup", &folder, &source));
    to.ok("CONFIG SET zset-max-listpack-entries 1000 maxmemory 20mb maxmemory-policy noeviction");
    run(&line("restore", &folder, &target));
    assert_eq!(to.ok("DBSIZE").int(), 2001);
}

#[test]
fn a_folder_in_place_of_the_node_is_reported_with_the_order_of_the_arguments() {
    let folder = TempDir::new();
    // A name with an empty label fails without a DNS query.
    for misplaced in ["./monday", "monday..1"] {
        let line = format!("backup {} {misplaced} --wait 0", folder.path().display());
        assert_fails(&line, "The order is FOLDER HOST[:PORT]");
    }
}

#[test]
fn a_missing_command_ends_the_backup_at_once() {
    for command in ["SYNC", "REPLCONF", "ACL"] {
        let source = Server::basalt(&["--rename-command", command, "hidden"]);
        assert_fails(&line("backup", &TempDir::new(), &source), "unknown command");
    }
}

#[test]
fn a_snapshot_that_always_fails_is_not_requested_for_ever() {
    let source = Server::redis(&["--repl-diskless-sync", "no"]);
    fs::create_dir(source.dir().join("dump.rdb")).unwrap();
    assert_fails(&line("backup", &TempDir::new(), &source), "has failed 5 times");
}

#[test]
fn a_target_that_restarts_gets_all_keys_again() {
    let (source, mut target, folder) = (node(), node(), TempDir::new());
    source.conn().ok("DEBUG POPULATE 300000");
    run(&line("backup", &folder, &source));
    let (tool, mut conn) = (Tool::start(&line("restore", &folder, &target)), target.conn());
    wait_until("keys arrive", || conn.ok("DBSIZE").int() > 2000);
    target.signal(libc::SIGKILL);
    target.wait_for_end();
    let successor = Launch::basalt().port(target.port).start();
    assert_says(&tool.finish(0), "sent again");
    assert_eq!(successor.conn().ok("DBSIZE").int(), 300_000);
}

#[test]
fn a_backup_of_the_first_format_is_restored() {
    let target = node();
    run(&format!("restore tests/upgrade/backup-1 -p {}", target.port));
    let mut conn = target.conn();
    assert_eq!(conn.ok("PEXPIRETIME key").int(), 99_999_999_999_999);
    conn.ok("AUTH app secret");
    assert_eq!(conn.ok("GET key").text(), "value");
}

#[test]
fn a_source_that_restarts_fails_the_backup() {
    let (source, folder) = (Server::basalt(&["--repl-diskless-sync-delay", "1000"]), TempDir::new());
    source.conn().ok("SET key 1");
    let (tool, port) = (Tool::start(&line("backup", &folder, &source)), source.port);
    wait_until("the backup waits", || source.conn().ok("INFO replication").text().contains("connected_slaves:1"));
    drop(source);
    let _empty = Launch::basalt().port(port).args(&AT_ONCE).start();
    assert_says(&tool.finish(1), "has restarted");
}
