//! The promises about messages, checked against what the users of all members were told.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::time::Mono;

use crate::histories::Figures;

/// Time after the start of a member until all others know it and its topics.
const KNOWN_AFTER: Duration = Duration::from_secs(1);
/// How much later than their timeout calls may end.
pub(super) const SLACK: Duration = Duration::from_millis(100);

/// One process of a host: the number of the host, and how often it has started.
pub(super) type Run = (usize, u64);

pub(super) struct Broadcast {
    sender: Run,
    topic: &'static str,
    at: Mono,
    /// Processes that got the broadcast.
    got: BTreeSet<Run>,
}

pub(super) struct Wait {
    asker: Run,
    /// Number of the broadcast, of the message to one member, of the query, or of the request.
    pub of: usize,
    at: Mono,
    pub until: Mono,
}

/// A message to one member.
pub(super) struct Sent {
    to: usize,
    taken_by: Option<Run>,
}

pub(super) struct Query {
    asker: Run,
    /// The half of the hosts that is asked; `None`: all.
    of: Option<usize>,
    asked: BTreeSet<Run>,
    answered: BTreeSet<Run>,
}

/// All broadcasts, messages and queries of a history, who got them, and the promises that were broken.
#[derive(Default)]
pub(super) struct Check {
    pub figures: Figures,
    pub failures: Vec<String>,
    /// Since when each process subscribes to a topic.
    pub subscribed: BTreeMap<(Run, &'static str), Mono>,
    pub born: BTreeMap<Run, Mono>,
    /// Processes with a responder.
    pub responders: BTreeSet<Run>,
    pub broadcasts: Vec<Broadcast>,
    /// The last broadcast of a sender that a process got, on any topic.
    last: BTreeMap<(Run, Run), usize>,
    pub sends: Vec<Sent>,
    pub queries: Vec<Query>,
    /// Calls that have not ended, by process, kind, and the number that the process got for the call.
    pub waits: BTreeMap<(Run, Kind, u64), Wait>,
    /// When hosts last went on after a pause; far in the future while they stand still.
    pub awake_since: BTreeMap<usize, Mono>,
    /// When the process of each host was killed last. It may have taken messages that its user did not get
    /// any more.
    pub killed: BTreeMap<usize, Mono>,
    /// Messages to one member that were confirmed while its process stood still, and when. Its user gets them
    /// afterwards.
    unread: Vec<(Mono, usize)>,
    /// Processes whose members left in order while nothing had failed, each with those that it knew: these
    /// must have its broadcasts, or be told, and only they can hear why it refuses a request.
    pub left: BTreeMap<Run, BTreeSet<Run>>,
    /// Broadcasts that each process was told it has lost.
    lagged: BTreeMap<Run, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Reached,
    Send,
    Query,
    Request,
}

impl Check {
    pub fn fail(&mut self, what: String) {
        self.failures.push(what);
    }

    pub fn broadcast(&mut self, at: Mono, sender: Run, topic: &'static str) {
        self.figures.count("broadcasts", 1);
        self.broadcasts.push(Broadcast { sender, topic, at, got: BTreeSet::new() });
    }

    pub fn send(&mut self, to: usize) {
        self.figures.count("sends", 1);
        self.sends.push(Sent { to, taken_by: None });
    }

    pub fn query(&mut self, asker: Run, of: Option<usize>) {
        self.figures.count("queries", 1);
        self.queries.push(Query { asker, of, asked: BTreeSet::new(), answered: BTreeSet::new() });
    }

    /// A process waits for the end of a call. `number` is what the call returned, `of` that of the broadcast,
    /// message or query.
    pub fn wait(&mut self, at: Mono, asker: Run, kind: Kind, number: u64, of: usize, timeout: Duration) {
        self.waits.insert((asker, kind, number), Wait { asker, of, at, until: at + timeout });
    }

    /// Every subscriber gets a broadcast once, and those of one sender in the order in which they were sent.
    pub fn got_broadcast(&mut self, by: Run, topic: &str, number: usize) {
        let Some(broadcast) = self.broadcasts.get_mut(number).filter(|b| b.topic == topic) else {
            return self.fail(format!("{by:?} got a broadcast under '{topic}' that nobody sent so"));
        };
        self.figures.count("delivered", 1);
        broadcast.got.insert(by);
        let (sender, topic) = (broadcast.sender, broadcast.topic);
        let last = self.last.insert((by, sender), number);
        if let Some(last) = last.filter(|last| *last >= number) {
            let how = if last == number { "twice".to_owned() } else { format!("after {last}") };
            self.fail(format!("{by:?} got broadcast {number} of {sender:?} {how}"));
        }
        if !self.subscribed.contains_key(&(by, topic)) {
            self.fail(format!("{by:?} got broadcast {number}, and does not subscribe to '{topic}'"));
        }
    }

