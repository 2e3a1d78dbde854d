//! Lines between hosts (`D16`), as the runtime keeps them: opened, closed by the kernel of a killed process,
//! and followed by a look at its ports. Only packets that the network lets through count.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::Gossip;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::{Output, SeedCheck};

use super::World;
use super::event::SimEvent;

/// Members look after their lines this often.
const EVERY: Duration = Duration::from_secs(1);
/// Those who have just joined do so after this.
const SOON: Duration = Duration::from_millis(100);
/// Pauses before each look at the ports of a member.
const PORT_CHECK_DELAYS: [u64; 8] = [0, 2, 10, 30, 100, 200, 400, 800];
/// Time for a port to answer a connection, and for the refusal of a datagram.
const ANSWER: Duration = Duration::from_millis(250);
const REFUSALS: [u64; 4] = [4, 16, 50, 80];
/// A kernel sends the end of a connection again after this, then after twice as long each time.
const RETRANSMIT: Duration = Duration::from_millis(200);
const RETRANSMITS_MAX: u32 = 12;
/// Time between the checks of a suspect whose TCP port refuses, while no ICMP error arrives.
const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// One end of a line: a run of a host.
type End = (usize, u64);

/// Open lines: who opened each, and to whom; and the same the other way round.
#[derive(Default)]
pub(super) struct Lines {
    open: BTreeSet<(End, End)>,
    taken: BTreeSet<(End, End)>,
    /// The members to which each host has had a connection. The runtime checks their ports before it reconnects.
    ever_open: BTreeSet<(usize, MemberId)>,
    is_followed: bool,
    limits_icmp: bool,
}

impl Lines {
    fn insert(&mut self, from: End, to: End) -> bool {
        self.taken.insert((to, from));
        self.open.insert((from, to))
    }

    fn remove(&mut self, from: End, to: End) -> bool {
        self.taken.remove(&(to, from));
        self.open.remove(&(from, to))
    }
}

/// The ends that a set has together with this one.
fn others(set: &BTreeSet<(End, End)>, end: End) -> impl Iterator<Item = End> + '_ {
    set.range((end, (0, 0))..=(end, (usize::MAX, u64::MAX))).map(|(_, other)| *other)
}

impl World {
    fn id_of(&self, host: usize) -> Option<MemberId> {
        Some(self.gossip(host)?.id())
    }

    fn end_of(&self, host: usize) -> End {
        (host, self.hosts[host].runs)
    }

    /// Has members look after their lines from now on.
    pub(super) fn begin_lines(&mut self) {
        if !std::mem::replace(&mut self.lines.is_followed, true) {
            self.queue.push(self.now + EVERY, SimEvent::Lines);
        }
    }

