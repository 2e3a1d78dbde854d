//! Guesses which dead members have been replaced, so that health reports do not list them as lost.
//!
//! An orchestrator gives replacement processes new names and addresses, and an old process that exits without
//! a graceful leave counts as dead. A death is made up for once there are as many similar members as before it.
//! The number before it is not simply the live count, which a rolling update raises or lowers for a while. So
//! each start is paired with at most one departure, graceful or not, and the deaths without a pair remain.
//!
//! A scale-down within [`OVERLAP_MAX_MS`] of a replacement looks like a restart beside a death. The dead member
//! is then reported, because a needless warning is better than a hidden loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::shared::member::{Liveness, MemberId, Profile};
use crate::shared::member_table::MemberTable;
use crate::time::{Mono, Now};

/// A new process can succeed a member if it started at most this many milliseconds before that member's
/// departure. If it also started within this time of a dead member's own start, the two count as parallel
/// replicas instead. A graceful restart is expected to take no longer either.
const OVERLAP_MAX_MS: u64 = 300_000;
/// Events within this many milliseconds count as simultaneous. It covers the detection of a crash.
const SIMULTANEOUS_MS: u64 = 10_000;

/// A member that has died or left. All times in this module are milliseconds of the wall clock.
#[derive(Clone, Copy)]
struct Departure<'a> {
    profile: &'a Profile,
    at: u64,
    is_death: bool,
}

/// A member that may have succeeded another.
#[derive(Clone, Copy)]
struct Start<'a> {
    profile: &'a Profile,
    /// When the first process with this name started. A restart under the same name adds no member.
    at: u64,
}

impl Departure<'_> {
    fn began(&self) -> u64 {
        self.profile.generation.0
    }

    /// The earliest start of a process that can replace this dead member.
    fn successors_from(&self) -> u64 {
        self.at.saturating_sub(OVERLAP_MAX_MS).max(self.began() + OVERLAP_MAX_MS).min(self.at)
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

/// Removes each departure whose address a later process has taken, together with that start. Returns the members
/// of these departures.
fn pair_by_address(departures: &mut Vec<Departure<'_>>, starts: &mut Vec<Start<'_>>) -> BTreeSet<MemberId> {
    let first_death = departures.iter().find(|gone| gone.is_death).map_or(0, |gone| gone.at);
    let mut starts_at: BTreeMap<_, Vec<&Profile>> = BTreeMap::new();
    for start in starts.iter() {
        starts_at.entry(start.profile.address).or_default().push(start.profile);
    }
    let (mut succeeded, mut successors) = (BTreeSet::new(), BTreeSet::new());
    // An address that was given up long before the deaths may have been assigned anew.
    for Departure { profile: old, .. } in
        departures.iter().filter(|gone| gone.at + OVERLAP_MAX_MS >= first_death)
    {
        if let Some(there) = starts_at.get_mut(&old.address)
            && let Some(index) = there.iter().position(|new| new.generation > old.generation)
        {
            successors.insert(there.remove(index).id);
            succeeded.insert(old.id);
        }
    }
    departures.retain(|gone| !succeeded.contains(&gone.profile.id));
    starts.retain(|start| !successors.contains(&start.profile.id));
    succeeded
}

/// Pairs starts with departures. It must get both in the order of time.
#[derive(Default)]
struct Pairing<'a> {
    /// The departures that no start has made up for, oldest first.
    vacancies: Vec<Departure<'a>>,
    /// The starts that have made up for no departure, oldest first.
    spares: Vec<Start<'a>>,
    /// The deaths that have a replacement.
    replaced: Vec<(Departure<'a>, Start<'a>)>,
    /// When each dead member started, in ascending order.
    starts_of_dead: Vec<u64>,
}

impl<'a> Pairing<'a> {
    fn add_start(&mut self, start: Start<'a>) {
        let Some(index) = self.vacancy_for(&start) else { return self.spares.push(start) };
        let gone = self.vacancies.remove(index);
        if gone.is_death {
            self.replaced.push((gone, start));
        }
    }

