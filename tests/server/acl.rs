//! ACL users across shards, in files, and between nodes. `differential/acl.rs` compares the rules' meaning with Redis.

use std::fs;

use crate::common::{Conn, Launch, Server, info_field, info_number, line_field, shard_of, wait_until};

const SHARDS: usize = 3;
const NO_KEY: &str = "NOPERM No permissions to access a key";

/// A node with the user `u`, and a connection of the default user.
fn node(rules: &str) -> (Server, Conn) {
    let server = Server::basalt(&["--shards", &SHARDS.to_string()]);
    let mut admin = server.conn();
    admin.ok(&format!("ACL SETUSER u on >secret {rules}"));
    (server, admin)
}

fn log_in(server: &Server) -> Conn {
    let mut conn = server.conn();
    conn.ok("AUTH u secret");
    conn
}

fn key_on_each_shard(prefix: &str) -> [String; SHARDS] {
    let keys = || (0..).map(|n| format!("{prefix}{n}"));
    std::array::from_fn(|shard| keys().find(|key| shard_of(key.as_bytes(), SHARDS) == shard).unwrap())
}

fn newest_entry(admin: &mut Conn, fields: &[&str]) -> Vec<String> {
    let entry = admin.ok("ACL LOG 1").items().remove(0);
    fields.iter().map(|field| entry.get(field).expect(field).text()).collect()
}

#[test]
fn a_change_holds_on_every_shard_when_it_is_answered() {
    let (server, mut admin) = node("+@all &*");
    let mut conns: Vec<_> = (0..SHARDS).map(|_| log_in(&server)).collect();
    for _ in 0..50 {
        admin.ok("ACL SETUSER u allkeys");
        conns.iter_mut().for_each(|conn| assert!(conn.cmd("GET k").is_nil()));
        admin.ok("ACL SETUSER u resetkeys");
        conns.iter_mut().for_each(|conn| assert_eq!(conn.cmd("GET k").text(), NO_KEY));
    }
    assert_eq!(newest_entry(&mut admin, &["count", "reason", "object", "entry-id"]), ["150", "key", "k", "0"]);
    assert_eq!(info_number(&mut admin, "acl_access_denied_key"), 150);
    assert_eq!(admin.ok("CLIENT LIST USER u").text().lines().count(), SHARDS);
    assert_eq!(conns[0].ok("ACL DELUSER u u nobody").int(), 1);
    assert!(conns.iter_mut().all(Conn::closed));
}

#[test]
fn simultaneous_changes_all_count() {
    let (server, mut admin) = node("");
    let mut conns: Vec<_> = (0..12).map(|_| server.conn()).collect();
    for (n, conn) in conns.iter_mut().enumerate() {
        conn.send(&["ACL", "SETUSER", "u", &format!("~{n}")]).unwrap();
    }
    conns.iter_mut().for_each(|conn| assert_eq!(conn.read().unwrap().text(), "OK"));
    assert_eq!(admin.ok("ACL GETUSER u").get("keys").unwrap().text().split(' ').count(), 12);
}

#[test]
fn scripts_are_checked_on_every_shard() {
    let (server, mut admin) = node("+@all ~a*");
    let (mut conn, keys) = (log_in(&server), key_on_each_shard("a"));
    for (n, key) in keys.iter().enumerate() {
        let mut eval = |script: &str| conn.argv(&["EVAL", script, "1", key, &keys[0]]).text();
        let error = eval("redis.call('set', ARGV[1], 1) return redis.call('set', 'b', 1)");
        assert!(error.starts_with("ERR ACL failure in script: No permissions to access a key"), "{error}");
        assert_eq!(eval("return tostring(redis.acl_check_cmd('get', 'b'))"), "false");
        assert_eq!(eval("return tostring(redis.acl_check_cmd('get', 'a'))"), "true");
        assert!(eval("return redis.call('sort', 'a', 'get', 'b*')").starts_with("ERR GET option of SORT denied"));
        let entry = newest_entry(&mut admin, &["count", "context", "client-info"]);
        assert_eq!(entry[..2], [&(n + 1).to_string(), "lua"]);
        assert_eq!(line_field(&entry[2], "user"), Some("u"));
    }
    assert_eq!(admin.ok("EXISTS b").int(), 0);
}

