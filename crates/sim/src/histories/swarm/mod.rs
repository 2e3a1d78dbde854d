//! Swarm runs: each seed draws its own subset of faults and sizes (Groce et al. 2012), invariants hold at
//! every step, and after the faults the cluster must become whole within a stated bound.

mod departures;
mod draw;
mod shrink;
pub mod system;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::config::{Interest, RepairRule, Setting, Style};
use hearsay_proto::entry::{Entry, Key};
use hearsay_proto::record::Hashes;
use hearsay_proto::{Config, Gossip};
use serde::{Deserialize, Serialize};

use crate::fault::{Fault, Schedule, Timed, is_a_value, key_name};
use crate::histories::Figures;
use crate::world::World;

pub use draw::draw;
pub use shrink::shrink;

/// After the last fault every view is full and every root equal within this. Two islands that are too small
/// to hold a dead statement about each other contact a seed each 5 s with probability 1/4 (`J4`): 22 tries fail
/// once in 600.
pub const WHOLE_WITHIN: Duration = Duration::from_secs(120);
/// For this long afterwards nothing may change any more.
const STAYS_WHOLE: Duration = Duration::from_secs(15);
/// Most that the clock of a member differs from the true time in the end.
const CLOCKS_DIFFER: Duration = Duration::from_secs(10);
/// Within this long after the end of a lifetime a member has marked the value as gone.
const NOTICES_ENDS_WITHIN: Duration = Duration::from_secs(1);
const JOIN_WITHIN: Duration = Duration::from_secs(2);
/// Least time a disk takes for a batch.
const DISK_LATENCY: Duration = Duration::from_millis(20);
/// Processes of members that left end this long after.
const LEAVE_TIME_MS: u64 = 3_000;

/// Everything that decides a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Case {
    /// Seed of the world.
    pub seed: u64,
    pub members: usize,
    /// A value of `gossip.style`, or "mixed": members in turn. All styles flush.
    pub style: String,
    /// When members stop passing an update on, as the option `gossip.rumor` says it.
    pub rumor: String,
    pub patience_ms: u64,
    /// Budget per member.
    pub bytes_per_second: u64,
    /// Time of faults.
    pub length_ms: u64,
    /// The faults.
    pub schedule: Schedule,
    /// Members have disks, from which their state comes back.
    pub disks: bool,
    /// How many bits the hashes of records have in messages.
    #[serde(with = "HashBits")]
    pub hashes: Hashes,
    /// Whether tables and windows are so small that they are full all the time.
    pub small_tables: bool,
    /// The rule that members do without.
    #[serde(skip)]
    pub without: Option<RepairRule>,
    /// The application that all members run. Without one they only write what the schedule says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<system::Application>,
}

/// [`Hashes`], as a case has them.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Hashes", rename_all = "kebab-case")]
enum HashBits {
    Whole,
    ShortKeys,
    Short,
}

/// The words of a failure without numbers and names: shrinking keeps its kind.
pub fn kind(failure: &str) -> String {
    failure.chars().filter(|c| !c.is_ascii_digit()).take(60).collect()
}

/// Sets the style and its stopping rule. The tree has no such rule, so push-pull replaces it if there is one.
fn set_gossip(config: &mut Config, style: Style, interest: Interest) {
    let replaces_tree = style == Style::Tree && interest != Interest::Adaptive;
    config.gossip.style = if replaces_tree { Style::PushPull } else { style };
    config.gossip.interest = interest;
}

impl Case {
    fn interest(&self) -> Interest {
        Interest::read(&self.rumor).unwrap_or(Interest::Adaptive)
    }

