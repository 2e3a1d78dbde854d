//! Faults as data, so that a schedule of them can be recorded, replayed and shrunk.

use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::rng::Rng;
use serde::{Deserialize, Serialize};

use crate::network::{BRIDGE, Loss, Network};
use crate::world::{SOCKET_BYTES, Stall, World};

/// The first key of a [`Fault::Fill`].
pub const FILL_KEYS: u32 = 100_000;

/// A fault, its end, or a write. Those that name a host which does not exist are ignored, so that a schedule
/// works with fewer hosts, too.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "fault")]
pub enum Fault {
    /// The process ends.
    Crash { host: usize },
    /// The process starts under the same name as before. Its seeds are hosts 0, 1 and 2.
    Start { host: usize },
    /// The member leaves.
    Leave { host: usize },
    /// The host loses its power: nothing closes its connections, and nothing answers at its address.
    Vanish { host: usize },
    /// The event loop of the process is blocked, or runs again.
    EventLoop { host: usize, is_blocked: bool },
    /// The process runs out of memory, or has memory again.
    Memory { host: usize, is_exhausted: bool },
    /// The disk has room only for votes, or for everything again.
    Disk { host: usize, is_full: bool },
    /// The member saves all its writes, unless its disk is full.
    Flush { host: usize },
    /// A member writes this many keys from [`FILL_KEYS`] on, as far as its limits allow.
    Fill { host: usize, keys: u32, bytes: usize, ttl_ms: u64 },
    /// The process stands still.
    Stall { host: usize, kind: Stall },
    /// A stalled process continues.
    Resume { host: usize },
    /// These hosts are cut off from all others, together.
    Partition { hosts: Vec<usize> },
    /// These hosts are cut off from all others, except host `bridge`, which reaches both sides.
    Bridge { hosts: Vec<usize>, bridge: usize },
    /// What these hosts send reaches only each other, but they receive from all.
    OneWay { hosts: Vec<usize> },
    /// Ends partitions, cuts of links, and faults of hosts that receive or send nothing.
    Heal,
    /// One direction of a link is cut.
    Cut { from: usize, to: usize },
    /// A cut direction of a link works again.
    Restore { from: usize, to: usize },
    /// The host receives nothing.
    Deafen { host: usize },
    /// Nothing that the host sends arrives.
    Mute { host: usize },
    /// Ends `Deafen` and `Mute` of the host.
    Unplug { host: usize },
    /// Changes how datagrams are lost.
    Loss { model: Loss },
    /// Share of datagrams that arrive twice.
    Duplicate { share: f64 },
    /// Share of datagrams held back by up to 50 ms.
    Reorder { share: f64 },
    /// The computer sleeps: nothing runs or arrives, and its monotonic clock stands still.
    Sleep { host: usize },
    /// The computer wakes.
    Wake { host: usize },
    /// The wall clock is set this far off the true time.
    Clock { host: usize, offset_ms: i64 },
    /// The host sends at most this many bytes per second; zero is no limit.
    Uplink { host: usize, bytes_per_second: u32 },
    /// The host's socket keeps this many bytes.
    Socket { host: usize, bytes: usize },
    /// The host needs this long to handle a datagram.
    Slow { host: usize, micros: u64 },
    /// Two hosts change addresses.
    Swap { a: usize, b: usize },
    /// The host gets an address that nobody had.
    Move { host: usize },
    /// A member writes a key, unless its process is stalled.
    Write { host: usize, key: u32, value: u32, bytes: usize, lasts: Lasts },
    /// A member deletes a key.
    Delete { host: usize, key: u32 },
}

/// How long a value lasts.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lasts {
    Always,
    ForMs(u64),
    WhileWriterLives,
}

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Timed {
    /// Milliseconds after the start of the schedule.
    pub at_ms: u64,
    /// What happens.
    #[serde(flatten)]
    pub fault: Fault,
}

/// Faults in the order of their times.
pub type Schedule = Vec<Timed>;

