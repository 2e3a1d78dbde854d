//! Random histories: members come, go, crash, pause and restart, the network is cut in all ways, and
//! meanwhile all members send messages.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::Liveness;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::check::{Check, Run};
use super::talk::{Talk, run_of, view};
use crate::Loss;
use crate::histories::Figures;
use crate::histories::swarm::not_whole;
use crate::world::{Broken, MemberEvent, Stall, World};

/// In some histories no more bytes than this wait for one member, or a stream takes no more.
const QUEUE_BYTES: usize = 256 << 10;
const WINDOW_BYTES: usize = 4 << 10;
/// Time that a leave may take, and time after which the process has ended in any case.
const LEAVE: Duration = Duration::from_secs(2);
const LEAVES_FOR: Duration = Duration::from_millis(2_500);
/// How often a process that leaves is looked at. It ends as soon as its member has left.
const LOOK: Duration = Duration::from_millis(5);
/// How long streams that were blocked may need to deliver what they held.
const LATE: Duration = Duration::from_secs(300);
/// Time after the last fault within which every member must know all others (as `swarm::WHOLE_WITHIN`), and
/// time after that until all broadcasts must have arrived.
const WHOLE_WITHIN: Duration = Duration::from_secs(120);
const ARRIVE: Duration = Duration::from_secs(15);

/// What ends at a certain time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum End {
    /// A process whose member leaves.
    Leave,
    /// A pause of a process, or the work of a program that keeps its event loop busy.
    Pause,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct Options {
    pub broken: Option<Broken>,
    /// So many members, which pass broadcasts on. By default two to nine, and only some histories with
    /// passing on.
    pub members: Option<usize>,
    /// Prints what this host sends, receives and tells its user.
    pub trace: Option<usize>,
    /// Three of four broadcasts carry their number as trace context. A lost context counts in `lagged`, so
    /// that check is less exact.
    pub contexts: bool,
}

pub(super) fn ms(ms: usize) -> Duration {
    Duration::from_millis(ms as u64)
}

struct History {
    world: World,
    talk: Talk,
    ends: BTreeSet<(Mono, Run, End)>,
    /// The network has no faults, and processes only start, leave and are busy. So nothing may be lost or
    /// uncertain.
    is_fault_free: bool,
    log_read: usize,
}

impl History {
    fn run_of(&self, host: usize) -> Run {
        run_of(&self.world, host)
    }

    fn living(&self) -> Vec<usize> {
        self.world.up().collect()
    }

    fn stands_still(&self, host: usize) -> bool {
        self.world.hosts[host].is_stalled() || self.world.is_busy(host)
    }

    fn somebody(&mut self) -> Option<usize> {
        let talks: Vec<usize> = self.living().into_iter().filter(|host| !self.stands_still(*host)).collect();
        talks.get(self.talk.rng.below(talks.len())).copied()
    }

    fn start(&mut self, host: usize) {
        self.hear();
        let seeds = self.world.usual_seeds(host);
        self.talk.start(&mut self.world, host, &seeds);
    }

    /// Ends a process: in order, or by killing it.
    fn end(&mut self, host: usize, in_order: bool) {
        self.hear();
        self.talk.record_exit(&mut self.world, host, !in_order);
        if in_order {
            self.world.end_in_order(host);
        } else {
            self.world.crash(host);
        }
    }

    fn leave(&mut self, host: usize) {
        let run = self.run_of(host);
        let view = view(&self.world, host);
        let known =
            |other: &usize| self.world.gossip(*other).is_some_and(|gossip| view.contains(&gossip.id()));
        let known: BTreeSet<Run> =
            self.living().into_iter().filter(known).map(|other| self.run_of(other)).collect();
        // Like the default timeout of `leave()`, this one grows with distance.
        let longer = self.world.network.distance_max() * 2 * 16;
        self.world.leave(host, LEAVE + longer);
        self.ends.insert((self.world.now + LEAVES_FOR + longer, run, End::Leave));
        // A member that leaves still answers others, and ends its own calls only when it stops.
        self.talk.record_awake(host, Mono::FAR);
        if self.is_fault_free {
            self.talk.check.left.insert(run, known);
        }
    }

