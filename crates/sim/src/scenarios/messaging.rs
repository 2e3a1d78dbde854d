//! Broadcasts and queries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::Event;
use hearsay_proto::member::Tags;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::{Settings, ms};
use crate::observe::{Answers, Meter};
use crate::stats::Quantiles;
use crate::table::Row;
use crate::world::World;

const SENDERS: usize = 4;
/// Broadcasts of each sender while nobody is cut off.
const BROADCASTS_EACH: usize = 25;
/// Broadcasts of each sender while some members are cut off.
const BROADCASTS_EACH_WHILE_CUT: usize = 10;

/// The broadcasts that arrived: for each receiving host and sender their numbers and times, in order of
/// arrival.
#[derive(Default)]
struct Heard {
    at: BTreeMap<(u32, String), Vec<(Mono, usize)>>,
    skipped: u64,
    read: usize,
}

impl Heard {
    fn read(&mut self, world: &World) {
        for (at, host, event) in world.message_events.iter().skip(self.read) {
            match event {
                Event::BroadcastReceived { from, payload, .. } => {
                    let number = std::str::from_utf8(payload).ok().and_then(|text| text.parse().ok());
                    let list = self.at.entry((*host, from.to_string())).or_default();
                    list.push((*at, number.unwrap_or(usize::MAX)));
                }
                Event::BroadcastsLagged { dropped, .. } => self.skipped += dropped,
                _ => {}
            }
        }
        self.read = world.message_events.len();
    }

    fn count(&self, host: usize) -> usize {
        self.at.iter().filter(|((h, _), _)| *h as usize == host).map(|(_, list)| list.len()).sum()
    }
}

/// All members subscribe. Four members broadcast 25 times each, in turn, one each 50 ms. Then a tenth of the
/// others is cut off for 10 s, while each sender broadcasts ten more times. Every other member must get each
/// broadcast exactly once, in the order of its sender. At last `reached` is called for one more broadcast.
pub fn broadcast(settings: &Settings) -> Row {
    let mut world = settings.cluster();
    for host in 0..settings.members {
        world.subscribe(host, "t");
    }
    world.run(Duration::from_secs(20));
    let meter = Meter::start(&mut world, Duration::from_secs(20));

    let mut rng = Rng::from_number(settings.seed ^ 0xb0);
    let hosts = rng.distinct(settings.members.min(SENDERS), settings.members);
    let mut sent_at = BTreeMap::new();
    for number in 0..BROADCASTS_EACH {
        for &host in &hosts {
            say(&mut world, host, number);
            sent_at.insert((World::name(host), number), world.now);
            world.run(Duration::from_millis(50));
        }
    }
    world.run(Duration::from_secs(10));
    let (bytes_per_broadcast, _) = meter.per(&world, hosts.len() * BROADCASTS_EACH);
    let mut heard = Heard::default();
    heard.read(&world);
    let mut last: BTreeMap<(&str, usize), f64> = BTreeMap::new();
    for ((_, sender), list) in &heard.at {
        for &(at, number) in list {
            let took = last.entry((sender, number)).or_default();
            *took = took.max(ms(Some(at.since(sent_at[&(sender.clone(), number)]))));
        }
    }
    let times = Quantiles::of(last.into_values().collect());

    let cut: BTreeSet<usize> = (0..settings.members)
        .filter(|host| !hosts.contains(host))
        .take((settings.members / 10).max(1))
        .collect();
    world.network.partition(|host| u32::from(cut.contains(&host)));
    for number in BROADCASTS_EACH..BROADCASTS_EACH + BROADCASTS_EACH_WHILE_CUT {
        for &host in &hosts {
            say(&mut world, host, number);
        }
        world.run(Duration::from_secs(1));
    }
    world.network.heal();
    let total = hosts.len() * (BROADCASTS_EACH + BROADCASTS_EACH_WHILE_CUT);
    let mut healed = f64::INFINITY;
    let start = world.now;
    while world.now.since(start) < Duration::from_secs(40) {
        world.run(Duration::from_millis(50));
        heard.read(&world);
        if healed.is_infinite() && cut.iter().all(|&host| heard.count(host) >= total) {
            healed = world.now.since(start).as_secs_f64();
        }
    }
    let want: Vec<usize> = (0..BROADCASTS_EACH + BROADCASTS_EACH_WHILE_CUT).collect();
    for host in 0..settings.members {
        // How a member's own subscribers get its broadcasts does not concern the protocol.
        for &sender in hosts.iter().filter(|sender| **sender != host) {
            let list = heard.at.get(&(host as u32, World::name(sender)));
            let numbers: Vec<usize> = list.into_iter().flatten().map(|(_, number)| *number).collect();
            if numbers != want {
                world.checker.fail(format!("host {host} heard of m{sender}: {numbers:?}"));
            }
        }
    }

    let host = hosts.first().copied().unwrap_or(0);
    let (start, read) = (world.now, world.message_events.len());
    let sent = world.publish(host, "t", b"last");
    let waits = sent.and_then(|number| world.wait_for_delivery(host, number, Duration::from_secs(20)));
    let all = (settings.members as u64, settings.members as u64);
    let done = |world: &World| {
        world.message_events.iter().skip(read).find_map(|(at, _, event)| match event {
            Event::Confirmed { count, of, .. } => Some((*at, (*count, *of))),
            _ => None,
        })
    };
    world.run_until(Duration::from_secs(21), Duration::from_millis(5), |w| done(w).is_some());
    let answer = done(&world);
    if waits.is_none() || answer.map(|(_, counted)| counted) != Some(all) {
        world.checker.fail(format!("reached: {answer:?}"));
    }
    settings
        .row("broadcast")
        .shown("mean ms until all have one", times.mean)
        .shown("most", times.max)
        .shown(&format!("s from the heal until {} members that were cut off have all", cut.len()), healed)
        .none("skipped as lost", heard.skipped as usize)
        .shown("bytes for each", bytes_per_broadcast)
        .shown("ms of `reached`", ms(answer.map(|(at, _)| at.since(start))))
        .failures(world.checker.failures)
}

