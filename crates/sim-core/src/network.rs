//! The simulated network: delay, loss, duplication, reordering, cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::RoundTrip;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;
use serde::{Deserialize, Serialize};

/// How datagrams are lost.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Loss {
    /// Each datagram is lost with this probability, independently of others.
    Independent(f64),
    /// Datagrams of a link are lost in bursts (Gilbert-Elliott), each direction on its own: this mean share,
    /// in bursts of this mean length in packets.
    LinkBursts { share: f64, length: f64 },
    /// Datagrams to a host are lost in such bursts, whoever sends them.
    HostBursts { share: f64, length: f64 },
}

/// Rate at which a stream carries bytes.
const STREAM_BYTES_PER_SECOND: f64 = 50e6;
/// Most bytes that wait for a limited uplink. Further packets are dropped.
const UPLINK_QUEUE_BYTES: f64 = 200_000.0;
/// The longest time that a datagram waits for a limited downlink. Further ones are dropped.
const DOWNLINK_WAIT_MAX: Duration = Duration::from_millis(100);

/// The longest one-way delay between random regions.
const REGION_DELAY_MAX: Duration = Duration::from_millis(600);
/// The delay between regions varies by up to this share.
const REGION_JITTER: f64 = 0.1;

/// The group of hosts that reach all others and are reached by them, whatever their groups.
pub const BRIDGE: u32 = u32::MAX;

/// What the network does to packets. Its random draws come from a generator of its own.
#[derive(Clone, Debug)]
pub struct Network {
    /// Mean one-way delay; default 0.3 ms.
    pub delay: Duration,
    /// Standard deviation of the delay, which is distributed lognormally.
    pub delay_deviation: Duration,
    pub loss: Loss,
    /// Probability that a datagram arrives twice.
    pub duplicate: f64,
    /// Probability that a datagram is held back by up to `reorder_by`, so that later ones pass it.
    pub reorder: f64,
    /// Longest time for which a datagram is held back.
    pub reorder_by: Duration,
    /// Whether connections that cannot pass are refused, as by a firewall, instead of dropped.
    pub refuses: bool,
    /// Hosts whose streams for state never connect, in either direction, although their datagrams pass.
    pub without_streams: BTreeSet<usize>,
    /// The region of each host; empty if there is only one.
    regions: Vec<usize>,
    /// For each region, the one-way delay to a hub through which all regions are connected.
    hub_delays: Vec<Duration>,
    group: Vec<u32>,
    /// Whether datagrams pass from a group to a higher one.
    upwards: bool,
    cut: BTreeSet<(u32, u32)>,
    deaf: Vec<bool>,
    mute: Vec<bool>,
    bad_links: BTreeSet<(u32, u32)>,
    bad_hosts: Vec<bool>,
    uplinks: Vec<Uplink>,
    downlinks: BTreeMap<usize, Downlink>,
}

/// The limit on what a host receives. Its streams share one queue, and its datagrams have another.
#[derive(Clone, Copy, Debug, Default)]
struct Downlink {
    bytes_per_second: f64,
    datagrams_free_at: Mono,
    streams_free_at: Mono,
}

/// The limit on what a host sends. A rate of zero means no limit.
#[derive(Clone, Copy, Debug, Default)]
struct Uplink {
    bytes_per_second: f64,
    free_at: Mono,
}

impl Network {
    /// A clean local network for `hosts` hosts: lognormal delay of mean 0.3 ms, deviation 0.1 ms.
    pub fn lan(hosts: usize) -> Network {
        Network {
            delay: Duration::from_micros(300),
            delay_deviation: Duration::from_micros(100),
            loss: Loss::Independent(0.0),
            duplicate: 0.0,
            reorder: 0.0,
            reorder_by: Duration::from_millis(50),
            refuses: false,
            without_streams: BTreeSet::new(),
            regions: Vec::new(),
            hub_delays: Vec::new(),
            group: vec![0; hosts],
            upwards: false,
            cut: BTreeSet::new(),
            deaf: vec![false; hosts],
            mute: vec![false; hosts],
            bad_links: BTreeSet::new(),
            bad_hosts: vec![false; hosts],
            uplinks: vec![Uplink::default(); hosts],
            downlinks: BTreeMap::new(),
        }
    }

    /// A network between regions: one-way delays of 40 ms, with a deviation of 8 ms.
    pub fn wan(hosts: usize) -> Network {
        let mut net = Network::lan(hosts);
        net.delay = Duration::from_millis(40);
        net.delay_deviation = Duration::from_millis(8);
        net
    }

