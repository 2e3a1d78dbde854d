//! Checks the locks from outside, on a perfect clock: which member holds what, which tokens were given, and
//! which terms were decided.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_locks::types::{LockKey, Term};
use hearsay_proto::time::Mono;

/// A lock as its holder's code sees it: from the grant to the release or the aborted signal.
#[derive(Clone, Debug)]
pub struct Holding {
    pub host: usize,
    pub request: u64,
    pub token: u64,
    group: u64,
    /// The holder's process stands still. If others got the lock meanwhile, it must end before the process
    /// does anything else.
    paused: bool,
}

/// What has happened so far in a history, and the first violation of the rules.
#[derive(Default)]
pub struct Checker {
    /// Keys of the requests that each host's current process has made, by host and number.
    pub requests: BTreeMap<(usize, u64), LockKey>,
    pub held: BTreeMap<LockKey, Vec<Holding>>,
    /// Grants, newest last: when, host, request.
    pub granted: Vec<(Mono, usize, u64)>,
    last_token: BTreeMap<(u64, LockKey), u64>,
    /// The largest token that anybody ever had for a key, whatever the group.
    newest: BTreeMap<LockKey, u64>,
    /// Groups that have given way, each with the group that stays.
    heirs: BTreeMap<u64, u64>,
    terms: BTreeMap<(u64, u64), Term>,
    /// Whether two groups were founded by members that could not see each other.
    pub apart: bool,
    /// All members have the same seeds, so a key may have two holders only if one of their groups is in
    /// `founded_anew`.
    pub same_seeds: bool,
    /// Groups that were founded beside another one by members that nobody can tell from the first ones of a
    /// cluster (`L17`).
    pub founded_anew: BTreeSet<u64>,
    /// Nothing excuses two holders or a falling token, as when all servers keep their directories.
    pub is_strict: bool,
    /// Whether a wall clock was set. Tokens of a new group then may be smaller than those of one that
    /// everybody has forgotten (`L11`).
    pub clocks_set: bool,
    /// When two groups became one. A grant that one of them sent shortly before may arrive later, with a
    /// token of that group.
    merged: Option<Mono>,
    pub failure: Option<String>,
}

impl Checker {
    fn fail(&mut self, now: Mono, text: String) {
        self.failure.get_or_insert(format!("{now:?}: {text}"));
    }

    fn root(&self, mut group: u64) -> u64 {
        while let Some(heir) = self.heirs.get(&group) {
            group = *heir;
        }
        group
    }

    pub fn terms(&self) -> impl Iterator<Item = &Term> {
        self.terms.values()
    }

    /// A term was decided. `others_decide`: the voters of another group can still decide too. `anew`: it
    /// begins a group beside another one, in a case that the guarantee allows.
    pub fn began(&mut self, now: Mono, term: &Term, others_decide: bool, anew: bool) {
        // A group is founded, or goes on without voters that have ended, while another one works out of its
        // sight.
        let begins = !self.terms.contains_key(&(term.group, term.number - 1));
        if begins && others_decide && !self.is_strict {
            self.apart = true;
            self.heirs.remove(&term.group);
        }
        if anew {
            self.founded_anew.insert(term.group);
        }
        let known = self.terms.get(&(term.group, term.number)).filter(|known| *known != term).cloned();
        if let Some(known) = known {
            self.fail(now, format!("two terms of one number: {known:?} and {term:?}"));
        }
        let older: Vec<u64> = self.terms.keys().map(|(group, _)| self.root(*group)).collect();
        self.terms.insert((term.group, term.number), term.clone());
        let last = self.newest.values().max().copied().unwrap_or(0);
        if term.number == 1 && !self.apart && !(self.clocks_set && term.base <= last) {
            // All members that decided before have ended. Tokens grow nevertheless, unless the founder's
            // clock was set back.
            older.into_iter().filter(|old| *old != term.group).for_each(|old| self.inherit(old, term.group));
        }
        let Some(heir) = &term.merged_into else { return };
        let ended = term.group;
        let left = self.held.values().flatten().find(|h| h.group == ended && !h.paused).cloned();
        if let Some(left) = left {
            self.fail(now, format!("{left:?} outlives its group"));
        }
        self.merged = Some(now);
        self.inherit(ended, heir.group);
    }