fn say(world: &mut World, host: usize, number: usize) {
    if world.publish(host, "t", number.to_string().as_bytes()).is_none() {
        world.checker.fail(format!("broadcast {number} of host {host} refused"));
    }
}

/// Random members make twenty queries, one after the other. Every second query asks only members with the tag
/// `role: db`, which every third member has. Hosts whose number ends in 7 have no responder. Each of the
/// others must be asked exactly once, and its answer must arrive.
pub fn query(settings: &Settings) -> Row {
    const QUERIES: usize = 20;
    let mut world = settings.cluster();
    let db = Tags::from([("role".to_owned(), "db".to_owned())]);
    let is_db = |host: usize| host.is_multiple_of(3);
    let responds = |host: usize| host % 10 != 7;
    for host in 0..settings.members {
        if is_db(host) {
            world.command(host, |g, now| g.update_tags(now, db.clone()).is_ok());
        }
        if responds(host) {
            world.respond(host, "q");
        }
    }
    world.run(Duration::from_secs(20));
    let meter = Meter::start(&mut world, Duration::from_secs(20));
    let mut rng = Rng::from_number(settings.seed ^ 0x9e);
    let (mut times, mut silent) = (Vec::new(), 0);
    for number in 0..QUERIES {
        let asker = rng.below(settings.members);
        let filtered = number % 2 == 1;
        let filter = if filtered { db.clone() } else { Tags::new() };
        let mut answers = world.ask_all(asker, &filter, Duration::from_secs(10), Duration::from_millis(1));
        answers.asked.sort_unstable();
        answers.answered.sort_unstable();
        let expected: Vec<usize> =
            (0..settings.members).filter(|&h| responds(h) && (!filtered || is_db(h))).collect();
        if answers.asked != expected || answers.answered != expected {
            let Answers { asked, answered, .. } = answers;
            world.checker.fail(format!(
                "query {number}: {asked:?} asked, {answered:?} answered, expected {expected:?}"
            ));
        }
        if let Some((took, not)) = answers.ended {
            times.push(ms(Some(took)));
            silent += not;
        }
        world.run(Duration::from_secs(1));
    }
    let (bytes, _) = meter.per(&world, QUERIES);
    let times = Quantiles::of(times);
    settings
        .row("query")
        .shown("mean ms until all answers have come", times.mean)
        .shown("most", times.max)
        .none("silent members", silent)
        .shown("bytes for each", bytes)
        .failures(world.checker.failures)
}