impl Fault {
    /// All hosts that the fault names.
    pub fn hosts(&self) -> Vec<usize> {
        match self {
            Fault::Crash { host }
            | Fault::Start { host }
            | Fault::Leave { host }
            | Fault::Vanish { host }
            | Fault::EventLoop { host, .. }
            | Fault::Memory { host, .. }
            | Fault::Disk { host, .. }
            | Fault::Flush { host }
            | Fault::Fill { host, .. }
            | Fault::Stall { host, .. }
            | Fault::Resume { host }
            | Fault::Sleep { host }
            | Fault::Wake { host }
            | Fault::Deafen { host }
            | Fault::Mute { host }
            | Fault::Unplug { host }
            | Fault::Clock { host, .. }
            | Fault::Uplink { host, .. }
            | Fault::Socket { host, .. }
            | Fault::Slow { host, .. }
            | Fault::Move { host }
            | Fault::Write { host, .. }
            | Fault::Delete { host, .. } => vec![*host],
            Fault::Cut { from, to } | Fault::Restore { from, to } => vec![*from, *to],
            Fault::Swap { a, b } => vec![*a, *b],
            Fault::Partition { hosts } | Fault::OneWay { hosts } => hosts.clone(),
            Fault::Bridge { hosts, bridge } => hosts.iter().chain([bridge]).copied().collect(),
            Fault::Heal | Fault::Loss { .. } | Fault::Duplicate { .. } | Fault::Reorder { .. } => Vec::new(),
        }
    }
}

/// The key that stands for this number.
pub fn key_name(key: u32) -> String {
    format!("k/{key}")
}

/// The value that a host writes to a key as its `value`-th. It names its writer, so that [`is_a_value`] finds
/// values that nobody has written.
pub fn value_bytes(host: usize, key: u32, value: u32, bytes: usize) -> Arc<[u8]> {
    let mut text = format!("{host}.{key}.{value}.{bytes}.").into_bytes();
    let from = text.len();
    text.extend((from..bytes).map(|i| (i as u32 ^ value) as u8));
    Arc::from(text)
}

/// Whether a [`Fault::Write`] can have written this value to this key.
pub fn is_a_value(key: u32, value: &[u8]) -> bool {
    let text = String::from_utf8_lossy(value);
    let numbers: Vec<usize> = text.split('.').take(4).filter_map(|number| number.parse().ok()).collect();
    let [host, of, number, bytes] = numbers[..] else { return false };
    of == key as usize && *value_bytes(host, key, number as u32, bytes) == *value
}

impl Network {
    /// Applies a fault of the network, and ignores any other.
    pub fn apply(&mut self, fault: &Fault) {
        match *fault {
            Fault::Partition { ref hosts } => self.partition(|h| u32::from(hosts.contains(&h))),
            Fault::Bridge { ref hosts, bridge } => self.partition(|h| match h {
                _ if h == bridge => BRIDGE,
                _ => u32::from(hosts.contains(&h)),
            }),
            // Datagrams pass only from a lower group to a higher one.
            Fault::OneWay { ref hosts } => {
                self.partition_one_way(|h| u32::from(hosts.contains(&h)));
            }
            Fault::Heal => self.heal(),
            Fault::Cut { from, to } => self.cut(from, to),
            Fault::Restore { from, to } => self.restore(from, to),
            Fault::Deafen { host } => self.deafen(host),
            Fault::Mute { host } => self.mute(host),
            Fault::Unplug { host } => self.end_deaf_and_mute(host),
            Fault::Loss { model } => self.loss = model,
            Fault::Duplicate { share } => self.duplicate = share,
            Fault::Reorder { share } => self.reorder = share,
            Fault::Uplink { host, bytes_per_second } => {
                self.limit_uplink(host, f64::from(bytes_per_second));
            }
            _ => {}
        }
    }

    /// Ends cuts, and loses, repeats and holds back nothing any more.
    pub fn clear_faults(&mut self) {
        self.heal();
        (self.loss, self.duplicate, self.reorder) = (Loss::Independent(0.0), 0.0, 0.0);
    }

    /// Draws the delay, and which shares of datagrams are lost, arrive twice, and are held back: one of
    /// `reorder`.
    pub fn draw_quality(&mut self, rng: &mut Rng, reorder: &[f64]) {
        self.delay = Duration::from_secs_f64([0.3, 1.5, 10.0, 45.0][rng.below(4)] / 1e3);
        self.delay_deviation = self.delay / 4;
        self.loss = Loss::Independent([0.0, 0.01, 0.05, 0.2][rng.below(4)]);
        self.duplicate = [0.0, 0.05][rng.below(2)];
        self.reorder = reorder[rng.below(reorder.len())];
    }
}

impl World {
    /// The seeds of a host: hosts 0, 1 and 2, except itself.
    pub fn usual_seeds(&self, host: usize) -> Vec<usize> {
        (0..3.min(self.hosts.len())).filter(|&s| s != host).collect()
    }

    /// Starts the process of a host, which joins by its usual seeds.
    pub fn start_usual(&mut self, host: usize) {
        let seeds = self.usual_seeds(host);
        self.start(host, &seeds);
    }

