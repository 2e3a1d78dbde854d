//! Guesses which dead members have been replaced, so that health reports do not list them as lost.
//!
//! An orchestrator gives replacement processes new names and addresses, and an old process that exits without
//! a graceful leave counts as dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::shared::member::{Liveness, MemberId, Profile};
use crate::shared::roster::Roster;
use crate::time::Now;

/// A new process can count as the replacement of a dead member if it started at most this many milliseconds
/// before the death. If it also started within this time of the dead member's own start, the two count as
/// parallel replicas instead.
const REPLACEMENT_OVERLAP_MAX_MS: u64 = 300_000;

/// A dead member and the time of its death, in milliseconds of the wall clock.
struct Death<'a> {
    profile: &'a Profile,
    at: u64,
}

impl Death<'_> {
    fn is_followed_by(&self, other: &Profile) -> bool {
        let (began, started) = (self.profile.generation.0, other.generation.0);
        started >= self.at
            || started + REPLACEMENT_OVERLAP_MAX_MS >= self.at
                && started >= began + REPLACEMENT_OVERLAP_MAX_MS
    }
}

/// The part of a member name before its first separator, without trailing digits. Both `api-7d4b9c6f5-x2x8z`
/// and `api3` give `api`.
fn first_word(name: &str) -> &str {
    let word = name.split(['-', '_', '.', ':', ' ']).next().unwrap_or(name);
    word.trim_end_matches(|c: char| c.is_ascii_digit())
}

/// Whether two members probably do the same work, judging by their names and tags.
fn are_alike(a: &Profile, b: &Profile) -> bool {
    let word = first_word(&a.name);
    let same = a.tags.iter().filter(|(key, value)| b.tags.get(*key) == Some(value)).count();
    !word.is_empty() && word == first_word(&b.name)
        || 2 * same > a.tags.len()
        || a.tags.is_empty() && b.tags.is_empty()
}

/// Returns the dead members that have a replacement in `all`. Each candidate replaces at most one member.
/// `deaths` must be sorted by time.
fn replaced(deaths: &[Death<'_>], mut all: Vec<&Profile>) -> BTreeSet<MemberId> {
    all.sort_unstable_by_key(|p| (p.generation, p.id));
    let mut found = BTreeSet::new();
    // Match by address first: a process at a dead member's address has replaced that member and no other.
    let mut newest_at: BTreeMap<_, _> = deaths.iter().map(|death| (death.profile.address, 0)).collect();
    for p in &all {
        newest_at.entry(p.address).and_modify(|newest| *newest = p.generation.0);
    }
    for Death { profile: dead, .. } in deaths {
        if newest_at.get(&dead.address) > Some(&dead.generation.0)
            && let Some(index) =
                all.iter().position(|p| p.address == dead.address && p.generation > dead.generation)
        {
            all.remove(index);
            found.insert(dead.id);
        }
    }
    for death in deaths {
        let first = all.partition_point(|p| !death.is_followed_by(p));
        let replaces = |p: &&Profile| p.id != death.profile.id && are_alike(death.profile, p);
        if !found.contains(&death.profile.id)
            && let Some(index) = all.iter().skip(first).position(replaces)
        {
            all.remove(first + index);
            found.insert(death.profile.id);
        }
    }
    found
}

/// The dead members for which a replacement has started.
pub(super) fn replaced_members(now: Now, roster: &Roster) -> BTreeSet<MemberId> {
    let profile = |id: MemberId| roster.profile(id).map(Arc::as_ref);
    let gone: Vec<_> = roster.gone().collect();
    let dead = gone.iter().rev().filter(|(id, _)| roster.liveness(*id) == Some(Liveness::Dead));
    let deaths = dead.filter_map(|(id, since)| {
        let ago = now.mono.since(*since).as_millis() as u64;
        Some(Death { profile: profile(*id)?, at: now.wall.0.saturating_sub(ago) })
    });
    let deaths: Vec<Death<'_>> = deaths.collect();
    let earliest = deaths.first().map_or(0, |death| death.at.saturating_sub(REPLACEMENT_OVERLAP_MAX_MS));
    let all = roster.live_ids().chain(gone.iter().map(|(id, _)| *id)).filter_map(profile);
    replaced(&deaths, all.filter(|p| p.generation.0 >= earliest).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::member::{Generation, Tags};

    const MINUTE: u64 = 60_000;

    /// A member that started at the given minute.
    fn member(id: u64, name: &str, role: &str, minute: u64) -> Profile {
        let tags = Tags::from([("role".to_owned(), role.to_owned())]);
        let address = std::net::SocketAddr::from(([10, 0, 0, id as u8], 7946));
        let generation = Generation(minute * MINUTE);
        Profile { name: name.into(), generation, id: MemberId(id), revision: 0, address, tags }
    }

    /// Returns the IDs of the dead members without a replacement. Each input has the minute of its death, or
    /// 0 if it is live.
    fn missing(members: &[(Profile, u64)]) -> Vec<u64> {
        let mut deaths: Vec<Death<'_>> = members
            .iter()
            .filter(|(_, died)| *died > 0)
            .map(|(profile, died)| Death { profile, at: died * MINUTE })
            .collect();
        deaths.sort_by_key(|death| death.at);
        let found = replaced(&deaths, members.iter().map(|(p, _)| p).collect());
        deaths.iter().map(|death| death.profile.id).filter(|id| !found.contains(id)).map(|id| id.0).collect()
    }

    #[test]
    fn dead_member_is_missing_after_a_crash_but_not_after_a_rolling_update() {
        // Three pods go through two rolling updates. Each new pod starts a minute before the old one is
        // killed.
        let mut members: Vec<(Profile, u64)> = (0..9)
            .map(|n| {
                let (round, name) = (n / 3, format!("api-{n}x{n}-{n}"));
                let died = if round < 2 { (round + 1) * 60 + n % 3 + 1 } else { 0 };
                (member(n + 1, &name, "api", round * 60 + n % 3), died)
            })
            .collect();
        assert_eq!(missing(&members), []);
        members[8].1 = 300;
        assert_eq!(missing(&members), [9], "no member has started since its death");
        members.push((member(10, "worker-1", "worker", 301), 0));
        assert_eq!(missing(&members), [9], "a worker does not replace an API server");
        members.push((member(11, "api-y-1", "api", 302), 0));
        assert_eq!(missing(&members), []);
    }

    #[test]
    fn members_that_started_together_do_not_replace_each_other() {
        let members = [
            (member(1, "a1", "api", 10), 12),
            (member(2, "a2", "api", 11), 0),
            (member(3, "a3", "api", 11), 0),
        ];
        assert_eq!(missing(&members), [1]);
    }

    #[test]
    fn process_at_a_dead_members_address_replaces_only_that_member() {
        let successor = Profile { address: member(2, "", "", 0).address, ..member(9, "a9", "api", 30) };
        let members = [(member(1, "a1", "api", 0), 20), (member(2, "a2", "api", 0), 21), (successor, 0)];
        assert_eq!(missing(&members), [1]);
    }
}
