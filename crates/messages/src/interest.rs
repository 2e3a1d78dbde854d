//! What the members around this one subscribe to. Senders that reach their block by way of this member are told of it, and send it only
//! chunks that somebody there wants.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_base::time::Mono;

use crate::frames::{Head, Scope, WORDS};

/// With more topics than this in a block, nearly all bits would be set: the block counts as interested in everything.
const TOPICS_MAX: usize = WORDS * 32;
/// Words named in one frame.
const NAMED_MAX: usize = 5_000;
/// Least time between two messages about changes.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which the bits are collected anew: after a neighbour's stream has opened, and after somebody has unsubscribed.
const REBUILD_DELAY: Duration = Duration::from_secs(1);
const UNSUBSCRIBE_REBUILD_DELAY: Duration = Duration::from_secs(10);
/// How long senders wait at most for the topics of neighbours that cannot be reached. Until then they send everything.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(3);

/// A set of topics, of a fixed size: each has one of 2^20 bits. A topic that is not in the set may seem to be.
#[derive(Default)]
pub struct Interest {
    /// Every topic is in the set.
    all: bool,
    words: Vec<u32>,
}

impl Interest {
    fn bit_position(topic: u32) -> (usize, u32) {
        let bit = topic.wrapping_mul(0x9e37_79b1) >> 12;
        (bit as usize / 32, 1 << (bit % 32))
    }

    /// Adds a topic. Returns the word that has changed.
    fn add(&mut self, topic: u32) -> Option<u16> {
        let (at, bit) = Interest::bit_position(topic);
        self.words.resize(WORDS, 0);
        let word = self.words.get_mut(at).filter(|word| **word & bit == 0)?;
        *word |= bit;
        u16::try_from(at).ok()
    }

    /// Sets words by their places; those beyond the size are ignored. With `all` every topic is in the set.
    pub fn learn(&mut self, all: bool, words: &[(u16, u32)]) {
        self.all = all;
        self.words.resize(WORDS, 0);
        for (at, bits) in words {
            if let Some(word) = self.words.get_mut(usize::from(*at)) {
                *word = *bits;
            }
        }
    }

    fn word(&self, at: u16) -> u32 {
        self.words.get(usize::from(at)).copied().unwrap_or(0)
    }

    pub fn has_any(&self, topics: &[u32]) -> bool {
        let has = |topic: &u32| {
            let (at, bit) = Interest::bit_position(*topic);
            self.words.get(at).is_some_and(|word| word & bit != 0)
        };
        self.all || topics.iter().any(has)
    }
}

/// The topics of this member and of its neighbours on the ring, while a sender uses this member to reach them.
pub struct Block {
    wanted: Interest,
    /// Words that senders have not been told of.
    changed: BTreeSet<u16>,
    /// Since when a sender has needed this.
    since: Option<Mono>,
    pub built: bool,
    /// Whether somebody has unsubscribed since the bits were collected.
    pub stale: bool,
    /// When the bits are collected anew, and when senders are told next.
    build_at: Mono,
    send_at: Mono,
}

impl Default for Block {
    fn default() -> Block {
        Block {
            wanted: Interest::default(),
            changed: BTreeSet::new(),
            since: None,
            built: false,
            stale: false,
            build_at: Mono::FAR,
            send_at: Mono(0),
        }
    }
}

impl Block {
    /// A member of the block subscribes to these topics. True if senders must be told.
    pub fn add(&mut self, topics: &[u32]) -> bool {
        let is_new = self.built && !self.wanted.all;
        for topic in topics.iter().filter(|_| is_new) {
            self.changed.extend(self.wanted.add(*topic));
        }
        !self.changed.is_empty()
    }

    /// A neighbour has come, or its stream was opened.
    pub fn renew(&mut self, now: Mono) {
        self.build_at = self.build_at.min(now + REBUILD_DELAY);
    }

    /// Nobody needs this any more. False if nobody did before.
    pub fn stop(&mut self) -> bool {
        let was_needed = self.since.is_some();
        if was_needed {
            *self = Block::default();
        }
        was_needed
    }

    /// Whether the topics are to be collected now. `are_known`: all neighbours have named theirs.
    pub fn is_stale(&mut self, now: Mono, are_known: bool) -> bool {
        let since = *self.since.get_or_insert(now);
        if self.stale {
            self.build_at = self.build_at.min(now + UNSUBSCRIBE_REBUILD_DELAY);
        }
        (are_known || since + NEIGHBOUR_TIMEOUT <= now) && !(self.built && self.build_at > now)
    }

    /// When something is due for the block.
    pub fn due(&self) -> Option<Mono> {
        self.since?;
        let send_at = if self.changed.is_empty() { Mono::FAR } else { self.send_at };
        Some(send_at.min(self.build_at)).filter(|at| *at < Mono::FAR)
    }

    /// Takes over these topics. If they are too many, the block gets everything.
    pub fn collect(&mut self, count: usize, topics: impl Iterator<Item = u32>) {
        let mut wanted = Interest { all: count > TOPICS_MAX, words: Vec::new() };
        if !wanted.all {
            topics.for_each(|topic| {
                wanted.add(topic);
            });
        }
        let was = std::mem::replace(&mut self.wanted, wanted);
        let words = (0..=u16::MAX).take(WORDS);
        self.changed.extend(words.filter(|at| was.word(*at) != self.wanted.word(*at)));
        if was.all != self.wanted.all {
            // Any word makes a message, which says this too.
            self.changed.insert(0);
        }
        (self.built, self.stale, self.build_at) = (true, false, Mono::FAR);
    }

    /// What senders that know the block must be told now.
    pub fn take_updates(&mut self, now: Mono) -> Vec<Vec<u8>> {
        if !self.built || self.changed.is_empty() || self.send_at > now {
            return Vec::new();
        }
        self.send_at = now + UPDATE_INTERVAL;
        let changed = std::mem::take(&mut self.changed);
        self.frames(changed.into_iter())
    }

    /// Everything, for senders that do not know the block.
    pub fn whole(&self) -> Vec<Vec<u8>> {
        self.frames((0..=u16::MAX).take(WORDS).filter(|at| self.wanted.word(*at) != 0))
    }

    fn frames(&self, words: impl Iterator<Item = u16>) -> Vec<Vec<u8>> {
        let scope = if self.wanted.all { Scope::All } else { Scope::Block };
        let words: Vec<(u16, u32)> = words.map(|at| (at, self.wanted.word(at))).collect();
        if words.is_empty() {
            return vec![Head::Interest { scope, words }.encode()];
        }
        words.chunks(NAMED_MAX).map(|some| Head::Interest { scope, words: some.to_vec() }.encode()).collect()
    }
}
