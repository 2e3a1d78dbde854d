//! What a seed draws.

use std::ops::Range;

use hearsay_proto::record::Hashes;
use hearsay_proto::rng::Rng;

use super::Case;
use crate::fault::{Fault, Lasts, Schedule, Timed};
use crate::network::Loss;
use crate::world::Stall;

/// Adds the faults of one kind to a schedule.
type Kind = fn(&mut Draw);

const KINDS: [Kind; 21] = [
    loss,
    |d| {
        let (at, share) = (d.time(), d.share(0.5));
        d.at(at, Fault::Duplicate { share });
    },
    |d| {
        let (at, share) = (d.time(), d.share(0.5));
        d.at(at, Fault::Reorder { share });
    },
    |d| {
        for _ in 0..d.times(3) {
            let hosts = d.side();
            d.part(Fault::Partition { hosts });
        }
    },
    odd_partitions,
    |d| {
        d.spells(6, 0.5, 200..20_000, |d, from| {
            let to = d.host();
            (Fault::Cut { from, to }, Fault::Restore { from, to })
        });
    },
    flapping,
    |d| {
        d.spells(2, 1.0, 500..20_000, |d, host| {
            let is_deaf = d.rng.chance(0.5);
            (if is_deaf { Fault::Deafen { host } } else { Fault::Mute { host } }, Fault::Unplug { host })
        });
    },
    |d| {
        d.spells(d.members.div_ceil(3), 0.7, 10..20_000, |_, host| {
            (Fault::Crash { host }, Fault::Start { host })
        })
    },
    mass_restart,
    rolling_restart,
    |d| {
        let back = super::LEAVE_TIME_MS + 10..super::LEAVE_TIME_MS + 10_000;
        d.spells(2, 0.5, back, |_, host| (Fault::Leave { host }, Fault::Start { host }));
    },
    |d| {
        d.spells(4, 1.0, 100..15_000, |d, host| {
            let kind = if d.rng.chance(0.5) { Stall::Cpu } else { Stall::Io };
            (Fault::Stall { host, kind }, Fault::Resume { host })
        });
    },
    |d| d.spells(2, 1.0, 100..40_000, |_, host| (Fault::Sleep { host }, Fault::Wake { host })),
    // Steps stay within the 10 s above which stamps are refused.
    |d| d.some(4, |d, host| Fault::Clock { host, offset_ms: d.between(0..8_000) as i64 - 4_000 }),
    |d| d.some(2, |d, host| Fault::Uplink { host, bytes_per_second: d.between(2_000..100_000) as u32 }),
    |d| d.once(|d, host| Fault::Socket { host, bytes: d.between(2_000..40_000) as usize }),
    |d| {
        d.spells(2, 1.0, 500..20_000, |d, host| {
            (Fault::Slow { host, micros: d.between(100..30_000) }, Fault::Slow { host, micros: 0 })
        });
    },
    |d| d.some(2, |d, a| Fault::Swap { a, b: d.host() }),
    |d| d.some(2, |_, host| Fault::Move { host }),
    writes,
];

const RUMORS: [&str; 7] = [
    "adaptive",
    "true counter 2",
    "true counter 1",
    "true coin 2",
    "false counter 3",
    "false coin 2",
    "false coin 1",
];

pub(super) struct Draw {
    pub rng: Rng,
    pub members: usize,
    pub length_ms: u64,
    pub schedule: Schedule,
}