#[test]
fn queued_and_blocked_commands_are_checked_again() {
    let (server, mut admin) = node("+@all &*");
    let mut conn = log_in(&server);
    for key in key_on_each_shard("k") {
        admin.ok("ACL SETUSER u ~*");
        for line in ["MULTI", &format!("SET {key} 1"), &format!("GET {key}")] {
            conn.ok(line);
        }
        admin.ok("ACL SETUSER u resetkeys %R~*");
        let replies = conn.ok("EXEC").items();
        assert!(replies[0].text().starts_with("NOPERM ACLs rules changed") && replies[1].is_nil(), "{replies:?}");

        admin.ok("ACL SETUSER u ~*");
        let mut next = server.conn();
        for (count, conn) in [(1, &mut conn), (2, &mut next)] {
            conn.send(&["BLPOP", &key, "0"]).unwrap();
            wait_until("it waits", || info_number(&mut admin, "blocked_clients") == count);
        }
        admin.ok("ACL SETUSER u resetkeys");
        admin.ok(&format!("RPUSH {key} x"));
        assert_eq!(conn.read().unwrap().text(), NO_KEY);
        assert_eq!(next.read().unwrap().items()[1].text(), "x");
    }
}

#[test]
fn databases() {
    let (server, mut admin) = node("+@all ~* &* db=1,2");
    let mut conn = log_in(&server);
    let deny = |conn: &mut Conn, lines: &[&str]| {
        lines
            .iter()
            .for_each(|line| assert_eq!(conn.cmd(line).text(), "NOPERM No permissions to access database", "{line}"));
    };
    deny(&mut conn, &["GET k", "KEYS *", "FLUSHDB", "MOVE k 1", "COPY k l DB 1", "SELECT 3"]);
    for line in ["PING", "MULTI", "SELECT 1", "SET k 1", "EXEC", "MOVE k 2", "SWAPDB 1 2"] {
        conn.ok(line);
    }
    deny(&mut conn, &["FLUSHALL", "MOVE k 0", "COPY k l DB 1 DB 0", "SWAPDB 1 0"]);
    assert!(conn.cmd("EVAL redis.call('select',0) 0").text().starts_with("ERR ACL failure"));
    assert_eq!(info_number(&mut admin, "acl_access_denied_db"), 11);

    for line in ["MULTI", "SELECT 2", "DEL k", "SELECT 1", "GET k"] {
        conn.ok(line);
    }
    admin.ok("ACL SETUSER u db=1");
    assert_eq!(conn.ok("EXEC").items()[3].text(), "1", "DEL was meant for another database");
}

#[test]
fn the_keys_of_a_slot_need_the_selected_database() {
    let (_server, mut admin) = node("+@all ~*");
    for command in ["CLUSTER GETKEYSINSLOT 0 1", "CLUSTER COUNTKEYSINSLOT 0"] {
        let dry_run = format!("ACL DRYRUN u {command}");
        admin.ok("ACL SETUSER u db=1");
        assert!(admin.ok(&dry_run).text().contains("no permissions to access database"), "{command}");
        admin.ok("ACL SETUSER u db=0");
        assert_eq!(admin.ok(&dry_run).text(), "OK");
    }
}

#[test]
fn the_log_cuts_the_names_of_a_client() {
    let (server, mut admin) = node("+client");
    let (mut conn, long) = (log_in(&server), "x".repeat(5000));
    for command in ["SETNAME", "SETINFO lib-name", "SETINFO lib-ver"] {
        conn.ok(&format!("CLIENT {command} {long}"));
    }
    assert!(conn.cmd("GET k").is_error());
    let entry = newest_entry(&mut admin, &["client-info"]);
    for field in ["name", "lib-name", "lib-ver"] {
        assert_eq!(line_field(&entry[0], field).map(str::len), Some(1024), "{field}");
    }
}

