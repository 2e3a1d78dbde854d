//! Runs several [`ColdStart`]s that save rows, restart from them and exchange reports.

use std::collections::BTreeMap;

use super::wait::{ENTRY_MATCH_TIMEOUT, MERGE_HOLD};
use super::*;
use crate::shared::member::{Generation, HAS_STORAGE, Incarnation, Liveness, Member, Profile, Tags};
use crate::shared::record::RecordHasher;
use crate::shared::saved_rows::{Own, RowKey};
use crate::time::{Stamp, Wall};

struct Process {
    state: ColdStart,
    member_table: MemberTable,
}

/// Hosts by number. Host 1 runs the member `m1`.
#[derive(Default)]
struct Hosts {
    ms: u64,
    running: BTreeMap<u64, Process>,
    disks: BTreeMap<u64, BTreeMap<RowKey, Write>>,
    term: Option<Term>,
    exited: Vec<MemberId>,
    presume_dead_after: Option<Duration>,
    entries_differ: bool,
    loses_saved_voters: bool,
    loses_survivors: bool,
}

impl Hosts {
    /// Starts the hosts up to `count`, and runs an update with these voters.
    fn new(count: u64, voters: &[u64]) -> Hosts {
        let mut hosts = Hosts::default();
        hosts.start(1..=count);
        hosts.elect(voters);
        hosts
    }

    fn now(&self) -> Now {
        Now { mono: Mono(self.ms * 1_000_000), wall: Wall(1_000_000 + self.ms) }
    }

    fn start(&mut self, hosts: impl IntoIterator<Item = u64>) {
        for host in hosts {
            self.ms += 1;
            let now = self.now();
            let profile = Arc::new(Profile {
                name: format!("m{host}").into(),
                generation: Generation(now.wall.0),
                id: MemberId(self.ms),
                revision: HAS_STORAGE,
                address: ([10, 0, 0, host as u8], 7946).into(),
                tags: Tags::new(),
            });
            let me = Member { profile, incarnation: Incarnation(0), liveness: Liveness::Alive };
            let mut member_table =
                MemberTable::new(RecordHasher::new("test"), me.clone(), 7, 64, Duration::from_secs(86_400));
            let mut state = ColdStart::default();
            self.disks.entry(host).or_default().values().for_each(|row| state.restore(now.mono, row));
            for peer in self.running.values_mut() {
                peer.member_table.merge(now, &me);
                member_table.merge(now, &peer.member_table.me());
                if peer.state.is_current() {
                    state.handle_report(
                        now,
                        peer.member_table.my_id(),
                        &peer.state.report(false, &peer.member_table).0,
                        &member_table,
                    );
                }
            }
            self.running.insert(host, Process { state, member_table });
        }
        self.settle();
    }

    fn elect(&mut self, voters: &[u64]) {
        let voters: Vec<MemberId> =
            voters.iter().map(|host| self.running[host].member_table.my_id()).collect();
        let term = Term {
            group: self.ms,
            number: 1,
            coordinator: voters[0],
            voters,
            base: self.ms,
            merged_into: None,
        };
        for Process { state, member_table } in self.running.values_mut() {
            state.record_update(&term, member_table);
        }
        self.term = Some(term);
        self.settle();
    }

    /// Stops these hosts at the same time. The others see them as `seen`.
    fn stop_as(&mut self, seen: Liveness, hosts: impl IntoIterator<Item = u64>) {
        let now = self.now().mono;
        for host in hosts {
            let id = self.running.remove(&host).unwrap().member_table.my_id();
            self.running.values_mut().for_each(|peer| _ = peer.member_table.set_liveness(now, id, seen));
        }
        self.term.take_if(|_| self.running.is_empty());
        self.settle();
    }

    fn stop(&mut self, hosts: impl IntoIterator<Item = u64>) {
        self.stop_as(Liveness::Left, hosts);
    }

    fn settle(&mut self) {
        self.run(CHECK_INTERVAL * 8);
    }

    fn run(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / CHECK_INTERVAL.as_millis() {
            self.ms += CHECK_INTERVAL.as_millis() as u64;
            let hosts: Vec<u64> = self.running.keys().copied().collect();
            for &host in &hosts {
                if self.tick(host) {
                    for &peer in hosts.iter().filter(|peer| **peer != host) {
                        self.send_report(host, peer);
                        self.send_report(peer, host);
                    }
                }
            }
        }
    }