    /// Lets one fault happen.
    pub fn apply(&mut self, fault: &Fault) {
        if fault.hosts().iter().any(|&h| h >= self.hosts.len()) {
            return;
        }
        if let Fault::Leave { host } | Fault::Write { host, .. } | Fault::Delete { host, .. } = *fault
            && self.hosts[host].stands_still()
        {
            return;
        }
        match *fault {
            Fault::Crash { host } => self.crash(host),
            Fault::Start { host } if self.is_up(host) => {}
            Fault::Start { host } => self.start_usual(host),
            Fault::Leave { host } => {
                self.command(host, |g, now| g.leave(now, Duration::from_secs(2)));
            }
            Fault::Vanish { host } => self.vanish(host),
            Fault::EventLoop { host, is_blocked } => self.set_busy(host, is_blocked),
            Fault::Memory { host, is_exhausted } => {
                self.command(host, |g, _| g.set_memory_exhausted(is_exhausted));
            }
            Fault::Disk { host, is_full } => {
                self.hosts[host].disk.iter_mut().for_each(|disk| disk.is_full = is_full);
            }
            Fault::Flush { host } => self.flush(host),
            Fault::Fill { host, keys, bytes, ttl_ms } => {
                for key in FILL_KEYS..FILL_KEYS + keys {
                    self.apply(&Fault::Write { host, key, value: 0, bytes, lasts: Lasts::ForMs(ttl_ms) });
                }
            }
            Fault::Stall { host, kind } => self.stall(host, kind),
            Fault::Resume { host } => self.resume(host),
            Fault::Sleep { host } => self.sleep(host),
            Fault::Wake { host } => self.wake(host),
            Fault::Clock { host, offset_ms } => self.hosts[host].clock_offset_ms = offset_ms,
            Fault::Socket { host, bytes } => self.hosts[host].socket_bytes_max = bytes,
            Fault::Slow { host, micros } => self.hosts[host].slowness = Duration::from_micros(micros),
            Fault::Swap { a, b } => {
                if a != b {
                    self.swap_addresses(a, b);
                }
            }
            Fault::Move { host } => self.move_address(host),
            Fault::Write { host, key, value, bytes, lasts } => {
                let (name, value) = (key_name(key), value_bytes(host, key, value, bytes));
                self.command(host, |g, now| match lasts {
                    Lasts::Always => g.set(now, name.as_bytes(), value, None).is_ok(),
                    Lasts::ForMs(time) => g.set(now, name.as_bytes(), value, Some(time)).is_ok(),
                    Lasts::WhileWriterLives => g.set_ephemeral(now, name.as_bytes(), value).is_ok(),
                });
            }
            Fault::Delete { host, key } => {
                self.command(host, |g, now| g.delete(now, key_name(key).as_bytes()).is_ok());
            }
            _ => self.network.apply(fault),
        }
    }

    /// Plays a schedule, and runs for `length` in all.
    pub fn play(&mut self, schedule: &[Timed], length: Duration) {
        let start = self.now;
        for timed in schedule {
            let at = start + Duration::from_millis(timed.at_ms).min(length);
            self.run(at.since(self.now));
            self.apply(&timed.fault);
        }
        self.run((start + length).since(self.now));
    }

    /// Ends all faults except crashes: the network loses nothing, and no process is stalled.
    pub fn clear_faults(&mut self) {
        self.network.clear_faults();
        for host in 0..self.hosts.len() {
            self.network.limit_uplink(host, 0.0);
            self.hosts[host].socket_bytes_max = SOCKET_BYTES;
            self.hosts[host].slowness = Duration::ZERO;
            self.wake(host);
            self.resume(host);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_survive_json() {
        let schedule: Schedule = vec![
            Timed { at_ms: 5, fault: Fault::Stall { host: 1, kind: Stall::Io } },
            Timed { at_ms: 7, fault: Fault::Partition { hosts: vec![1, 2] } },
            Timed { at_ms: 9, fault: Fault::Loss { model: Loss::HostBursts { share: 0.2, length: 10.0 } } },
            Timed { at_ms: 9, fault: Fault::Heal },
        ];
        let text = serde_json::to_string(&schedule).unwrap();
        assert_eq!(serde_json::from_str::<Schedule>(&text).unwrap(), schedule);
    }

    #[test]
    fn values_name_their_writer() {
        let value = value_bytes(3, 7, 9, 100);
        assert_eq!(value.len(), 100);
        assert!(is_a_value(7, &value) && !is_a_value(8, &value));
        let mut other = value.to_vec();
        other[60] ^= 1;
        assert!(!is_a_value(7, &other) && !is_a_value(7, b"") && !is_a_value(7, b"3.7.9"));
        assert!(is_a_value(7, &value_bytes(3, 7, 9, 0)));
    }
}
