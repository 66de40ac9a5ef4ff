//! File compatibility with Redis: each server continues from the other's files, and Basalt's checkers agree with
//! redis-check-rdb and redis-check-aof.

use crate::common::server::{TempDir, basalt_binary};
use crate::common::{Conn, Flavour, Launch, Rng, Server, info_number, seed, wait_until};
use basalt::config::cli::Checker;
use basalt::persistence::check::{self, source::Source};
use basalt::persistence::{Annotation, AppendOnly, Disk, Kind, SnapshotFile, Syncs};
use basalt::rdb::{Access, Compression, Header, StreamPosition, StreamWriter, write_record};
use basalt::types::value::Value;
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

fn command(words: &str) -> Vec<u8> {
    let words: Vec<&str> = words.split(' ').collect();
    let arguments = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    (format!("*{}\r\n", words.len()) + &arguments.collect::<String>()).into_bytes()
}

/// An RDB file with these strings.
fn base(pairs: &[(&str, &str)]) -> Vec<u8> {
    let mut writer = StreamWriter::new(true);
    let header = Header {
        is_base: false,
        redis_version: "7.0.0",
        created_s: 1,
        used_memory_bytes: 1,
        position: None,
        sizes: &[],
    };
    let mut file = writer.header(&header);
    let mut records = Vec::new();
    for (key, value) in pairs {
        let value = Value::Str(value.as_bytes().to_vec().into());
        write_record(&mut records, key.as_bytes(), value.as_ref(), None, Access::Unknown, Compression::None);
    }
    file.extend(writer.chunk(0, &records));
    file.extend(records);
    file.extend(writer.finish());
    file
}

fn open(dir: &TempDir) -> AppendOnly<Disk> {
    let files = AppendOnly::open(Disk::new(dir.path()), "appendonlydir", "appendonly.aof");
    files.expect("sound files").expect("an append-only file")
}

/// Starts a redis-server from the files in the folder.
fn redis_from(dir: &Arc<TempDir>) -> Server {
    fs::write(dir.path().join("redis.conf"), "appendonly yes\n").expect("the folder is there");
    Launch::redis().again(dir, &dir.path().join("redis.conf")).start()
}

#[track_caller]
fn assert_values(conn: &mut Conn, pairs: &[(&str, &str)]) {
    for (key, value) in pairs {
        wait_until("the data is loaded", || !conn.cmd("GET a").is_error());
        assert_eq!(conn.cmd(&format!("GET {key}")).text(), *value, "{key}");
    }
}

fn rewrite(server: &Server, conn: &mut Conn, number: u32) {
    conn.cmd("BGREWRITEAOF");
    let new = server.dir().join(format!("appendonlydir/appendonly.aof.{number}.base.rdb"));
    wait_until("the file is rewritten", || new.exists() && info_number(conn, "aof_rewrite_in_progress") == 0);
}

#[test]
fn redis_and_basalt_continue_from_each_others_files() {
    let launch = Launch::redis();
    let dir = launch.shared_dir();
    let mut server = redis_from(&dir);
    let mut conn = server.conn();
    conn.cmd("SET a 1");
    rewrite(&server, &mut conn, 2);
    conn.cmd("SET b 2");
    server.stop();

    let mut files = open(&dir);
    let parts = files.parts();
    assert_eq!(parts.iter().map(|part| part.kind).collect::<Vec<_>>(), [Kind::Rdb, Kind::Commands]);
    assert!(fs::read(&parts[1].path).unwrap().ends_with(&command("SET b 2")));
    files.resume().unwrap();
    files.append(&[&command("SET c 3")]).unwrap();
    files.sync().unwrap();
    let size = files.size();
    drop(files);
    assert_eq!(open(&dir).size(), size);
    let mut server = redis_from(&dir);
    assert_values(&mut server.conn(), &[("a", "1"), ("b", "2"), ("c", "3")]);
    server.stop();

    let mut files = open(&dir);
    files.resume().unwrap();
    let mut head = Vec::new();
    let replication_id = "0123456789abcdef0123456789abcdef01234567";
    Annotation::Position(StreamPosition { db: 0, replication_id, offset: 1 << 40 }).write(&mut head);
    files.begin_increment(&head).unwrap();
    let mut new = SnapshotFile::at(files.new_base(), Syncs::AsItGrows).unwrap();
    files.append(&[&command("SET d 4")]).unwrap();
    new.write(&base(&[("a", "ours"), ("b", "2")])).unwrap();
    new.finish().unwrap();
    files.finish_base().unwrap();
    files.sync().unwrap();
    drop(files);
    let mut names: Vec<_> =
        fs::read_dir(dir.path().join("appendonlydir")).unwrap().map(|e| e.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["appendonly.aof.3.base.rdb", "appendonly.aof.3.incr.aof", "appendonly.aof.manifest"]);

    let mut server = redis_from(&dir);
    let mut conn = server.conn();
    assert_values(&mut conn, &[("a", "ours"), ("b", "2"), ("d", "4")]);
    assert_eq!(conn.cmd("EXISTS c").int(), 0, "it was before the base");
    rewrite(&server, &mut conn, 4);
    server.stop();
    assert_eq!(open(&dir).parts().len(), 2);
}

