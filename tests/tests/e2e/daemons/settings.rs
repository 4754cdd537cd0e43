//! Tests the parsing of hand-written settings, through `--check-config` of the real programs.

use dfs_tests::{process::binary, shell};
use std::fs;

fn check(variables: &str, program: &str, file: impl AsRef<[u8]>, code: i32) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("c.toml"), file).expect("writes");
    let (at, program) = (folder.path(), binary(&format!("dfs-{program}")));
    let ended = shell::run(&format!(
        "cd {at:?}; {variables} {program:?} --check-config c.toml"
    ));
    assert_eq!(ended.status.code(), Some(code), "{}", ended.output);
    assert_eq!(fs::read_dir(at).expect("lists").count(), 1);
    ended.output
}

#[test]
fn values_are_trimmed_and_normalized() {
    for (program, typed, read) in [
        ("minion", "data = '/a, /b c ,'", "data = ['/a', '/b c']"),
        ("minion", "Rack = ' R1 '", "rack = 'R1'"),
        ("minion", "socket = 'None'", "socket = 'none'"),
        ("minion", "identity = 'None'", "identity = 'none'"),
        ("fuse", "identity = 'none'", "identity = 'none'"),
        ("minion", "scrub_period = '1 H'", "scrub-period = '3600s'"),
        ("minion", "scrub-period = '2w'", "scrub-period = '1209600s'"),
        ("master", "socket = 'unix:/a'", "socket = '/a'"),
        ("master", "copies = ' 2'", "copies = 2"),
        ("master", "listen = []", "listen = []"),
        ("master", "log = 'Warning'", "log = 'warn'"),
        ("fuse", "log = 'dfs-fuse=off'", "log = 'info,dfs_fuse=off'"),
        ("fuse", "master = 'a:1, b:2'", "master = ['a:1', 'b:2']"),
        ("fuse", "metrics = 9100", "metrics = 9100"),
        ("fuse", "retry = 'Yes'", "retry = true"),
    ] {
        let output = check("", program, typed, 0);
        let line = format!("{}  # c.toml:1\n", read.replace('\'', "\""));
        assert!(output.contains(&line), "{typed}: {output}");
        assert!(!output.contains("working directory"), "{typed}: {output}");
        check("", program, output, 0);
    }
}

#[test]
fn problems_name_file_line_key_and_remedy() {
    for (program, typed, code, remedy) in [
        ("minion", "data = '~/disk'", 2, "absolute path"),
        ("minion", "data = '$HOME/disk'", 2, "absolute path"),
        ("minion", "data = 'disk'", 0, "absolute path"),
        ("minion", "data = '/a /b'", 2, "commas"),
        ("minion", "data = ['/a', '/a/']", 2, "remove one"),
        ("minion", "data = []", 2, "name a directory"),
        ("minion", "advertise = 'alpha'", 2, "host:port"),
        ("minion", "listen = ['a:1', 'b:1']", 2, "one value"),
        ("minion", "scrub-period = 0", 2, "at least 1s"),
        ("minion", "scrub-period = 14", 2, "\"14d\" for days"),
        ("master", "spare-unknown-for = 7", 2, "\"7d\" for days"),
        ("minion", "scrub-period = '1M'", 0, "1months"),
        ("minion", "background-rate = 64", 2, "at least 8MiB"),
        ("minion", "background-rate = '40Mb/s'", 0, "68Mbit/s"),
        ("minion", "background-rate = '40mb/s'", 0, "40Mbit/s"),
        ("master", "copies = 0", 2, "from 1 to 16"),
        ("master", "copies = 'two'", 2, "whole number"),
        ("master", "copys = 2", 2, "did you mean"),
        ("master", "metrics = true", 2, "host:port"),
        ("master", "socket = false", 2, "none"),
        ("master", "sync = true", 2, "group or always"),
        ("master", "dead-after = 0", 2, "must satisfy"),
        ("master", "log = 'verbose'", 2, "debug or trace"),
        ("master", "log = 'info debug'", 2, "debug or trace"),
        ("master", "log = 'master=debug'", 2, "dfs_master"),
        ("fuse", "log-format = 'json'", 2, "remove one line"),
        ("fuse", "op-timeout = 0", 2, "at least 1s"),
        ("fuse", "stop-timeout = 0", 2, "at least"),
        ("fuse", "master = ''", 2, "host:port"),
        ("fuse", "options = 'noatiem'", 2, "--help"),
        ("fuse", "cache-bytes = 128", 0, "with the unit"),
    ] {
        let output = check("", program, format!("log_format = 'JSON'\n\n{typed}"), code);
        let (key, _) = typed.split_once(' ').expect("has a key");
        let named = output.contains(&format!("c.toml:3: {key}: "));
        assert!(named && output.contains(remedy), "{typed}: {output}");
    }
}

#[test]
fn variables_override_the_file_and_are_named() {
    let output = check("DFS_MASTER_COPIES=' 4'", "master", "copies = 2", 0);
    assert!(output.contains("copies = 4  # variable"), "{output}");
    let output = check("DFS_FUSE_WAIT=0", "fuse", "", 2);
    assert!(output.contains("DFS_FUSE_WAIT: wait: "), "{output}");
}

#[test]
fn files_of_other_editors_are_read() {
    let text = "\u{feff}# Zürich\r\nrack = 'a'\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [text.as_bytes(), &utf16, b"# Z\xfcrich\rrack = 'a'"] {
        let output = check("", "minion", file, 0);
        assert!(output.contains("rack = \"a\"  # c.toml:2"), "{output}");
    }
    assert!(check("", "minion", b"rack = 'Z\xfcrich'", 2).contains("as UTF-8"));
    assert!(check("", "minion", [&utf16[..], b"\n"].concat(), 2).contains("as UTF-8"));
    assert!(check("", "minion", "\nrack = a", 2).contains("c.toml:2: invalid TOML"));
}