    pub fn hosts(&self) -> usize {
        self.group.len()
    }

    /// Puts each host into a group. Datagrams pass only within a group, and to and from [`BRIDGE`].
    pub fn partition(&mut self, group_of: impl Fn(usize) -> u32) {
        self.upwards = false;
        for (host, group) in self.group.iter_mut().enumerate() {
            *group = group_of(host);
        }
    }

    /// Like [`Network::partition`], but datagrams pass from a group to a higher one. Streams do not, because
    /// they need both directions.
    pub fn partition_one_way(&mut self, group_of: impl Fn(usize) -> u32) {
        self.partition(group_of);
        self.upwards = true;
    }

    /// Cuts one direction of one link.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from as u32, to as u32));
    }

    /// Lets a host receive nothing from now on.
    pub fn deafen(&mut self, host: usize) {
        self.deaf[host] = true;
    }

    /// Lets nothing arrive that a host sends from now on.
    pub fn mute(&mut self, host: usize) {
        self.mute[host] = true;
    }

    /// Restores one direction of one link.
    pub fn restore(&mut self, from: usize, to: usize) {
        self.cut.remove(&(from as u32, to as u32));
    }

    /// Reverses [`Network::deafen`] and [`Network::mute`].
    pub fn end_deaf_and_mute(&mut self, host: usize) {
        self.deaf[host] = false;
        self.mute[host] = false;
    }

    /// Limits what a host sends. Zero means no limit.
    pub fn limit_uplink(&mut self, host: usize, bytes_per_second: f64) {
        self.uplinks[host].bytes_per_second = bytes_per_second;
    }

    /// Rate at which streams from this host carry bytes.
    pub fn stream_rate(&self, host: usize) -> f64 {
        let own = self.uplinks[host].bytes_per_second;
        if own > 0.0 { own.min(STREAM_BYTES_PER_SECOND) } else { STREAM_BYTES_PER_SECOND }
    }

    /// Queues a packet of this size at a host's uplink. Returns the time until it has left, or none if the
    /// queue is full.
    pub fn enter_uplink(&mut self, now: Mono, host: usize, bytes: usize) -> Option<Duration> {
        let link = &mut self.uplinks[host];
        if link.bytes_per_second <= 0.0 {
            return Some(Duration::ZERO);
        }
        let waiting = link.free_at.since(now).as_secs_f64() * link.bytes_per_second;
        if waiting + bytes as f64 > UPLINK_QUEUE_BYTES {
            return None;
        }
        link.free_at = link.free_at.max(now) + Duration::from_secs_f64(bytes as f64 / link.bytes_per_second);
        Some(link.free_at.since(now))
    }

    /// Limits the datagrams and the streams for state that a host receives. Zero means no limit.
    pub fn limit_downlink(&mut self, host: usize, bytes_per_second: f64) {
        if bytes_per_second > 0.0 {
            self.downlinks.entry(host).or_default().bytes_per_second = bytes_per_second;
        } else {
            self.downlinks.remove(&host);
        }
    }

    /// Queues a datagram of this size at a host's downlink. Returns the time until it has passed, or none if the
    /// queue is full.
    pub(crate) fn enter_downlink(&mut self, now: Mono, host: usize, bytes: usize) -> Option<Duration> {
        let Some(link) = self.downlinks.get_mut(&host) else { return Some(Duration::ZERO) };
        if link.datagrams_free_at.since(now) > DOWNLINK_WAIT_MAX {
            return None;
        }
        let transfer = Duration::from_secs_f64(bytes as f64 / link.bytes_per_second);
        link.datagrams_free_at = link.datagrams_free_at.max(now) + transfer;
        Some(link.datagrams_free_at.since(now))
    }

    /// Queues a frame of this size at a host's downlink, and returns when it has passed.
    pub(crate) fn frame_passes_downlink_at(&mut self, now: Mono, host: usize, bytes: usize) -> Mono {
        let Some(link) = self.downlinks.get_mut(&host) else { return now };
        let transfer = Duration::from_secs_f64(bytes as f64 / link.bytes_per_second);
        link.streams_free_at = link.streams_free_at.max(now) + transfer;
        link.streams_free_at
    }

    /// Ends partitions, cuts, [`Network::deafen`] and [`Network::mute`]. Loss, duplication and reordering
    /// stay.
    pub fn heal(&mut self) {
        self.group.fill(0);
        self.upwards = false;
        self.refuses = false;
        self.cut.clear();
        self.deaf.fill(false);
        self.mute.fill(false);
    }

    /// Whether every host is [`Network::connected`] to every other.
    pub fn is_whole(&self) -> bool {
        let mut sides = self.group.iter().filter(|side| **side != BRIDGE);
        let first = sides.next();
        sides.all(|side| Some(side) == first)
            && self.cut.is_empty()
            && !self.mute.contains(&true)
            && !self.deaf.contains(&true)
    }

    /// Whether no partition, cut or other fault keeps packets from passing from one host to another.
    pub fn connected(&self, from: usize, to: usize) -> bool {
        let (a, b) = (self.group[from], self.group[to]);
        (a == b || a == BRIDGE || b == BRIDGE || self.upwards && a < b)
            && !self.mute[from]
            && !self.deaf[to]
            && !self.cut.contains(&(from as u32, to as u32))
    }

    /// Puts each host into a region. A packet between two regions is delayed by the sum of their
    /// `hub_delays`, in addition to `delay`.
    pub fn set_regions(&mut self, hub_delays: &[Duration], region_of: impl FnMut(usize) -> usize) {
        self.regions = (0..self.hosts()).map(region_of).collect();
        self.hub_delays = hub_delays.to_vec();
    }

    /// Spreads the hosts over up to three regions, which are 0 to 600 ms apart in each direction.
    pub fn draw_regions(&mut self, seed: u64) {
        let mut rng = Rng::from_number(seed ^ 0x7265_6769);
        let half = rng.up_to(REGION_DELAY_MAX / 2);
        self.set_regions(&[half, half, rng.up_to(half)], |_| rng.below(3));
    }

    /// Shortens all round trips to the range in which the guarantees promise availability.
    pub fn limit_to_supported_distance(&mut self) {
        let most = (RoundTrip::SUPPORTED.duration() / 2).saturating_sub(self.delay) / 2;
        self.hub_delays.iter_mut().for_each(|delay| *delay = most.min(*delay));
    }

    fn distance(&self, from: usize, to: usize) -> Duration {
        match (self.regions.get(from), self.regions.get(to)) {
            (Some(&from), Some(&to)) if from != to => self.hub_delays[from] + self.hub_delays[to],
            _ => Duration::ZERO,
        }
    }

    /// The longest mean one-way delay that regions add between two hosts.
    pub fn distance_max(&self) -> Duration {
        let hosts = || 0..self.regions.len();
        hosts().flat_map(|from| hosts().map(move |to| self.distance(from, to))).max().unwrap_or_default()
    }

    /// Draws the delay of a packet between two hosts.
    pub fn draw_path_delay(&self, rng: &mut Rng, from: usize, to: usize) -> Duration {
        let (local, distance) = (self.draw_delay(rng), self.distance(from, to));
        if distance.is_zero() { local } else { local + rng.jitter(distance, REGION_JITTER) }
    }

    /// Draws the delay of a packet within a region.
    pub fn draw_delay(&self, rng: &mut Rng) -> Duration {
        let mean = self.delay.as_secs_f64();
        let deviation = self.delay_deviation.as_secs_f64();
        if deviation <= 0.0 || mean <= 0.0 {
            return self.delay;
        }
        let variance = (1.0 + (deviation / mean).powi(2)).ln();
        let location = mean.ln() - variance / 2.0;
        Duration::from_secs_f64((location + variance.sqrt() * normal(rng)).exp())
    }

    /// Draws whether a packet is lost, and advances the burst state of its link or host.
    pub fn draw_lost(&mut self, rng: &mut Rng, from: usize, to: usize) -> bool {
        // In the bad state all packets are lost. For a mean loss p and a mean burst length L, that state is
        // left with probability 1/L and entered with p / (L (1 - p)).
        let step = |bad: bool, share: f64, length: f64, rng: &mut Rng| {
            if bad { !rng.chance(1.0 / length) } else { rng.chance(share / (length * (1.0 - share))) }
        };
        match self.loss {
            Loss::Independent(p) => p > 0.0 && rng.chance(p),
            Loss::LinkBursts { share, length } => {
                let link = (from as u32, to as u32);
                let bad = step(self.bad_links.contains(&link), share, length, rng);
                if bad {
                    self.bad_links.insert(link);
                } else {
                    self.bad_links.remove(&link);
                }
                bad
            }
            Loss::HostBursts { share, length } => {
                let bad = step(self.bad_hosts[to], share, length, rng);
                self.bad_hosts[to] = bad;
                bad
            }
        }
    }
}

