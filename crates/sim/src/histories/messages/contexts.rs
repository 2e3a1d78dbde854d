//! The trace contexts of simulated broadcasts.

use super::check::{Check, Run};

/// Three of four broadcasts carry their number as trace context.
pub(super) struct Contexts {
    pub are_sent: bool,
}

impl Contexts {
    pub fn of(&self, number: usize) -> String {
        if self.are_sent && !number.is_multiple_of(4) { number.to_string() } else { String::new() }
    }

    /// A broadcast arrives with its own context and no other (`O3`).
    pub fn check(&self, check: &mut Check, by: Run, number: usize, payload: &[u8]) {
        let context = payload.splitn(2, |byte| *byte == b'|').nth(1).unwrap_or_default();
        check.figures.count("delivered with context", usize::from(!context.is_empty()));
        if context != self.of(number).as_bytes() {
            let context = String::from_utf8_lossy(context);
            check.fail(format!("{by:?} got broadcast {number} with the context '{context}'"));
        }
    }
}