    fn config(&self) -> Config {
        let mut config = Config::lan();
        config.detector.patience = Duration::from_millis(self.patience_ms);
        config.bytes_per_second_max = self.bytes_per_second;
        let style = Style::read(&self.style).unwrap_or(Style::Tree);
        set_gossip(&mut config, style, self.interest());
        config.hashes = self.hashes;
        if self.small_tables {
            let limits = &mut config.limits;
            (limits.hot_entries_max, limits.unflushed_max) = (16, 16);
            (limits.wants_max, limits.needs_max) = (8, 64);
            limits.change_log_max = 128;
        }
        config.anti_entropy.without = self.without;
        config
    }

    /// A world of its members, which start one after the other.
    fn start(&self, prepare: impl FnOnce(&mut World)) -> World {
        let mut world = World::new(self.seed, self.members, self.config());
        if self.style == "mixed" {
            for host in 0..self.members {
                let mut config = self.config();
                let interest = if host % 2 == 1 { Interest::Adaptive } else { self.interest() };
                set_gossip(&mut config, [Style::Tree, Style::Push, Style::LazyPush][host % 3], interest);
                world.configure(host, config);
            }
        }
        if self.disks {
            world.add_disks(DISK_LATENCY);
        }
        prepare(&mut world);
        for host in 0..self.members {
            world.start_usual(host);
            world.run(JOIN_WITHIN / self.members as u32);
        }
        world
    }

    /// The world of this case after its faults were cleared, with no process of a member that left. Prints
    /// what the host `traced` does.
    pub fn play(&self, traced: Option<usize>) -> World {
        let mut world = self.start(|world| traced.into_iter().for_each(|host| world.watch(host)));
        let mut schedule = self.schedule.clone();
        for timed in &self.schedule {
            if let Fault::Leave { host } = timed.fault {
                schedule.push(Timed { at_ms: timed.at_ms + LEAVE_TIME_MS, fault: Fault::Crash { host } });
            }
        }
        schedule.sort_by_key(|t| t.at_ms);
        world.play(&schedule, Duration::from_millis(self.length_ms));
        world.clear_faults();
        // Clocks that are hours off are set right in the end, also where shrinking has left that out.
        let is_wrong = |offset_ms: i64| offset_ms.unsigned_abs() > CLOCKS_DIFFER.as_millis() as u64;
        for host in world.hosts.iter_mut().filter(|host| is_wrong(host.clock_offset_ms)) {
            host.clock_offset_ms = 0;
        }
        world
    }

    /// Runs it.
    ///
    /// # Errors
    /// The first violated invariant.
    pub fn run(&self) -> Result<Figures, String> {
        self.run_within(WHOLE_WITHIN, None)
    }

    /// Runs it with another bound than [`WHOLE_WITHIN`], and prints what the host `traced` does.
    ///
    /// # Errors
    /// The first violated invariant.
    pub fn run_within(&self, bound: Duration, traced: Option<usize>) -> Result<Figures, String> {
        if let Some(application) = &self.application {
            return system::run(self, application, bound, traced);
        }
        let mut world = self.play(traced);
        let whole = converge(&mut world, bound, &[])?;
        let mut figures = Figures::default();
        figures.count("steps", world.steps as usize);
        figures.time("whole", whole);
        Ok(figures)
    }

    /// The command that repeats the seed, and this case as JSON for `--case`.
    pub fn reproduction(&self) -> String {
        let (seed, faults) = (self.seed, self.schedule.len());
        let system = if self.application.is_some() { " --system" } else { "" };
        let json = serde_json::to_string(self).unwrap_or_default();
        format!(
            "repeat: cargo run --release -p hearsay-sim -- swarm{system} --seed {seed}\n  or with {faults} faults, from a file for --case: {json}"
        )
    }

    /// Hash of every step of the run.
    pub fn trace(&self) -> String {
        let mut world = self.start(|world| world.trace_on = true);
        world.play(&self.schedule, Duration::from_millis(self.length_ms));
        world.trace()
    }
}