#[test]
fn redis_starts_from_files_created_by_basalt() {
    let launch = Launch::redis();
    let dir = launch.shared_dir();
    let disk = Disk::new(dir.path());
    let created =
        AppendOnly::create(disk.clone(), "appendonlydir", "appendonly.aof", &base(&[("a", "1")]), b"#head\r\n");
    let mut files = created.unwrap();
    files.append(&[&command("SET b 2")]).unwrap();
    drop(files);
    assert_values(&mut redis_from(&dir).conn(), &[("a", "1"), ("b", "2")]);

    // On a node with data, the old files stay valid until the new base is complete.
    let mut files = AppendOnly::begin(disk, "appendonlydir", "appendonly.aof", b"").unwrap();
    files.append(&[&command("SET b 3")]).unwrap();
    let mut new = SnapshotFile::at(files.new_base(), Syncs::AtTheEnd).unwrap();
    new.write(&base(&[("a", "2")])).unwrap();
    assert_values(&mut redis_from(&dir).conn(), &[("a", "1"), ("b", "2")]);
    new.finish().unwrap();
    files.finish_base().unwrap();
    assert_values(&mut redis_from(&dir).conn(), &[("a", "2"), ("b", "3")]);
}

#[test]
fn the_first_base_file_has_a_creation_time() {
    let server = Server::basalt(&["--appendonly", "yes"]);
    let base = fs::read(server.dir().join("appendonlydir/appendonly.aof.1.base.rdb")).expect("a base file");
    let value = base.windows(7).find_map(|bytes| bytes.strip_prefix(b"ctime")).expect("the field");
    assert_ne!(value, b"\xc0\x00", "the time is the integer 0");
}

#[test]
fn the_single_file_of_redis_6_is_taken_over() {
    let launch = Launch::redis();
    let dir = launch.shared_dir();
    let preamble = [base(&[("a", "1")]), command("SET b 2")].concat();
    fs::write(dir.path().join("appendonly.aof"), preamble).unwrap();
    let mut files = open(&dir);
    assert_eq!(files.parts()[0].kind, Kind::Rdb);
    files.resume().unwrap();
    files.append(&[&command("SET c 3")]).unwrap();
    drop(files);
    assert_values(&mut redis_from(&dir).conn(), &[("a", "1"), ("b", "2"), ("c", "3")]);
}

/// Runs one of Basalt's checkers. Returns whether the file is valid, and the output.
fn ours(checker: Checker, args: &[&str], answer: &str) -> (bool, String) {
    let args: Vec<OsString> = args.iter().map(OsString::from).collect();
    let mut out = Vec::new();
    let is_well = check::run(checker, &args, &mut out, &mut answer.as_bytes()).unwrap();
    (is_well, String::from_utf8_lossy(&out).into_owned())
}

/// Runs an external checker. Returns whether it succeeded, and its output.
fn run(program: &Path, args: &[&str], answer: &str) -> (bool, String) {
    let mut command = Command::new(program);
    let mut child = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it is installed");
    // The checker may exit without prompting.
    let _ = child.stdin.take().expect("a pipe").write_all(answer.as_bytes());
    let output = child.wait_with_output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn field<'a>(said: &'a str, name: &str) -> Option<&'a str> {
    said.split_once(name)?.1.split([',', '\n']).next()
}

