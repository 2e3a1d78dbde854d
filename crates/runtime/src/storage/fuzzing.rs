//! Runs the real store on an in-memory disk, so that the fuzzer can write arbitrary batches with valid
//! checksums.

use std::collections::HashSet;
use std::time::Duration;

use hearsay_proto::saved_rows::Write;

use super::disk::Disk;
use super::files::Files as _;
use super::{DiskStore, FILE, Failure, rows};
use crate::error::Error;

/// Encodes rows as the body of a batch.
pub fn encode_rows(writes: &[Write]) -> Vec<u8> {
    let mut body = Vec::new();
    writes.iter().for_each(|write| rows::put(write, &mut body));
    body
}

/// A store that is reopened for each call, as after a restart. Calls fail with [`Error::Storage`] if the file
/// is rejected.
#[derive(Debug)]
pub struct MemoryStore(Disk);

fn failed(failure: impl Into<Failure>) -> Error {
    failure.into().at(FILE.as_ref())
}

impl MemoryStore {
    /// Creates a store with one batch per body. The bodies need not be valid rows.
    pub fn new(bodies: &[&[u8]]) -> Result<MemoryStore, Error> {
        let memory = MemoryStore(Disk::default());
        let mut store = memory.open()?;
        bodies.iter().try_for_each(|body| store.add(body)).map_err(failed)?;
        Ok(memory)
    }

    fn open(&self) -> Result<DiskStore, Error> {
        DiskStore::open(FILE.into(), "fuzz", Box::new(self.0.clone()))
    }

    /// The rows that a member would restore.
    pub fn read(&self) -> Result<Vec<Write>, Error> {
        let mut all = Vec::new();
        self.open()?.read(|rows| all.extend_from_slice(rows))?;
        Ok(all)
    }

    /// Compacts the file.
    pub fn rewrite(&self) -> Result<(), Error> {
        let mut store = self.open()?;
        let index = store.take_index().map_err(failed)?;
        store.compact(&index, &HashSet::new(), &|_| Ok(())).map_err(failed)
    }

    /// Converts the file to the previous format. The next call migrates it again.
    pub fn downgrade(&self) -> Result<(), Error> {
        DiskStore::downgrade(FILE.into(), Box::new(self.0.clone()))
    }

    /// Merges another store of the same path into this one.
    pub fn take_over(&self, other: &MemoryStore) -> Result<(), Error> {
        self.open()?.take_over(&mut other.open()?, Duration::from_secs(86_400))
    }

    /// Flips bits of one byte of the file, without correcting a checksum. `at` wraps around at the end of the
    /// file.
    pub fn damage(&self, at: u64, bits: u8) -> Result<(), Error> {
        let mut file = self.0.open(FILE).map_err(failed)?.ok_or_else(|| failed(Failure::new("is gone")))?;
        let (at, mut byte) = (at % file.len().map_err(failed)?, [0]);
        file.read(at, &mut byte).map_err(failed)?;
        file.write(at, &[byte[0] ^ bits]).map_err(failed)
    }
}
