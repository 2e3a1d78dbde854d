//! The keys that a member has held recently, with their tokens. It reports them when it joins another group, because a holder there may
//! have a smaller token, which a database would now reject (`L18`).

use std::collections::{BTreeMap, BTreeSet};

use crate::types::*;

/// Keys that a member remembers; beyond this number the one with the smallest token is forgotten.
const HISTORY_MAX: usize = 1_024;
/// Most keys that a keeper records for members from other groups.
const FOREIGN_MAX: usize = 65_536;

/// The keys that this member has held, each with its largest token.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct TokenHistory {
    tokens: BTreeMap<LockKey, u64>,
    /// The same in the order of the tokens. Groups that were founded apart may have granted two keys with the same token.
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
        if self.order.len() > HISTORY_MAX
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.tokens.remove(&oldest);
        }
    }

    /// The tokens from `least` up with their keys, as entries of a SYNC. They have the request number 0, which no request uses.
    pub fn above(&self, least: u64) -> impl Iterator<Item = Live> {
        self.order.range((least, 0)..).map(|(token, key)| Live { request: 0, key: *key, token: *token })
    }
}

/// Largest tokens that members of other groups had for each key, until the keeper knows the holders of its own group.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct ForeignTokens(BTreeMap<LockKey, u64>);

impl ForeignTokens {
    pub fn record(&mut self, key: LockKey, token: u64) {
        if self.0.len() < FOREIGN_MAX || self.0.contains_key(&key) {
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
        history.above(least).map(|live| (live.key, live.token)).collect()
    }

    #[test]
    fn each_key_is_told_with_its_largest_token() {
        let mut history = TokenHistory::default();
        // Keys 1 and 2 were held in groups that were founded apart, with the same token.
        for (key, token) in [(1, 50), (2, 50), (3, 70), (3, 20), (1, 60)] {
            history.record(key, token);
        }
        assert_eq!(entries(&history, 0), [(2, 50), (1, 60), (3, 70)]);
        assert_eq!(entries(&history, 60), [(1, 60), (3, 70)]);
    }

    #[test]
    fn of_too_many_keys_those_with_the_smallest_tokens_are_forgotten() {
        let mut history = TokenHistory::default();
        (0..HISTORY_MAX as u64 + 5).for_each(|n| history.record(n.into(), 100 + n / 2));
        assert_eq!((history.tokens.len(), history.order.len()), (HISTORY_MAX, HISTORY_MAX));
        assert_eq!(entries(&history, 0).first(), Some(&(5, 102)));
    }
}