    /// The vacancy that a start fills: that of a restart, or else the most recent one.
    fn vacancy_for(&self, start: &Start<'_>) -> Option<usize> {
        let newest = |fits: &dyn Fn(&Departure<'_>) -> bool| {
            // With a clock that is ahead, a member's start can follow its own departure.
            let is_other = |gone: &Departure<'_>| gone.profile.id != start.profile.id;
            self.vacancies
                .iter()
                .rposition(|gone| fits(gone) && is_other(gone) && are_alike(gone.profile, start.profile))
        };
        newest(&|gone| !gone.is_death && gone.at + OVERLAP_MAX_MS >= start.at).or_else(|| {
            // An older leave was a scale-down. It counts only after a death, whose count it has lowered further.
            let death = newest(&|gone| gone.is_death)?;
            let host = start.profile.address.ip();
            let leave = newest(&|gone| !gone.is_death).filter(|leave| *leave > death);
            leave
                .or_else(|| newest(&|gone| gone.is_death && gone.profile.address.ip() == host))
                .or(Some(death))
        })
    }

    fn add_departure(&mut self, gone: Departure<'a>) {
        if self.take_spare(gone) {
            return;
        }
        let Some(index) = self.mistaken_replacement(&gone) else { return self.vacancies.push(gone) };
        let (death, start) = self.replaced.remove(index);
        if gone.is_death {
            self.replaced.push((gone, start));
        }
        if !self.take_spare(death) {
            self.vacancies.insert(self.vacancies.partition_point(|other| other.at <= death.at), death);
        }
    }

    /// Pairs a departure with a process that started shortly before it, as in the surge of a rolling update. A
    /// short-lived process that leaves is paired with its own start. Returns whether there was such a start.
    fn take_spare(&mut self, gone: Departure<'a>) -> bool {
        let from = if gone.is_death { gone.successors_from() } else { self.successors_of_leave_from(&gone) };
        let fits = |start: &Start<'_>| {
            (!gone.is_death || start.profile.id != gone.profile.id) && are_alike(gone.profile, start.profile)
        };
        let first = self.spares.partition_point(|start| start.at < from);
        let Some(index) = self.spares.iter().skip(first).position(fits) else { return false };
        let start = self.spares.remove(first + index);
        if gone.is_death {
            self.replaced.push((gone, start));
        }
        true
    }

    /// The earliest start that can make up for a leave. Processes that started together with a dead member cannot,
    /// because they are part of the count that the cluster must return to.
    fn successors_of_leave_from(&self, gone: &Departure<'_>) -> u64 {
        let together_until = gone.began() + SIMULTANEOUS_MS;
        let next = self.starts_of_dead.partition_point(|began| began + SIMULTANEOUS_MS < gone.began());
        let started_with_dead = self.starts_of_dead.get(next).is_some_and(|began| *began <= together_until);
        let own = if started_with_dead { together_until } else { gone.began() };
        let missing = self.vacancies.iter().filter(|other| other.is_death).map(Departure::successors_from);
        missing.fold(own.max(gone.at.saturating_sub(OVERLAP_MAX_MS)), u64::max)
    }

    /// Finds a process that seemed to replace a dead member, but has turned out to succeed `gone`: in a surge, or
    /// because a supervisor restarted `gone` before its crash was detected.
    fn mistaken_replacement(&self, gone: &Departure<'_>) -> Option<usize> {
        let from = if gone.is_death {
            gone.successors_from().max(gone.at.saturating_sub(SIMULTANEOUS_MS))
        } else {
            gone.began().max(gone.at.saturating_sub(OVERLAP_MAX_MS))
        };
        self.replaced
            .iter()
            .rposition(|(_, start)| start.at >= from && are_alike(gone.profile, start.profile))
    }
}

