//! Callers of `state.update`: they take the steps of `ts/state/round.ts`, with delays between them, and
//! report to the checker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{LockKey, key_of};
use hearsay_proto::entry::Version;
use hearsay_proto::gossip::{UpdateObstacle, UpdateRule, UpdateTtl, UpdateWrite, UpdateWritten};
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Now};
use hearsay_proto::{CallError, Config, Event, Gossip};

use super::check::{Register, State};
use super::grants::{Grants, Request};
use crate::histories::Figures;
use crate::histories::groups::Groups;
use crate::world::World;

pub const KEYS: [&[u8]; 2] = [b"a", b"b"];
/// The default timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often a suspended round checks whether it can resume.
const SUSPENDED_POLL: Duration = Duration::from_millis(50);

type RequestLock = fn(&mut Gossip, Now, LockKey, Duration) -> Result<u64, CallError>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Change,
    /// Deletes the key if it has a value.
    Delete,
    /// A function that throws, as a failed compare-and-set does.
    Read,
    /// A change under another lock, after work that takes this long.
    Fenced(Duration),
}

/// What a call does next, or waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    AwaitFence,
    Lock,
    AwaitLock,
    Begin,
    AwaitPrepared,
    Read,
    Write,
    AwaitConfirmed,
    Resolve,
    /// The round has lost the lock of its key, and checks whether it can resume.
    Suspended,
}

#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub host: usize,
    run: u64,
    key: usize,
    kind: Kind,
    pub step: Step,
    /// When the caller takes `step`; its deadline while it waits.
    at: Mono,
    until: Mono,
    request: u64,
    /// Request and token of the caller's own lock.
    fence: Option<(u64, u64)>,
    head: State,
    read: State,
    had_value: bool,
    result: State,
    /// The lock under which the round was suspended, until it resumes.
    suspended: Option<u64>,
    has_read: bool,
    has_written: bool,
}

pub struct Users {
    pub world: World,
    pub rng: Rng,
    pub calls: BTreeMap<u64, Call>,
    next_call: u64,
    registers: [Register; KEYS.len()],
    /// The state of each version that was written, because a tombstone does not tell it.
    states: BTreeMap<(usize, Version), State>,
    /// For each key the newest version of a call that has resolved.
    confirmed: [Option<Version>; KEYS.len()],
    pub groups: Groups,
    grants: Grants,
    /// Whether two holders of a lock or a falling token are a failure. Default: only with manual bootstrap.
    pub checks_grants: bool,
    /// The hosts that have run out of memory, and so may lack confirmed writes.
    pub full: BTreeSet<usize>,
    /// When a call last resolved, by host and key.
    pub resolved_at: BTreeMap<(usize, usize), Mono>,
    /// The host that last resumed from a pause, and when. It reads all its queued datagrams at that instant.
    pub resumed: Option<(usize, Mono)>,
    pub figures: Figures,
    pub failure: Option<String>,
    pub without: Option<UpdateRule>,
    pub trace: bool,
}

impl Users {
    /// Starts `members` of `hosts` hosts, each with all of them as seeds.
    pub fn new(seed: u64, hosts: usize, members: usize, config: Config) -> Users {
        let checks_grants = config.locks.is_bootstrap_manual;
        let mut world = World::new(seed, hosts, config);
        world.locks = true;
        let seeds: Vec<usize> = (0..members).collect();
        seeds.iter().for_each(|host| world.start(*host, &seeds));
        Users {
            world,
            rng: Rng::from_number(seed ^ 0x7570_6461),
            calls: BTreeMap::new(),
            next_call: 0,
            registers: [Register::new(), Register::new()],
            states: BTreeMap::new(),
            confirmed: [None; KEYS.len()],
            groups: Groups::default(),
            grants: Grants::default(),
            checks_grants,
            full: BTreeSet::new(),
            resolved_at: BTreeMap::new(),
            resumed: None,
            figures: Figures::default(),
            failure: None,
            without: None,
            trace: false,
        }
    }

    pub fn note(&self, what: impl FnOnce() -> String) {
        if self.trace {
            println!("{:?} {}", self.world.now, what());
        }
    }

    pub fn runs(&self, host: usize) -> bool {
        self.world.is_up(host) && !self.world.hosts[host].is_stalled() && !self.world.is_busy(host)
    }

    /// Forgets all updates, because no process and no disk has the state any more.
    pub fn forget_updates(&mut self) {
        self.calls.clear();
        self.states.clear();
        (self.registers, self.confirmed) = ([Register::new(), Register::new()], [None; KEYS.len()]);
    }