impl Draw {
    pub fn at(&mut self, at_ms: u64, fault: Fault) {
        self.schedule.push(Timed { at_ms: at_ms.min(self.length_ms), fault });
    }
    pub fn time(&mut self) -> u64 {
        self.rng.below(self.length_ms as usize) as u64
    }
    pub fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.rng.below((range.end - range.start) as usize) as u64
    }
    pub fn host(&mut self) -> usize {
        self.rng.below(self.members)
    }
    /// Hosts of one side of a partition.
    pub fn side(&mut self) -> Vec<usize> {
        let size = match self.rng.below(3) {
            0 => 1,
            1 => self.members / 2,
            _ => self.rng.below(self.members),
        };
        let mut hosts = self.rng.distinct(size.max(1), self.members);
        hosts.sort_unstable();
        hosts
    }
    /// A partition that mostly ends before the faults do.
    fn part(&mut self, partition: Fault) {
        let at = self.time();
        self.at(at, partition);
        if self.rng.chance(0.7) {
            let until = at + self.between(200..30_000);
            self.at(until, Fault::Heal);
        }
    }
    pub fn times(&mut self, most: usize) -> usize {
        1 + self.rng.below(most)
    }
    /// A fault of a random host at a random time.
    fn once(&mut self, fault: fn(&mut Draw, usize) -> Fault) {
        let (at, host) = (self.time(), self.host());
        let fault = fault(self, host);
        self.at(at, fault);
    }
    fn some(&mut self, most: usize, fault: fn(&mut Draw, usize) -> Fault) {
        (0..self.times(most)).for_each(|_| self.once(fault));
    }
    /// Faults of random hosts at random times, and with this chance also their ends, so many ms later.
    pub fn spells(
        &mut self,
        most: usize,
        ends: f64,
        after: Range<u64>,
        faults: fn(&mut Draw, usize) -> (Fault, Fault),
    ) {
        for _ in 0..self.times(most) {
            let (at, host) = (self.time(), self.host());
            let (begin, end) = faults(self, host);
            self.at(at, begin);
            if ends == 1.0 || self.rng.chance(ends) {
                let until = at + self.between(after.clone());
                self.at(until, end);
            }
        }
    }
    fn share(&mut self, most: f64) -> f64 {
        // Few digits, so that the case survives being printed.
        (self.rng.unit() * most * 1e3).round() / 1e3
    }
}

pub fn draw(seed: u64) -> Case {
    let mut rng = Rng::from_number(seed ^ 0x7377_6172_6d00);
    let members = match rng.below(10) {
        0..4 => 2 + rng.below(7),
        4..8 => 9 + rng.below(16),
        _ => 25 + rng.below(40),
    };
    let length_ms = 15_000 + rng.below(75_000) as u64;
    let style = ["tree", "tree", "push", "lazy-push"][rng.below(4)];
    let patience_ms = [2_000, 4_000, 4_000, 8_000][rng.below(4)];
    let bytes_per_second = [250_000_000, 256_000, 60_000][rng.below(3)];
    let mut draw = Draw { rng, members, length_ms, schedule: Vec::new() };
    for kind in KINDS {
        if draw.rng.chance(0.3) {
            kind(&mut draw);
        }
    }
    draw.schedule.sort_by_key(|t| t.at_ms);
    // Drawn apart, so that everything else of a seed stays as it is.
    let mut apart = Rng::from_number(seed ^ 0x6c65_6e64);
    shorten(&mut apart, 0.5, &mut draw.schedule, |_| Lasts::WhileWriterLives);
    let mut apart = Rng::from_number(seed ^ 0x7261_7265);
    // Some end during the run, others after about an hour.
    shorten(&mut apart, 0.6, &mut draw.schedule, |rng| {
        let most = if rng.chance(0.3) { 60_000 } else { 7_200_000 };
        Lasts::ForMs(1_000 + rng.below(most) as u64)
    });
    jump(&mut apart, members, length_ms, &mut draw.schedule);
    let disks = draw.rng.chance(0.3);
    let style = if draw.rng.chance(0.15) { "mixed" } else { style }.to_owned();
    let rumor =
        if draw.rng.chance(0.6) { RUMORS[0] } else { RUMORS[draw.rng.below(RUMORS.len())] }.to_owned();
    Case {
        seed,
        members,
        style,
        rumor,
        patience_ms,
        bytes_per_second,
        length_ms,
        schedule: draw.schedule,
        disks,
        hashes: [Hashes::Whole, Hashes::ShortKeys, Hashes::Short][apart.below(3)],
        small_tables: apart.chance(0.3),
        without: None,
        application: None,
    }
}

/// In some cases some values do not last for ever.
fn shorten(rng: &mut Rng, cases: f64, schedule: &mut Schedule, time: fn(&mut Rng) -> Lasts) {
    let share = if rng.chance(cases) { rng.unit() } else { 0.0 };
    for timed in schedule {
        if let Fault::Write { lasts: lasts @ Lasts::Always, .. } = &mut timed.fault
            && rng.chance(share)
        {
            *lasts = time(rng);
        }
    }
}