    fn is_leaving(&self, host: usize) -> bool {
        self.ends.iter().any(|(_, run, end)| *end == End::Leave && *run == self.run_of(host))
    }

    /// Ends the processes whose members have left.
    fn end_leaves(&mut self) {
        let has_left = |(_, run, end): &&(Mono, Run, End)| {
            *end == End::Leave
                && *run == self.run_of(run.0)
                && self.world.gossip(run.0).is_some_and(|gossip| gossip.has_left())
        };
        let over: Vec<(Mono, Run, End)> = self.ends.iter().filter(has_left).copied().collect();
        for end in over {
            self.ends.remove(&end);
            self.end(end.1.0, true);
        }
    }

    /// Passes the events of all members to the checks, and ends processes that stopped because their name was
    /// taken.
    fn hear(&mut self) {
        self.talk.hear(&mut self.world);
        let stopped: Vec<usize> = self.world.member_events[self.log_read..]
            .iter()
            .filter(|seen| seen.event == MemberEvent::Conflict)
            .map(|seen| seen.host as usize)
            .collect();
        self.log_read = self.world.member_events.len();
        for host in stopped {
            self.talk.check.ended(self.run_of(host));
            self.world.crash(host);
        }
    }

    fn run(&mut self, time: Duration) {
        let until = self.world.now + time;
        loop {
            self.hear();
            let answer = self.talk.answers.first().map_or(Mono::FAR, |(at, ..)| *at);
            let end = self.ends.first().map_or(Mono::FAR, |(at, ..)| *at);
            let leaves = self.ends.iter().any(|(.., end)| *end == End::Leave);
            let look = if leaves { self.world.now + LOOK } else { Mono::FAR };
            let next = answer.min(end).min(until).min(self.talk.requests.due()).min(look);
            self.world.run(next.since(self.world.now));
            self.hear();
            self.end_leaves();
            self.talk.requests.answer(&mut self.world);
            if next == until {
                return;
            }
            if next < answer.min(end) {
                continue;
            }
            if answer <= end {
                self.talk.answer(&mut self.world);
            } else if let Some((_, run, end)) = self.ends.pop_first()
                && run == self.run_of(run.0)
                && self.world.is_up(run.0)
            {
                match end {
                    End::Leave => self.end(run.0, true),
                    End::Pause => self.resume(run.0),
                }
            }
        }
    }

    fn resume(&mut self, host: usize) {
        // A member that leaves ends its own calls only when it stops.
        let since = if self.is_leaving(host) { Mono::FAR } else { self.world.now };
        self.talk.record_awake(host, since);
        self.world.set_busy(host, false);
        self.world.resume(host);
    }

    /// Causes a random fault, or ends the faults of the network.
    fn fault(&mut self) {
        let count = self.world.hosts.len();
        let (host, other) = (self.talk.rng.below(count), self.talk.rng.below(count));
        let lives = self.world.is_up(host);
        if self.is_fault_free || self.talk.rng.chance(0.2) {
            return self.change(host, other);
        }
        match self.talk.rng.below(20) {
            0..3 if lives && self.living().len() > 2 => {
                self.end(host, false);
                if self.talk.rng.chance(0.6) {
                    // The process starts again soon, as a supervisor does it.
                    let wait = ms(1 + self.talk.rng.below(3_000));
                    self.talk_for(wait, 20.0);
                    self.start(host);
                }
            }
            0..7 if !lives => self.start(host),
            3..9 if lives && !self.stands_still(host) => {
                let kind = if self.talk.rng.chance(0.5) { Stall::Cpu } else { Stall::Io };
                let most = if self.talk.rng.chance(0.2) { 12_000 } else { 2_000 };
                let time = ms(50 + self.talk.rng.below(most));
                self.world.stall(host, kind);
                self.talk.record_awake(host, Mono::FAR);
                self.ends.insert((self.world.now + time, self.run_of(host), End::Pause));
            }
            9..12 => {
                let side: Vec<u32> = (0..count).map(|_| u32::from(self.talk.rng.chance(0.4))).collect();
                self.world.network.partition(|host| side[host]);
            }
            12..15 => {
                self.world.network.cut(host, other);
                if self.talk.rng.chance(0.6) {
                    self.world.network.cut(other, host);
                }
            }
            15 if self.talk.rng.chance(0.5) => self.world.network.deafen(host),
            15 => self.world.network.mute(host),
            16 if host != other => self.world.block_streams(host, other),
            _ => {
                self.world.network.heal();
                if self.talk.rng.chance(0.5) {
                    self.world.pass_streams();
                }
            }
        }
    }

