//! Limits the incoming connections that have not authenticated yet (`H5`). At the limit, the address with the
//! most connections loses its oldest one, so idle connections cannot lock members out.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::net::socket::HANDSHAKE_TIMEOUT;
use crate::sync::lock::lock;

/// Maximum unauthenticated connections, in total and per address. A member authenticates with its first
/// bytes, so even a thousand members behind one address need few slots.
const CONNECTIONS_MAX: usize = 256;
pub(crate) const CONNECTIONS_PER_ADDRESS_MAX: usize = 128;
/// A connection counts as idle when it has not authenticated for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of idle or evicted unauthenticated connections at which a health problem is reported. The count
/// resets after [`REPORT_TTL`] without an eviction.
const REPORT_THRESHOLD: u64 = 32;
const REPORT_TTL: Duration = Duration::from_secs(60);

struct Connection {
    number: u64,
    source: IpAddr,
    since: Instant,
    evict: oneshot::Sender<()>,
}

/// Statistics of the unauthenticated connections that were evicted or timed out.
#[derive(Clone, Copy)]
struct ClosedStats {
    count: u64,
    first_at: Instant,
    last_at: Instant,
    last_source: IpAddr,
}

#[derive(Default)]
struct Table {
    oldest_first: VecDeque<Connection>,
    next: u64,
    closed: Option<ClosedStats>,
}

/// The unauthenticated connections of one member.
#[derive(Clone, Default)]
pub(crate) struct Unauthenticated(Arc<Mutex<Table>>);

/// A connection's place in the table of unauthenticated connections. Drop it when the connection has
/// authenticated or is closed.
pub(crate) struct Slot {
    table: Unauthenticated,
    number: u64,
}

/// The address under which a connection from `ip` counts towards the per-address limit. IPv6 addresses are
/// grouped by /64, because one host usually has a whole /64.
fn address_group(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V6(v6) if !v6.is_loopback() => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
        _ => ip,
    }
}

impl Table {
    /// Index of the connection to evict for a new one from `source`, or `None` if a slot is free.
    fn index_to_evict(&self, source: IpAddr) -> Option<usize> {
        let all = &self.oldest_first;
        if all.iter().filter(|c| c.source == source).count() >= CONNECTIONS_PER_ADDRESS_MAX {
            return all.iter().position(|c| c.source == source);
        }
        if all.len() < CONNECTIONS_MAX {
            return None;
        }
        let mut counts = HashMap::<IpAddr, usize>::new();
        all.iter().for_each(|c| *counts.entry(c.source).or_default() += 1);
        let most = counts.values().max();
        all.iter().position(|c| counts.get(&c.source) == most)
    }

    /// The recently closed connections. A count that stays below the threshold for a minute expires, so that
    /// rare timeouts do not accumulate.
    fn recently_closed(&self, now: Instant) -> Option<ClosedStats> {
        let since = |closed: &ClosedStats| {
            if closed.count < REPORT_THRESHOLD { closed.first_at } else { closed.last_at }
        };
        self.closed.filter(|closed| now <= since(closed) + REPORT_TTL)
    }

    fn record_closed(&mut self, now: Instant, last_source: IpAddr) {
        let (count, first_at) = self.recently_closed(now).map_or((0, now), |c| (c.count, c.first_at));
        self.closed = Some(ClosedStats { count: count + 1, first_at, last_at: now, last_source });
    }
}

impl Unauthenticated {
    #[cfg(test)]
    fn len(&self) -> usize {
        lock(&self.0).oldest_first.len()
    }

    /// Whether a connection from this address would evict another one.
    pub(crate) fn is_full_for(&self, ip: IpAddr) -> bool {
        lock(&self.0).index_to_evict(address_group(ip)).is_some()
    }