    /// Runs a host's timer and saves its rows. Returns whether it is waiting.
    fn tick(&mut self, host: u64) -> bool {
        let (now, term, presume_dead_after) = (self.now(), self.term.as_ref(), self.presume_dead_after);
        let Process { state, member_table } = self.running.get_mut(&host).unwrap();
        let has_exited = &|id| self.exited.contains(&id);
        let view = ColdStartView {
            member_table,
            term,
            is_synced: true,
            presume_dead_after,
            has_exited,
            catch_up: None,
        };
        let is_due = state.deadline(term, true, member_table) <= now.mono;
        let contacts = if is_due { state.handle_timeout(now.mono, &view) } else { None };
        assert!(state.deadline(term, true, member_table) > now.mono, "the timer would spin");
        for peer in contacts.iter().flat_map(|contacts| &contacts.unmerged) {
            if member_table.is_live(*peer) && !self.entries_differ {
                state.record_match(*peer, now.wall.second(), now.wall.second());
            }
        }
        let me = member_table.me();
        let (name, generation, incarnation) = (me.name().clone(), me.profile.generation, me.incarnation);
        let mut writes = vec![Write::Own(Own {
            name,
            generation,
            id: me.id(),
            incarnation,
            clock: Stamp(0),
            seen: now.wall,
        })];
        state.save(member_table, &mut writes);
        assert!(!state.has_unsaved(member_table));
        let disk = self.disks.entry(host).or_default();
        for row in writes {
            _ = if row.is_removal() { disk.remove(&row.key()) } else { disk.insert(row.key(), row) };
        }
        contacts.is_some()
    }

    fn send_report(&mut self, from: u64, to: u64) {
        let (now, sender) = (self.now(), &self.running[&from]);
        let (id, (voters, survivors)) =
            (sender.member_table.my_id(), sender.state.report(false, &sender.member_table));
        let Process { state, member_table } = self.running.get_mut(&to).unwrap();
        if !self.loses_saved_voters {
            state.handle_report(now, id, &voters, member_table);
        }
        if let Some(survivors) = survivors.filter(|_| !self.loses_survivors) {
            state.handle_survivors(now, id, &survivors, member_table);
        }
    }

    fn missing(&self, host: u64) -> String {
        self.running[&host].state.missing(&self.running[&host].member_table).join(" ")
    }

    fn blocked(&self) -> usize {
        self.running.values().filter(|process| process.state.blocks_updates(&process.member_table)).count()
    }

    fn are_all_current(&self) -> bool {
        self.running.values().all(|process| process.state.is_current())
    }
}

/// The voters 1 and 2 stop together with host 3. Host 4 continues in a new group, and stops last.
fn outlived_voters() -> Hosts {
    let mut hosts = Hosts::new(4, &[1, 2]);
    hosts.stop(1..=3);
    hosts.elect(&[4]);
    hosts.stop([4]);
    hosts
}

#[test]
fn all_members_wait_for_a_member_that_outlived_the_voters() {
    let mut hosts = outlived_voters();
    for _ in 0..2 {
        hosts.start(1..=3);
        hosts.run(ENTRY_MATCH_TIMEOUT * 2);
        assert_eq!([1, 2, 3].map(|host| hosts.missing(host)), ["m4"; 3]);
        hosts.stop(1..=3);
    }
    hosts.start(1..=4);
    assert!(hosts.are_all_current());
}

#[test]
fn the_member_that_ran_last_waits_for_no_other() {
    let mut hosts = outlived_voters();
    hosts.start([4]);
    assert!(hosts.are_all_current());
}

#[test]
fn members_that_joined_after_the_voters_stopped_are_awaited() {
    let mut hosts = Hosts::new(3, &[1]);
    hosts.stop([1]);
    hosts.start([4]);
    hosts.stop([2, 3]);
    hosts.start([5]);
    hosts.stop([4]);
    hosts.elect(&[5]);
    hosts.stop([5]);
    hosts.start(1..=3);
    assert_eq!(hosts.missing(1), "m4");
    hosts.start([4]);
    assert_eq!((&*hosts.missing(1), hosts.blocked()), ("m5", 4));
    hosts.start([5]);
    assert!(hosts.are_all_current());
}

#[test]
fn half_a_report_does_not_count_as_a_returned_directory() {
    for loses_survivors in [false, true] {
        let mut hosts = Hosts::new(3, &[1]);
        hosts.stop([1]);
        hosts.start([4]);
        if !loses_survivors {
            hosts.elect(&[4]);
        }
        hosts.stop(2..=4);
        (hosts.loses_survivors, hosts.loses_saved_voters) = (loses_survivors, !loses_survivors);
        hosts.start(1..=3);
        assert_eq!(hosts.blocked(), 3);
    }
}

#[test]
fn members_that_left_or_exited_before_the_voters_are_not_awaited_but_unreachable_ones_are() {
    let mut hosts = Hosts::new(5, &[1]);
    let exited = hosts.running[&4].member_table.my_id();
    hosts.stop([2]);
    hosts.stop([3]);
    hosts.stop_as(Liveness::Dead, [4, 5]);
    hosts.exited.push(exited);
    hosts.settle();
    hosts.stop([1]);
    hosts.start([1, 2]);
    assert_eq!([1, 2].map(|host| hosts.missing(host)), ["m5"; 2]);
}

