//! Loads a program's settings from flags, environment, file and defaults, in that precedence.
//!
//! A program describes its settings once, as a clap struct. Each setting also becomes an
//! environment variable (`DFS_MINION_DISK_THREADS` for `--disk-threads` of `dfs-minion`) and a key
//! in the `--config` file (`disk-threads = 8`). The loader trims and checks each value from the
//! file and the environment, then hands it to clap as the flag's default.

use super::{
    error::{Origin, SettingsError, WRONG},
    file::{self, Setting},
    report::{self, Finding, Origins, Warnings},
};
use clap::{
    Arg, ArgAction, ArgMatches, Command, Parser, ValueHint, builder::BoolishValueParser,
    error::ErrorKind, parser::ValueSource,
};
use std::{
    error::Error,
    ffi::OsString,
    io::{self, Write},
    num::ParseIntError,
    path::{Path, PathBuf},
    process,
};

const CONFIG: &str = "config";
const CHECK: &str = "check-config";

/// The setting that lists mount options.
const OPTIONS: &str = "options";

/// The id of the group of settings that a mount option `KEY=VALUE` can also set.
pub const AS_OPTIONS: &str = "as-options";

struct Loaded<T> {
    settings: T,
    matches: ArgMatches,
    origins: Origins,
    findings: Vec<Finding>,
}

/// Loads the settings of this process; `review` checks them as a whole.
///
/// Ends the process if the settings are invalid, and after `--check-config`.
pub fn load<T: Parser>(review: impl FnOnce(&T) -> Vec<Finding>) -> (T, Warnings) {
    load_pinned(&mut None, review)
}

/// The path and text of a settings file at one moment, without its comment lines.
pub type Pinned = Option<(OsString, String)>;

/// Like [`load`], but uses `pinned` in place of the file. If it is `None`, it gets the file.
pub fn load_pinned<T: Parser>(
    pinned: &mut Pinned,
    review: impl FnOnce(&T) -> Vec<Finding>,
) -> (T, Warnings) {
    let mut loaded = fill::<T>(std::env::args_os(), pinned).unwrap_or_else(|error| error.exit());
    if let Some((_, text)) = pinned {
        let lines = text.split_inclusive('\n');
        *text = lines
            .map(|line| {
                if line.starts_with('#') && !line.trim_end().contains('\r') {
                    "\n"
                } else {
                    line
                }
            })
            .collect();
    }
    loaded.findings.extend(review(&loaded.settings));
    let fatal = loaded.findings.iter().any(|finding| finding.fatal);
    let message = |finding: &Finding| finding.message(&loaded.origins);
    if !fatal && !loaded.matches.contains_id(CHECK) {
        let warnings = loaded.findings.iter().map(message).collect();
        return (loaded.settings, Warnings(warnings));
    }
    for finding in &loaded.findings {
        let level = if finding.fatal { "error" } else { "warning" };
        eprintln!("{level}: {}", message(finding));
    }
    if fatal {
        process::exit(i32::from(WRONG));
    }
    let printed = io::stdout().write_all(listing(&loaded).as_bytes());
    process::exit(i32::from(printed.is_err()))
}

/// Loads settings from `args`, the environment and the configured file.
pub fn try_load<T: Parser>(args: impl IntoIterator<Item = OsString>) -> Result<T, SettingsError> {
    fill(args, &mut None).map(|loaded| loaded.settings)
}

/// Like [`try_load`], but uses `text` as the file at `path`. A file named in `args` is not read.
pub fn try_load_text<T: Parser>(
    args: impl IntoIterator<Item = OsString>,
    path: &Path,
    text: &str,
) -> Result<T, SettingsError> {
    fill(args, &mut Some((path.into(), text.to_owned()))).map(|loaded| loaded.settings)
}