/// In some cases clocks are hours off and are set right before the end. Others refuse what such a member
/// writes, for hours after its clock was ahead, and it may not start anew meanwhile, as its generation would
/// be from the future. So its writes are left to the next host.
fn jump(rng: &mut Rng, members: usize, length_ms: u64, schedule: &mut Schedule) {
    if !rng.chance(0.4) {
        return;
    }
    let starts = |host: usize, schedule: &Schedule| {
        schedule.iter().any(|t| matches!(t.fault, Fault::Start { host: h } if h == host))
    };
    let mut wrong = Vec::new();
    for _ in 0..1 + rng.below(members.div_ceil(4)) {
        let host = rng.below(members);
        if !starts(host, schedule) && !wrong.contains(&host) && wrong.len() + 1 < members {
            wrong.push(host);
        }
    }
    schedule.retain(|timed| !matches!(timed.fault, Fault::Clock { host, .. } if wrong.contains(&host)));
    for &host in &wrong {
        let from = rng.below(length_ms as usize) as u64;
        let until = (from + 1_000 + rng.below(60_000) as u64).min(length_ms);
        let offset_ms = 600_000 + rng.below(10_000_000) as i64;
        schedule.push(Timed { at_ms: from, fault: Fault::Clock { host, offset_ms } });
        schedule.push(Timed { at_ms: until, fault: Fault::Clock { host, offset_ms: 0 } });
    }
    let writes = |fault: &mut Fault| match fault {
        Fault::Write { host, .. } | Fault::Delete { host, .. } => {
            while wrong.contains(host) {
                *host = (*host + 1) % members;
            }
        }
        _ => {}
    };
    schedule.iter_mut().for_each(|timed| writes(&mut timed.fault));
    schedule.sort_by_key(|t| t.at_ms);
}

fn loss(d: &mut Draw) {
    for _ in 0..d.times(2) {
        let share = d.share(0.3);
        let length = 2.0 + d.share(18.0);
        let model = match d.rng.below(3) {
            0 => Loss::Independent(share),
            1 => Loss::LinkBursts { share, length },
            _ => Loss::HostBursts { share, length },
        };
        let at = d.time();
        d.at(at, Fault::Loss { model });
    }
}

/// Not transitive, or open in one direction.
fn odd_partitions(d: &mut Draw) {
    for _ in 0..d.times(2) {
        let (hosts, bridge) = (d.side(), d.host());
        let fault = if d.rng.chance(0.5) { Fault::Bridge { hosts, bridge } } else { Fault::OneWay { hosts } };
        d.part(fault);
    }
}

fn flapping(d: &mut Draw) {
    let (from, to, mut at) = (d.host(), d.host(), d.time());
    let period = d.between(100..5_000);
    for _ in 0..d.times(12) {
        d.at(at, Fault::Cut { from, to });
        d.at(at + period / 2, Fault::Restore { from, to });
        at += period;
    }
}

fn mass_restart(d: &mut Draw) {
    let at = d.time();
    for host in 0..d.members {
        let down = at + d.between(0..1_000);
        let up = down + d.between(1..1_000);
        d.at(down, Fault::Crash { host });
        d.at(up, Fault::Start { host });
    }
}

fn rolling_restart(d: &mut Draw) {
    let (mut at, gap, down) = (d.time(), d.between(500..4_000), d.between(10..9_000));
    for host in 0..d.members {
        d.at(at, Fault::Crash { host });
        d.at(at + down, Fault::Start { host });
        at += gap;
    }
}

fn writes(d: &mut Draw) {
    let keys = 1 + d.rng.below(100);
    for value in 0..d.times(300) as u32 {
        let (at, host, key) = (d.time(), d.host(), d.rng.below(keys) as u32);
        if d.rng.chance(0.15) {
            d.at(at, Fault::Delete { host, key });
        } else {
            let bytes =
                if d.rng.chance(0.03) { d.between(1_400..40_000) } else { d.between(16..400) } as usize;
            d.at(at, Fault::Write { host, key, value, bytes, lasts: Lasts::Always });
        }
    }
}