/// Draws from the standard normal distribution (Box-Muller).
pub fn normal(rng: &mut Rng) -> f64 {
    let u = 1.0 - rng.unit();
    let v = rng.unit();
    (-2.0 * u.ln()).sqrt() * (std::f64::consts::TAU * v).cos()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_have_the_mean_asked_for() {
        let net = Network::wan(2);
        let mut rng = Rng::from_number(1);
        let mean = (0..20_000).map(|_| net.draw_delay(&mut rng).as_secs_f64()).sum::<f64>() / 20_000.0;
        assert!((mean - 0.040).abs() < 0.0005, "{mean}");
    }

    #[test]
    fn bursts_have_the_share_and_length_asked_for() {
        for loss in [
            Loss::LinkBursts { share: 0.2, length: 10.0 },
            Loss::HostBursts { share: 0.2, length: 10.0 },
            Loss::Independent(0.2),
        ] {
            let mut net = Network::lan(2);
            net.loss = loss;
            let mut rng = Rng::from_number(2);
            let lost: Vec<bool> = (0..400_000).map(|_| net.draw_lost(&mut rng, 0, 1)).collect();
            let share = lost.iter().filter(|&&l| l).count() as f64 / lost.len() as f64;
            let bursts = lost.windows(2).filter(|w| !w[0] && w[1]).count() as f64;
            let length = share * lost.len() as f64 / bursts;
            assert!((share - 0.2).abs() < 0.01, "{loss:?} {share}");
            let expected = if matches!(loss, Loss::Independent(_)) { 1.25 } else { 10.0 };
            assert!((length / expected - 1.0).abs() < 0.05, "{loss:?} {length}");
        }
    }

    #[test]
    fn uplinks_queue_and_overflow() {
        let mut net = Network::lan(2);
        assert_eq!(net.enter_uplink(Mono(0), 0, 1_000_000), Some(Duration::ZERO));
        net.limit_uplink(0, 100_000.0);
        assert_eq!(net.enter_uplink(Mono(0), 0, 1_000), Some(Duration::from_millis(10)));
        assert_eq!(net.enter_uplink(Mono(5_000_000), 0, 1_000), Some(Duration::from_millis(15)));
        assert_eq!(net.enter_uplink(Mono(0), 0, 199_000), None);
        assert_eq!(net.enter_uplink(Mono(1_000_000_000), 0, 1_000), Some(Duration::from_millis(10)));
        assert_eq!((net.stream_rate(0), net.stream_rate(1)), (100_000.0, 50e6));
    }

    #[test]
    fn downlinks_queue_frames_and_drop_late_datagrams() {
        let mut net = Network::lan(2);
        net.limit_downlink(0, 10_000.0);
        let datagrams = [(); 3].map(|()| net.enter_downlink(Mono(0), 0, 1_000));
        assert_eq!(datagrams, [Some(100), Some(200), None].map(|ms| ms.map(Duration::from_millis)));
        let frames = [0, 0, 1].map(|host| net.frame_passes_downlink_at(Mono(0), host, 10_000));
        assert_eq!(frames, [Mono(1_000_000_000), Mono(2_000_000_000), Mono(0)]);
    }

    #[test]
    fn partitions_cuts_deaf_and_mute_end_with_heal() {
        let mut net = Network::lan(4);
        net.partition(|h| u32::from(h >= 2));
        assert!(net.connected(0, 1) && !net.connected(1, 2));
        net.partition(|h| [0, BRIDGE, 1, 1][h]);
        assert!(!net.connected(0, 2) && net.connected(0, 1) && net.connected(1, 3) && net.connected(3, 1));
        net.partition_one_way(|h| u32::from(h >= 2));
        assert!(net.connected(0, 2) && !net.connected(2, 0));
        net.heal();
        assert!(net.connected(2, 0));
        net.cut(0, 1);
        assert!(!net.connected(0, 1) && net.connected(1, 0));
        net.deafen(3);
        net.mute(2);
        assert!(!net.connected(0, 3) && net.connected(3, 0) && !net.connected(2, 0) && net.connected(0, 2));
        net.heal();
        assert!((0..4).all(|a| (0..4).all(|b| net.connected(a, b))));
    }
}
