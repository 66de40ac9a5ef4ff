//! `basalt check-config`, and how a first argument is taken for a tool or a configuration file.

use std::fs;
use std::process::Command;

use crate::common::server::{TempDir, basalt_binary};

fn check(files: &[(&str, &str)], args: &[&str]) -> (i32, Vec<String>) {
    run(files, &[&["check-config"], args].concat())
}

/// Runs Basalt in a folder with these files. Returns the exit code and the lines of the output, without the folder's
/// path. Asserts that it has written nothing.
fn run(files: &[(&str, &str)], args: &[&str]) -> (i32, Vec<String>) {
    let folder = TempDir::new();
    let path = folder.path().canonicalize().unwrap();
    files.iter().for_each(|(name, text)| fs::write(path.join(name), text).unwrap());
    let output = Command::new(basalt_binary()).args(args).current_dir(&path).output().unwrap();
    assert_eq!(fs::read_dir(&path).unwrap().count(), files.len(), "no file is created");
    files.iter().for_each(|(name, text)| assert_eq!(fs::read_to_string(path.join(name)).unwrap(), *text));
    let report = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let report = report.replace(&format!("{}/", path.display()), "");
    (output.status.code().unwrap(), report.lines().map(str::to_owned).collect())
}

#[track_caller]
fn assert_lines_begin(report: &[String], expected: &[&str]) {
    let matches = report.iter().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(matches && report.len() == expected.len(), "{report:#?}");
}

#[test]
fn warnings_leave_a_configuration_valid() {
    let file = "\u{feff}daemonize yes\r\nlogfile log\r\npidfile pid\r\nappendonly yes\r\ncluster-enabled yes\r\n\
                io-threads 4\r\nactiverehashing yes\r\n";
    let (code, report) = check(&[("a.conf", file)], &["a.conf", "--bio_cpulist", "1"]);
    assert_eq!(code, 0, "{report:#?}");
    let expected = [
        "warning: a.conf:6: 'io-threads' has no effect: use `shards` instead.",
        "warning: command line:1: 'bio-cpulist' has no effect",
        "The configuration is valid for a node: 0 errors, 2 warnings.",
    ];
    assert_lines_begin(&report, &expected);
}

#[test]
fn every_error_is_reported_with_its_place() {
    let file = "maxmemory lots\ninclude more.conf\ninclude none.conf\nloadmodule /usr/lib/other.so\n\
                rename-command GET FETCH\nrename-command NOPE X\nuser a on +nope\nuser b on +@nope\n\
                requirepass s3cret extra\nlogfile none/log\ntls-port 6380\ncluster-enabled yes\nreplicaof 127.0.0.1 1\n\
                unixsocket sock\nunixsocketgroup no-such-group\n";
    let files = [("a.conf", file), ("more.conf", "mptcp yes\nmaxmemroy 1\n")];
    let (code, report) = check(&files, &["a.conf", "--hz", "x"]);
    assert_eq!(code, 1);
    let expected = [
        "error: a.conf:1: 'maxmemory lots': argument must be a memory value",
        "error: more.conf:2: 'maxmemroy 1': Bad directive or wrong number of arguments (Did you mean 'maxmemory'?)",
        "error: a.conf:3: can't open config file 'none.conf'",
        "error: a.conf:4: 'loadmodule /usr/lib/other.so': the module 'other.so' cannot be loaded",
        "error: a.conf:9: 'requirepass (redacted)'",
        "error: command line:1: 'hz",
        "error: a.conf:10: Can't open the log file none/log",
        "error: a.conf:6: rename-command",
        "error: a.conf:7: ",
        "error: a.conf:8: ",
        "error: a.conf:11: Failed to configure TLS",
        "error: a.conf:15: The 'unixsocketgroup' no-such-group cannot be used",
        "error: a.conf:12: replicaof directive not allowed in cluster mode",
        "warning: more.conf:1: 'mptcp' has no effect",
        "The configuration is not valid for a node: 13 errors, 1 warning.",
    ];
    assert_lines_begin(&report, &expected);
}

#[test]
fn a_mistyped_line_does_not_show_its_password() {
    let file = "REDIS_PASSWORD=s3cret\nsentinel auth_pass m s3cret\n";
    for args in [
        &["--masterauth=s3cret"][..],
        &["--maxmemory", "--requirepass", "s3cret"],
        &["--appendonly=yes", "--requirepass=s3cret"],
        &["a.conf"],
    ] {
        let (code, report) = check(&[("a.conf", file)], args);
        assert!(code == 1 && report[0].contains("(redacted)") && !report.concat().contains("s3cret"), "{report:#?}");
    }
    let (_, report) = check(&[], &["--appendonly=yes"]);
    assert!(report[0].contains("'appendonly=yes'") && report[0].contains("Write a space, not '='"), "{report:#?}");
}

