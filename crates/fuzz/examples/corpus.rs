//! Writes generated inputs of a target as a starting corpus for libFuzzer: `corpus TARGET DIRECTORY`.

use std::error::Error;
use std::fs;
use std::path::Path;

use hearsay_fuzz::harness::setting;
use hearsay_fuzz::maker::Maker;
use hearsay_fuzz::targets::TARGETS;

const INPUTS: u64 = 500;

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, directory] = arguments.as_slice() else { return Err("usage: corpus TARGET DIRECTORY".into()) };
    let target = TARGETS
        .iter()
        .find(|target| target.name == name)
        .ok_or_else(|| format!("no target is named {name}"))?;
    fs::create_dir_all(directory)?;
    let first = setting("HEARSAY_FUZZ_SEED", 1).wrapping_mul(INPUTS);
    for seed in (0..INPUTS).map(|n| first.wrapping_add(n)) {
        fs::write(Path::new(directory).join(seed.to_string()), (target.make)(&mut Maker::new(seed)))?;
    }
    Ok(())
}
