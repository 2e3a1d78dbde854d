//! Builds the log records of decisions that an operator may need to explain later, with their evidence.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::shared::entry::NAMESPACED;
use crate::shared::log_record::{Fact, LogLevel, LogRecord};
use crate::shared::member::{Accuser, MemberId};
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// Entries that the store rejects for the same reason are logged at most this often, with a count.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A replicated entry that the store has rejected.
pub struct Rejection<'a> {
    pub reason: &'static str,
    pub key: &'a [u8],
    pub writer: MemberId,
    /// The member that sent the entry.
    pub from: MemberId,
}

/// Knows whether logging is on, and rate-limits the log records about rejected entries.
#[derive(Default)]
pub struct Logger {
    is_on: bool,
    /// For each reason: when a rejection was last logged, and the number of rejections since.
    refusals: BTreeMap<&'static str, (Mono, u64)>,
}

impl Logger {
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Switches logging on or off, and resets the rate limits.
    pub fn switch(&mut self, is_on: bool) {
        *self = Logger { is_on, refusals: BTreeMap::new() };
    }

    /// Counts a rejected entry, and returns a log record for it unless the rate limit suppresses that.
    pub fn record_rejection(
        &mut self,
        now: Mono,
        rejection: &Rejection<'_>,
        member_table: &MemberTable,
    ) -> Option<LogRecord> {
        let (logged_at, count) = self.refusals.entry(rejection.reason).or_insert((Mono(0), 0));
        *count += 1;
        if *logged_at != Mono(0) && *logged_at + REFUSAL_LOG_INTERVAL > now {
            return None;
        }
        *logged_at = now;
        let facts = vec![
            ("reason", Fact::Text(Arc::from(rejection.reason))),
            key_fact(rejection.key),
            ("writer", name(member_table, rejection.writer)),
            ("from", name(member_table, rejection.from)),
            ("refusedSinceLastLine", Fact::Number(std::mem::take(count) as f64)),
        ];
        Some(LogRecord { level: LogLevel::Warn, text: "rejected a replicated entry", facts })
    }
}

/// Logs that this member suspects `id`, because `pings` direct pings and the pings of `relays` other members
/// got no reply.
pub fn failed_probe(
    member_table: &MemberTable,
    id: MemberId,
    phi_value: f64,
    pings: u32,
    relays: usize,
    has_relay_answered: bool,
) -> LogRecord {
    let facts = vec![
        ("member", name(member_table, id)),
        ("phi", phi(phi_value)),
        ("pingsUnanswered", Fact::Number(f64::from(pings))),
        ("relaysAsked", Fact::Number(relays as f64)),
        ("relayAnswered", Fact::Flag(has_relay_answered)),
    ];
    let text = "suspecting a member: direct and relayed pings got no reply";
    LogRecord { level: LogLevel::Info, text, facts }
}

/// Logs that this member suspects `id`, because it has seen the process exit.
pub fn process_exit(member_table: &MemberTable, id: MemberId) -> LogRecord {
    let text = "suspecting a member: its connection and its ports are closed";
    LogRecord { level: LogLevel::Info, text, facts: vec![("member", name(member_table, id))] }
}

/// Logs that `id` has become a suspect.
pub fn suspicion(member_table: &MemberTable, id: MemberId, accusers: &[Accuser]) -> LogRecord {
    let facts = vec![("member", name(member_table, id)), ("accusers", accuser_list(member_table, accusers))];
    LogRecord { level: LogLevel::Info, text: "memberSuspected", facts }
}

/// Logs that `id` was declared dead after a suspicion and `unanswered` final checks.
pub fn death(
    member_table: &MemberTable,
    id: MemberId,
    accusers: &[Accuser],
    suspected_for: Duration,
    unanswered: u32,
    is_declared_by_others: bool,
) -> LogRecord {
    let facts = vec![
        ("member", name(member_table, id)),
        ("accusers", accuser_list(member_table, accusers)),
        ("suspectedForMs", millis(suspected_for)),
        ("questionsUnanswered", Fact::Number(f64::from(unanswered))),
        ("declaredDeadByOthers", Fact::Flag(is_declared_by_others)),
    ];
    LogRecord { level: LogLevel::Warn, text: "memberDied", facts }
}

/// Logs that this member treats `id` as dead, because no peer answers at all.
pub fn death_in_isolation(member_table: &MemberTable, id: MemberId) -> LogRecord {
    let facts = vec![("member", name(member_table, id)), ("nobodyAnswersThisMember", Fact::Flag(true))];
    LogRecord { level: LogLevel::Warn, text: "memberDied", facts }
}

/// Logs that two clusters have merged, perhaps by accident, as reported by the member at `from`.
pub fn merge(from: Option<SocketAddr>) -> LogRecord {
    let from = from.map(|at| ("address", Fact::Text(Arc::from(at.to_string()))));
    let text = "this cluster merged with another cluster, including its state";
    LogRecord { level: LogLevel::Warn, text, facts: from.into_iter().collect() }
}

/// The name of a member, or its ID if the name is unknown.
fn name(member_table: &MemberTable, id: MemberId) -> Fact {
    Fact::Text(member_table.profile(id).map_or_else(|| Arc::from(format!("{id:?}")), |p| p.name.clone()))
}

fn accuser_list(member_table: &MemberTable, accusers: &[Accuser]) -> Fact {
    let describe = |accuser: &Accuser| {
        let why = accuser.phi().map_or(("sawProcessEnd", Fact::Flag(true)), |value| ("phi", phi(value)));
        Fact::Group(vec![("member", name(member_table, accuser.id)), why])
    };
    Fact::List(accusers.iter().map(describe).collect())
}

/// Formats a key for the log. For a namespaced key it returns only the namespace, because the rest can be a
/// secret such as a session ID.
fn key_fact(key: &[u8]) -> (&'static str, Fact) {
    let (name, shown) = match key.strip_prefix(NAMESPACED) {
        Some(rest) => ("namespace", rest.split(|byte| *byte == 0).next().unwrap_or_default()),
        None => ("key", key),
    };
    let text: String = String::from_utf8_lossy(shown).chars().take(128).collect();
    (name, Fact::Text(Arc::from(text)))
}

fn millis(time: Duration) -> Fact {
    Fact::Number(time.as_millis() as f64)
}

/// Formats a suspicion level (phi) for the log, rounded to two decimals.
fn phi(value: f64) -> Fact {
    Fact::Number((value * 100.0).round() / 100.0)
}
