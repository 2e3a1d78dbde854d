//! Logs the decisions that an operator may need to explain later, with their evidence.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::detector::Evidence;
use crate::entry::{Entry, NAMESPACED};
use crate::log_record::{Fact, LogLevel, LogRecord};
use crate::member::{Accuser, MemberId};
use crate::output::Event;
use crate::store::RefusedEntry;
use crate::time::{Mono, Now};

/// Rejections for the same reason are logged at most this often, with a count.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Whether logging is on, and which rejections were logged.
#[derive(Default)]
pub(super) struct Logging {
    on: bool,
    /// By reason: when a rejection was last logged, and how many followed.
    refusals: BTreeMap<&'static str, (Mono, u64)>,
}

impl Gossip {
    /// Switches [`Event::Logged`] on or off. It is off at first, to save time.
    pub fn set_logging(&mut self, on: bool) {
        if self.logging.on != on {
            self.logging = Logging { on, refusals: BTreeMap::new() };
            self.detector.keep_evidence(on);
        }
    }

    fn name_fact(&self, id: MemberId) -> Fact {
        Fact::Text(self.name_of(id).unwrap_or_else(|| Arc::from(format!("{id:?}"))))
    }

    fn accusers(&self, accusers: &[Accuser]) -> Fact {
        let one = |a: &Accuser| {
            let why = a.phi().map_or(("sawProcessEnd", Fact::Flag(true)), |value| ("phi", phi(value)));
            Fact::Group(vec![("member", self.name_fact(a.id)), why])
        };
        Fact::List(accusers.iter().map(one).collect())
    }

    fn log(&mut self, level: LogLevel, text: &'static str, facts: Vec<(&'static str, Fact)>) {
        self.emit(Event::Logged(LogRecord { level, text, facts }));
    }

    /// Logs that this member accuses another one, with the evidence of its probe.
    pub(crate) fn log_accusation(&mut self, id: MemberId) {
        let Some(Evidence::Probe { phi: value, pings, relays, relayed }) = self.detector.take_evidence(id)
        else {
            return;
        };
        let facts = vec![
            ("member", self.name_fact(id)),
            ("phi", phi(value)),
            ("pingsUnanswered", Fact::Number(f64::from(pings))),
            ("relaysAsked", Fact::Number(relays as f64)),
            ("relayAnswered", Fact::Flag(relayed)),
        ];
        self.log(LogLevel::Info, "suspecting a member: direct and relayed pings got no reply", facts);
    }

    /// Logs that this member accuses another one because it has seen its process end.
    pub(crate) fn log_process_exit(&mut self, id: MemberId) {
        if self.logging.on {
            let facts = vec![("member", self.name_fact(id))];
            self.log(LogLevel::Info, "suspecting a member: its connection and its ports are closed", facts);
        }
    }

    /// Logs that a member is suspect from now on.
    pub(crate) fn log_suspicion(&mut self, id: MemberId) {
        if !self.logging.on {
            return;
        }
        let accusers = self.detector.claim_of(id).map(|claim| claim.accusers).unwrap_or_default();
        let facts = vec![("member", self.name_fact(id)), ("accusers", self.accusers(&accusers))];
        self.log(LogLevel::Info, "memberSuspected", facts);
    }

    /// Logs that a member was declared dead, with the evidence.
    pub(crate) fn log_death(&mut self, id: MemberId) {
        let mut facts = vec![("member", self.name_fact(id))];
        match self.detector.take_evidence(id) {
            Some(Evidence::Death { accusers, suspected_for, questions, reported }) => facts.extend([
                ("accusers", self.accusers(&accusers)),
                ("suspectedForMs", millis(suspected_for)),
                ("questionsUnanswered", Fact::Number(f64::from(questions))),
                ("declaredDeadByOthers", Fact::Flag(reported)),
            ]),
            Some(Evidence::Alone) => facts.push(("nobodyAnswersThisMember", Fact::Flag(true))),
            _ => return,
        }
        self.log(LogLevel::Warn, "memberDied", facts);
    }

    /// Logs that two clusters have become one, which nobody may have meant. The member at `from` has told of it.
    pub(crate) fn log_merge(&mut self, from: Option<SocketAddr>) {
        let from = from.map(|at| ("address", Fact::Text(Arc::from(at.to_string()))));
        let text = "this cluster merged with another cluster, including its state";
        self.log(LogLevel::Warn, text, from.into_iter().collect());
    }

    /// Logs that an entry from another member was refused.
    pub(crate) fn log_refusal(&mut self, now: Now, from: MemberId, entry: &Entry, refused: RefusedEntry) {
        if refused == RefusedEntry::Full {
            self.record_no_room(now, self.writer_of(entry.version));
        }
        if !self.logging.on {
            return;
        }
        let why = reason(refused);
        let (told, count) = self.logging.refusals.entry(why).or_insert((Mono(0), 0));
        *count += 1;
        if *told != Mono(0) && *told + REFUSAL_LOG_INTERVAL > now.mono {
            return;
        }
        let refusals = std::mem::take(count);
        *told = now.mono;
        let facts = vec![
            ("reason", Fact::Text(Arc::from(why))),
            key_fact(&entry.key),
            ("writer", self.name_fact(self.writer_of(entry.version))),
            ("from", self.name_fact(from)),
            ("refusedSinceLastLine", Fact::Number(refusals as f64)),
        ];
        self.log(LogLevel::Warn, "rejected a replicated entry", facts);
    }
}

/// A key for the log. Of a key in a namespace only the namespace is named, because the rest can be a secret such as a session ID.
fn key_fact(key: &[u8]) -> (&'static str, Fact) {
    let (name, shown) = match key.strip_prefix(NAMESPACED) {
        Some(rest) => ("namespace", rest.split(|byte| *byte == 0).next().unwrap_or_default()),
        None => ("key", key),
    };
    let text: String = String::from_utf8_lossy(shown).chars().take(128).collect();
    (name, Fact::Text(Arc::from(text)))
}

fn reason(refused: RefusedEntry) -> &'static str {
    match refused {
        RefusedEntry::Ahead => "its time is over 10 s ahead of the clock here",
        RefusedEntry::Size => "its key or value is over the limits here",
        RefusedEntry::Old => "its lifetime is over",
        RefusedEntry::Full => "the store is full",
        RefusedEntry::KeyHash => "another key has its place",
    }
}

fn millis(time: Duration) -> Fact {
    Fact::Number(time.as_millis() as f64)
}

/// A phi, rounded to two decimals.
fn phi(value: f64) -> Fact {
    Fact::Number((value * 100.0).round() / 100.0)
}