#[test]
fn check_aof_finds_what_redis_check_aof_finds() {
    let dir = TempDir::new();
    let (path, other) = (dir.path().join("ours.aof"), dir.path().join("its.aof"));
    let transaction = [command("MULTI"), command("SET x 1"), command("EXEC")].concat();
    let text = [command("SELECT 0"), command("SET some thing"), transaction, command("SET y 2")].concat();
    for len in (0..=text.len()).step_by(3).chain([text.len()]) {
        for path in [&path, &other] {
            fs::write(path, &text[..len]).unwrap();
        }
        let (path, other) = (path.to_str().unwrap(), other.to_str().unwrap());
        let redis = Path::new("redis-check-aof");
        let (its, own) = (run(redis, &[other], ""), ours(Checker::Aof, &[path], ""));
        assert_eq!(own.0, its.0, "{len} bytes: {}", own.1);
        assert_eq!(field(&own.1, "ok_up_to="), field(&its.1, "ok_up_to="), "{len} bytes: {}", own.1);
        assert!(!ours(Checker::Aof, &["--fix", path], "n\n").0 || own.0);
        assert_eq!(fs::read(path).unwrap().len(), len, "nothing is done without a yes");
        let (its, own) = (run(redis, &["--fix", other], "y\n"), ours(Checker::Aof, &["--fix", path], "y\n"));
        assert!(own.0 && its.0, "{}", own.1);
        assert_eq!(fs::read(path).unwrap(), fs::read(other).unwrap());
    }
}

#[test]
fn all_files_of_a_manifest_are_checked_and_the_last_may_be_cut() {
    let dir = TempDir::new();
    let write = |name: &str, text: &[u8]| fs::write(dir.path().join(name), text).unwrap();
    let manifest = "file b seq 1 type b\nfile i1 seq 1 type i\nfile i2 seq 2 type i\n";
    write("m", manifest.as_bytes());
    write("b", &base(&[("a", "1")]));
    write("i1", &[b"#TS:10\r\n".to_vec(), command("SET a 2"), b"#TS:20\r\n".to_vec(), command("SET a 3")].concat());
    write("i2", &[b"#TS:30\r\n".to_vec(), command("SET a 4"), b"#TS:40\r\n".to_vec(), command("SET a 5")].concat());
    let path = dir.path().join("m");
    let check = |options: &[&str]| ours(Checker::Aof, &[options, &[path.to_str().unwrap()]].concat(), "y\n");
    // Redis's own suite looks for these, in this order.
    let (is_well, said) = check(&[]);
    let mut rest = said.as_str();
    for words in [
        "Start checking Multi Part AOF",
        "Start to check BASE AOF (RDB format)",
        "RDB preamble is OK, proceeding with AOF tail",
        "BASE AOF b is valid",
        "Start to check INCR files",
        "INCR AOF i1 is valid",
        "All AOF files and manifest are valid",
    ] {
        rest = rest.split_once(words).unwrap_or_else(|| panic!("no {words:?} in its place:\n{said}")).1;
    }
    assert!(is_well);
    let (is_well, said) = check(&["--truncate-to-timestamp", "30"]);
    assert!(is_well && said.contains("Successfully truncated AOF i2 to timestamp 30"), "{said}");
    assert!(fs::read(dir.path().join("i2")).unwrap().ends_with(&command("SET a 4")));
    let (is_well, said) = check(&["--truncate-to-timestamp", "15"]);
    assert!(!is_well && said.contains("because it is not the last file"), "{said}");
    let (is_well, said) = check(&["--truncate-to-timestamp", "5"]);
    assert!(!is_well && said.contains("aborting"), "{said}");
    write("i1", &command("SET a 2")[..9]);
    let (is_well, said) = check(&["--fix"]);
    assert!(!is_well && said.contains("Failed to truncate AOF i1 because it is not the last file"), "{said}");
    fs::remove_file(dir.path().join("i1")).unwrap();
    let (is_well, said) = check(&[]);
    assert!(!is_well && said.contains("Cannot open file") && said.contains("i1"), "{said}");
    write("m", b"file b seq 1 type b\nfile i1 seq x type i\n");
    let (is_well, said) = check(&[]);
    assert!(!is_well && said.contains("line 2: no 'seq'"), "{said}");
}