    fn end(&mut self, now: Mono, asker: Run, kind: Kind, number: u64) -> Option<Wait> {
        let wait = self.waits.remove(&(asker, kind, number));
        match &wait {
            None => self.fail(format!("{kind:?} {number} of {asker:?} ended twice, or never began")),
            Some(wait) if now > self.latest(asker, wait.until) => {
                self.fail(format!("{kind:?} {} of {asker:?} ended late, at {now:?}", wait.of));
            }
            Some(_) => {}
        }
        wait
    }

    /// When a call must have ended at the latest. A process that stands still ends it afterwards.
    pub fn latest(&self, asker: Run, until: Mono) -> Mono {
        let awake_since = self.awake_since.get(&asker.0).copied().unwrap_or(Mono(0));
        if awake_since == Mono::FAR { Mono::FAR } else { until.max(awake_since) + SLACK }
    }

    pub fn lag(&mut self, by: Run, lost: u64) {
        self.figures.count("reported as lost", lost as usize);
        *self.lagged.entry(by).or_default() += lost;
    }

    /// `reached` tells how many members hold a broadcast, its sender included. To topic `all` everybody
    /// subscribes. It waits for each member until that dies, leaves or proves too slow; `all_wait`: none has.
    pub fn reached(&mut self, now: Mono, asker: Run, number: u64, (count, of): (u64, u64), all_wait: bool) {
        let Some(wait) = self.end(now, asker, Kind::Reached, number) else { return };
        let held = self.broadcasts.get(wait.of).map_or(0, |broadcast| broadcast.got.len()) as u64 + 1;
        self.figures.count("reached by all", usize::from(count == of));
        if count < of && now < wait.until && all_wait {
            self.fail(format!(
                "the wait for broadcast {} of {asker:?} ended early: {count} of {of}",
                wait.of
            ));
        }
        if held < count || count > of {
            self.fail(format!(
                "broadcast {} of {asker:?} reached {count} of {of}, but {held} hold it",
                wait.of
            ));
        }
    }

    /// The subscribers of one member get a message at most once.
    pub fn got_send(&mut self, by: Run, number: usize) {
        let Some(sent) = self.sends.get_mut(number) else {
            return self.fail(format!("{by:?} got a message that nobody sent"));
        };
        let (to, before) = (sent.to, sent.taken_by.replace(by));
        if let Some(before) = before {
            self.fail(format!("message {number} arrived twice, at {before:?} and {by:?}"));
        }
        if to != by.0 {
            self.fail(format!("message {number} is for host {to} and came to {by:?}"));
        }
    }

    /// At the end, members that live have read all that had come when they stood still.
    pub fn all_read(&mut self, living: &BTreeSet<Run>) {
        for (at, number) in std::mem::take(&mut self.unread) {
            let Some(sent) = self.sends.get(number).filter(|sent| sent.taken_by.is_none()) else { continue };
            let to = sent.to;
            if living.iter().any(|run| run.0 == to && self.born.get(run).is_some_and(|born| *born < at)) {
                self.fail(format!("message {number} counts as delivered, and host {to} never got it"));
            }
        }
    }

    /// `send` resolves when the process of the member has the message, and gives up when its time is over or
    /// the member gone.
    pub fn send_ended(&mut self, now: Mono, asker: Run, number: u64, delivered: bool, gone: bool) {
        let Some(wait) = self.end(now, asker, Kind::Send, number) else { return };
        self.figures.count("sent", usize::from(delivered));
        let taken_by = self.sends.get(wait.of).and_then(|sent| sent.taken_by);
        if delivered && taken_by.is_none() {
            let to = self.sends.get(wait.of).map(|sent| sent.to);
            if to.is_some_and(|to| self.awake_since.get(&to) == Some(&Mono::FAR)) {
                self.unread.push((now, wait.of));
                return;
            }
            if to.and_then(|to| self.killed.get(&to)).is_some_and(|killed| *killed >= wait.at) {
                return;
            }
            self.fail(format!("message {} of {asker:?} counts as delivered, and nobody has it", wait.of));
        }
        if !delivered && !gone && now < wait.until {
            self.fail(format!(
                "message {} of {asker:?} was given up {:?} early",
                wait.of,
                wait.until.since(now)
            ));
        }
    }