fn fill<T: Parser>(
    args: impl IntoIterator<Item = OsString>,
    pinned: &mut Pinned,
) -> Result<Loaded<T>, SettingsError> {
    let args: Vec<OsString> = args.into_iter().collect();
    let mut command = with_variables(T::command());
    let flags = flags_alone(&command, &args)?;
    let path = flags.get_one::<PathBuf>(CHECK).or(flags.get_one(CONFIG));
    if let (None, Some(path)) = (&pinned, path) {
        *pinned = Some((path.into(), file::read(path)?));
    }
    let of_file = pinned
        .as_ref()
        .map(|(path, text)| file::parse(Path::new(path), text));
    let mut settings = of_file.transpose()?.unwrap_or_default();
    settings.extend(settings_of(&command).filter_map(of_variable));
    settings.extend(of_options(&command, &flags, &settings));
    let (mut origins, mut findings) = (Origins::new(), Vec::new());
    let mut accepted = Vec::new();
    for setting in settings {
        let arg = settings_of(&command).find(|arg| key_of(arg) == setting.key);
        let arg = arg.ok_or_else(|| setting.error(unknown(&command, &setting.key)))?;
        let values = checked(arg, &setting.values).map_err(|problem| setting.error(problem))?;
        accepted.push((arg.clone(), Setting { values, ..setting }));
    }
    for arg in settings_of(&command) {
        if flags.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
            origins.insert(key_of(arg), Origin::CommandLine);
        }
    }
    // In reverse order, a variable comes before the line that it overrides.
    for (arg, setting) in accepted.into_iter().rev() {
        if origins.contains_key(&setting.key) {
            continue;
        }
        findings.extend(relative(&arg, &setting));
        findings.extend(minutes(&arg, &setting));
        findings.extend(bits(&setting));
        origins.insert(setting.key, setting.origin);
        let values = setting.values.into_iter().map(leaked);
        command = command.mut_arg(arg.get_id(), |arg| {
            arg.required(false).env(None).default_values(values)
        });
    }
    if flags.contains_id(CHECK) {
        // A mount's file can be checked without a mount point. The listing omits the placeholder.
        command = command.mut_args(|arg| match arg.is_required_set() {
            true => arg.required(false).default_value("/"),
            false => arg,
        });
    }
    let matches = command.try_get_matches_from_mut(args)?;
    let settings = T::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok(Loaded {
        settings,
        matches,
        origins,
        findings,
    })
}

/// Warns of `M` in a setting whose default is in days. Earlier versions have accepted it.
fn minutes(arg: &Arg, setting: &Setting) -> Option<Finding> {
    let default = arg.get_default_values().first()?.to_str()?;
    default.strip_suffix('d')?.parse::<u32>().ok()?;
    let why = super::units::mistaken_for_months(setting.values.last()?, 12.0)?;
    let problem = format!("this counts as minutes. {why}");
    Some(Finding::warning(&[&setting.key], problem))
}

/// Gives each setting its environment variable, and adds `--config` and `--check-config`.
pub fn with_variables(command: Command) -> Command {
    let program = command.get_name().trim_start_matches("dfs-").to_owned();
    let file = |id: &'static str| {
        Arg::new(id)
            .long(id)
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
    };
    let config = file(CONFIG).help("TOML file with settings; its keys are the names of the flags");
    let check = file(CHECK).num_args(0..=1).help(
        "Check the settings, print each value with its origin, and exit; FILE replaces --config",
    );
    let command = command.arg(config).mut_args(|arg| {
        let arg = match arg.get_action() {
            ArgAction::SetTrue => arg.value_parser(BoolishValueParser::new()),
            _ => arg.ignore_case(true),
        };
        if arg.get_env().is_some() {
            return arg;
        }
        let name = format!("DFS_{program}_{}", arg.get_id());
        arg.env(leaked(name.to_uppercase().replace('-', "_")))
    });
    command.arg(check)
}

/// Parses the command line without the values that the file or the environment may add.
fn flags_alone(command: &Command, args: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let alone = command
        .clone()
        .mut_args(|arg| match arg.get_id() == CONFIG {
            true => arg,
            false => arg.required(false).env(None),
        });
    alone
        .try_get_matches_from(args)
        .or_else(|error| match error.kind() {
            // The help text lists the variables.
            ErrorKind::DisplayHelp => command.clone().try_get_matches_from(args),
            _ => Err(error),
        })
}

fn settings_of(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|arg| arg.get_id() != CONFIG && arg.get_id() != CHECK)
}

fn of_variable(arg: &Arg) -> Option<Setting> {
    let name = arg.get_env()?.to_str()?;
    Some(Setting {
        key: key_of(arg),
        values: vec![std::env::var(name).ok()?],
        origin: Origin::Variable(name.to_owned()),
    })
}

/// Returns the key and the value of a mount option that stands for a setting of `command`.
pub fn in_option<'a>(command: &Command, option: &'a str) -> Option<(String, &'a str)> {
    let (name, value) = option.trim().split_once('=')?;
    let group = (command.get_groups()).find(|group| group.get_id() == AS_OPTIONS)?;
    let is_named = |id: &clap::Id| *id == name.replace('-', "_");
    (group.get_args().any(is_named)).then(|| (name.replace('_', "-"), value))
}

