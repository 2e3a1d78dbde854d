//! Guesses which dead members have been replaced, so that health reports do not list them as lost.
//!
//! An orchestrator gives replacement processes new names and addresses, and an old process that exits without
//! a graceful leave counts as dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::shared::member::{Liveness, MemberId, Profile};
use crate::shared::roster::Roster;
use crate::time::{Mono, Now};

/// A new process can count as the replacement of a dead member if it started at most this many milliseconds
/// before the death. If it also started within this time of the dead member's own start, the two count as
/// parallel replicas instead.
const REPLACEMENT_OVERLAP_MAX_MS: u64 = 300_000;

/// A dead member and the time of its death, in milliseconds of the wall clock.
struct Death<'a> {
    profile: &'a Profile,
    at: u64,
}

/// A member that may have replaced a dead one.
struct Candidate<'a> {
    profile: &'a Profile,
    /// When the first process with this name started, in milliseconds of the wall clock. A restart under the same
    /// name adds no member.
    first_start: u64,
}

impl Death<'_> {
    fn is_followed_by(&self, other: &Candidate<'_>) -> bool {
        let (began, started) = (self.profile.generation.0, other.first_start);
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

/// Removes the candidates that run at the address of an earlier process in `gone`, and returns those earlier
/// processes. Such a candidate has replaced its predecessor and no other member.
fn match_by_address(gone: &[&Profile], candidates: &mut Vec<Candidate<'_>>) -> BTreeSet<MemberId> {
    let mut newest_at: BTreeMap<_, _> = gone.iter().map(|profile| (profile.address, 0)).collect();
    for Candidate { profile, .. } in candidates.iter() {
        newest_at.entry(profile.address).and_modify(|newest| *newest = profile.generation.0.max(*newest));
    }
    let mut found = BTreeSet::new();
    for old in gone {
        let succeeds =
            |c: &Candidate<'_>| c.profile.address == old.address && c.profile.generation > old.generation;
        if newest_at.get(&old.address) > Some(&old.generation.0)
            && let Some(index) = candidates.iter().position(succeeds)
        {
            candidates.remove(index);
            found.insert(old.id);
        }
    }
    found
}

/// Returns the members in `deaths` and `left` that have a replacement. Each candidate replaces at most one member.
/// `deaths` must be sorted by time.
fn replaced(
    deaths: &[Death<'_>],
    left: &[&Profile],
    mut candidates: Vec<Candidate<'_>>,
) -> BTreeSet<MemberId> {
    candidates.sort_unstable_by_key(|c| (c.first_start, c.profile.id));
    let gone: Vec<&Profile> = deaths.iter().map(|death| death.profile).chain(left.iter().copied()).collect();
    let mut found = match_by_address(&gone, &mut candidates);
    for death in deaths {
        let first = candidates.partition_point(|c| !death.is_followed_by(c));
        let replaces =
            |c: &Candidate<'_>| c.profile.id != death.profile.id && are_alike(death.profile, c.profile);
        if !found.contains(&death.profile.id)
            && let Some(index) = candidates.iter().skip(first).position(replaces)
        {
            candidates.remove(first + index);
            found.insert(death.profile.id);
        }
    }
    found
}

/// The members that are gone, and for which a replacement has started.
pub(super) fn replaced_members(now: Now, roster: &Roster) -> BTreeSet<MemberId> {
    let profile = |id: MemberId| roster.profile(id).map(Arc::as_ref);
    let wall_ms = |since: Mono| now.wall.0.saturating_sub(now.mono.since(since).as_millis() as u64);
    let (dead, left): (Vec<_>, Vec<_>) =
        roster.gone().partition(|(id, _)| roster.liveness(*id) == Some(Liveness::Dead));
    let deaths = dead
        .iter()
        .rev()
        .filter_map(|&(id, since)| Some(Death { profile: profile(id)?, at: wall_ms(since) }));
    let deaths: Vec<Death<'_>> = deaths.collect();
    let earliest = deaths.first().map_or(0, |death| death.at.saturating_sub(REPLACEMENT_OVERLAP_MAX_MS));
    // An address that was given up long before the death may have been assigned anew.
    let left =
        left.iter().filter(|(_, since)| wall_ms(*since) >= earliest).filter_map(|(id, _)| profile(*id));
    let all = roster.live_ids().chain(roster.gone().map(|(id, _)| id)).filter_map(profile);
    let candidates = all
        .filter(|profile| profile.generation.0 >= earliest)
        .map(|profile| Candidate { profile, first_start: roster.first_generation(profile).0 });
    replaced(&deaths, &Vec::from_iter(left), candidates.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::member::{Generation, Incarnation, Member, Tags};
    use crate::shared::record::RecordHasher;
    use crate::time::Wall;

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
        let candidates =
            members.iter().map(|(profile, _)| Candidate { profile, first_start: profile.generation.0 });
        let found = replaced(&deaths, &[], candidates.collect());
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

    /// The member table of `api-1`, which has started at minute 0 with `api-2` (ID 2) and `api-3` (ID 3).
    struct Table {
        roster: Roster,
        minute: u64,
    }

    impl Table {
        fn at_minute(minute: u64) -> Table {
            let day = std::time::Duration::from_secs(86_400);
            let me = Table::record(member(1, "api-1", "api", 0));
            let mut table =
                Table { roster: Roster::new(RecordHasher::new("test"), me, 7, 16, day), minute: 0 };
            table.start(2, "api-2", 2);
            table.start(3, "api-3", 3);
            Table { minute, ..table }
        }

        fn record(profile: Profile) -> Member {
            Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
        }

        /// Advances the time by a minute.
        fn tick(&mut self) -> Now {
            self.minute += 1;
            Now { mono: Mono(self.minute * MINUTE * 1_000_000), wall: Wall(self.minute * MINUTE) }
        }

        fn start(&mut self, id: u64, name: &str, host: u64) {
            let now = self.tick();
            let address = member(host, "", "", 0).address;
            self.roster
                .merge(now, &Table::record(Profile { address, ..member(id, name, "api", self.minute) }));
        }

        fn stop(&mut self, id: u64, how: Liveness) {
            let now = self.tick();
            self.roster.set_liveness(now.mono, MemberId(id), how);
        }

        fn is_replaced(&mut self, id: u64) -> bool {
            replaced_members(self.tick(), &self.roster).contains(&MemberId(id))
        }
    }

    #[test]
    fn restarted_member_replaces_only_its_own_predecessor() {
        for age in [2, 60] {
            for how in [Liveness::Left, Liveness::Dead] {
                for (name, host) in [("api-3", 3), ("api-3", 9), ("api-9", 3)] {
                    for death_at in 0..3 {
                        let mut table = Table::at_minute(age);
                        for step in 0..3 {
                            if step == death_at {
                                table.stop(2, Liveness::Dead);
                            }
                            match step {
                                0 => table.stop(3, how),
                                1 => table.start(9, name, host),
                                _ => {}
                            }
                        }
                        assert!(!table.is_replaced(2), "{age} {how:?} {name} {host} {death_at}");
                        table.start(10, "api-10", 10);
                        assert!(table.is_replaced(2), "{age} {how:?} {name} {host} {death_at}");
                    }
                }
            }
        }
    }

    #[test]
    fn replacement_still_counts_after_its_own_restart() {
        for (name, host) in [("api-4", 9), ("api-9", 4)] {
            let mut table = Table::at_minute(60);
            table.stop(2, Liveness::Dead);
            table.start(4, "api-4", 4);
            table.stop(4, Liveness::Left);
            table.start(9, name, host);
            assert!(table.is_replaced(2), "{name}");
        }
    }

    #[test]
    fn replacement_may_reuse_an_address_that_was_given_up_long_ago() {
        let mut table = Table::at_minute(60);
        table.stop(3, Liveness::Left);
        table.minute += 60;
        table.stop(2, Liveness::Dead);
        table.start(9, "api-9", 3);
        assert!(table.is_replaced(2));
    }
}