    /// From now on the tokens of the ended group count for the group that stays.
    fn inherit(&mut self, ended: u64, heir: u64) {
        if self.root(heir) == ended {
            return;
        }
        self.heirs.insert(ended, heir);
        let old = self.last_token.iter().filter(|((group, _), _)| *group == ended);
        let old: Vec<(LockKey, u64)> = old.map(|((_, key), token)| (*key, *token)).collect();
        let root = self.root(ended);
        for (key, token) in old {
            let last = self.last_token.entry((root, key)).or_default();
            *last = (*last).max(token);
        }
    }

    pub fn granted(&mut self, now: Mono, host: usize, request: u64, token: u64, group: u64) {
        let Some(key) = self.requests.get(&(host, request)).copied() else {
            return self.fail(now, format!("host {host} got a lock for the unknown request {request}"));
        };
        self.granted.push((now, host, request));
        let newest = self.newest.get(&key).copied().unwrap_or(0);
        self.newest.insert(key, token.max(newest));
        if self.is_strict && token <= newest {
            self.fail(now, format!("key {key} got token {token} after {newest}"));
        }
        let root = self.root(group);
        let new = Holding { host, request, token, group, paused: false };
        let is_excused = |other: &Holding| {
            let anew = [group, other.group].iter().any(|group| self.founded_anew.contains(group));
            self.apart && (!self.same_seeds || anew) && self.root(other.group) != root
        };
        let held = self.held.get(&key);
        let other = held.and_then(|all| all.iter().find(|h| !h.paused && !is_excused(h)).cloned());
        if let Some(other) = other {
            self.fail(now, format!("key {key} is held twice: {other:?} and {new:?}"));
        }
        let merging = self.merged.is_some_and(|at| now.since(at).as_secs() < 6);
        let last = self.last_token.entry((root, key)).or_default();
        let before = *last;
        *last = before.max(token);
        // Just after a merger a token may be older: a resource that checks tokens refuses this holder.
        if token <= before && !merging {
            self.fail(now, format!("key {key} got token {token} after {before}"));
        }
        self.held.entry(key).or_default().push(new);
    }

    /// Fails if a key has several holders, or one whose token a resource refuses because it has seen a larger
    /// one. That may be so only while groups that were founded apart have not met.
    pub fn check_met(&mut self, now: Mono) {
        let wrong = self.held.iter().find(|(key, all)| {
            all.len() > 1 || all.iter().any(|holding| self.newest.get(key) != Some(&holding.token))
        });
        if let Some((key, all)) = wrong {
            let newest = self.newest.get(key);
            let text = format!("all have met, but key {key}, whose largest token is {newest:?}, has {all:?}");
            self.fail(now, text);
        }
    }

    /// The holder's code has given the lock back, or was told that it is lost.
    pub fn ended(&mut self, host: usize, request: u64) {
        if let Some(all) = self.requests.get(&(host, request)).and_then(|key| self.held.get_mut(key)) {
            all.retain(|h| h.host != host || h.request != request);
        }
    }

    /// A process has ended.
    pub fn crashed(&mut self, host: usize) {
        self.requests.retain(|(of, _), _| *of != host);
        for all in self.held.values_mut() {
            all.retain(|h| h.host != host);
        }
    }

    pub fn paused(&mut self, host: usize, paused: bool) {
        for holding in self.held.values_mut().flatten().filter(|h| h.host == host) {
            holding.paused = paused;
        }
    }

    /// A process goes on after a pause. `holds` is what its code learns at once of a request: false if
    /// another member got the lock meanwhile.
    pub fn check_resumed(&mut self, now: Mono, host: usize, holds: impl Fn(u64) -> bool) {
        let mut found = None;
        for (key, all) in &self.held {
            let newest = all.iter().map(|h| h.token).max().unwrap_or(0);
            let old = all.iter().find(|h| h.host == host && h.token < newest && holds(h.request));
            if let Some(old) = old.filter(|_| !self.apart) {
                found = Some(format!("{old:?} of key {key} was held after a pause, when {newest} was given"));
            }
        }
        if let Some(found) = found {
            self.fail(now, found);
        }
    }
}