/// The settings among the mount options that apply: those of the flags, or else the last of `earlier`.
fn of_options(command: &Command, flags: &ArgMatches, earlier: &[Setting]) -> Vec<Setting> {
    let (options, origin) = match flags.try_get_many::<String>(OPTIONS) {
        Ok(Some(typed)) => (Vec::from_iter(typed.cloned()), Origin::CommandLine),
        _ => match earlier.iter().rfind(|setting| setting.key == OPTIONS) {
            Some(setting) => (setting.values.clone(), setting.origin.clone()),
            None => return Vec::new(),
        },
    };
    let options = options.iter().flat_map(|list| list.split(','));
    let setting = |(key, value): (String, &str)| Setting {
        key,
        values: vec![value.to_owned()],
        origin: origin.clone(),
    };
    Vec::from_iter(options.filter_map(|option| in_option(command, option).map(setting)))
}

/// Splits and trims values, and runs the flag's parser on each.
fn checked(arg: &Arg, values: &[String]) -> Result<Vec<String>, String> {
    let delimiter = arg.get_value_delimiter();
    let parts = values
        .iter()
        .flat_map(|value| value.split(|c| Some(c) == delimiter));
    let parts = parts
        .map(str::trim)
        .filter(|part| delimiter.is_none() || !part.is_empty());
    let values: Vec<String> = parts.map(str::to_owned).collect();
    if values.len() != 1 && !matches!(arg.get_action(), ArgAction::Append) {
        return Err("write one value, not a list".to_owned());
    }
    let value = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let mut probe = Command::new("probe").arg(value.ignore_case(true));
    for value in &values {
        if let Err(error) = probe.try_get_matches_from_mut(["probe", "--", value]) {
            return Err(format!("invalid value {value:?}: {}", remedy(arg, &error)));
        }
    }
    Ok(values)
}

fn remedy(arg: &Arg, error: &clap::Error) -> String {
    if let Some(choices) = arg.get_value_parser().possible_values() {
        let shown = choices.filter(|choice| !choice.is_hide_set());
        let names: Vec<_> = shown.map(|choice| choice.get_name().to_owned()).collect();
        return format!("write {}", names.join(" or "));
    }
    match error.source() {
        Some(cause) if cause.is::<ParseIntError>() => "write a whole number".to_owned(),
        Some(cause) => match cause.to_string().split_once(" is not in ") {
            Some((_, range)) => format!("write a number from {}", range.replace("..=", " to ")),
            None => cause.to_string(),
        },
        None => "--help describes the setting".to_owned(),
    }
}

/// A warning for a rate that counts as bytes, but could mean bits.
fn bits(setting: &Setting) -> Option<Finding> {
    let rate = setting
        .values
        .last()
        .filter(|_| setting.key.ends_with("rate"))?;
    let problem = format!(
        "{rate:?} counts as bytes; {}",
        super::units::mistaken_for_bits(rate)?
    );
    Some(Finding::warning(&[&setting.key], problem))
}

/// A warning for a relative path in the file: its meaning changes with the working directory.
fn relative(arg: &Arg, setting: &Setting) -> Option<Finding> {
    if arg.get_value_hint() != ValueHint::AnyPath || !matches!(setting.origin, Origin::File(..)) {
        return None;
    }
    let path = setting
        .values
        .iter()
        .find(|path| Path::new(path).is_relative())?;
    // The help of a setting names the keyword if it has one.
    if super::identity::is_none(path)
        && arg
            .get_help()
            .is_some_and(|help| help.to_string().contains("\"none\""))
    {
        return None;
    }
    let absolute = std::path::absolute(path).ok()?;
    let problem = format!(
        "{path:?} depends on the working directory and now means {}; write an absolute path",
        absolute.display()
    );
    Some(Finding::warning(&[&setting.key], problem))
}

/// The output of `--check-config`: a valid settings file, with each origin in a comment.
fn listing<T: Parser>(loaded: &Loaded<T>) -> String {
    let line = |arg: &Arg| {
        let key = key_of(arg);
        match (
            report::value(arg, &loaded.matches),
            loaded.origins.get(&key),
        ) {
            (Some(value), Some(origin)) => format!("{key} = {value}  # {origin}\n"),
            (Some(value), None) if !arg.is_required_set() => {
                format!("{key} = {value}  # default\n")
            }
            _ => format!("# {key} is not set\n"),
        }
    };
    T::command().get_arguments().map(line).collect()
}

/// The key of a setting in the file: its long flag, or its name if it has none.
fn key_of(arg: &Arg) -> String {
    match arg.get_long() {
        Some(long) => long.to_owned(),
        None => arg.get_id().as_str().replace('_', "-"),
    }
}