    /// Something that happens where nothing has failed: a member leaves or comes, perhaps both at once, or a
    /// program is busy.
    fn change(&mut self, host: usize, other: usize) {
        let lives = self.world.is_up(host);
        match self.talk.rng.below(3) {
            0 if self.may_work(host) => self.work(host, 4_000),
            _ if !lives => {
                self.start(host);
                let leaves = self.talk.rng.chance(0.5).then(|| self.talk.rng.below(20));
                for turn in 0..20 {
                    if leaves == Some(turn) && self.may_leave(other) {
                        self.leave(other);
                    }
                    let wait = ms(self.talk.rng.below(20)) + self.world.network.delay / 2;
                    self.run(wait);
                    // It asks whom it has just got to know.
                    if self.world.is_up(host) && host != other {
                        self.talk.requests.ask(
                            &mut self.world,
                            &mut self.talk.check,
                            host,
                            other,
                            Duration::from_secs(5),
                        );
                    }
                }
            }
            _ if self.may_leave(host) => {
                // Its last words, which may be more than a stream to a busy member takes.
                if other != host && self.may_work(other) && self.talk.rng.chance(0.5) {
                    self.work(other, 1_500);
                    (0..self.talk.rng.below(12))
                        .for_each(|_| _ = self.talk.publish(&mut self.world, host, "all", 60_000));
                }
                (0..self.talk.rng.below(30)).for_each(|_| self.talk.broadcast(&mut self.world, host));
                self.leave(host);
            }
            _ => {}
        }
    }

    fn may_work(&self, host: usize) -> bool {
        self.world.is_up(host) && !self.stands_still(host) && !self.is_leaving(host)
    }

    /// The program of a host keeps its event loop busy, for up to so many ms.
    fn work(&mut self, host: usize, most_ms: usize) {
        let time = ms(50 + self.talk.rng.below(most_ms));
        self.world.set_busy(host, true);
        self.talk.record_awake(host, Mono::FAR);
        self.ends.insert((self.world.now + time, self.run_of(host), End::Pause));
    }

    fn may_leave(&self, host: usize) -> bool {
        self.may_work(host) && self.living().len() > 2
    }

    /// The streams between two members are blocked for minutes, so what they held comes long after its copies
    /// that went by datagram.
    fn block_long(&mut self) {
        let (Some(host), Some(other)) = (self.somebody(), self.somebody()) else { return };
        if host != other {
            self.talk.send(&mut self.world, host, other, 0, ms(5_000));
            self.run(ms(500));
            self.world.block_streams(host, other);
            self.talk.send(&mut self.world, host, other, 0, ms(10_000));
            let time = ms(30_000 + self.talk.rng.below(120_000));
            self.talk_for(time, 0.5);
        }
    }

    /// Some members are cut off while all talk, and stay so until nobody keeps what was said. Nobody talks
    /// after the heal.
    fn cut_long(&mut self) {
        let side: Vec<u32> = self.world.hosts.iter().map(|_| u32::from(self.talk.rng.chance(0.4))).collect();
        self.world.network.partition(|host| side[host]);
        let (talk, silence) = (ms(self.talk.rng.below(15_000)), ms(45_000 + self.talk.rng.below(100_000)));
        self.talk_for(talk, 2.0);
        self.run(silence);
    }

    fn talk_for(&mut self, time: Duration, rate: f64) {
        let until = self.world.now + time;
        while self.world.now < until {
            if let Some(host) = self.somebody() {
                self.talk.talk(&mut self.world, host);
            }
            let pause = Duration::from_secs_f64(-(1.0 - self.talk.rng.unit()).ln() / rate);
            self.run(pause.min(until.since(self.world.now)));
        }
    }