#[test]
fn subscribers_that_lose_a_channel_are_closed() {
    let (server, mut admin) = node("+@all &__keyspace@0__:a* &b");
    let (mut stays, mut goes) = (log_in(&server), log_in(&server));
    assert_eq!(stays.cmd("PSUBSCRIBE __keyspace@0__:*").text(), "NOPERM No permissions to access a channel");
    stays.ok("SUBSCRIBE b");
    goes.ok("PSUBSCRIBE __keyspace@0__:a*");
    admin.ok("ACL SETUSER u resetchannels (&b*)");
    assert!(goes.closed());
    assert_eq!(admin.ok("PUBLISH b x").int(), 1);
    assert_eq!(admin.ok("CLIENT KILL USER u").int(), 1);
}

#[test]
fn passwords_are_shown_nowhere() {
    let (server, mut admin) = node("");
    let mut monitor = server.conn();
    monitor.ok("MONITOR");
    admin.ok("CONFIG SET slowlog-log-slower-than 0");
    let lines = "ACL SETUSER u >hunter2;ACL SETUSER u <hunter22;ACL SETUSER u on\t>hunter2;ACL DRYRUN u AUTH hunter2;AUTH u hunter23;ACL LIST;ACL LOG;SLOWLOG GET 20";
    for line in lines.split(';') {
        admin.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(!String::from_utf8_lossy(&admin.read_raw().unwrap().1).contains("hunter2"), "{line}");
    }
    assert!(monitor.read().unwrap().text().ends_with(r#""AUTH" "(redacted)" "(redacted)""#));
}

#[test]
fn users_survive_a_restart() {
    for (directives, save) in
        [("user gone on\nuser u -client|import-source\n", "CONFIG REWRITE"), ("aclfile users.acl\n", "ACL SAVE")]
    {
        let launch = Launch::basalt().config("node.conf", directives);
        let dir = launch.shared_dir();
        fs::write(dir.path().join("users.acl"), "# comment\nuser gone on\n").unwrap();
        let mut server = launch.start();
        let mut admin = server.conn();
        assert_eq!(admin.ok("ACL DELUSER gone").int(), 1);
        admin.ok("ACL SETUSER u on >secret ~it's &\"c +@read -get +select|0 db=0,2 (%R~* %W~* ~x +set) (resetdbs)");
        assert!(!admin.argv(&[&b"ACL"[..], b"SETUSER", b"u", b"%R~\xff\\*"]).is_error());
        for unwritable in ["+get|a\nuser", "(~a) +get)", "~a b"] {
            assert!(admin.argv(&["ACL", "SETUSER", "u", unwritable]).is_error(), "{unwritable}");
        }
        admin.ok("ACL SETUSER default -flushall");
        let users = admin.ok("ACL LIST");
        admin.ok(save);
        server.stop();
        let server = Launch::basalt().again(&dir, &dir.path().join("node.conf")).start();
        assert_eq!(server.conn().ok("ACL LIST"), users);
        log_in(&server);
    }
}

#[test]
fn rules_for_absent_commands_warn_and_grant_nothing() {
    const RULES: &str = "+ping +arcount -vadd +@array +ft.config|get";
    let line = format!("user u on >secret ~* {RULES} (+@search)\n");
    for (directives, save, file) in [(&*line, "CONFIG REWRITE", "node.conf"), ("aclfile acl\n", "ACL SAVE", "acl")] {
        let launch = Launch::basalt().config("node.conf", directives);
        fs::write(launch.dir().join("acl"), &line).unwrap();
        let server = launch.start();
        let (mut admin, mut conn) = (server.conn(), log_in(&server));
        let warnings = || server.log().matches("no effect: @array, @search, arcount, ft.config|get, vadd").count();
        wait_until("the start warns", || warnings() == 1);
        admin.ok(save);
        assert!(fs::read_to_string(server.dir().join(file)).unwrap().contains(RULES));
        admin.ok(if file == "acl" { "ACL LOAD" } else { "ACL SETUSER u +ARCOUNT" });
        wait_until("the change warns", || warnings() == 2);
        conn.ok("PING");
        assert!(conn.cmd("GET k").text().starts_with("NOPERM"));
    }
}

#[test]
fn rules_may_name_every_command_of_redis_and_valkey_but_no_typo() {
    let (_server, mut admin) = node("");
    for line in include_str!("../docs/commands.txt").lines().skip(1) {
        let name = line.split(' ').nth(1).unwrap();
        admin.ok(&format!("ACL SETUSER u reset +{name} -{name}"));
    }
    for typo in ["+arcont", "-@arrays", "+@array|x", "+vadd|", "+ft.", "+ft.a\nuser", "-json.gett", "-client|kil"] {
        assert!(admin.argv(&["ACL", "SETUSER", "u", typo]).is_error(), "{typo}");
    }
}

#[test]
fn a_file_is_loaded_as_a_whole_or_not_at_all() {
    let launch = Launch::basalt().args(&["--aclfile", "users.acl"]);
    let file = launch.dir().join("users.acl");
    fs::write(&file, "user u on >secret +ping\n").unwrap();
    let server = launch.start();
    let (mut admin, mut conn) = (server.conn(), log_in(&server));
    fs::write(&file, "user u on\nuser v +nosuch\n").unwrap();
    assert!(admin.cmd("ACL LOAD").text().starts_with("ERR users.acl:2: "));
    conn.ok("PING");
    fs::write(&file, "user v\n").unwrap();
    admin.ok("CONFIG SET requirepass other");
    admin.ok("ACL LOAD");
    assert!(conn.closed());
    assert!(
        server.conn().cmd("PING").text().starts_with("NOAUTH"),
        "a file without the default user keeps requirepass"
    );

    for (text, error) in
        [("user a\nuser a", "Duplicate user"), ("user a\naclfile f", "both"), ("aclfile f", "opening file")]
    {
        let (status, log) = Launch::basalt().config("node.conf", text).run();
        assert!(!status.success() && log.contains(error), "{log}");
    }
}

#[test]
fn a_replica_logs_in_as_a_user_and_is_dropped_with_it() {
    let (primary, mut admin) = node("+psync +replconf +ping");
    admin.ok("CONFIG SET repl-diskless-sync-delay 0");
    admin.ok("ACL SETUSER default off");
    let replica = Server::basalt(&["--shards", "2", "--masteruser", "u", "--masterauth", "secret"]);
    let mut reader = replica.conn();
    reader.ok("ACL SETUSER default -@write");
    reader.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the link is up", || info_field(&mut reader, "master_link_status").as_deref() == Some("up"));
    admin.ok("MSET a 1 b 2 c 3");
    wait_until("the stream is applied, whatever the replica's users may do", || reader.ok("DBSIZE").int() == 3);
    assert_eq!(line_field(&admin.ok("CLIENT LIST TYPE replica").text(), "user"), Some("u"));
    admin.ok("ACL DELUSER u");
    assert_eq!(info_number(&mut admin, "connected_slaves"), 0);
}

#[test]
fn a_sentinel_has_users_and_saves_them() {
    let text = "port {port}\nbind 127.0.0.1\nuser u on >secret +sentinel|myid\n";
    let server = Launch::basalt().bare().config("sentinel.conf", text).args(&["--sentinel"]).start();
    let (mut admin, mut conn) = (server.conn(), log_in(&server));
    conn.ok("SENTINEL MYID");
    assert!(conn.cmd("SENTINEL FLUSHCONFIG").text().starts_with("NOPERM"));
    admin.ok("ACL SETUSER u +sentinel");
    conn.ok("SENTINEL FLUSHCONFIG");
    let saved = fs::read_to_string(server.dir().join("sentinel.conf")).unwrap();
    assert!(saved.contains("-@all +sentinel\n") && !saved.contains("secret"), "{saved}");
}
