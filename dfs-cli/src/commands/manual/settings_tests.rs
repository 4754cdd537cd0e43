//! Compares the manual's tables of settings and times with the daemons' command lines.

use clap::CommandFactory;
use std::collections::BTreeMap;

/// The default of each setting by daemon and key, unless the daemon computes it.
type Defaults = BTreeMap<(String, String), Option<String>>;

fn defined() -> Defaults {
    let mut all = Defaults::new();
    for (daemon, mut command) in [
        ("master", dfs_master::config::Settings::command()),
        ("minion", dfs_minion::settings::Settings::command()),
        ("mount", dfs_fuse::Settings::command()),
    ] {
        command.build();
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let key = arg.get_long().unwrap_or(arg.get_id().as_str());
            let default = arg.get_default_values().first();
            let default = default.map(|value| value.to_string_lossy().into_owned());
            if !["help", "version", "config", "check-config"].contains(&key) {
                let default = default.filter(|value| !value.is_empty());
                all.insert((daemon.to_owned(), key.to_owned()), default);
            }
        }
    }
    all
}

/// The cells of a text's first table, without its head.
fn rows(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let table = page.lines().skip_while(|line| !line.starts_with('|'));
    let rows = table.take_while(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect())
}

fn quoted(cell: &str) -> Option<String> {
    Some(cell.strip_prefix('`')?.strip_suffix('`')?.to_owned())
}

#[test]
fn the_table_of_settings_has_every_key_with_its_default() {
    let mut documented = Defaults::new();
    for section in include_str!("../../../../docs/reference/settings.md").split("\n## ") {
        let title = section.lines().next().expect("a title").to_lowercase();
        for row in rows(section) {
            for daemon in title.split([' ', ',']).filter(|word| word.starts_with('m')) {
                let key = (daemon.to_owned(), quoted(row[0]).expect("a key"));
                documented.insert(key, quoted(row[1]));
            }
        }
    }
    for (key, default) in defined() {
        assert_eq!(documented.remove(&key), Some(default), "{key:?}");
    }
    assert!(documented.is_empty(), "no such settings: {documented:?}");
}

#[test]
fn the_table_of_times_has_the_defaults_of_its_settings() {
    let defined = defined();
    let times = rows(include_str!("../../../../docs/reference/times.md"));
    let settable: Vec<_> = times.filter(|row| !row[2].is_empty()).collect();
    assert!(!settable.is_empty());
    for row in settable {
        let key = quoted(row[2]).expect("a key");
        let time = row[1].split_once(' ');
        let time = time.map(|(number, unit)| format!("{number}{}", &unit[..1]));
        let default = defined.iter().find(|((_, name), _)| *name == key);
        assert_eq!(default.expect("a setting").1, &time, "{key}");
    }
}
