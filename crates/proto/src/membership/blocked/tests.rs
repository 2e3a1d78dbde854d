use std::sync::Arc;

use hearsay_base::testing::{Network, Step};

use super::*;
use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile, Tags};
use crate::shared::record::RecordHasher;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn id(index: usize) -> MemberId {
    MemberId(index as u64 + 1)
}

fn member(index: usize) -> Member {
    let profile = Profile {
        name: Arc::from(format!("m{index}")),
        generation: Generation(1),
        id: id(index),
        revision: 0,
        address: ([127, 0, 0, 1], 1_000 + index as u16).into(),
        tags: Tags::new(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

/// Members that share one member table, and whose datagrams take 1 ms.
struct Cluster {
    now: Mono,
    members: Vec<BlockedLoops>,
    deadlines: Vec<Mono>,
    member_table: MemberTable,
    network: Network<(usize, usize, LoopStatus)>,
    rng: Rng,
    loss: f64,
    sent: usize,
}

impl Cluster {
    fn new(count: usize) -> Cluster {
        let member_table =
            MemberTable::new(RecordHasher::new("test"), member(9_999), 7, 16_384, ms(86_400_000));
        let mut cluster = Cluster {
            now: Mono(0) + ms(10_000),
            members: Vec::new(),
            deadlines: Vec::new(),
            member_table,
            network: Network::default(),
            rng: Rng::from_number(1),
            loss: 0.0,
            sent: 0,
        };
        (0..count).for_each(|_| cluster.join());
        cluster
    }

    fn join(&mut self) {
        let now = crate::time::Now { mono: self.now, wall: crate::time::Wall(1_700_000_000_000) };
        self.member_table.merge(now, &member(self.members.len()));
        self.members.push(BlockedLoops::new());
        self.deadlines.push(Mono::FAR);
    }

    fn block(&mut self, index: usize) {
        self.members[index].handle_blocked(self.now, Mono(self.now.0 - 900_000_000));
        self.flush(index);
    }

    fn resume(&mut self, index: usize) {
        self.members[index].handle_resumed(self.now);
        self.flush(index);
    }

    fn flush(&mut self, from: usize) {
        self.deadlines[from] = self.members[from].deadline();
        for (to, message) in self.members[from].take_outgoing() {
            let Message::EventLoop(status) = message else { panic!("{message:?}") };
            // The shared member table lists the sender too.
            if to == id(from) {
                self.members[from].forget(to);
                continue;
            }
            self.sent += 1;
            if !self.rng.chance(self.loss) {
                self.network.send(self.now + ms(1), (from, to.0 as usize - 1, status));
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = self.deadlines.iter().copied().min().unwrap();
            match self.network.step(&mut self.now, due, end) {
                Some(Step::Deliver(first)) => {
                    let mut next = Some(first);
                    while let Some((from, to, status)) = next {
                        self.members[to].handle_status(self.now, id(from), status);
                        self.flush(to);
                        next = self.network.pop_due(self.now).map(|(_, packet)| packet);
                    }
                }
                Some(Step::Timeout) => {
                    for index in 0..self.members.len() {
                        if self.deadlines[index] <= self.now {
                            self.members[index].handle_timeout(self.now, &self.member_table, &mut self.rng);
                            self.flush(index);
                        }
                    }
                }
                None => return,
            }
        }
    }

    fn report(&self, holder: usize, about: usize) -> Option<BlockReport> {
        self.members[holder].reports().find(|(peer, _)| *peer == id(about)).map(|(_, report)| report)
    }

    fn holders(&self, about: usize) -> usize {
        (0..self.members.len()).filter(|&holder| self.report(holder, about).is_some()).count()
    }
}

#[test]
fn a_block_costs_four_datagrams_per_peer_and_leaves_no_timer() {
    let mut cluster = Cluster::new(1_000);
    cluster.block(0);
    cluster.run(ms(200));
    assert_eq!(cluster.holders(0), 999);
    cluster.resume(0);
    assert!(!cluster.members[0].own().is_resume_known);
    cluster.run(ms(200));
    assert_eq!(cluster.holders(0), 0);
    assert_eq!(cluster.members[0].own(), OwnBlocks { episode: 1, blocked_ms: 1_100, is_resume_known: true });
    cluster.run(ms(10_000));
    assert_eq!(cluster.sent, 4 * 999);
    assert!(cluster.deadlines.iter().all(|&at| at == Mono::FAR));
}

#[test]
fn slow_the_cost_per_member_is_bounded_when_all_are_blocked() {
    let mut cluster = Cluster::new(1_000);
    (0..1_000).for_each(|index| cluster.block(index));
    cluster.run(ms(1_000));
    (0..1_000).for_each(|index| cluster.resume(index));
    cluster.run(ms(6_000));
    assert!(cluster.sent < 1_000 * 300, "{} datagrams", cluster.sent);
    assert!(cluster.members.iter().all(|m| m.own().is_resume_known && m.reports.is_empty()));
}

#[test]
fn lost_datagrams_are_retried() {
    let mut cluster = Cluster::new(30);
    cluster.loss = 0.2;
    cluster.block(0);
    cluster.run(ms(1_000));
    assert_eq!(cluster.holders(0), 29);
    cluster.resume(0);
    cluster.run(ms(1_000));
    assert_eq!(cluster.holders(0), 0);
}

#[test]
fn a_report_expires_if_its_withdrawal_never_arrives() {
    let mut cluster = Cluster::new(2);
    cluster.block(0);
    cluster.run(ms(20_000));
    assert_eq!(cluster.holders(0), 1);
    cluster.loss = 1.0;
    cluster.resume(0);
    cluster.run(REPORT_TTL + REPEAT_INTERVAL);
    assert_eq!(cluster.holders(0), 0);
    assert!(cluster.members[0].own().is_resume_known);
    assert_eq!(cluster.deadlines, [Mono::FAR; 2]);
}

#[test]
fn a_repeat_reaches_joiners() {
    let mut cluster = Cluster::new(2);
    cluster.members[0].add_features(5);
    cluster.block(0);
    cluster.run(ms(100));
    cluster.join();
    cluster.run(REPEAT_INTERVAL);
    let report = cluster.report(2, 0).unwrap();
    assert_eq!((report.episode, report.blocked_ms, report.features), (1, 2_400, 5));
}

#[test]
fn a_delayed_report_does_not_outlive_its_withdrawal() {
    let mut cluster = Cluster::new(2);
    cluster.block(0);
    cluster.run(ms(10));
    cluster.resume(0);
    cluster.run(ms(10));
    let delayed = LoopStatus { wants_ack: true, phase: 1, seen: 0, blocked_ms: 900, features: 0 };
    cluster.members[1].handle_status(cluster.now, id(0), delayed);
    assert_eq!(cluster.holders(0), 0);
    cluster.block(0);
    cluster.run(ms(10));
    assert_eq!(cluster.report(1, 0).map(|report| report.episode), Some(2));
}

#[test]
fn two_running_members_never_hold_reports_about_each_other() {
    let (mut cluster, mut held) = (Cluster::new(2), 0);
    cluster.loss = 0.3;
    for _ in 0..20_000 {
        let index = cluster.rng.below(2);
        if cluster.rng.chance(0.5) {
            cluster.block(index)
        } else {
            cluster.resume(index)
        }
        let pause = cluster.rng.up_to(ms(3));
        cluster.run(pause);
        if !cluster.members.iter().any(|member| is_blocked(member.phase)) {
            assert!(cluster.holders(0) + cluster.holders(1) < 2);
            held += cluster.holders(0);
        }
    }
    assert!(held > 10, "the test must produce outdated reports");
}

#[test]
fn a_member_that_resumes_gets_fresh_reports_within_a_round_trip() {
    let mut cluster = Cluster::new(2);
    (0..2).for_each(|index| cluster.block(index));
    cluster.run(ms(100));
    cluster.resume(0);
    assert_eq!(cluster.report(0, 1), None);
    cluster.run(ms(3));
    assert!(cluster.report(0, 1).is_some());
}