    pub(super) fn follow_all_lines(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.follow_lines(host));
        self.queue.push(self.now + EVERY, SimEvent::Lines);
    }

    pub(super) fn follow_lines(&mut self, host: usize) {
        if self.hosts[host].is_stalled() {
            return;
        }
        let Some(gossip) = self.hosts[host].gossip.as_mut() else { return };
        let partners = gossip.connection_partners();
        let at: Vec<usize> = partners.iter().filter_map(|id| self.host_of(host, *id)).collect();
        let end = self.end_of(host);
        let mine: Vec<End> = others(&self.lines.open, end).collect();
        for &(other, runs) in &mine {
            if !at.contains(&other) || self.hosts[other].runs != runs {
                self.close_line(end, (other, runs));
            }
        }
        for other in at {
            // A process that stands still keeps its lines, and answers no new one.
            let answers = !self.hosts[other].is_stalled() && self.passes_both_ways(host, other);
            if answers && mine.iter().all(|(open, _)| *open != other) {
                self.open_line(end, self.end_of(other));
            }
        }
        for id in partners {
            if !self.lines.ever_open.contains(&(host, id)) && self.is_connection_refused(host, id) {
                self.command(host, |g, now| g.handle_connection_refused(now, id, Duration::ZERO));
            }
        }
    }

    /// Whether a connection from `host` to the member `id` meets a closed port, a rejecting firewall or another
    /// member.
    fn is_connection_refused(&self, host: usize, id: MemberId) -> bool {
        let other =
            self.gossip(host).and_then(|g| g.connection_address(id)).and_then(|at| self.kernel_at(at));
        other.filter(|other| !self.hosts[*other].has_vanished).is_some_and(|other| {
            self.refused(host, other) || self.passes_both_ways(host, other) && self.id_of(other) != Some(id)
        })
    }

    /// The host at which a member is, as another knows it.
    fn host_of(&self, by: usize, id: MemberId) -> Option<usize> {
        let other = self.host_at(self.gossip(by)?.connection_address(id)?)?;
        (self.id_of(other) == Some(id)).then_some(other)
    }

    pub(super) fn passes_both_ways(&self, a: usize, b: usize) -> bool {
        self.network.connected(a, b) && self.network.connected(b, a)
    }

    /// Does a firewall between these hosts refuse what it does not let pass?
    fn refused(&self, a: usize, b: usize) -> bool {
        self.network.refuses && !self.passes_both_ways(a, b)
    }

    fn open_line(&mut self, from: End, to: End) {
        if self.lines.insert(from, to) {
            self.tell_line(from, to.0, true);
            self.tell_line(to, from.0, true);
        }
    }

    /// Closes a line in order.
    fn close_line(&mut self, from: End, to: End) {
        if self.lines.remove(from, to) {
            self.tell_line(from, to.0, false);
            self.tell_line(to, from.0, false);
        }
    }

    fn tell_line(&mut self, end: End, other: usize, is_open: bool) {
        if let Some(id) = self.id_of(other)
            && self.hosts[end.0].runs == end.1
        {
            self.lines.ever_open.insert((end.0, id));
            self.command(end.0, |g, now| g.handle_connection(now, id, is_open));
        }
    }

    /// Takes out all lines of a host, which nobody hears: the hosts at their other ends.
    pub(super) fn take_lines(&mut self, host: usize) -> Vec<End> {
        let end = self.end_of(host);
        let opened = others(&self.lines.open, end).map(|to| (end, to));
        let mut its: Vec<(End, End)> =
            opened.chain(others(&self.lines.taken, end).map(|from| (from, end))).collect();
        its.sort_unstable();
        for &(from, to) in &its {
            self.lines.remove(from, to);
        }
        its.into_iter().map(|(from, to)| if from == end { to } else { from }).collect()
    }

    /// The kernel of a host closes its lines, as the process has ended. A member that has left said so on
    /// them before.
    pub(super) fn end_lines(&mut self, host: usize) {
        let Some(id) = self.id_of(host) else { return };
        let has_left = self.gossip(host).is_none_or(Gossip::has_left);
        for (other, runs) in self.take_lines(host) {
            if has_left {
                self.command(other, |g, now| g.handle_connection(now, id, false));
            } else {
                let delay = self.network.draw_path_delay(&mut self.net_rng, host, other);
                self.queue.push(
                    self.now + delay,
                    SimEvent::LineEnd { host: other, from: host, runs, id, tries: 0 },
                );
            }
        }
    }

    /// A proxy ends through which everything reaches this host: its lines are closed and its ports refuse,
    /// but its process lives.
    pub fn end_proxy(&mut self, host: usize) {
        let Some(id) = self.id_of(host) else { return };
        self.network.partition(|other| u32::from(other == host));
        self.network.refuses = true;
        for (other, runs) in self.take_lines(host) {
            self.command(other, |g, now| g.handle_connection(now, id, false));
            self.queue.push(self.now, SimEvent::Look { host: other, runs, id, times: 0 });
        }
    }

    /// Resets the lines of a host at both ends, as operators and gateways do.
    pub fn reset_lines(&mut self, host: usize) {
        let Some(id) = self.id_of(host) else { return };
        for (other, _) in self.take_lines(host) {
            let Some(other_id) = self.id_of(other) else { continue };
            for (at, of) in [(host, other_id), (other, id)] {
                self.command(at, |g, now| {
                    g.handle_connection(now, of, false);
                    g.handle_connection_broken(now, of);
                });
            }
        }
    }

    /// The host has another address: its lines are of no use any more.
    pub(super) fn drop_lines(&mut self, host: usize) {
        let end = self.end_of(host);
        for other in self.take_lines(host) {
            self.tell_line(end, other.0, false);
            self.tell_line(other, host, false);
        }
    }

    pub(super) fn line_end(&mut self, host: usize, from: usize, runs: u64, id: MemberId, tries: u32) {
        if self.hosts[host].runs != runs || self.hosts[host].gossip.is_none() {
            return;
        }
        let is_lost =
            !self.network.connected(from, host) || self.network.draw_lost(&mut self.net_rng, from, host);
        if is_lost || self.hosts[host].is_stalled() {
            if tries < RETRANSMITS_MAX {
                let again = SimEvent::LineEnd { host, from, runs, id, tries: tries + 1 };
                self.queue.push(self.now + RETRANSMIT * (1 << tries), again);
            }
            return;
        }
        self.with(host, |g, now| {
            g.handle_connection(now, id, false);
            g.handle_connection_eof(now, id);
        });
        self.queue.push(self.now, SimEvent::Look { host, runs, id, times: 0 });
    }

    /// Carries out the outputs of a host that ask for connections.
    pub(super) fn run_checks(&mut self, host: usize, checks: Vec<Output>) {
        let runs = self.hosts[host].runs;
        for check in checks {
            match check {
                Output::RefreshLivenessConnections => {
                    self.queue.push(self.now + SOON, SimEvent::LinesOf(host))
                }
                Output::CheckPorts(id) => {
                    self.queue.push(self.now, SimEvent::Look { host, runs, id, times: 0 })
                }
                Output::CheckSeed(check) => self.check_seed(host, runs, check),
                _ => {}
            }
        }
    }

    fn check_seed(&mut self, host: usize, runs: u64, look: SeedCheck) {
        let other = self.host_at(look.at);
        let runs_there =
            other.is_some_and(|other| self.hosts[other].gossip.is_some() && !self.refused(host, other));
        let mut took = Duration::ZERO;
        if !runs_there && self.both_refuse(host, self.kernel_at(look.at), &mut took) {
            self.queue.push(self.now + took, SimEvent::Vacant { host, runs, look });
        }
    }

    pub(super) fn check_ports(&mut self, host: usize, runs: u64, id: MemberId, times: usize) {
        if self.hosts[host].runs != runs || self.hosts[host].gossip.is_none() {
            return;
        }
        let Some(at) = self.gossip(host).and_then(|g| g.connection_address(id)) else { return };
        let other = self.host_at(at);
        let refused = other.is_some_and(|other| self.refused(host, other));
        let there = other.filter(|_| !refused).and_then(|other| self.id_of(other));
        let mut took = Duration::ZERO;
        let gone = match there {
            Some(there) if other.is_some_and(|other| !self.hosts[other].is_stalled()) => {
                match self.answers(host, other, 2, &mut took) {
                    true if there == id => return,
                    is_answered => is_answered,
                }
            }
            // The kernel accepts, and nobody says a name.
            Some(_) => {
                took += ANSWER;
                false
            }
            None if self.is_icmp_used_up() => {
                if times == 0 {
                    self.with(host, |g, now| g.handle_connection_broken(now, id));
                }
                let now = self.clock(host);
                let Some(has_witness) = self.gossip(host).and_then(|g| g.suspect_has_witness(now, id)) else {
                    return;
                };
                if !(has_witness && self.lines.ever_open.contains(&(host, id))) {
                    let again = SimEvent::Look { host, runs, id, times: 1 };
                    return self.queue.push(self.now + SUCCESSOR_CHECK_INTERVAL, again);
                }
                true
            }
            None => self.both_refuse(host, self.kernel_at(at), &mut took),
        };
        if gone {
            self.queue.push(self.now + took, SimEvent::Gone { host, runs, id });
            return;
        }
        if times == 0 {
            self.with(host, |g, now| g.handle_connection_broken(now, id));
        }
        if let Some(pause) = PORT_CHECK_DELAYS.get(times + 1) {
            let next = self.now + took + Duration::from_millis(*pause);
            self.queue.push(next, SimEvent::Look { host, runs, id, times: times + 1 });
        }
    }

    /// From now on, the port checks of members get an ICMP error only at the start of each second. Linux limits
    /// these errors, and other datagrams to a closed port use them up.
    pub fn limit_icmp(&mut self) {
        self.lines.limits_icmp = true;
    }

    fn is_icmp_used_up(&self) -> bool {
        self.lines.limits_icmp && Duration::from_nanos(self.now.0 % 1_000_000_000) >= SUCCESSOR_CHECK_INTERVAL
    }

    /// Do the refusals of both ports come back?
    fn both_refuse(&mut self, host: usize, other: Option<usize>, took: &mut Duration) -> bool {
        self.answers(host, other, 1, took)
            && REFUSALS.iter().any(|time| {
                let mut answered = Duration::ZERO;
                let is_refused = self.answers(host, other, 1, &mut answered);
                *took += if is_refused { answered } else { Duration::from_millis(*time) };
                is_refused
            })
    }

    /// Does so many round trips to this host succeed? A firewall may refuse in its place.
    fn answers(&mut self, host: usize, other: Option<usize>, trips: usize, took: &mut Duration) -> bool {
        let Some(other) = other.filter(|other| !self.hosts[*other].has_vanished) else {
            *took += ANSWER;
            return false;
        };
        let passes = self.passes_both_ways(host, other) || self.refused(host, other);
        for _ in 0..trips {
            let lost = self.network.draw_lost(&mut self.net_rng, host, other)
                || self.network.draw_lost(&mut self.net_rng, other, host);
            if !passes || lost {
                *took += ANSWER;
                return false;
            }
            *took += self.network.draw_path_delay(&mut self.net_rng, host, other)
                + self.network.draw_path_delay(&mut self.net_rng, other, host);
        }
        true
    }

    pub(super) fn found_vacant(&mut self, host: usize, runs: u64, look: SeedCheck) {
        if self.hosts[host].runs == runs {
            self.with(host, |g, now| g.handle_seed_refused(now, look));
        }
    }

    pub(super) fn found_gone(&mut self, host: usize, runs: u64, id: MemberId) {
        if self.hosts[host].runs == runs {
            self.with(host, |g, now| g.handle_process_exited(now, id));
        }
    }
}
