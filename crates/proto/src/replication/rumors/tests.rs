use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::tests_cluster::{at, entry, member, member_table};
use super::*;
use crate::shared::config::Loss;
use crate::shared::member::{Accuser, Incarnation, Liveness};
use crate::shared::record::RecordHasher;
use crate::shared::wire::{self, Framing, HOP_COLD, message_bytes};

struct Harness {
    rumors: Rumors,
    member_table: MemberTable,
    budget: Budget,
    rng: Rng,
    hasher: RecordHasher,
    config: Config,
}

fn harness_with(config: Config, live_count: u64) -> Harness {
    let mut harness = Harness {
        rumors: Rumors::new(&config),
        member_table: member_table(0, live_count),
        budget: Budget::new(config.datagram_rate(), Mono(0)),
        rng: Rng::from_number(5),
        hasher: RecordHasher::new("test"),
        config,
    };
    assert!(harness.poll(at(0)).is_empty());
    harness
}

fn harness() -> Harness {
    harness_with(Config::lan(), 100)
}

impl Harness {
    /// Returns all datagrams that are due now, and checks that each one fits and encodes.
    fn poll(&mut self, now: Now) -> Vec<DatagramPayload> {
        let mut sent_datagrams = Vec::new();
        while let Some(datagram) =
            self.rumors.poll_datagram(now, &self.member_table, &mut self.budget, &mut self.rng)
        {
            let mut bytes = Vec::new();
            for message in &datagram.messages {
                assert!(wire::encode_message(message, &mut bytes, Framing::Datagram));
            }
            assert_eq!(bytes.len(), datagram.messages.iter().map(message_bytes).sum::<usize>());
            assert!(bytes.len() <= self.config.max_payload() && !datagram.to.contains(&MemberId(1)));
            assert_eq!(datagram.to.iter().collect::<BTreeSet<_>>().len(), datagram.to.len());
            sent_datagrams.push(datagram);
        }
        assert!(self.rumors.deadline() > now.mono, "everything due was sent");
        sent_datagrams
    }

    /// Runs the timers until `until`, and returns each datagram with its send time in ms.
    fn run(&mut self, until: Now) -> Vec<(f64, DatagramPayload)> {
        let mut all = Vec::new();
        while self.rumors.deadline() <= until.mono {
            let now = at(self.rumors.deadline().0.div_ceil(1000));
            self.rumors.handle_timeout(now);
            all.extend(self.poll(now).into_iter().map(|datagram| (now.mono.0 as f64 / 1e6, datagram)));
        }
        all
    }

    fn put(&mut self, now: Now, entry: &Arc<Entry>, hop: u8, own: bool) -> bool {
        let id = self.hasher.entry_rumor(entry);
        self.rumors.put_entry(now, entry.clone(), id, hop, own, &mut self.rng)
    }

    fn knows(&mut self, id: RumorId) -> bool {
        self.rumors.hot.by_id_mut(id).is_some()
    }

    fn want(&mut self, now: Now, ids: &[RumorId], stored: &[Arc<Entry>]) {
        let hasher = &self.hasher;
        let mut find = |id| stored.iter().find(|e| hasher.entry_rumor(e) == id).cloned().map(Record::Entry);
        self.rumors.handle_want(now, MemberId(9), ids, &mut self.budget, &mut find);
    }
}

fn suspicion(id: u64) -> Statement {
    let accusers = vec![Accuser::new(MemberId(77), 9.0)];
    Statement { id: MemberId(id), incarnation: Incarnation(0), liveness: Liveness::Suspect, accusers }
}

fn full_records(sent_datagrams: &[(f64, DatagramPayload)]) -> usize {
    let is = |m: &&Message| matches!(m, Message::Record { .. });
    sent_datagrams.iter().map(|(_, p)| p.to.len() * p.messages.iter().filter(is).count()).sum()
}

fn ids(sent_datagrams: &[(f64, DatagramPayload)]) -> usize {
    let count = |m: &Message| if let Message::IHave { ids, .. } = m { ids.len() } else { 0 };
    sent_datagrams.iter().map(|(_, p)| p.to.len() * p.messages.iter().map(count).sum::<usize>()).sum()
}

