//! Measures BLAKE3 alone, as the limit for the Merkle tree. For each length in bytes that is given as an
//! argument, it prints a line with the nanoseconds of one hash.

use std::hint::black_box;
use std::time::Instant;

const RUNS: usize = 9;
const HASHES_PER_RUN: u32 = 200_000;

/// The median of several runs.
fn nanos_per_hash(input: &[u8]) -> f64 {
    let mut runs = [(); RUNS].map(|()| {
        let began = Instant::now();
        for _ in 0..HASHES_PER_RUN {
            black_box(blake3::hash(black_box(input)));
        }
        began.elapsed().as_secs_f64() * 1e9 / f64::from(HASHES_PER_RUN)
    });
    runs.sort_by(f64::total_cmp);
    runs[RUNS / 2]
}

fn main() -> Result<(), std::num::ParseIntError> {
    for length in std::env::args().skip(1) {
        println!("{:.1}", nanos_per_hash(&vec![b'x'; length.parse()?]));
    }
    Ok(())
}