/// Checks that the members converge within `bound`, and on what. Returns how long they took. The values of
/// `other_keys` are not checked.
fn converge(world: &mut World, bound: Duration, other_keys: &[&[u8]]) -> Result<Duration, String> {
    check(world)?;
    let whole = world.run_until(bound, Duration::from_millis(200), World::is_whole);
    check(world)?;
    let whole = whole.ok_or_else(|| not_whole(world))?;
    world.run(STAYS_WHOLE);
    check(world)?;
    stays_whole(world)?;
    contents(world, other_keys)?;
    departures::check_former_members(world)?;
    Ok(whole)
}

fn check(world: &World) -> Result<(), String> {
    world.checker.failures.first().map_or(Ok(()), |what| Err(what.clone()))
}

/// Says which hosts do not see all others, or hold other records than they do.
pub(crate) fn not_whole(world: &World) -> String {
    let up = world.up().count();
    let living = world.members().map(|(host, gossip)| (host, gossip.live_count()));
    let living: Vec<(usize, usize)> = living.filter(|&(_, living)| living != up).collect();
    if living.is_empty() {
        let keys: Vec<usize> = world.members().map(|(_, gossip)| gossip.len()).collect();
        return format!("roots differ at {:?}; keys {keys:?}; {}", world.now, differences(world));
    }
    format!("views not full at {:?}: {up} are up, (host, living) {living:?}", world.now)
}

/// Members and keys of which not all hold the same record: the name with each version and its hosts.
fn differences(world: &World) -> String {
    let differing = |name: &str, version: &dyn Fn(&Gossip) -> String| {
        let mut versions: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (host, gossip) in world.members() {
            versions.entry(version(gossip)).or_default().push(host);
        }
        (versions.len() > 1).then(|| format!("{name}: {versions:?} "))
    };
    let members = world.up().map(|host| world.running_name(host)).filter_map(|name| {
        differing(&name, &|gossip| {
            let member = gossip.member(&name);
            let held = member.map(|m| {
                let p = &m.profile;
                (p.generation.0, p.revision, p.address.ip(), m.incarnation.0)
            });
            format!("{held:?}")
        })
    });
    let keys: BTreeSet<Key> =
        shown(world).into_iter().flat_map(|(_, map)| map).map(|e| e.key.clone()).collect();
    let keys = keys.iter().filter_map(|key| {
        differing(&String::from_utf8_lossy(key), &|gossip| format!("{:?}", gossip.version_of(key)))
    });
    let text: String = members.chain(keys).collect();
    if text.is_empty() { "members and values are alike".to_owned() } else { text }
}

/// What each member that is up shows its user.
fn shown(world: &World) -> Vec<(usize, Vec<Arc<Entry>>)> {
    let scan =
        |(host, gossip): (usize, &Gossip)| (host, gossip.scan(world.clock(host), b"", None, 1_000_000));
    world.members().map(scan).collect()
}

/// Each entry that one member shows and another one lacks, with the latter.
fn lacking(maps: &[(usize, Vec<Arc<Entry>>)]) -> impl Iterator<Item = (usize, &Arc<Entry>)> {
    let all: BTreeMap<_, _> =
        maps.iter().flat_map(|(_, map)| map).map(|e| ((&e.key, e.version), e)).collect();
    maps.iter().flat_map(move |(host, map)| {
        let has = |e: &Entry| {
            map.binary_search_by(|own| own.key.cmp(&e.key))
                .is_ok_and(|at| map.get(at).is_some_and(|own| **own == *e))
        };
        all.values().copied().filter(|e| !has(e)).map(|e| (*host, e)).collect::<Vec<_>>()
    })
}

/// Whether the lifetime of this value is over by the clock of this host. Clocks differ a little, so it does
/// not end everywhere at one moment.
fn is_over(world: &World, host: usize, entry: &Entry) -> bool {
    let end = entry.ttl_ms.map(|ttl_ms| entry.version.stamp.wall().0 + ttl_ms);
    !entry.is_ephemeral() && end.is_some_and(|end| end <= world.clock(host).wall.0)
}