#[test]
fn spread_pushes_a_record_to_seven_tenths_of_the_members() {
    let spread = |n| SpreadParams::new(n, 4, 0.7);
    assert_eq!((spread(100).levels, spread(100).rounds), (2, 3));
    assert!((spread(100).chance - 50.0 / 64.0).abs() < 1e-9);
    let rounds = [10, 100, 1000, 10_000, 100_000].map(|n| spread(n).rounds);
    assert_eq!(rounds, [2, 3, 4, 5, 5]);
    for n in 1..2000 {
        let s = spread(n);
        let peers = 4.min(n.max(2) - 1) as f64;
        let copies: f64 = (1..=s.levels).map(|i| peers.powi(i.into())).sum();
        let next = peers.powi(i32::from(s.levels) + 1);
        assert!((copies + s.chance * next - 0.7 * n as f64).abs() < 1e-6, "{n}: {s:?}");
        assert!((0.0..1.0).contains(&s.chance));
    }
}

#[test]
fn local_write_is_flushed_to_four_peers_then_announced_to_three_per_tick() {
    let mut b = harness();
    b.put(at(1_000_000), &entry("k", 1), 0, true);
    let all = b.run(at(3_000_000));
    let (first, rest) = all.split_first().unwrap();
    assert!((1000.0..1005.1).contains(&first.0) && first.1.to.len() == 4 && first.1.class == Class::Entries);
    assert!(matches!(first.1.messages.as_slice(), [Message::Record { hop: 0, .. }]));
    assert_eq!(rest.len(), 3, "R = 3");
    assert!(rest.iter().all(|(_, p)| p.to.len() == 3) && ids(rest) == 9 && full_records(rest) == 0);
    assert!(rest.first().unwrap().0 - 1000.0 >= 50.0, "not within 50 ms of birth");
    assert!(rest.windows(2).all(|w| (w[1].0 - w[0].0 - 200.0).abs() < 0.01));
    assert_eq!((b.rumors.hot(), b.rumors.deadline()), (0, Mono::FAR));
}

#[test]
fn distant_hops_and_repaired_entries_are_announced_by_id_only() {
    for hop in [3, 150, HOP_COLD] {
        let mut b = harness();
        b.put(at(0), &entry("k", 1), hop, false);
        let all = b.run(at(3_000_000));
        assert_eq!((full_records(&all), ids(&all)), (0, 4 + 9));
    }
}

#[test]
fn flushes_respect_the_minimum_gap() {
    let mut b = harness();
    let mut flushes = BTreeSet::new();
    for ms in 0..100u64 {
        b.put(at(ms * 1000), &entry(&format!("k{ms}"), 1), 0, true);
        for (time, datagram) in b.run(at(ms * 1000 + 999)) {
            if datagram.to.len() == 4 {
                flushes.insert((time * 1000.0) as u64);
            }
        }
    }
    let times: Vec<u64> = flushes.into_iter().collect();
    assert!(times.windows(2).all(|w| w[1] - w[0] >= 20_000 && w[1] - w[0] < 26_000), "{times:?}");
    assert!(times.len() >= 4);
}

#[test]
fn newer_version_replaces_the_rumor_and_restarts_its_rounds() {
    let mut b = harness();
    b.put(at(0), &entry("k", 1), 0, true);
    b.run(at(500_000));
    assert!(b.knows(b.hasher.entry_rumor(&entry("k", 1))));
    b.put(at(500_000), &entry("k", 2), 0, true);
    assert_eq!(b.rumors.hot(), 1);
    assert!(!b.knows(b.hasher.entry_rumor(&entry("k", 1))));
    let all = b.run(at(3_000_000));
    assert_eq!((full_records(&all), ids(&all)), (4, 9));
    for round in 0..3 {
        b.rumors.put_statement(at(3_000_000 + round), suspicion(7), &mut b.rng);
    }
    b.rumors.drop_statement(MemberId(8));
    assert_eq!(b.rumors.hot(), 1);
    b.rumors.drop_statement(MemberId(7));
    assert!(b.run(at(4_000_000)).is_empty());
}