    /// Adds a connection. The receiver yields `Ok` if the connection is evicted.
    pub(crate) fn add(&self, now: Instant, ip: IpAddr) -> (Slot, oneshot::Receiver<()>) {
        let (mut table, source) = (lock(&self.0), address_group(ip));
        if let Some(victim) = table.index_to_evict(source).and_then(|at| table.oldest_first.remove(at)) {
            table.record_closed(now, victim.source);
            let _ = victim.evict.send(());
        }
        let (number, (evict, evicted)) = (table.next, oneshot::channel());
        table.next += 1;
        table.oldest_first.push_back(Connection { number, source, since: now, evict });
        (Slot { table: self.clone(), number }, evicted)
    }

    /// Returns the number of idle or recently closed connections and an example source, or `None` below the
    /// reporting threshold.
    pub(crate) fn problem(&self, now: Instant) -> Option<(u64, IpAddr)> {
        let table = lock(&self.0);
        let idle = table.oldest_first.iter().take_while(|c| c.since + IDLE_TIMEOUT <= now);
        let closed = table.recently_closed(now);
        let count = idle.count() as u64 + closed.map_or(0, |closed| closed.count);
        let source =
            closed.map(|closed| closed.last_source).or(table.oldest_first.front().map(|c| c.source))?;
        (count >= REPORT_THRESHOLD).then_some((count, source))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = lock(&self.table.0);
        let at = table.oldest_first.binary_search_by_key(&self.number, |c| c.number);
        if let Some(connection) = at.ok().and_then(|at| table.oldest_first.remove(at))
            && connection.since.elapsed() >= HANDSHAKE_TIMEOUT
        {
            table.record_closed(Instant::now(), connection.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(host: u8) -> IpAddr {
        [192, 0, 2, host].into()
    }

    fn evicted(all: &mut [(Slot, oneshot::Receiver<()>)]) -> Vec<usize> {
        all.iter_mut()
            .enumerate()
            .filter_map(|(at, (_, signal))| signal.try_recv().ok().map(|()| at))
            .collect()
    }

    #[test]
    fn an_address_at_its_limit_loses_its_own_oldest_connection() {
        let (table, now) = (Unauthenticated::default(), Instant::now());
        let mut all = vec![table.add(now, ip(1))];
        all.extend((0..CONNECTIONS_PER_ADDRESS_MAX + 2).map(|_| table.add(now, ip(2))));
        assert_eq!(evicted(&mut all), [1, 2]);
        assert_eq!(table.len(), CONNECTIONS_PER_ADDRESS_MAX + 1);
        drop(all);
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn a_full_table_evicts_from_the_address_with_the_most_connections() {
        let (table, now) = (Unauthenticated::default(), Instant::now());
        let mut all = vec![table.add(now, ip(1))];
        all.extend((0..CONNECTIONS_MAX).map(|n| table.add(now, ip(2 + (n % 3) as u8))));
        assert_eq!(evicted(&mut all), [1]);
        assert_eq!(table.len(), CONNECTIONS_MAX);
    }

    #[test]
    fn an_ipv6_prefix_counts_as_one_address() {
        let (table, now) = (Unauthenticated::default(), Instant::now());
        let host = |n: usize| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, n as u16]);
        let mut all: Vec<_> = (0..=CONNECTIONS_PER_ADDRESS_MAX).map(|n| table.add(now, host(n))).collect();
        assert_eq!(evicted(&mut all), [0]);
    }

    #[test]
    fn many_idle_or_evicted_connections_are_reported_for_a_minute() {
        let (table, now) = (Unauthenticated::default(), Instant::now());
        let mut all: Vec<_> = (0..64).map(|_| table.add(now, ip(1))).collect();
        assert_eq!(table.problem(now), None, "a burst of members is no problem");
        assert_eq!(table.problem(now + IDLE_TIMEOUT), Some((64, ip(1))));
        all.extend((0..CONNECTIONS_PER_ADDRESS_MAX).map(|_| table.add(now, ip(1))));
        lock(&table.0).oldest_first.clear();
        assert_eq!(table.problem(now + REPORT_TTL), Some((64, ip(1))));
        assert_eq!(table.problem(now + REPORT_TTL + IDLE_TIMEOUT), None);
    }
}