    /// Whether no seed lives, and some members have no way to each other, because neither they nor those that
    /// they know have ever met. Then a user has to start a seed.
    fn has_strangers(&self) -> bool {
        let living = self.living();
        if self.world.usual_seeds(self.world.hosts.len()).iter().any(|seed| living.contains(seed)) {
            return false;
        }
        let knows = |host: usize, other: usize| {
            let member = self.world.gossip(host).and_then(|g| g.member(&World::name(other)));
            member.is_some_and(|member| member.liveness != Liveness::Left)
        };
        let (mut found, mut strangers) = (Vec::new(), living);
        found.extend(strangers.pop());
        while let Some(host) = found.pop() {
            let (met, others) =
                strangers.into_iter().partition(|&other| knows(host, other) || knows(other, host));
            strangers = others;
            found.extend::<Vec<usize>>(met);
        }
        !strangers.is_empty()
    }

    /// Ends all faults. Then each member must get what it missed, and all calls must work.
    fn finish(&mut self) {
        self.world.network.clear_faults();
        self.world.pass_streams();
        for host in self.living() {
            self.resume(host);
        }
        let (healed, mut whole) = (self.world.now, false);
        while !whole && self.world.now.since(healed) < WHOLE_WITHIN {
            self.run(Duration::from_millis(100));
            if self.ends.is_empty() && self.has_strangers() {
                self.start(0);
            }
            whole = self.ends.is_empty() && self.world.views_full();
        }
        if !whole {
            let what = not_whole(&self.world);
            self.talk.check.fail(format!("not whole {WHOLE_WITHIN:?} after the last fault: {what}"));
        }
        let retention = self.world.config.broadcast_retention;
        let kept_since = Mono((self.world.now + ARRIVE / 3).0.saturating_sub(retention.as_nanos() as u64));
        // For a member that was too slow the oldest broadcasts are dropped earlier, and it is told so.
        let kept_since = if self.world.queue_bytes.is_some() { Mono::FAR } else { kept_since };
        self.run(ARRIVE);
        let living: BTreeSet<Run> = self.living().into_iter().map(|host| self.run_of(host)).collect();
        self.talk.check.all_read(&living);
        let mut missing = self.talk.check.missing(&living, kept_since);
        if !missing.is_empty() {
            // Broadcasts after a gap in the log of a dead sender wait for as long as a heal might still fill
            // the gap. Then they come, or are lost as well, and the member is told so. A stream that was
            // blocked may still bring them, little by little, and they seem new then.
            self.wait_for_streams();
            self.run(retention + ARRIVE);
            missing = self.talk.check.missing(&living, Mono::FAR);
        }
        self.talk.check.failures.extend(missing);
        let stuck: Vec<&usize> =
            self.world.backlogged.iter().filter(|host| self.world.is_up(**host)).collect();
        if !stuck.is_empty() {
            self.talk.check.fail(format!("nobody told {stuck:?} that they may go on sending"));
        }
        let came = |check: &Check| (check.figures.of("reached by all"), check.figures.of("sent"));
        let (before, asked) = (came(&self.talk.check), self.talk.check.queries.len());
        self.talk.requests.ask_around(&mut self.world, &mut self.talk.check);
        let (hosts, timeout) = (self.living(), Duration::from_secs(5));
        for (place, &host) in hosts.iter().enumerate() {
            let published = self.talk.publish(&mut self.world, host, "all", 0);
            self.talk.reached(&mut self.world, host, published, timeout);
            self.talk.send(&mut self.world, host, hosts[(place + 1) % hosts.len()], 0, timeout);
            self.talk.query(&mut self.world, host, None);
        }
        self.run(Duration::from_secs(6));
        self.talk.check.overdue(self.world.now);
        self.talk.check.all_were_asked(asked, &living);
        self.talk.requests.finish(&mut self.talk.check);
        let (after, all) = (came(&self.talk.check), living.len());
        // What was sent long ago still comes, and nobody may take it for something new.
        self.wait_for_streams();
        let done = [after.0 - before.0, after.1 - before.1];
        if done != [all; 2] {
            self.talk
                .check
                .fail(format!("at rest {done:?} of {all} broadcasts and messages reached everybody"));
        }
    }