#[test]
fn statements_are_sent_in_full_in_every_style_and_before_records() {
    for style in [Style::Push, Style::LazyPush, Style::Tree] {
        let mut config = Config::lan();
        config.gossip.style = style;
        let mut b = harness_with(config, 100);
        let record = member(50);
        b.rumors.put_member(
            at(0),
            record.clone(),
            b.hasher.member_rumor(&record.profile),
            0,
            true,
            &mut b.rng,
        );
        b.put(at(0), &entry("k", 1), 0, true);
        b.rumors.put_statement(at(0), suspicion(7), &mut b.rng);
        let all = b.run(at(2_000_000));
        let statements: usize = all
            .iter()
            .filter(|(_, p)| p.messages.iter().any(|m| matches!(m, Message::Claims(_))))
            .inspect(|(_, p)| assert_eq!(p.class, Class::Members))
            .map(|(_, p)| p.to.len())
            .sum();
        assert_eq!(statements, 4 + 3 * 3, "{style:?}");
        let expected = match style {
            Style::Push => (2 * 13, 0),
            Style::LazyPush | Style::Pull => (0, 2 * 13),
            Style::Tree | Style::PushPull => (2 * 4, 2 * 9),
        };
        assert_eq!((full_records(&all), ids(&all)), expected, "{style:?}");
    }
}

#[test]
fn large_flush_is_striped_across_peers() {
    let mut b = harness_with(Config { datagram_bytes_per_second_max: 10_000_000, ..Config::lan() }, 100);
    for i in 0..110 {
        b.put(at(0), &entry(&format!("k{i}"), 1), 0, true);
    }
    b.put(at(0), &entry("cold", 1), HOP_COLD, false);
    let sent_datagrams = b.run(at(10_000));
    let records =
        |p: &DatagramPayload| p.messages.iter().filter(|m| matches!(m, Message::Record { .. })).count();
    let striped = sent_datagrams.iter().filter(|(_, p)| p.to.len() == 1).count();
    assert_eq!(sent_datagrams.iter().map(|(_, p)| records(p)).sum::<usize>(), 110);
    assert!(striped >= 9 && sent_datagrams.len() <= striped + 2, "{striped} of {}", sent_datagrams.len());
    assert!(sent_datagrams.iter().all(|(_, p)| p.to.len() == 4 || records(p) == 11));
    assert_eq!(ids(&sent_datagrams), 4, "an ID still goes to four peers");
}

#[test]
fn unanswered_wants_or_evictions_report_a_backlog_after_one_second() {
    let mut b = harness_with(Config { bytes_per_second_max: 10_000, ..Config::lan() }, 100);
    let stored = [entry("stored", 1)];
    let ids = [b.hasher.entry_rumor(&stored[0])];
    let exhaust_and_ask = |b: &mut Harness, ms: u64| {
        b.budget.spend(at(ms * 1_000).mono, Class::Members, 10_000);
        b.want(at(ms * 1_000), &ids, &stored);
        b.rumors.backlogged(at(ms * 1_000))
    };
    assert!(!exhaust_and_ask(&mut b, 0), "once is no backlog");
    assert!(!exhaust_and_ask(&mut b, 900));
    assert!(exhaust_and_ask(&mut b, 1_100) && b.rumors.metrics.wants_unanswered == 3);
    assert!(b.rumors.backlogged(at(2_000_000)) && !b.rumors.backlogged(at(2_200_000)), "it ends");
    assert!(!exhaust_and_ask(&mut b, 5_000), "and begins anew");
    let limits = crate::shared::config::Limits { hot_entries_max: 10, ..Config::lan().limits };
    let mut b = harness_with(Config { limits, ..Config::lan() }, 100);
    for i in 0..150 {
        b.put(at(i * 10_000), &entry(&format!("k{i}"), 1), 9, false);
    }
    assert!(b.rumors.metrics.hot_dropped >= 100 && b.rumors.backlogged(at(1_490_000)));
}