/// Returns an RDB file from Redis with small and large values of every type.
fn dump(checksum: &str) -> Vec<u8> {
    let server = Server::redis(&["--rdbchecksum", checksum]);
    let mut conn = server.conn();
    for (count, key) in [(3, "small"), (600, "large")] {
        for number in 0..count {
            conn.cmd(&format!("RPUSH list-{key} element-{number} {number}"));
            conn.cmd(&format!("SADD set-{key} member-{number}"));
            conn.cmd(&format!("SADD integers-{key} {number}"));
            conn.cmd(&format!("ZADD zset-{key} {number}.5 member-{number}"));
            conn.cmd(&format!("HSET hash-{key} field-{number} value-{number}"));
            conn.cmd(&format!("XADD stream-{key} {}-1 field {number}", number + 1));
        }
        conn.cmd(&format!("XGROUP CREATE stream-{key} group 0"));
        conn.cmd(&format!("XREADGROUP GROUP group me COUNT 2 STREAMS stream-{key} >"));
        conn.cmd(&format!("SET string-{key} {} EX 10000", "text".repeat(count)));
    }
    assert_eq!(conn.cmd("SAVE").text(), "OK");
    fs::read(server.dir().join("dump.rdb")).unwrap()
}

#[test]
fn check_rdb_finds_what_redis_check_rdb_finds() {
    let dir = TempDir::new();
    let path = dir.path().join("x.rdb");
    let bytes = dump("yes");
    for len in [bytes.len(), bytes.len() - 1, bytes.len() / 2, 9, 3, 0] {
        fs::write(&path, &bytes[..len]).unwrap();
        let args = [path.to_str().unwrap()];
        let (its, own) = (run(Path::new("redis-check-rdb"), &args, ""), ours(Checker::Rdb, &args, ""));
        assert_eq!(own.0, its.0, "{len} bytes: {}", own.1);
        if own.0 {
            for line in ["[info]", "AUX FIELD redis-ver", "Selecting DB", "Checksum OK", "RDB looks OK"] {
                let lines =
                    |said: &str| said.lines().filter(|said| said.contains(line)).map(str::to_owned).collect::<Vec<_>>();
                assert_eq!(lines(&own.1), lines(&its.1));
            }
        }
    }
}

/// The file has no checksum, so that the damage reaches the value decoders.
#[test]
fn a_damaged_file_of_any_kind_is_checked_to_its_end() {
    let bytes = dump("no");
    let mut rng = Rng::new(seed());
    let mut found = 0;
    for _ in 0..1500 {
        let mut damaged = bytes.clone();
        for _ in 0..1 + rng.below(3) {
            let at = rng.below(damaged.len());
            damaged[at] = rng.next() as u8;
        }
        damaged.truncate(if rng.chance(3) { rng.below(damaged.len()) } else { damaged.len() });
        let (mut source, mut out) = (Source::of_bytes(&damaged, 1 + rng.below(9000)), Vec::new());
        found += usize::from(check::rdb::check("x", &mut source, 0, &mut out).unwrap().is_none());
    }
    assert!(found > 500, "{found} were found");
}

#[test]
fn the_binary_is_a_checker_by_command_and_by_name() {
    if Launch::basalt().flavour() == Flavour::Redis {
        crate::common::skip("a redis-server plays Basalt here");
        return;
    }
    let dir = TempDir::new();
    let (aof, rdb) = (dir.path().join("x.aof"), dir.path().join("x.rdb"));
    fs::write(&aof, &command("SET a 1")[..9]).unwrap();
    fs::write(&rdb, base(&[("a", "1")])).unwrap();
    let (aof, rdb) = (aof.to_str().unwrap(), rdb.to_str().unwrap());
    let binary = basalt_binary();
    let (is_well, said) = run(&binary, &["check-rdb", rdb, rdb], "");
    assert!(is_well && said.matches("RDB looks OK").count() == 2, "{said}");
    assert!(!run(&binary, &["check-rdb", rdb, aof], "").0);
    assert!(!run(&binary, &["check-rdb"], "").0);
    let by_name = dir.path().join("redis-check-aof");
    std::os::unix::fs::symlink(&binary, &by_name).unwrap();
    let (is_well, said) = run(&by_name, &[aof], "");
    assert!(!is_well && said.contains("is not valid") && said.contains(&format!("[offset 8] {aof}: ")), "{said}");
    let (is_well, said) = run(&by_name, &["--fix", aof], "y\n");
    assert!(is_well && said.contains("Continue? [y/N]"), "{said}");
    assert_eq!(fs::read(aof).unwrap(), b"");
}