    /// A responder runs at most once for each query.
    pub fn got_query(&mut self, by: Run, number: usize) {
        let query = self.queries.get_mut(number).filter(|query| query.of.is_none_or(|of| by.0 % 2 == of));
        let is_new = query.is_some_and(|query| query.asked.insert(by));
        if !is_new || !self.responders.contains(&by) {
            self.fail(format!("{by:?} was asked query {number} twice, or it is not for this process"));
        }
    }

    /// The queries from `first` on were made at rest, to all members: each living responder must have been
    /// asked.
    pub fn all_were_asked(&mut self, first: usize, living: &BTreeSet<Run>) {
        let all: BTreeSet<Run> = self.responders.intersection(living).copied().collect();
        let partial = self.queries.iter().skip(first).find(|query| query.asked != all);
        let partial =
            partial.map(|query| format!("a query of {:?} asked {:?} of {all:?}", query.asker, query.asked));
        partial.into_iter().for_each(|partial| self.fail(partial));
    }

    /// Each answer comes once, and from a process that was asked.
    pub fn got_answer(&mut self, asker: Run, number: u64, of: usize, by: Run) {
        self.figures.count("answers", 1);
        let is_open = self.waits.get(&(asker, Kind::Query, number)).is_some_and(|wait| wait.of == of);
        let Some(query) = self.queries.get_mut(of) else { return };
        let is_new = query.asked.contains(&by) && query.answered.insert(by);
        if !is_new || !is_open || query.asker != asker {
            self.fail(format!("{asker:?} got an answer of {by:?} to query {of} that it cannot have"));
        }
    }

    /// A query ends when every member that was asked has answered, died or left, or when its time is over.
    pub fn query_ended(&mut self, now: Mono, asker: Run, number: u64, silent: usize) {
        if let Some(wait) = self.end(now, asker, Kind::Query, number)
            && silent > 0
            && now < wait.until
        {
            self.fail(format!("query {} of {asker:?} ended early without {silent} answers", wait.of));
        }
    }

    /// The process has ended, and with it the calls that it waited for.
    pub fn ended(&mut self, run: Run) {
        self.waits.retain(|_, wait| wait.asker != run);
    }

    /// Looks for calls that have not ended in time.
    pub fn overdue(&mut self, now: Mono) {
        let late = self.waits.iter().find(|((asker, ..), wait)| self.latest(*asker, wait.until) < now);
        let late = late.map(|((asker, kind, _), wait)| {
            format!("{kind:?} {} of {asker:?}, begun at {:?}, has not ended", wait.of, wait.at)
        });
        late.into_iter().for_each(|late| self.fail(late));
    }

    /// Returns what is missing at the end. A living process must have each broadcast since `kept_since` that
    /// was for it, because a member that was cut off for less than a minute gets what it missed. Earlier ones
    /// may be lost if the process was told so. A broadcast may also be gone with all processes that had it.
    pub fn missing(&mut self, living: &BTreeSet<Run>, kept_since: Mono) -> Vec<String> {
        let (mut missing, mut due) = (Vec::new(), 0);
        // How many old broadcasts a process lacks, and the first one.
        let mut lost: BTreeMap<Run, (u64, String)> = BTreeMap::new();
        for (number, broadcast) in self.broadcasts.iter().enumerate() {
            let knew = self.left.get(&broadcast.sender);
            let lasts =
                living.contains(&broadcast.sender) || broadcast.got.iter().any(|run| living.contains(run));
            for run in living.iter().filter(|run| **run != broadcast.sender) {
                let has_left = knew.is_some_and(|knew| knew.contains(run));
                if !lasts && !has_left {
                    continue;
                }
                let since = self.subscribed.get(&(*run, broadcast.topic));
                let born = self.born.get(run).map(|born| *born + KNOWN_AFTER);
                if born.is_none_or(|born| born > broadcast.at)
                    || since.is_none_or(|since| *since >= broadcast.at)
                {
                    continue;
                }
                due += 1;
                if broadcast.got.contains(run) {
                    continue;
                }
                let Broadcast { sender, at, got, .. } = broadcast;
                let what = format!("broadcast {number} of {sender:?}, sent at {at:?}, which {got:?} have");
                if broadcast.at < kept_since || has_left {
                    lost.entry(*run).or_insert((0, what)).0 += 1;
                } else {
                    missing.push(format!("{run:?} never got {what}"));
                }
            }
        }
        for (run, (lost, first)) in lost {
            let told = self.lagged.get(&run).copied().unwrap_or(0);
            if lost > told {
                missing.push(format!(
                    "{run:?} lost {lost} old broadcasts, such as {first}, and was told of {told}"
                ));
            }
        }
        // Those that were due before are counted already.
        self.figures.count("due", due - self.figures.of("due").min(due));
        missing
    }
}