#[test]
fn drop_entry_stops_announcing_the_old_version() {
    let mut b = harness();
    let old = entry("k", 1);
    b.put(at(0), &old, 0, true);
    b.run(at(10_000));
    assert!(b.knows(b.hasher.entry_rumor(&old)) && b.rumors.hot() == 1);
    b.rumors.drop_entry(&old.key);
    assert!(!b.knows(b.hasher.entry_rumor(&old)) && b.rumors.hot() == 0);
    assert!(b.run(at(2_000_000)).is_empty(), "nothing of it is announced");
}

#[test]
fn record_too_large_for_a_datagram_is_only_announced() {
    let mut b = harness();
    let large = Arc::new(Entry { value: vec![1; 5_000].into(), ..(*entry("big", 1)).clone() });
    b.put(at(0), &large, 0, true);
    let all = b.run(at(2_000_000));
    assert!(!all.is_empty());
    for (_, datagram) in &all {
        assert!(matches!(datagram.messages.as_slice(), [Message::IHave { large: true, repair: false, .. }]));
    }
    b.want(at(2_000_000), &[b.hasher.entry_rumor(&large)], std::slice::from_ref(&large));
    assert!(b.poll(at(2_000_000)).is_empty());
}

#[test]
fn want_is_served_from_the_hot_list_or_store_and_extends_the_rumor() {
    let mut b = harness();
    let (hot, cold) = (entry("hot", 1), entry("cold", 1));
    b.put(at(0), &hot, 2, false);
    let wanted = [b.hasher.entry_rumor(&hot), b.hasher.entry_rumor(&cold), RumorId { bucket: 1, tag: 1 }];
    b.run(at(100_000));
    b.want(at(100_000), &[&wanted[..], &wanted[..]].concat(), &[cold]);
    let answers = b.poll(at(100_000));
    assert_eq!(answers.len(), 1);
    assert_eq!(answers[0].to, [MemberId(9)]);
    let hops: Vec<u8> = answers[0]
        .messages
        .iter()
        .filter_map(|m| if let Message::Record { hop, .. } = m { Some(*hop) } else { None })
        .collect();
    assert_eq!(hops, [2, HOP_REQUESTED]);
    // Each tick uses up a round and each WANT gives one back, so the rumor stays hot while peers request it.
    for ms in (250..2_250).step_by(100) {
        b.run(at(ms * 1000));
        b.want(at(ms * 1000), &wanted[..1], &[]);
        b.poll(at(ms * 1000));
        assert_eq!(b.rumors.hot(), 1);
    }
    b.run(at(4_000_000));
    assert_eq!(b.rumors.hot(), 0);
}

#[test]
fn want_is_retried_with_the_latest_announcer_and_then_abandoned() {
    let mut b = harness();
    b.rumors.set_rtt(Duration::from_millis(10));
    let id = RumorId { bucket: 3, tag: 4 };
    b.rumors.handle_ihave(at(0), MemberId(5), &[id, id]);
    let requested = |all: &[(f64, DatagramPayload)]| -> Vec<(f64, u64)> {
        all.iter().map(|(t, p)| (*t, p.to[0].0)).collect()
    };
    let first = b.poll(at(0));
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].messages, [Message::Want { repair: false, large: false, ids: vec![id] }]);
    b.rumors.handle_ihave(at(10_000), MemberId(6), &[id]);
    assert!(b.poll(at(10_000)).is_empty(), "one WANT at a time");
    assert_eq!(requested(&b.run(at(1_000_000))), [(31.0, 6), (62.0, 6), (93.0, 6)]);
    assert_eq!((b.rumors.wants.pending.len(), b.rumors.metrics.wants_given_up), (0, 1));

    b.rumors.handle_ihave(at(1_000_000), MemberId(5), &[id]);
    b.rumors.handle_arrived(id);
    assert!(b.run(at(2_000_000)).is_empty() && b.rumors.wants.pending.is_empty());
    let many: Vec<RumorId> = (0..2_000).map(|tag| RumorId { bucket: 0, tag }).collect();
    b.rumors.handle_ihave(at(2_000_000), MemberId(5), &many);
    assert_eq!(b.rumors.wants.pending.len(), 512);
    let datagrams = b.poll(at(2_000_000));
    assert!(datagrams.iter().all(|p| p.to == [MemberId(5)]) && datagrams.len() == 3);
}