    /// Replaces the values of all keys with `set`, which starts them from nothing.
    pub fn reset_values(&mut self, host: usize) {
        for (index, key) in KEYS.into_iter().enumerate() {
            let state = self.registers[index].change(0, None);
            let set = |gossip: &mut Gossip, now| {
                gossip.set(now, key, Arc::from(state.to_le_bytes()), None).ok().and(gossip.version_of(key))
            };
            if let Some(version) = self.world.command(host, set).flatten() {
                self.states.insert((index, version), state);
            }
        }
    }

    pub fn coordinator(&self) -> Option<usize> {
        let keeps = |gossip: &Gossip| gossip.locks_term().is_some_and(|term| term.coordinator == gossip.id());
        self.world.members().find(|(_, gossip)| keeps(gossip)).map(|(host, _)| host)
    }

    /// Whether this host has every write that was confirmed.
    pub fn has_all(&self, host: usize) -> bool {
        let has =
            |gossip: &Gossip| (0..KEYS.len()).all(|key| gossip.version_of(KEYS[key]) >= self.confirmed[key]);
        self.world.gossip(host).is_some_and(has)
    }

    /// Invokes a call, and returns its number.
    pub fn call(&mut self, host: usize, key: usize, kind: Kind) -> u64 {
        let (now, head, run) = (self.world.now, self.registers[key].head, self.world.runs(host));
        let until = now + TIMEOUT;
        let mut call = Call {
            host,
            run,
            key,
            kind,
            step: Step::Lock,
            at: now,
            until,
            request: 0,
            fence: None,
            head,
            read: 0,
            had_value: false,
            result: 0,
            suspended: None,
            has_read: false,
            has_written: false,
        };
        if matches!(kind, Kind::Fenced(_))
            && let Some(request) = self.lock(host, b"job", Gossip::lock)
        {
            call = Call { step: Step::AwaitFence, at: until, fence: Some((request, 0)), ..call };
        }
        self.next_call += 1;
        self.calls.insert(self.next_call, call);
        self.next_call
    }

    /// Requests a lock, and returns the number of the request.
    pub(super) fn lock(&mut self, host: usize, name: &[u8], request: RequestLock) -> Option<u64> {
        let lock = |gossip: &mut Gossip, now| {
            gossip.attend_locks(now);
            request(gossip, now, key_of(name), TIMEOUT).ok()
        };
        let number = self.world.command(host, lock).flatten()?;
        if self.checks_grants {
            self.grants.record_request(Request::new(&self.world, host, number), key_of(name));
        }
        Some(number)
    }

    /// Makes a host reject entries that would enlarge its store, or accept them again.
    #[cfg(test)]
    pub fn exhaust_memory(&mut self, host: usize, is_exhausted: bool) {
        self.full.insert(host);
        self.world.command(host, |gossip, _| gossip.set_memory_exhausted(is_exhausted));
    }

    /// Delays the next step of a call, as a slow function or a blocked event loop does.
    pub fn delay(&mut self, number: u64, by: Duration) {
        self.calls.entry(number).and_modify(|call| call.at = self.world.now + by);
    }

    /// Calls `update` for a key and runs for this time. Returns whether a call has resolved meanwhile.
    pub fn update(&mut self, host: usize, key: usize, time: Duration) -> bool {
        let before = self.figures.of("resolved");
        self.call(host, key, Kind::Change);
        self.run_for(time);
        self.figures.of("resolved") > before
    }

    pub fn run_for(&mut self, time: Duration) {
        self.run_to(self.world.now + time, None);
    }

    /// Runs until `until`, or until a call is about to take the step `trap`. Returns the number of that call.
    pub fn run_to(&mut self, until: Mono, trap: Option<Step>) -> Option<u64> {
        self.run_observed(until, trap, |_| {})
    }

    /// As [`Users::run_to`]. `observe` sees each of the [`World::lock_events`] once, before the callers do.
    pub fn run_observed(
        &mut self,
        until: Mono,
        trap: Option<Step>,
        mut observe: impl FnMut(&mut World),
    ) -> Option<u64> {
        while self.failure.is_none() {
            observe(&mut self.world);
            self.groups.record_faults(&self.world);
            self.hear();
            let world = &self.world;
            self.calls.retain(|_, call| world.is_up(call.host) && world.runs(call.host) == call.run);
            let ready = self.calls.iter().filter(|(_, call)| self.runs(call.host));
            let next = ready.map(|(number, call)| (call.at, *number, call.step)).min_by_key(|next| next.0);
            match next {
                Some((at, number, step)) if at <= self.world.now => {
                    if Some(step) == trap {
                        return Some(number);
                    }
                    self.take_step(number);
                }
                _ if self.world.now >= until => break,
                _ => {
                    let stop = next.map_or(until, |(at, ..)| at.min(until));
                    while self.world.step(stop) && self.world.lock_events.is_empty() {}
                }
            }
        }
        None
    }