fn unknown(command: &Command, key: &str) -> String {
    let keys = settings_of(command).map(key_of);
    match keys.min_by_key(|known| strsim::damerau_levenshtein(known, key)) {
        Some(near) if strsim::damerau_levenshtein(&near, key) <= key.len().max(3) / 2 => {
            format!("there is no setting {key:?}; did you mean {near:?}?")
        }
        _ => format!("there is no setting {key:?}; --help lists them"),
    }
}

/// Leaks a string, because clap needs `'static` text. Settings are loaded only once.
fn leaked(text: String) -> &'static str {
    Box::leak(text.into_boxed_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;
    use std::fs;

    #[derive(Parser, Debug, PartialEq)]
    #[command(name = "dfs-thing", version)]
    struct Thing {
        /// A list
        #[arg(long, value_delimiter = ',')]
        data: Vec<PathBuf>,
        /// A required value
        #[arg(long)]
        master: String,
        /// A number with a default
        #[arg(long, default_value_t = 3)]
        copies_min: u32,
        /// A switch
        #[arg(long)]
        verbose: bool,
        /// A variable that every test process has
        #[arg(long, env = "CARGO_PKG_NAME", default_value = "default")]
        named: String,
    }

    fn thing(args: &str, file: Option<&str>) -> Result<Thing, String> {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("thing.toml");
        let mut line: Vec<OsString> = ["dfs-thing"].map(OsString::from).to_vec();
        line.extend(args.split_whitespace().map(OsString::from));
        if let Some(text) = file {
            fs::write(&path, text).expect("writes");
            line.extend(["--config".into(), path.into_os_string()]);
        }
        try_load(line).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_come_before_the_file_and_the_file_before_defaults() {
        let file = "data = ['/a', '/b']\nmaster = 'm:1'\ncopies-min = 5\nverbose = true\n";
        let all = thing("", Some(file)).expect("loads");
        assert_eq!(all.data, [PathBuf::from("/a"), PathBuf::from("/b")]);
        assert_eq!(
            (all.master.as_str(), all.copies_min, all.verbose),
            ("m:1", 5, true)
        );
        let flags = thing("--master n:2 --data /c,/d", Some(file)).expect("loads");
        assert_eq!((flags.master.as_str(), flags.copies_min), ("n:2", 5));
        assert_eq!(flags.data, [PathBuf::from("/c"), PathBuf::from("/d")]);
        let defaults = thing("--master n:2", Some("")).expect("an empty file is fine");
        assert_eq!((defaults.copies_min, defaults.verbose), (3, false));
    }

    #[test]
    fn the_environment_comes_before_the_file() {
        let named = std::env::var("CARGO_PKG_NAME").expect("cargo sets it");
        let both = thing("--master m", Some("named = 'file'")).expect("loads");
        assert_eq!(both.named, named);
        let flag = thing("--master m --named flag", Some("named = 'file'")).expect("loads");
        assert_eq!(flag.named, "flag");
    }

    #[test]
    fn every_setting_has_a_variable() {
        let command = with_variables(Thing::command());
        let copies = command
            .get_arguments()
            .find(|arg| arg.get_id() == "copies_min");
        let variable = copies.and_then(Arg::get_env).expect("has one");
        assert_eq!(variable, "DFS_THING_COPIES_MIN");
    }

    #[test]
    fn underscores_are_dashes() {
        let thing = thing("--master m", Some("copies_min = 4")).expect("loads");
        assert_eq!(thing.copies_min, 4);
    }

    #[test]
    fn errors_name_the_file_and_the_remedy() {
        for (file, says) in [
            ("mastre = 'x'", "did you mean \"master\"?"),
            ("zzzzzzzzzzz = 1", "--help lists them"),
            ("copies-min = 'many'", ":1: copies-min: invalid value"),
            ("master = \n", "invalid TOML"),
            ("[master]\nhost = 'x'", "no sections"),
            ("config = 'other.toml'", "no setting \"config\""),
        ] {
            let error = thing("--master m", Some(file)).expect_err(file);
            assert!(
                error.contains("thing.toml") && error.contains(says),
                "{file}: {error}"
            );
        }
        let absent = thing("--config /nowhere/thing.toml", None).expect_err("absent");
        assert!(absent.contains("/nowhere/thing.toml") && absent.contains("--config"));
    }

    #[test]
    fn a_wrong_flag_is_not_the_fault_of_the_file() {
        for (args, says) in [
            ("--copies-min many --master m", "invalid value"),
            ("--oops --master m", "unexpected argument"),
            ("", "required"),
        ] {
            let error = thing(args, Some("verbose = true")).expect_err(args);
            assert!(
                error.contains(says) && !error.contains("thing.toml:"),
                "{error}"
            );
        }
    }
}
