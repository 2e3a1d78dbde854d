//! Selects the valid rows of a saved coverage, which are read in any order.

use crate::shared::saved_rows::Write;
use crate::shared::wire::CoverageRows;

#[derive(Default)]
pub struct CoverageLoader {
    /// The process that last used the directory.
    process: Option<u64>,
    has_head: bool,
    rows: Vec<CoverageRows>,
    /// The numbers of all saved parts, whether valid or not.
    pub parts: Vec<u32>,
}

impl CoverageLoader {
    /// Reads a row of any kind. [`Write::Own`] must come first.
    pub fn read(&mut self, row: &Write) {
        match row {
            Write::Own(own) => self.process = Some(own.id.0),
            Write::Coverage(saved) if self.process == Some(saved.process) => {
                self.has_head = true;
                self.rows.push(saved.rows.clone());
            }
            Write::CoveragePart { number, saved } => {
                self.parts.push(*number);
                self.rows.extend((self.process == Some(saved.process)).then(|| saved.rows.clone()));
            }
            _ => {}
        }
    }

    /// The valid rows so far. Parts count only beside a valid head, because only the head has the latest expiry.
    pub fn rows(&self) -> Option<&[CoverageRows]> {
        self.has_head.then_some(&self.rows)
    }

    /// Like [`CoverageLoader::rows`], but returns each row only once.
    pub(crate) fn take_rows(&mut self) -> Vec<CoverageRows> {
        if self.has_head { std::mem::take(&mut self.rows) } else { Vec::new() }
    }
}