#[test]
fn restarts_without_an_election_leave_no_members_waiting_for_each_other() {
    let mut hosts = Hosts::new(12, &[1, 2, 3]);
    for _ in 0..3 {
        hosts.stop(1..=12);
        hosts.start(1..=12);
        assert!(hosts.are_all_current());
    }
}

#[test]
fn a_directory_is_recognized_after_more_restarts_than_a_report_has_ids() {
    let mut hosts = Hosts::new(2, &[1]);
    hosts.stop([1, 2]);
    for _ in 0..FORMER_IDS_KEPT + 10 {
        hosts.start([2]);
        hosts.stop([2]);
    }
    hosts.start([1, 2]);
    assert!(hosts.are_all_current());
    assert!(
        matches!(&hosts.disks[&2][&RowKey::FormerIds], Write::FormerIds(ids) if ids.len() == FORMER_IDS_KEPT)
    );
}

#[test]
fn any_member_can_give_up_a_survivor() {
    for host in [1, 3] {
        let mut hosts = outlived_voters();
        hosts.start(1..=3);
        let now = hosts.now().mono;
        let Process { state, member_table } = hosts.running.get_mut(&host).unwrap();
        assert_eq!(["m2", "m4"].map(|name| state.give_up(now, name, member_table)), [false, true]);
        hosts.settle();
        assert!(hosts.are_all_current());
    }
}

#[test]
fn one_member_can_give_up_more_members_than_a_report_names() {
    let mut hosts = Hosts::new(30, &[1, 3]);
    hosts.stop(1..=30);
    hosts.start([1, 2]);
    let now = hosts.now().mono;
    let Process { state, member_table } = hosts.running.get_mut(&2).unwrap();
    state.give_up_all(now, member_table);
    hosts.settle();
    assert!(hosts.are_all_current());
}

#[test]
fn missing_members_are_presumed_dead_after_the_configured_time() {
    let mut hosts = outlived_voters();
    hosts.presume_dead_after = Some(Duration::from_secs(20));
    hosts.start([1, 3]);
    hosts.run(Duration::from_secs(15));
    assert_eq!(hosts.missing(3), "m2 m4");
    hosts.settle();
    assert!(hosts.are_all_current());
}

#[test]
fn a_running_member_keeps_waiting_for_voters_that_died_while_it_was_isolated() {
    let mut hosts = Hosts::new(3, &[1, 2, 3]);
    let peers = [1, 2].map(|host| hosts.running[&host].member_table.my_id());
    hosts.presume_dead_after = Some(Duration::from_secs(20));
    hosts.stop_as(Liveness::Dead, [1, 2]);
    hosts.run(Duration::from_secs(30));
    let now = hosts.now().mono;
    let Process { state, member_table } = hosts.running.get_mut(&3).unwrap();
    peers.into_iter().for_each(|id| member_table.mark_death_local(id));
    state.compare_again(now);
    state.await_directories(now, Vec::new());
    hosts.settle();
    assert_eq!(hosts.missing(3), "m1 m2");
}

/// All three voters have restarted, and their entries do not match yet.
fn unmerged_voters() -> Hosts {
    let mut hosts = Hosts::new(3, &[1, 2, 3]);
    hosts.stop(1..=3);
    hosts.entries_differ = true;
    hosts.start(1..=3);
    hosts
}

#[test]
fn updates_resume_after_the_merge_and_continue_when_a_member_leaves() {
    let mut hosts = unmerged_voters();
    assert_eq!((hosts.blocked(), &*hosts.missing(1)), (3, ""));
    hosts.entries_differ = false;
    hosts.run(CHECK_INTERVAL);
    assert_eq!(hosts.blocked(), 0);
    hosts.stop([3]);
    assert!(hosts.are_all_current());
}

#[test]
fn during_a_slow_merge_updates_run_only_while_all_voters_are_live() {
    let mut hosts = unmerged_voters();
    hosts.run(MERGE_HOLD);
    assert_eq!(hosts.blocked(), 0);
    hosts.stop([3]);
    assert_eq!((hosts.blocked(), &*hosts.missing(1)), (2, "m3"));
    hosts.start([3]);
    hosts.run(ENTRY_MATCH_TIMEOUT);
    assert!(hosts.are_all_current());
}

#[test]
fn a_member_that_restarts_alone_does_not_block_the_members_that_kept_running() {
    let mut hosts = Hosts::new(2, &[1, 2]);
    hosts.stop([1]);
    hosts.entries_differ = true;
    let unreachable = hosts.running.remove(&2).unwrap();
    hosts.start([1]);
    assert_eq!(hosts.missing(1), "m2");
    let now = hosts.now();
    hosts.running.get_mut(&1).unwrap().member_table.merge(now, &unreachable.member_table.me());
    hosts.running.insert(2, unreachable);
    hosts.run(CHECK_INTERVAL);
    assert_eq!((hosts.blocked(), hosts.are_all_current()), (0, false));
}
