//! Keeps fencing tokens increasing when two groups merge (`L18`).
//!
//! A member that switches groups reports the locks it held recently, with their tokens. A holder in the new
//! group may have a smaller token for the same lock, which a database would reject.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::*;

/// Maximum number of locks for which a member remembers its fencing token. Beyond this, the lock with the
/// smallest token is forgotten.
const HISTORY_KEYS_MAX: usize = 1_024;
/// Maximum number of locks for which a coordinator records the fencing tokens that other groups issued before
/// a merge.
const FOREIGN_TOKENS_MAX: usize = 65_536;

/// The locks that this member has held, each with its largest fencing token.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct TokenHistory {
    tokens: BTreeMap<LockKey, u64>,
    /// The entries of `tokens`, ordered by token. The lock's key is included because separate groups may have
    /// issued the same token.
    order: BTreeSet<(u64, LockKey)>,
}

impl TokenHistory {
    pub fn record(&mut self, key: LockKey, token: u64) {
        let before = self.tokens.get(&key).copied();
        if before.is_some_and(|before| before >= token) {
            return;
        }
        if let Some(before) = before {
            self.order.remove(&(before, key));
        }
        self.tokens.insert(key, token);
        self.order.insert((token, key));
        if self.order.len() > HISTORY_KEYS_MAX
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.tokens.remove(&oldest);
        }
        debug_assert_eq!(self.tokens.len(), self.order.len(), "the index must have one token per lock");
    }

    /// Returns the remembered tokens that are at least `least`, as entries for a SYNC message to the
    /// coordinator. Request number 0, which no real request uses, marks the entries as history.
    pub fn entries_from_token(&self, least: u64) -> impl Iterator<Item = SyncEntry> {
        self.order.range((least, 0)..).map(|(token, key)| SyncEntry { request: 0, key: *key, token: *token })
    }
}

/// For each lock, the largest fencing token that another group issued before a merge. The coordinator buffers
/// these tokens until it knows which locks are held in its own group.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct ForeignTokens(BTreeMap<LockKey, u64>);

impl ForeignTokens {
    pub fn record(&mut self, key: LockKey, token: u64) {
        if self.0.len() < FOREIGN_TOKENS_MAX || self.0.contains_key(&key) {
            let largest = self.0.entry(key).or_default();
            *largest = token.max(*largest);
        }
    }

    pub fn take(&mut self) -> BTreeMap<LockKey, u64> {
        std::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(history: &TokenHistory, least: u64) -> Vec<(LockKey, u64)> {
        history.entries_from_token(least).map(|live| (live.key, live.token)).collect()
    }

    #[test]
    fn history_reports_the_largest_token_of_each_key() {
        let mut history = TokenHistory::default();
        // Keys 1 and 2 got the same token from separate groups.
        for (key, token) in [(1, 50), (2, 50), (3, 70), (3, 20), (1, 60)] {
            history.record(key, token);
        }
        assert_eq!(entries(&history, 0), [(2, 50), (1, 60), (3, 70)]);
        assert_eq!(entries(&history, 60), [(1, 60), (3, 70)]);
    }

    #[test]
    fn full_history_evicts_the_smallest_tokens() {
        let mut history = TokenHistory::default();
        (0..HISTORY_KEYS_MAX as u64 + 5).for_each(|n| history.record(n.into(), 100 + n / 2));
        assert_eq!((history.tokens.len(), history.order.len()), (HISTORY_KEYS_MAX, HISTORY_KEYS_MAX));
        assert_eq!(entries(&history, 0).first(), Some(&(5, 102)));
    }
}