#[test]
fn exhausted_budget_delays_entries_but_not_statements() {
    let mut b = harness_with(Config { bytes_per_second_max: 20_000, ..Config::lan() }, 100);
    for i in 0..5_000 {
        let put = b.put(at(0), &entry(&format!("k{i}"), 1), 0, true);
        assert_eq!(put, i < 4_096);
    }
    assert!(b.put(at(0), &entry("k0", 2), 0, true), "a newer version takes the place of the older");
    assert!(!b.put(at(0), &entry("k4999", 2), 0, true));
    assert_eq!((b.rumors.hot(), b.rumors.metrics.unflushed_dropped), (4_096, 905));
    assert!(!b.rumors.backlogged(at(999_000)) && b.rumors.backlogged(at(1_001_000)));
    let first = b.run(at(5_000_000));
    let sent: usize =
        first.iter().map(|(_, p)| p.messages.iter().map(message_bytes).sum::<usize>() * p.to.len()).sum();
    assert!((40_000..105_000).contains(&sent), "{sent}");
    b.rumors.put_statement(at(5_000_000), suspicion(7), &mut b.rng);
    let soon = b.run(at(5_006_000));
    let statements = soon.iter().find(|(_, p)| p.messages.iter().any(|m| matches!(m, Message::Claims(_))));
    assert_eq!(statements.map(|(_, p)| p.to.len()), Some(4), "statements do not wait behind entries");
    assert!(b.rumors.backlogged(at(5_006_000)));
    b.run(at(60_000_000));
    assert!(!b.rumors.backlogged(at(60_000_000)), "the backlog has drained");
    assert!(b.rumors.hot() == 0);
}

#[test]
fn smallest_budget_still_sends_full_datagrams() {
    let mut b = harness_with(Config { bytes_per_second_max: 10_000, ..Config::lan() }, 100);
    let big = Arc::new(Entry { value: vec![1; 1_130].into(), ..(*entry("big", 1)).clone() });
    b.put(at(0), &big, 0, true);
    let all = b.run(at(10_000_000));
    assert_eq!(full_records(&all), 4);
}

#[test]
fn full_hot_list_evicts_the_oldest_received_entries() {
    let mut b = harness_with(Config { bytes_per_second_max: 10_000, ..Config::lan() }, 100);
    for i in 0..5_000u64 {
        b.put(at(i), &entry(&format!("k{i}"), 1), 1, false);
    }
    assert_eq!((b.rumors.hot(), b.rumors.metrics.hot_dropped), (4_096, 904));
    assert!(!b.knows(b.hasher.entry_rumor(&entry("k903", 1))));
    assert!(b.knows(b.hasher.entry_rumor(&entry("k904", 1))));
}

#[test]
fn member_without_peers_sends_nothing_and_keeps_no_rumors() {
    let mut b = harness_with(Config::lan(), 1);
    for i in 0..3_000 {
        b.put(at(0), &entry(&format!("k{i}"), 1), 0, true);
    }
    b.rumors.put_statement(at(0), suspicion(7), &mut b.rng);
    assert!(b.run(at(2_000_000)).is_empty());
    assert_eq!((b.rumors.hot(), b.rumors.deadline()), (0, Mono::FAR));
}