    fn hear(&mut self) {
        for (_, host, event) in std::mem::take(&mut self.world.lock_events) {
            self.note(|| format!("{host} hears {event:?}"));
            let (request, token) = match event {
                Event::LockGranted { request, token } => {
                    self.check_grant(host, request, token);
                    (request, token)
                }
                Event::UpdateAdvanced { request }
                | Event::LockLost { request }
                | Event::LockRefused { request, .. } => (request, 0),
                Event::LockTerm(ref term) => {
                    self.groups.record_term(&self.world, self.world.now, host, term);
                    continue;
                }
                Event::LeaveEnded => {
                    self.world.crash(host);
                    continue;
                }
                _ => continue,
            };
            let awaits = |call: &Call| match call.step {
                Step::AwaitFence => call.fence.is_some_and(|(fence, _)| fence == request),
                _ => call.request == request,
            };
            let run = self.world.runs(host);
            let found =
                self.calls.values_mut().find(|call| (call.host, call.run) == (host, run) && awaits(call));
            let Some(call) = found else { continue };
            let now = self.world.now;
            (call.step, call.at) = match (call.step, &event, call.kind) {
                (Step::AwaitFence, Event::LockGranted { .. }, Kind::Fenced(work)) => {
                    call.fence = Some((request, token));
                    (Step::Lock, now + work)
                }
                (Step::AwaitLock, Event::LockGranted { .. }, _) => (Step::Begin, now),
                (Step::AwaitPrepared, Event::UpdateAdvanced { .. }, _) if call.has_read => (Step::Write, now),
                (Step::AwaitPrepared, Event::UpdateAdvanced { .. }, _) => (Step::Read, now),
                (Step::AwaitConfirmed, Event::UpdateAdvanced { .. }, _) => (Step::Resolve, now),
                (Step::AwaitPrepared, Event::LockLost { .. }, _) => (Step::Suspended, now),
                (Step::AwaitConfirmed, Event::LockLost { .. }, _)
                    if self.without != Some(UpdateRule::HeldConfirm) =>
                {
                    (Step::Suspended, now)
                }
                (Step::AwaitFence | Step::AwaitLock, Event::LockRefused { .. }, _) => (call.step, now),
                // A caller may learn of a lost lock late, so safety must not depend on that event.
                _ => (call.step, call.at),
            };
        }
    }

    fn check_grant(&mut self, host: usize, request: u64, token: u64) {
        if let Some(why) = self.grants.check(&self.world, Request::new(&self.world, host, request), token) {
            self.failure = Some(why);
        }
        if let Some(term) = self.world.gossip(host).and_then(Gossip::locks_term)
            && let Err(why) = self.groups.record_grant(&self.world, term.group)
        {
            self.failure = Some(why);
        }
    }

    /// Lets a call take its next step, even if its process is paused: user code can be the first to run when
    /// a process resumes.
    pub fn take_step(&mut self, number: u64) {
        let Some(mut call) = self.calls.remove(&number) else { return };
        self.note(|| format!("call {number}: {call:?}"));
        match self.next_step(&mut call) {
            Ok((step, at)) => {
                self.calls.insert(number, Call { step, at, ..call });
            }
            Err(outcome) => {
                self.figures.count(outcome, 1);
                self.world.command(call.host, |gossip, now| {
                    gossip.end_update(call.suspended.unwrap_or(call.request), KEYS[call.key]);
                    gossip.unlock(now, call.request);
                    call.fence.into_iter().for_each(|(fence, _)| gossip.unlock(now, fence));
                });
            }
        }
    }