/// Returns the dead members that have a replacement, and possibly some that have left.
fn replaced(mut departures: Vec<Departure<'_>>, mut starts: Vec<Start<'_>>) -> BTreeSet<MemberId> {
    departures.sort_unstable_by_key(|gone| (gone.at, gone.profile.id));
    starts.sort_unstable_by_key(|start| (start.at, start.profile.id));
    let mut pairing = Pairing::default();
    pairing.starts_of_dead.extend(departures.iter().filter(|gone| gone.is_death).map(Departure::began));
    pairing.starts_of_dead.sort_unstable();
    let mut found = pair_by_address(&mut departures, &mut starts);
    let mut starts = starts.into_iter().peekable();
    for gone in departures {
        while let Some(start) = starts.next_if(|start| start.at < gone.at) {
            pairing.add_start(start);
        }
        pairing.add_departure(gone);
    }
    starts.for_each(|start| pairing.add_start(start));
    found.extend(pairing.replaced.iter().map(|(death, _)| death.profile.id));
    found
}

/// The members that are gone, and for which a replacement has started.
pub(super) fn replaced_members(now: Now, member_table: &MemberTable) -> BTreeSet<MemberId> {
    let profile = |id: MemberId| member_table.profile(id).map(Arc::as_ref);
    let wall_ms = |since: Mono| now.wall.0.saturating_sub(now.mono.since(since).as_millis() as u64);
    let departures = member_table.gone().filter_map(|(id, since)| {
        let is_death = member_table.liveness(id) == Some(Liveness::Dead);
        Some(Departure { profile: profile(id)?, at: wall_ms(since), is_death })
    });
    let all = member_table.live_ids().chain(member_table.gone().map(|(id, _)| id)).filter_map(profile);
    let starts = all.map(|profile| Start { profile, at: member_table.first_generation(profile).0 });
    replaced(departures.collect(), starts.collect())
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
        let dead = || members.iter().filter(|(_, died)| *died > 0);
        let deaths = dead().map(|(profile, died)| Departure { profile, at: died * MINUTE, is_death: true });
        let starts = members.iter().map(|(profile, _)| Start { profile, at: profile.generation.0 });
        let found = replaced(deaths.collect(), starts.collect());
        dead().map(|(profile, _)| profile.id).filter(|id| !found.contains(id)).map(|id| id.0).collect()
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
        member_table: MemberTable,
        minute: u64,
    }

    impl Table {
        fn at_minute(minute: u64) -> Table {
            let day = std::time::Duration::from_secs(86_400);
            let me = Table::record(member(1, "api-1", "api", 0));
            let mut table = Table {
                member_table: MemberTable::new(RecordHasher::new("test"), me, 7, 16, day),
                minute: 0,
            };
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
            self.member_table
                .merge(now, &Table::record(Profile { address, ..member(id, name, "api", self.minute) }));
        }

        fn stop(&mut self, id: u64, how: Liveness) {
            let now = self.tick();
            self.member_table.set_liveness(now.mono, MemberId(id), how);
        }

        fn is_replaced(&mut self, id: u64) -> bool {
            replaced_members(self.tick(), &self.member_table).contains(&MemberId(id))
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

    /// Plays a story, and returns the dead members without a replacement. `+4` starts member 4 under a new name
    /// and address, `-4` makes it leave, and `x4` kills it. Steps are `step_ms` apart, and `~` waits for an hour.
    /// Members 1 to 4 run from the beginning, and member 1 watches.
    fn missing_after(story: &str, step_ms: u64) -> Vec<u64> {
        let at = |ms: u64| Now { mono: Mono(ms * 1_000_000), wall: Wall(ms) };
        let record = |id: u64, ms: u64| {
            Table::record(Profile {
                generation: Generation(ms),
                ..member(id, &format!("api-{id}"), "api", 0)
            })
        };
        let day = std::time::Duration::from_secs(86_400);
        let mut member_table = MemberTable::new(RecordHasher::new("test"), record(1, 0), 7, 64, day);
        for id in 2..=4 {
            member_table.merge(at(id), &record(id, id));
        }
        let mut ms = 4;
        for step in story.split(' ') {
            ms += step_ms;
            let id = || step[1..].parse::<u64>().unwrap();
            match &step[..1] {
                "~" => ms += 60 * MINUTE,
                "+" => drop(member_table.merge(at(ms), &record(id(), ms))),
                "-" => drop(member_table.set_liveness(at(ms).mono, MemberId(id()), Liveness::Left)),
                _ => drop(member_table.set_liveness(at(ms).mono, MemberId(id()), Liveness::Dead)),
            }
        }
        let found = replaced_members(at(ms), &member_table);
        member_table.dead_ids().filter(|id| !found.contains(id)).map(|id| id.0).collect()
    }

    /// Checks stories at a slow and a fast pace. With `is_young`, also in a cluster that has just started.
    fn check_stories(is_young: bool, stories: &[(&str, &[u64])]) {
        for (story, expected) in stories {
            for step_ms in [15_000, MINUTE] {
                assert_eq!(missing_after(&format!("~ {story}"), step_ms), *expected, "{story}, {step_ms} ms");
            }
            for step_ms in [100, 15_000].into_iter().filter(|_| is_young) {
                assert_eq!(missing_after(story, step_ms), *expected, "young: {story}, {step_ms} ms");
            }
        }
    }

    #[test]
    fn restart_under_a_new_name_hides_no_death() {
        check_stories(
            true,
            &[
                ("x2 -3 +5", &[2]),
                ("-3 x2 +5", &[2]),
                ("-3 +5 x2", &[2]),
                ("x2 x3 +5", &[2]),
                ("x2 -3 ~ +5", &[2]),
                ("x2 -3 +5 -4 +6 -5 +7", &[2]),
                ("x2 -3 +5 +6", &[]),
                ("-3 x2 +5 +6", &[]),
                ("x2 +5 -3 +6", &[]),
            ],
        );
    }

    #[test]
    fn surge_of_a_rolling_update_hides_no_death_and_invents_none() {
        check_stories(
            true,
            &[("x2 +5 -3 +6 -4", &[2]), ("x2 +5 +6 -3 -4", &[2]), ("x2 +5 +6 -3 +7 -4", &[])],
        );
        check_stories(
            false,
            &[
                ("+5 x2 -3 +6 -4", &[2]),
                ("+5 -3 x2 +6 -4", &[2]),
                ("+5 -3 x2 +6 +7 -4", &[]),
                ("+5 x2 +6 x3 +7 x4", &[]),
                ("+5 -2 +6 -3 +7 -4 x6", &[6]),
                ("+5 -2 +6 -3 +7 -4 x6 +8", &[]),
                ("+5 +6 +7 -2 -3 -4 x6 +8", &[]),
            ],
        );
    }

    #[test]
    fn scale_down_neither_hides_a_death_nor_undoes_its_replacement() {
        check_stories(
            true,
            &[
                ("x2 -3", &[2]),
                ("-3 -4 ~ x2", &[2]),
                ("-3 -4 ~ x2 +5", &[]),
                ("x2 +5 ~ -3 -4", &[]),
                ("-4 ~ +5 x2 +6 x3", &[]),
            ],
        );
    }

    #[test]
    fn each_crashed_pod_needs_a_replacement_of_its_own() {
        check_stories(
            true,
            &[
                ("x2 +5", &[]),
                ("x2 x3 +5 +6", &[]),
                ("x2 +5 x5", &[5]),
                ("x2 +5 x5 +6 x6 +7", &[]),
                ("x2 +5 x3", &[3]),
            ],
        );
        // The supervisor is faster than the failure detector.
        assert_eq!(missing_after("~ x2 ~ +5 x3", 2_000), [2]);
    }

    #[test]
    fn short_lived_member_neither_replaces_a_dead_one_nor_uses_up_its_replacement() {
        check_stories(
            false,
            &[
                ("x2 +5 -5", &[2]),
                ("+5 -5 x2", &[2]),
                ("+5 -5 x2 +6", &[]),
                ("x2 +5 +6 -6", &[]),
                ("+5 x2 +6 -5", &[]),
            ],
        );
    }

    #[test]
    fn new_process_replaces_the_dead_member_of_its_own_host() {
        let address = std::net::SocketAddr::new(member(1, "", "", 0).address.ip(), 1);
        let successor = Profile { address, ..member(9, "a9", "api", 30) };
        let members = [(member(1, "a1", "api", 0), 20), (member(2, "a2", "api", 0), 21), (successor, 0)];
        assert_eq!(missing(&members), [2]);
    }
}