/// From now on states may differ only while lifetimes end, of which the next one may end before the last one
/// has ended everywhere.
fn stays_whole(world: &mut World) -> Result<(), String> {
    let mut explained_at = world.now;
    while !world.is_whole() {
        let maps = shown(world);
        let mut lacking = lacking(&maps).peekable();
        if world.views_full() && lacking.peek().is_some() && lacking.all(|(h, e)| is_over(world, h, e)) {
            explained_at = world.now;
        } else if world.now.since(explained_at) > NOTICES_ENDS_WITHIN {
            return Err(format!("did not stay whole: {}", not_whole(world)));
        }
        world.run(Duration::from_millis(200));
        check(world)?;
    }
    Ok(())
}

/// Equal roots must mean equal maps, and every value one that was written.
fn contents(world: &World, other_keys: &[&[u8]]) -> Result<(), String> {
    let maps = shown(world);
    let Some((first_host, first)) = maps.first() else { return Ok(()) };
    for entry in first.iter().filter(|entry| !other_keys.contains(&&*entry.key)) {
        let number = std::str::from_utf8(&entry.key).ok().and_then(|k| k.strip_prefix("k/")?.parse().ok());
        if !number.is_some_and(|n| key_name(n).as_bytes() == &*entry.key && is_a_value(n, &entry.value)) {
            return Err(format!("host {first_host} holds what nobody wrote: {entry:?}"));
        }
    }
    for (host, map) in &maps {
        let now = world.clock(*host).wall.0;
        let lost = world.checker.limited[*host].iter().find(|(key, (version, end))| {
            let newest = world.gossip(*host).and_then(|g| g.version_of(key));
            *end > now + 1_000 && newest <= Some(*version) && !map.iter().any(|e| e.key == **key)
        });
        if let Some((key, (version, end))) = lost {
            let left_ms = end - now;
            let lost = format!("{key:?} of {version} {left_ms} ms before the end of its lifetime");
            return Err(format!("host {host} has lost {lost}"));
        }
        let lent = map.iter().filter(|e| e.is_ephemeral()).map(|e| e.key.clone()).collect();
        let told = &world.checker.ephemeral_keys[*host];
        if *told != lent {
            return Err(format!("host {host} shows {lent:?}, and has told {told:?}"));
        }
        let orphan = map.iter().find(|e| {
            e.is_ephemeral() && !world.members().any(|(_, gossip)| gossip.id() == e.version.writer)
        });
        if let Some(orphan) = orphan {
            return Err(format!("host {host} shows what a dead member wrote: {orphan:?}"));
        }
    }
    match lacking(&maps).find(|(host, entry)| !is_over(world, *host, entry)) {
        Some((host, entry)) => {
            let lacks = format!("{:?} of {:?}", entry.key, entry.version);
            Err(format!("roots are equal, and host {host} lacks {lacks}"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_their_seeds() {
        let kinds: BTreeSet<String> = (0..40)
            .flat_map(|seed| draw(seed).schedule)
            .map(|t| {
                let json = serde_json::to_value(&t.fault).unwrap();
                json["fault"].as_str().unwrap().to_owned()
            })
            .collect();
        assert!(kinds.len() >= 20, "40 seeds draw only {kinds:?}");
        for seed in 0..20 {
            let case = draw(seed);
            assert_eq!(case, draw(seed));
            assert!(case.schedule.is_sorted_by_key(|t| t.at_ms));
            let text = serde_json::to_string(&case).unwrap();
            assert_eq!(serde_json::from_str::<Case>(&text).unwrap(), case);
        }
    }

    #[test]
    fn failures_are_alike_whatever_their_numbers() {
        assert_eq!(kind("host 3 at 1.5s: m4 fell"), kind("host 12 at 11.25s: m9 fell"));
        assert_ne!(kind("host 3 at 1.5s: m4 fell"), kind("roots differ at 9s"));
    }
}