    /// The step after this one and its time, or the outcome of the call.
    fn next_step(&mut self, call: &mut Call) -> Result<(Step, Mono), &'static str> {
        let failed = if call.has_written { "in doubt" } else { "rejected" };
        let Call { host, request, until, .. } = *call;
        let (key, now, without) = (KEYS[call.key], self.world.now, self.without);
        match call.step {
            Step::Lock => {
                let request = (now < until).then(|| self.lock(host, key, Gossip::lock_for_update));
                call.request = request.flatten().ok_or(failed)?;
                Ok((Step::AwaitLock, until))
            }
            Step::Begin => {
                let members = self.world.hosts.iter_mut().filter_map(|host| host.gossip.as_mut());
                members.for_each(|gossip| gossip.disable_update_rule(without));
                let begin = |gossip: &mut Gossip, now| {
                    if !gossip.may_lock(now) {
                        gossip.unlock(now, request);
                        return false;
                    }
                    let Some(before) = call.suspended.take() else {
                        return gossip.begin_update(now, request, key).is_ok();
                    };
                    gossip.resume_update(now, before, request, key);
                    true
                };
                if self.world.command(host, begin) != Some(true) {
                    return Ok((Step::Lock, now + Duration::from_millis(250)));
                }
                // The event of a lock that was lost before this step has been ignored.
                let holds = self.world.command(host, |gossip, now| gossip.holds_lock(now, request));
                Ok(if holds == Some(true) { (Step::AwaitPrepared, until) } else { (Step::Suspended, now) })
            }
            Step::Read => {
                let read = |gossip: &mut Gossip, now| {
                    let value = gossip.read_update(now, request, key);
                    gossip.holds_lock(now, request).then(|| (value.is_some(), gossip.version_of(key)))
                };
                let Some((had_value, version)) = self.world.command(host, read).flatten() else {
                    return Ok((Step::Lock, now));
                };
                (call.had_value, call.has_read) = (had_value, true);
                call.read = version.map_or(0, |version| self.states[&(call.key, version)]);
                Ok((Step::Write, now))
            }
            Step::Write => match self.write(call) {
                Some(UpdateWritten::Yes) => {
                    call.until = until.max(now + TIMEOUT / 3);
                    Ok((Step::AwaitConfirmed, call.until))
                }
                Some(UpdateWritten::LockLost) => Ok((Step::Suspended, now)),
                Some(UpdateWritten::Fenced) | None => Err(failed),
            },
            Step::Suspended => {
                let status = self.world.command(host, |gossip, now| gossip.update_status(now, request, key));
                match status.flatten().filter(|status| status.is_suspended).map(|status| status.obstacle) {
                    None if !call.has_read => Ok((Step::Lock, now)),
                    None | Some(Some(UpdateObstacle::NoRoom)) => Err(failed),
                    Some(Some(_)) => {
                        (now < until).then_some((Step::Suspended, now + SUSPENDED_POLL)).ok_or(failed)
                    }
                    Some(None) => {
                        self.figures.count("resumed", 1);
                        call.suspended = Some(request);
                        Ok((Step::Lock, now))
                    }
                }
            }
            Step::Resolve => {
                self.resolve(call);
                Err("resolved")
            }
            Step::AwaitFence | Step::AwaitLock | Step::AwaitPrepared | Step::AwaitConfirmed => Err(failed),
        }
    }

    fn write(&mut self, call: &mut Call) -> Option<UpdateWritten> {
        let keeps = call.kind == Kind::Read || call.kind == Kind::Delete && !call.had_value;
        let token = call.fence.map(|(_, token)| token);
        if !call.has_written {
            call.result = if keeps { call.read } else { self.registers[call.key].change(call.read, token) };
        }
        let has_value = if keeps { call.had_value } else { call.kind != Kind::Delete };
        let value = has_value.then(|| Arc::from(call.result.to_le_bytes()));
        let fence = call.fence.filter(|_| !call.has_written).map(|(fence, _)| fence);
        let write = UpdateWrite { value, ttl: UpdateTtl::Unchanged, fence };
        let (written, version) = self.world.command(call.host, |gossip, now| {
            let written = gossip.write_update(now, call.request, KEYS[call.key], write);
            (written.ok(), gossip.version_of(KEYS[call.key]))
        })?;
        call.has_written |= written == Some(UpdateWritten::Yes);
        if let (Some(UpdateWritten::Yes), Some(version)) = (written, version) {
            self.states.entry((call.key, version)).or_insert(call.result);
        }
        written
    }

    fn resolve(&mut self, call: &Call) {
        let key = KEYS[call.key];
        self.resolved_at.insert((call.host, call.key), self.world.now);
        let mut verdict = self.registers[call.key].resolve(call.head, call.read, call.result);
        let Some(writer) = self.world.gossip(call.host) else { return };
        let of_key = self.states.range((call.key, Version::default())..).rev();
        let mut own =
            of_key.filter(|((of, version), _)| *of == call.key && version.is_written_by(writer.id()));
        let version = own.find(|(_, state)| **state == call.result).map(|((_, version), _)| *version);
        self.confirmed[call.key] = self.confirmed[call.key].max(version);
        // A caller that was paused resolves late, and its member may have met others since.
        let is_prompt = call.at == self.world.now && self.resumed != Some((call.host, call.at));
        for (host, other) in self.world.members().filter(|_| is_prompt) {
            let known =
                writer.member(&self.world.running_name(host)).filter(|member| member.id() == other.id());
            let must_have =
                known.is_some_and(|member| member.liveness.is_live()) && !self.full.contains(&host);
            if must_have && other.version_of(key) < version {
                verdict = Err(format!("the live host {host} lacks state {} after its call", call.result));
            }
        }
        if let Err(why) = verdict {
            self.failure = Some(format!("{why} (host {} at {:?})", call.host, self.world.now));
        }
    }
}
