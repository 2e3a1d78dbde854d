//! A member releases thousands of locks for which another member waits, on machines that are short of CPU time.

use super::*;
use crate::peer::Peer;

const START: Time = 60 * SECOND;
const LOCKS: usize = 10_000;
/// A busy member reads this many messages in a millisecond.
const READS_PER_STEP: usize = 5;
/// This many entries of a SYNC cost as much as one message.
const SYNC_ENTRIES_PER_READ: usize = 20;

struct Node {
    locks: Locks,
    socket: VecDeque<(MemberId, LockMessage)>,
    /// The reads that it has made ahead of its rate.
    debt: usize,
    held: Vec<u64>,
    lost: usize,
}

#[derive(Default, Debug)]
struct Counts {
    releases: usize,
    renewals: usize,
    syncs: usize,
    grants: usize,
    calls: usize,
    /// The most messages in any socket.
    backlog: usize,
}

struct Cluster {
    nodes: Vec<Node>,
    now: Time,
    reads_per_step: usize,
    counts: Counts,
}

fn node(id: u64) -> Node {
    let mut locks = Locks::new(MemberId(id), LocksConfig::lan(), Rng::from_number(id));
    for other in (0..3).filter(|other| *other != id) {
        locks.peers.insert(MemberId(other), Peer::new(Presence::Alive, other));
    }
    locks.set_joined(Joined { ready: true, at: START, sees_all: true, ..Joined::default() }, 0);
    Node { locks, socket: VecDeque::new(), debt: 0, held: Vec::new(), lost: 0 }
}

impl Node {
    fn read(&mut self, now: Time, reads: usize) {
        self.debt = self.debt.saturating_sub(reads);
        while self.debt < reads
            && let Some((from, message)) = self.socket.pop_front()
        {
            let entries = if let Body::Sync { live, .. } = &message.body { live.len() } else { 0 };
            self.debt += 1 + entries / SYNC_ENTRIES_PER_READ;
            self.locks.handle(now, from, message);
        }
        if self.locks.deadline() <= now {
            self.locks.handle_timeout(now);
        }
        while let Some(event) = self.locks.poll_event() {
            match event {
                LockEvent::Granted { request, .. } => self.held.push(request),
                LockEvent::Lost { .. } | LockEvent::Refused { .. } => self.lost += 1,
                _ => {}
            }
        }
    }
}

impl Cluster {
    /// Three members, of which the first is the coordinator.
    fn with_a_lock_each() -> Cluster {
        let nodes = Vec::from_iter((0..3).map(node));
        let mut cluster = Cluster { nodes, now: START, reads_per_step: LOCKS, counts: Counts::default() };
        for id in 0..3 {
            cluster.nodes[id].locks.lock(cluster.now, (LOCKS + id) as LockKey, 30 * SECOND);
            cluster.run_for(2 * SECOND);
        }
        cluster
    }

    /// `old` holds [`LOCKS`] more locks, and `next` waits for them.
    fn before_release(old: usize, next: usize) -> Cluster {
        let mut cluster = Cluster::with_a_lock_each();
        for id in [old, next] {
            for key in 0..LOCKS {
                cluster.nodes[id].locks.lock(cluster.now, key as LockKey, 90 * SECOND);
            }
            cluster.run_for(1_500 * MS);
        }
        assert!(cluster.nodes[0].locks.is_granting());
        assert_eq!(cluster.nodes[old].held.len(), LOCKS + 1);
        Cluster { reads_per_step: READS_PER_STEP, counts: Counts::default(), ..cluster }
    }

    fn release(&mut self, id: usize) {
        for request in self.nodes[id].held.split_off(1) {
            self.nodes[id].locks.release(self.now, request);
        }
    }

    /// Runs until `next` has all locks and all messages are read. No member may lose a lock or a request.
    fn run_until_granted(&mut self, next: usize) {
        while self.nodes[next].held.len() <= LOCKS || self.nodes.iter().any(|node| node.socket.len() > 10) {
            self.run_for(10 * MS);
            let lost = Vec::from_iter(self.nodes.iter().map(|node| node.lost));
            assert_eq!(lost, [0, 0, 0], "{:?}", self.counts);
        }
    }

