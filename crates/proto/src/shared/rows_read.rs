//! Counts the reads of tables that have a row for each member or key, so that tests can bound the work in a
//! large cluster or state. Other builds count nothing.

#[cfg(test)]
thread_local! {
    static ROWS_READ: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

pub(crate) fn count<T>(_row: &T) {
    #[cfg(test)]
    ROWS_READ.set(ROWS_READ.get() + 1);
}

/// The number of rows that `work` reads.
#[cfg(test)]
pub(crate) fn by(work: impl FnOnce()) -> usize {
    let before = ROWS_READ.get();
    work();
    ROWS_READ.get() - before
}