    /// Waits until streams that were blocked have brought all that they held.
    fn wait_for_streams(&mut self) {
        let since = self.world.now;
        while self.world.has_late_streams() && self.world.now.since(since) < LATE {
            self.run(Duration::from_secs(5));
        }
    }
}

/// Runs one random history. Returns its figures, and the promises that were broken.
pub fn run(seed: u64, options: Options) -> (Figures, Vec<String>) {
    let mut rng = Rng::from_number(seed ^ 0x7461_6c6b);
    let drawn = 2 + rng.below(8);
    let hosts = options.members.unwrap_or(drawn);
    let mut config = Config::lan();
    if options.broken == Some(Broken::Retention) {
        config.broadcast_retention = Duration::from_secs(1);
    }
    let mut world = World::new(rng.u64(), hosts, config);
    world.broken = options.broken;
    let is_fault_free = rng.chance(0.25);
    if rng.chance(0.3) {
        world.set_window(WINDOW_BYTES);
    }
    // Small clusters stand for large ones, in which members pass broadcasts on.
    let passes_on = rng.chance(0.4) || options.members.is_some_and(|members| members <= 33);
    world.fanout = passes_on.then_some(3);
    // Some senders are faster than their slowest receivers.
    world.queue_bytes = (!is_fault_free && rng.chance(0.2)).then_some(QUEUE_BYTES);
    world.network.draw_quality(&mut rng, &[0.0, 0.01, 0.2]);
    if seed % 4 == 1 {
        world.network.draw_regions(seed);
    }
    if is_fault_free {
        (world.network.loss, world.network.duplicate) = (Loss::Independent(0.0), 0.0);
    }
    if let Some(host) = options.trace {
        world.watch(host);
    }
    let talk = Talk::new(seed, rng, options.contexts);
    let mut history = History { world, talk, ends: BTreeSet::new(), log_read: 0, is_fault_free };
    let first = if history.talk.rng.chance(0.5) { hosts } else { 1 + history.talk.rng.below(hosts) };
    for host in 0..first {
        history.start(host);
        let wait = ms(history.talk.rng.below(500));
        history.run(wait);
    }
    let rate = 5.0 + 60.0 * history.talk.rng.unit();
    let quiet = history.talk.rng.chance(0.1);
    let end = history.world.now + Duration::from_secs(10 + history.talk.rng.below(25) as u64);
    while history.world.now < end && history.talk.check.failures.is_empty() {
        let wait = ms(if history.talk.rng.chance(0.3) {
            history.talk.rng.below(300)
        } else {
            history.talk.rng.below(4_000)
        });
        history.talk_for(wait, rate);
        if !quiet {
            history.fault();
        }
        history.talk.check.overdue(history.world.now);
    }
    if !is_fault_free && history.talk.rng.chance(0.1) {
        history.block_long();
    } else if !is_fault_free && Rng::from_number(!seed).chance(0.15) {
        history.cut_long();
    }
    let (_, figures, failures) = conclude(history);
    (figures, failures)
}

/// Runs the final checks of messaging at the end of another kind of history. No process may be leaving.
pub fn finish(world: World, talk: Talk) -> (World, Figures, Vec<String>) {
    let log_read = world.member_events.len();
    conclude(History { world, talk, ends: BTreeSet::new(), log_read, is_fault_free: false })
}

fn conclude(mut history: History) -> (World, Figures, Vec<String>) {
    if history.talk.check.failures.is_empty() {
        history.finish();
    }
    let History { world, talk: Talk { mut check, requests, .. }, .. } = history;
    let (made, answered) = requests.figures();
    check.figures.count("requests", made);
    check.figures.count("requests answered", answered);
    check.figures.count("senders that may go on", world.drained);
    check.failures.extend_from_slice(&world.checker.failures);
    (world, check.figures, check.failures)
}
