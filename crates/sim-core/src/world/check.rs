//! Checks invariants after each event of a host. Expensive checks run only now and then.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_proto::Event;
use hearsay_proto::entry::{Entry, Key, Version};
use hearsay_proto::member::{Incarnation, Liveness, Member, MemberId};
use hearsay_proto::time::Mono;

use super::Host;

/// Fewest events of a host between two audits, which compare its whole state with one that is built anew. In
/// large clusters there are 4 events for each member.
const AUDIT_EVERY: u64 = 512;

/// The last report of a host to its user about one member.
#[derive(Clone, Copy, Debug)]
struct Belief {
    incarnation: Incarnation,
    liveness: Liveness,
}

/// The member whose liveness an event reports, and that liveness.
fn reported_liveness(event: &Event) -> Option<(&Member, Liveness)> {
    match event {
        Event::MemberJoined(m) | Event::MemberUpdated(m) => Some((m, m.liveness)),
        Event::MemberSuspected(m) => Some((m, Liveness::Suspect)),
        Event::MemberRefuted(m) | Event::MemberRevived(m) => Some((m, Liveness::Alive)),
        Event::MemberDied(m) => Some((m, Liveness::Dead)),
        Event::MemberLeft(m) => Some((m, Liveness::Left)),
        _ => None,
    }
}

/// Whether this event about a member may follow one that reported the liveness `last`. A user who keeps a
/// table of members from the events relies on this order.
fn may_follow(last: Liveness, event: &Event) -> bool {
    match event {
        Event::MemberUpdated(member) => member.liveness == last,
        Event::MemberSuspected(_) => last == Liveness::Alive,
        Event::MemberRefuted(_) => last == Liveness::Suspect,
        Event::MemberDied(_) => last.is_live(),
        Event::MemberLeft(_) => last != Liveness::Left,
        Event::MemberJoined(_) | Event::MemberRevived(_) => !last.is_live(),
        _ => true,
    }
}

/// Checks invariants and collects violations.
pub struct Checker {
    /// Whether all members keep to the protocol, so that what they say of each other makes sense.
    pub trusts_members: bool,
    /// Violations, oldest first, at most a hundred.
    pub failures: Vec<String>,
    /// For each host its beliefs about other members. 'Alive at incarnation 0' is left out, because it
    /// forbids nothing: so an idle cluster needs no memory here.
    beliefs: Vec<BTreeMap<MemberId, Belief>>,
    /// For each host the id and the last incarnation of its member.
    own: Vec<(MemberId, Incarnation)>,
    /// For each host the keys of ephemeral values, as the events of its replica report them.
    pub ephemeral_keys: Vec<BTreeSet<Key>>,
    /// For each host the values with a lifetime that it has told its user of, by key: the version, and when
    /// the lifetime ends, in wall-clock milliseconds.
    pub limited: Vec<BTreeMap<Key, (Version, u64)>>,
    steps: Vec<u64>,
    second_bytes_max: u64,
    audit_every: u64,
}

impl Checker {
    /// A checker for this many hosts with this bandwidth limit.
    pub fn new(hosts: usize, bytes_per_second_max: u64) -> Checker {
        Checker {
            trusts_members: true,
            failures: Vec::new(),
            beliefs: vec![BTreeMap::new(); hosts],
            own: vec![(MemberId::NONE, Incarnation(0)); hosts],
            ephemeral_keys: vec![BTreeSet::new(); hosts],
            limited: vec![BTreeMap::new(); hosts],
            steps: vec![0; hosts],
            second_bytes_max: bytes_per_second_max * 13 / 10,
            audit_every: AUDIT_EVERY.max(4 * hosts as u64),
        }
    }

    /// Audits a host after each `steps` of its events. An audit takes about a microsecond for each record.
    pub fn audit_every_steps(&mut self, steps: u64) {
        self.audit_every = steps.max(AUDIT_EVERY);
    }

    /// Records a violation.
    pub fn fail(&mut self, what: String) {
        if self.failures.len() < 100 {
            self.failures.push(what);
        }
    }

    /// Records that the process of a host has started, so that what its predecessor reported does not count
    /// any more.
    pub fn started(&mut self, host: usize) {
        self.beliefs[host].clear();
        self.own[host] = (MemberId::NONE, Incarnation(0));
        self.ephemeral_keys[host].clear();
        self.limited[host].clear();
    }