#[test]
fn the_acl_file_is_checked_too() {
    let (code, report) = check(&[("acl", "usr a\nuser b +nope\nuser c on\n")], &["--aclfile", "acl"]);
    assert_eq!(code, 1);
    assert_lines_begin(&report, &["error: acl:1 should start", "error: acl:2: ", "The configuration is not valid"]);
}

#[test]
fn a_sentinels_file_is_recognised_and_left_alone() {
    let valid = "sentinel monitor m 127.0.0.1 1 2\n";
    for (file, args) in [
        (valid, &["s.conf"][..]),
        ("", &["s.conf", "--sentinel"]),
        ("sentinel state-file state\n", &["--sentinel", "s.conf"]),
    ] {
        let (code, report) = check(&[("s.conf", file)], args);
        assert_eq!(code, 0, "{report:#?}");
        assert_lines_begin(&report, &["The configuration is valid for a Sentinel"]);
    }
    let file = format!("{valid}sentinel auth-pass other s3cret\nsentinel parallel-syncs m many\n");
    let (code, report) = check(&[("s.conf", &file)], &["s.conf"]);
    assert_eq!(code, 1);
    let expected = [
        "error: s.conf:2: 'sentinel auth-pass (redacted)': No such master",
        "error: s.conf:3: 'sentinel parallel-syncs m many'",
        "The configuration is not valid for a Sentinel: 2 errors",
    ];
    assert_lines_begin(&report, &expected);
}

#[test]
fn wrong_input_ends_the_check_with_an_error() {
    let (code, report) = check(&[], &[]);
    assert!(code == 1 && report[0].starts_with("Usage: basalt check-config"), "{report:#?}");
    let (code, report) = check(&[], &["none.conf"]);
    assert!(code == 1 && report[0].starts_with("error: can't open config file 'none.conf'"), "{report:#?}");
    let (code, report) = check(&[("a.conf", &"include a.conf\n".repeat(9))], &["a.conf"]);
    assert_eq!((code, report.len()), (1, 1002));
    assert_eq!(report[1000], "error: There are too many errors, so the rest was not read.");
}

#[test]
fn a_console_without_a_port_gets_a_warning() {
    let (_, report) = check(&[], &["--metrics-console", "yes"]);
    let warning = "warning: command line:1: 'metrics-console' has no effect without 'metrics-port'";
    assert_lines_begin(&report, &[warning, "The configuration is valid"]);
    let (_, report) = check(&[], &["--metrics-console", "yes", "--metrics-port", "9121"]);
    assert_lines_begin(&report, &["The configuration is valid"]);
}

#[test]
fn the_tier_is_checked_without_creating_its_file() {
    for (file, reason) in [
        ("tier-size 16mb\n", "needs a 'tier-dir'"),
        ("tier-dir .\n", "at least 16mb"),
        ("tier-dir none\ntier-size 16mb\n", "does not exist"),
        ("tier-dir .\ntier-size 999999gb\n", "lacks room"),
    ] {
        let (code, report) = check(&[("a.conf", file)], &["a.conf"]);
        assert!(code == 1 && report[0].starts_with("error: a.conf:1: ") && report[0].contains(reason), "{report:#?}");
    }
    let (_, mut report) = check(&[], &["--tier-dir", ".", "--tier-size", "16mb", "--maxmemory", "0"]);
    // This warning depends on the machine's file system.
    report.retain(|line| !line.contains("'tier-dir' is on"));
    assert_lines_begin(&report, &["warning: command line:1: The tier stays empty", "The configuration is valid"]);
}

#[test]
fn a_word_is_taken_for_a_tool_unless_it_names_a_file() {
    assert_eq!(run(&[], &["version"]), run(&[], &["--version"]));
    assert_eq!(run(&[], &["help"]), run(&[], &["--help"]));
    assert_eq!(run(&[], &["help", "bakup"]), run(&[], &["bakup"]));
    for (word, expected) in [
        ("bakup", "Did you mean 'basalt backup'?"),
        ("check_rdb", "Did you mean 'basalt check-rdb'?"),
        ("healthcheck", "Did you mean 'basalt --healthcheck'?"),
        ("frobnicate", "'frobnicate' is neither a tool nor a configuration file."),
        ("backup.conf", "can't open config file 'backup.conf': No such file or directory"),
    ] {
        let (code, lines) = run(&[], &[word, "-p", "1"]);
        assert!(code == 1 && lines[0].ends_with(expected), "{lines:?}");
    }
    for name in ["version", "help", "bakup"] {
        let (_, lines) = run(&[(name, "port none")], &[name]);
        assert!(lines.iter().any(|line| line == ">>> 'port none'"), "{lines:?}");
    }
}