#[test]
fn with_feedback_a_rumor_stays_hot_until_contacts_are_useless() {
    let mut config = Config::lan();
    config.gossip.style = Style::LazyPush;
    config.gossip.interest = Interest::Demers { feedback: true, loss: Loss::Counter, k: 2 };
    let mut b = harness_with(config, 100);
    let news = entry("k", 1);
    let id = b.hasher.entry_rumor(&news);
    b.put(at(0), &news, 0, true);
    let mut ticks = 0;
    for ms in (300..2_300).step_by(200) {
        ticks += b.run(at(ms * 1000)).len();
        b.want(at(ms * 1000), &[id], &[]);
        b.rumors.handle_seen(&[id]);
        b.poll(at(ms * 1000));
        assert!(b.knows(id), "useful contacts keep it hot beyond R");
    }
    assert!(ticks >= 10);
    for ms in (2_300..2_900).step_by(200) {
        b.rumors.handle_seen(&[id]);
        b.run(at((ms + 200) * 1000));
    }
    assert!(!b.knows(id), "two consecutive useless rounds end it");
    // A sender that wants feedback gets a SEEN for the rumors that were already known.
    b.rumors.handle_known_ids(MemberId(5), &[id]);
    b.rumors.begin_datagram(true);
    b.rumors.handle_known_ids(MemberId(4), &[id]);
    b.rumors.handle_known_record(MemberId(4), id);
    let feedback_sent = b.poll(at(3_000_000));
    assert_eq!(
        (feedback_sent.len(), &feedback_sent[0].messages[..]),
        (1, &[Message::Seen(vec![id, id])][..])
    );
    // A rumor goes cold even if no feedback ever arrives.
    b.put(at(3_000_000), &entry("k", 2), 0, true);
    b.run(at(20_000_000));
    assert_eq!((b.rumors.hot(), b.rumors.deadline()), (0, Mono::FAR));
}

/// A member that exchanges summaries in pure rounds, with `count` local writes that are ready to be offered.
fn exchanging(count: usize) -> (Harness, Vec<RumorId>) {
    let mut config = Config::lan();
    (config.gossip.style, config.gossip.flush) = (Style::PushPull, false);
    let mut b = harness_with(config, 100);
    let entries: Vec<Arc<Entry>> = (0..count).map(|n| entry(&format!("k{n}"), 1)).collect();
    for news in &entries {
        b.put(at(0), news, 0, true);
    }
    assert!(b.poll(at(5_000)).is_empty(), "nothing is flushed");
    let ids = entries.iter().map(|news| b.hasher.entry_rumor(news)).collect();
    (b, ids)
}

/// Returns the response to a datagram with this summary and a poll.
fn respond_to_poll(b: &mut Harness, summary: &[RumorId]) -> Vec<(f64, DatagramPayload)> {
    b.rumors.begin_datagram(false);
    b.rumors.handle_known_ids(MemberId(9), summary);
    b.rumors.handle_poll(at(5_000).mono, MemberId(9), &mut b.budget);
    b.poll(at(5_000)).into_iter().map(|datagram| (5.0, datagram)).collect()
}

#[test]
fn a_round_of_an_exchange_sends_the_summary_and_one_poll_together() {
    let (mut b, ids) = exchanging(2);
    let round = b.run(at(205_000));
    let summary = Message::IHave { repair: false, large: false, ids };
    assert_eq!(round.len(), 1);
    assert_eq!((round[0].1.to.len(), &round[0].1.messages[..]), (3, &[summary, Message::RumorPoll][..]));

    let round = exchanging(500).0.run(at(205_000));
    let polls = round.iter().filter(|(_, datagram)| datagram.messages.contains(&Message::RumorPoll));
    assert_eq!((round.len(), polls.count()), (3, 1));
}

#[test]
fn a_poll_returns_the_entries_that_its_own_summary_omits() {
    let (mut b, hot) = exchanging(3);
    assert_eq!(full_records(&respond_to_poll(&mut b, &hot[..2])), 1);
    assert!(respond_to_poll(&mut b, &hot).is_empty());
    assert_eq!(full_records(&respond_to_poll(&mut b, &[])), 3, "an earlier summary does not count");
}

#[test]
fn a_poll_returns_one_datagram_of_entries_and_the_ids_of_the_rest() {
    let response = respond_to_poll(&mut exchanging(300).0, &[]);
    let in_full = full_records(&response[..1]);
    assert!(in_full > 0);
    assert_eq!((full_records(&response), ids(&response)), (in_full, 300 - in_full));
}