    /// Checks an event that a host reports to its user, and records what later checks need.
    pub fn check_event(&mut self, host: usize, at: Mono, event: &Event) {
        if let Some((member, liveness)) = reported_liveness(event) {
            return self.check_member_event(host, at, event, member, liveness);
        }
        match event {
            Event::MemberForgotten(member) => {
                self.beliefs[host].remove(&member.id());
            }
            Event::StateChanged(change) => {
                self.record_limited(host, &change.entry);
                self.record_ephemeral(host, &change.entry);
            }
            Event::Rejoined { .. } => self.limited[host].clear(),
            _ => {}
        }
    }

    /// The state of a member may only change as the merge rules allow, and its events must come in order.
    fn check_member_event(
        &mut self,
        host: usize,
        at: Mono,
        event: &Event,
        member: &Member,
        liveness: Liveness,
    ) {
        let name = member.name();
        if matches!(event, Event::MemberUpdated(_)) && !liveness.is_live() {
            self.fail(format!("host {host} at {at:?}: {name} was updated while {liveness:?}"));
        }
        let new = Belief { incarnation: member.incarnation, liveness };
        let old = self.replace_belief(host, member.id(), new);
        let Some(old) = old.filter(|_| self.trusts_members) else { return };
        if new.incarnation < old.incarnation {
            self.fail(format!("host {host} at {at:?}: incarnation of {name} fell from {old:?} to {new:?}"));
        }
        let came_back = matches!(event, Event::MemberRefuted(_) | Event::MemberRevived(_));
        // A member that is alone (`D14`) may withdraw a death at the same incarnation, because no other
        // member has heard of it.
        if came_back && old.liveness == Liveness::Suspect && new.incarnation <= old.incarnation {
            self.fail(format!("host {host} at {at:?}: {name} came back at the same incarnation {old:?}"));
        }
        if !may_follow(old.liveness, event) {
            self.fail(format!("host {host} at {at:?}: {name} was {:?} before {event:?}", old.liveness));
        }
    }

    /// Records a host's belief about a member, and returns the previous one. 'Alive at incarnation 0' only
    /// overwrites an existing belief.
    fn replace_belief(&mut self, host: usize, id: MemberId, new: Belief) -> Option<Belief> {
        if new.incarnation == Incarnation(0) && new.liveness == Liveness::Alive {
            self.beliefs[host].get_mut(&id).map(|known| std::mem::replace(known, new))
        } else {
            self.beliefs[host].insert(id, new)
        }
    }

    fn record_ephemeral(&mut self, host: usize, entry: &Entry) {
        if entry.is_ephemeral() {
            self.ephemeral_keys[host].insert(entry.key.clone());
        } else {
            self.ephemeral_keys[host].remove(&entry.key);
        }
    }

    /// Remembers a value until it is replaced. That its lifetime has ended is no reason to forget it: the
    /// host's clock may be ahead.
    fn record_limited(&mut self, host: usize, entry: &Entry) {
        match entry.ttl_ms {
            Some(_) if entry.tombstone => {}
            Some(ttl_ms) if !entry.is_ephemeral() => {
                let end = entry.version.stamp.wall().0.saturating_add(ttl_ms);
                self.limited[host].insert(entry.key.clone(), (entry.version, end));
            }
            _ => {
                self.limited[host].remove(&entry.key);
            }
        }
    }

    /// Checks a host that has handled an input and whose outputs were carried out.
    pub fn stepped(&mut self, index: usize, host: &Host) {
        let Some(gossip) = host.gossip.as_ref() else { return };
        self.steps[index] += 1;
        if host.current_second.1 > self.second_bytes_max {
            self.fail(format!(
                "host {index}: {} bytes in second {}, at most {} allowed",
                host.current_second.1, host.current_second.0, self.second_bytes_max
            ));
        }
        if self.steps[index].is_multiple_of(self.audit_every)
            && let Err(error) = gossip.audit()
        {
            self.fail(format!("host {index}: {error}"));
        }
        if let Some(me) = gossip.me() {
            let (id, known) = self.own[index];
            if id == me.id() && me.incarnation < known {
                self.fail(format!("host {index}: own incarnation fell to {:?}", me.incarnation));
            }
            self.own[index] = (me.id(), me.incarnation);
        }
    }
}
