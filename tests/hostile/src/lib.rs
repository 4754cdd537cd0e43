//! A deterministic mutation fuzzer that tests parsers with corrupted input.
//!
//! Each parser is wrapped in a function from bytes to a verdict, which asserts the invariants of
//! accepted input. The same function is a cargo-fuzz target (fuzz/). Failing inputs are stored in
//! fuzz/found and replayed here. See tests/README.md.

mod allocator;
mod mutate;
mod stream;

pub use allocator::{Counting, peak_of};
pub use mutate::{Random, mutated};
pub use stream::{fill, mix};

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::{Path, PathBuf},
};

/// A parser's result: accepted, or rejected with a reason.
pub type Verdict = Result<(), String>;

/// A parser with its test inputs and limits.
pub struct Trial<'a> {
    /// The name of the cargo-fuzz target.
    pub name: &'a str,
    /// The parser.
    pub parser: fn(&[u8]) -> Verdict,
    /// Valid inputs, which the parser must accept.
    pub seeds: Vec<Vec<u8>>,
    /// The number of mutated inputs. `DFS_LONG` multiplies it by 100.
    pub inputs: usize,
    /// The allocation limit per input, in bytes.
    pub allocated_max: usize,
}

/// Whether the long test variants are enabled (`scripts/test --long`).
pub fn long() -> bool {
    std::env::var_os("DFS_LONG").is_some_and(|value| !value.is_empty())
}

impl Trial<'_> {
    /// Runs the parser on the seeds, on past failures and on mutated seeds.
    ///
    /// `DFS_CORPUS=FOLDER` only writes the seeds to FOLDER/NAME. `DFS_REPLAY=FILE` only parses that
    /// file.
    pub fn run(&self) {
        let name = self.name;
        let manifest = fs::read_to_string(top().join("fuzz/Cargo.toml")).expect("is there");
        let listed = manifest.contains(&format!("name = \"{name}\""));
        assert!(
            listed,
            "{name} is not a fuzz target: add it to fuzz/Cargo.toml"
        );
        if let Some(folder) = std::env::var_os("DFS_CORPUS") {
            return self.write_seeds(&Path::new(&folder).join(name));
        }
        if let Some(file) = std::env::var_os("DFS_REPLAY") {
            let verdict = self.judge(&fs::read(file).expect("a file to replay"));
            return println!("{name}: {verdict:?}");
        }
        for (number, seed) in self.seeds.iter().enumerate() {
            let verdict = self.judge(seed);
            assert!(verdict.is_ok(), "{name}: seed {number}: {verdict:?}");
        }
        for found in found(name) {
            println!("{name}: {}", found.display());
            let _ = self.judge(&fs::read(found).expect("reads"));
        }
        let inputs = self.inputs * if long() { 100 } else { 1 };
        let mut random = Random(0x5eed);
        let mut refused = 0;
        for _ in 0..inputs {
            let bytes = mutated(&mut random, &self.seeds);
            refused += usize::from(self.judge(&bytes).is_err());
        }
        println!("{name}: {refused} of {inputs} refused");
        // The trial is meaningful only with both accepted and rejected inputs.
        assert!((inputs / 50..inputs).contains(&refused), "{refused}");
    }

    fn judge(&self, bytes: &[u8]) -> Verdict {
        let judged = catch_unwind(AssertUnwindSafe(|| {
            let (verdict, peak) = peak_of(|| (self.parser)(bytes));
            let most = self.allocated_max;
            assert!(peak <= most, "{peak} bytes allocated, {most} are allowed");
            if let Err(why) = &verdict {
                assert!(!why.trim().is_empty(), "refused without a reason");
            }
            verdict
        }));
        judged.unwrap_or_else(|panic| {
            let file = std::env::temp_dir().join(format!("hostile-{}", self.name));
            fs::write(&file, bytes).expect("the input is saved");
            let (file, name) = (file.display(), self.name);
            eprintln!("{name}: input in {file}; after the fix, add it to fuzz/found/{name}");
            resume_unwind(panic)
        })
    }

    fn write_seeds(&self, folder: &Path) {
        fs::create_dir_all(folder).expect("made");
        for (number, seed) in self.seeds.iter().enumerate() {
            fs::write(folder.join(format!("seed-{number}")), seed).expect("written");
        }
    }
}

/// Inputs on which the parser once failed.
fn found(name: &str) -> Vec<PathBuf> {
    let folder = fs::read_dir(top().join("fuzz/found").join(name));
    let files = folder.into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = files.map(|entry| entry.path()).collect();
    files.sort();
    files
}

fn top() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors()
        .nth(2)
        .expect("the crate is two levels below the root")
        .to_path_buf()
}