    fn run_for(&mut self, time: Time) {
        for _ in 0..time / MS {
            self.now += MS;
            self.nodes.iter_mut().for_each(|node| node.read(self.now, self.reads_per_step));
            (0..self.nodes.len()).for_each(|id| self.transmit(id));
        }
    }

    fn transmit(&mut self, from: usize) {
        while let Some((to, message)) = self.nodes[from].locks.poll_message() {
            match message.body {
                Body::Done { .. } => self.counts.releases += 1,
                Body::Beat { .. } => self.counts.renewals += 1,
                Body::Sync { .. } => self.counts.syncs += 1,
                Body::Grant { .. } => self.counts.grants += 1,
                Body::Call { .. } => self.counts.calls += 1,
                _ => {}
            }
            let socket = &mut self.nodes[to.0 as usize].socket;
            socket.push_back((MemberId(from as u64), message));
            self.counts.backlog = self.counts.backlog.max(socket.len());
        }
    }
}

#[test]
fn slow_a_mass_release_on_busy_machines_costs_no_member_a_lock() {
    for (old, next) in [(1, 2), (0, 2), (1, 0)] {
        let mut cluster = Cluster::before_release(old, next);
        cluster.release(old);
        // The waiter gets no CPU time for 100 ms.
        cluster.nodes[next].debt = 100 * READS_PER_STEP;
        cluster.run_until_granted(next);
        let counts = &cluster.counts;
        assert!(counts.releases < 2 * LOCKS && counts.grants < 3 * LOCKS, "{old} to {next}: {counts:?}");
        assert!(counts.calls + counts.renewals + counts.syncs < 100, "{old} to {next}: {counts:?}");
    }
}

#[test]
fn slow_a_member_that_stops_during_a_mass_release_frees_all_its_locks() {
    for stop in [Locks::leave, Locks::release_all_on_exit] {
        let mut cluster = Cluster::before_release(1, 2);
        let own = cluster.nodes[1].held[0];
        cluster.nodes[1].locks.release(cluster.now, own);
        cluster.release(1);
        stop(&mut cluster.nodes[1].locks, cluster.now);
        cluster.run_for(SECOND);
        let coordinator = cluster.nodes[0].locks.coordinator.as_ref().unwrap();
        let mut holders = (0..LOCKS).filter_map(|key| coordinator.holder(&(key as LockKey)));
        assert!(holders.all(|holder| holder.member != MemberId(1)));
        cluster.run_until_granted(2);
    }
}

#[test]
fn slow_all_releases_are_sent_long_before_the_session_expires() {
    let mut cluster = Cluster::before_release(1, 2);
    let own = cluster.nodes[1].held[0];
    cluster.nodes[1].locks.release(cluster.now, own);
    cluster.release(1);
    cluster.reads_per_step = 1;
    cluster.run_for(100 * MS);
    assert!(cluster.nodes[1].locks.has_unsent());
    cluster.run_for(2_200 * MS);
    assert!(!cluster.nodes[1].locks.has_unsent());
}

#[test]
fn many_requests_for_a_sync_cause_one_and_a_later_request_causes_another() {
    let mut cluster = Cluster::with_a_lock_each();
    let Cluster { nodes, now, .. } = &mut cluster;
    let member = &mut nodes[1].locks;
    let (sent_at, term) = (member.client.last_timestamp, member.term().unwrap().clone());
    let mut syncs_after = |at| {
        let body = Body::Answer { at, holds: false, sync: true };
        member.handle(*now, term.coordinator, LockMessage { group: term.group, term: term.number, body });
        let sent = std::iter::from_fn(|| member.poll_message());
        sent.filter(|(_, message)| matches!(message.body, Body::Sync { .. })).count()
    };
    assert_eq!([sent_at, sent_at, sent_at, *now + MS, 0].map(&mut syncs_after), [1, 0, 0, 1, 1]);
}
