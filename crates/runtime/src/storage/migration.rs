//! Converts a store from the previous format to the current one.
//!
//! A conversion works like a compaction: it writes and syncs a new file, which then replaces the old one. After
//! a crash or an error at any step, the directory therefore has one complete file, in either format.

use hearsay_proto::saved_rows::Write;

use super::log::{FIRST_BATCH_AT, FORMAT};
use super::{COMPACTION_FILE, DiskStore, Failure, format1, rows};

impl DiskStore {
    /// Converts the file to the current format, if necessary.
    pub(super) fn migrate(&mut self) -> Result<(), Failure> {
        self.convert(FORMAT, format1::import)
    }

    /// Rewrites the file in `format`. Entries are copied unchanged, and all other rows pass through `translate`.
    fn convert(&mut self, format: u32, translate: fn(Vec<Write>) -> Vec<Write>) -> Result<(), Failure> {
        if self.log()?.format == format {
            return Ok(());
        }
        let index = self.take_index()?;
        let (mut others, mut bytes) = (Vec::new(), FIRST_BATCH_AT);
        self.read_valid(&index, &mut |row| {
            bytes += row.bytes.len() as u64;
            // Decode the entries too, so that a damaged file is rejected before it is replaced.
            let write = row.parse()?;
            if !row.is_entry() {
                others.push(write);
            }
            Some(())
        })?;
        let body = rows::body(&translate(others));
        let replaced = self
            .replace_file(format, &index, &|row| row.is_entry(), &|next| Ok(next.append_unsynced(&body)?));
        replaced.map_err(|cause| {
            drop(self.files.remove(COMPACTION_FILE));
            let megabytes = bytes.div_ceil(1_000_000);
            Failure::Other(format!(
                "{cause}. Converting it to format {format} needs about {megabytes} MB of free disk space. The file is unchanged"
            ))
        })
    }
}

#[cfg(any(test, feature = "fuzzing"))]
mod test_input {
    use std::path::PathBuf;

    use crate::error::Error;
    use crate::storage::files::Files;
    use crate::storage::log::{PREVIOUS_FORMAT, read_label};
    use crate::storage::{DiskStore, FILE, Failure, format1};

    impl DiskStore {
        /// Converts the store in a locked directory to the previous format, if necessary.
        pub(in crate::storage) fn downgrade(path: PathBuf, files: Box<dyn Files>) -> Result<(), Error> {
            let label = label_of(&*files).map_err(|failure| failure.at(&path))?;
            let mut store = DiskStore::open_in_any_format(path, &label, files)?;
            let converted =
                store.convert(PREVIOUS_FORMAT, format1::export).and_then(|()| store.sync_directory());
            converted.map_err(|failure| failure.at(&store.path))
        }
    }

    fn label_of(files: &dyn Files) -> Result<String, Failure> {
        let mut file = files.open(FILE)?.ok_or_else(|| Failure::new("is gone"))?;
        read_label(&mut *file)
    }
}
