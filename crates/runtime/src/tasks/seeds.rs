//! Resolves the seeds periodically, because DNS records can change (`J4`).

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::gossip::{Gossip, Seed};
use hearsay_proto::time::Now;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::metrics::Count;
use crate::net::resolve::resolve_seeds;
use crate::shared::{SeedNames, Shared};

/// Timeout of a DNS lookup. The first lookup uses [`SeedLookup::first_timeout`].
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial interval between DNS lookups of the seeds while this member has no peers. The interval grows by
/// half each time.
const ALONE_RESOLVE_DELAY: Duration = Duration::from_secs(5);
/// Maximum interval between DNS lookups of the seeds while this member has no peers.
const ALONE_RESOLVE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Interval between DNS lookups while this member has no peers and a seed's name has no address yet. It is
/// short because DNS may list this member as soon as its readiness probe passes.
const NO_ADDRESS_RESOLVE_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between DNS lookups of the seeds while this member has peers. Lookups continue in order
/// to find seeds that have moved (`J4`).
const RESOLVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The interval between a member's DNS lookups grows by this much per live member, which limits the whole
/// cluster to four lookups a second.
const RESOLVE_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(250);
/// After a member dies or leaves, the seeds are resolved again after this delay. Up to a quarter of the usual
/// interval is added as jitter.
const DEPARTURE_RESOLVE_DELAY: Duration = Duration::from_secs(1);

/// If another local member owns the configured port, this member joins only through that member for this
/// long, before it uses the seeds. One member then decides which of several identically configured processes
/// gets a name.
const OWNER_JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for checking whether the join through the member that owns the configured port has finished.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Initial state of the seed lookup task.
pub(crate) struct SeedLookup {
    /// The address of the local member that owns the configured port, if there is one.
    pub(crate) port_owner: Option<SocketAddr>,
    /// The seeds, if choosing the advertised address has already resolved them.
    pub(crate) resolved: Option<Vec<Seed>>,
    /// Timeout of the first lookup.
    pub(crate) first_timeout: Duration,
    /// Whether [`Handle::set_seeds`](crate::Handle::set_seeds) will provide the seeds later.
    pub(crate) seeds_follow: bool,
}

/// Returns the task that resolves the seeds until it is aborted or the member stops. Changes of the seeds are
/// tracked from this call on, so that none is missed before the task first runs.
pub(crate) fn run(shared: Arc<Shared>, lookup: SeedLookup) -> impl Future<Output = ()> + Send {
    let seeds = shared.seeds.subscribe();
    resolve_periodically(shared, lookup, seeds)
}

async fn resolve_periodically(
    shared: Arc<Shared>,
    lookup: SeedLookup,
    mut seeds: watch::Receiver<SeedNames>,
) {
    let SeedLookup { port_owner, mut resolved, first_timeout, seeds_follow } = lookup;
    if let Some(address) = port_owner {
        join_through(&shared, address).await;
    }
    let mut look_up = async |names: &[String], timeout| {
        let found = match resolved.take() {
            Some(found) => found,
            None => resolve_seeds(names, timeout, shared.local).await,
        };
        shared.resolved.send_replace(found.clone());
        found
    };
    if port_owner.is_some() && !seeds_follow {
        // Users expect exactly one `JoinEnded` event, and the join through the port's owner has produced it.
        // So pass the seeds to the engine without starting a second join.
        let SeedNames { names, .. } = seeds.borrow_and_update().clone();
        let found = look_up(&names, first_timeout).await;
        update_engine(&shared, |gossip, now| gossip.refresh_seeds(now, found));
    } else if !seeds_follow {
        seeds.mark_changed();
    }
    let mut pause = ALONE_RESOLVE_DELAY;
    let mut seeds_at = Instant::now() + pause;
    while !shared.is_stopping() {
        let has_names = seeds.borrow().names.iter().any(|name| name.parse::<SocketAddr>().is_err());
        let is_urgent = has_names && shared.with(|gossip, _| gossip.has_lost_seeds()).unwrap_or(false);
        let due = async {
            if is_urgent {
                // No seed is alive, so resolve more often. Seeds that restart at new addresses wait only
                // about a second to be contacted before they bootstrap a second group of lock voters (`L17`).
                let members = u32::try_from(live_members(&shared)).unwrap_or(u32::MAX);
                let share = if shared.with(|gossip, _| gossip.is_first_caller()).unwrap_or(false) {
                    0.0
                } else {
                    jitter()
                };
                sleep(
                    RESOLVE_INTERVAL_PER_MEMBER.max((RESOLVE_INTERVAL_PER_MEMBER * members).mul_f64(share)),
                )
                .await;
            } else {
                wait_until(&shared, seeds_at).await;
            }
        };
        tokio::select! {
            changed = seeds.changed() => {
                if changed.is_err() {
                    return;
                }
                let SeedNames { names, requested } = seeds.borrow_and_update().clone();
                let found = look_up(&names, first_timeout).await;
                // Retry a failed name immediately with the longer timeout. DNS may be slow, or the record may
                // have just appeared.
                let is_missing =
                    found.iter().any(|seed| seed.addresses.is_err()) || has_name_without_address(&found);
                update_engine(&shared, |gossip, now| match requested {
                    Some(requested) => gossip.join_with_requested(now, found, requested),
                    None => gossip.refresh_seeds(now, found),
                });
                pause = ALONE_RESOLVE_DELAY;
                seeds_at = if is_missing { Instant::now() } else { Instant::now() + pause };
            }
            () = shared.departed.notified() => {
                let max_pause = resolve_interval(live_members(&shared)) / 4;
                seeds_at = seeds_at.min(Instant::now() + DEPARTURE_RESOLVE_DELAY + max_pause.mul_f64(jitter()));
            }
            () = either(due, has_names.then(|| shared.seed_lookup_due.notified())) => {
                let SeedNames { names, .. } = seeds.borrow().clone();
                let mut max_pause = ALONE_RESOLVE_INTERVAL_MAX;
                if !names.is_empty() {
                    let found = look_up(&names, RESOLVE_TIMEOUT).await;
                    if has_name_without_address(&found) {
                        max_pause = NO_ADDRESS_RESOLVE_INTERVAL;
                    }
                    update_engine(&shared, |gossip, now| gossip.refresh_seeds(now, found));
                }
                let is_alone = shared.with(|gossip, _| gossip.lacks_cluster()).unwrap_or(true);
                let live_members = if is_alone { 1 } else { live_members(&shared) };
                pause = if live_members > 1 { ALONE_RESOLVE_DELAY } else { (pause + pause / 2).min(max_pause) };
                let next = if live_members > 1 { resolve_interval(live_members).mul_f64(0.9 + jitter() / 5.0) } else { pause };
                seeds_at = Instant::now() + next;
            }
        }
    }
}

/// Sends the engine's HELLOs that need a new UDP port, so that a load balancer chooses another backend for each.
pub(crate) fn send_from_new_ports(shared: &Shared) {
    let mut sealed = Vec::new();
    for (to, plain) in shared.with(Gossip::take_new_flows).unwrap_or_default() {
        if shared.faults.is_cut(to) || shared.sealer.seal(&plain, &mut sealed).is_err() {
            continue;
        }
        // A new socket has an empty buffer, so the call does not block. The next round repeats a failed one.
        if UdpSocket::bind((shared.local.ip(), 0)).and_then(|socket| socket.send_to(&sealed, to)).is_err() {
            shared.counters.send_errors.one();
        }
    }
}

/// Waits for `first`, or for `second` if there is one.
async fn either(first: impl Future<Output = ()>, second: Option<impl Future<Output = ()>>) {
    let Some(second) = second else { return first.await };
    tokio::select! {
        () = first => {}
        () = second => {}
    }
}

/// Waits until `at`, or up to two seconds longer. Uses [`Shared::each_second`], because a tokio timer would
/// wake the thread up to three times.
async fn wait_until(shared: &Shared, at: Instant) {
    while Instant::now() < at {
        shared.each_second.notified().await;
    }
}

/// Joins the cluster through the local member that owns the configured port. Resolves when a peer is known,
/// the join has failed, or [`OWNER_JOIN_TIMEOUT`] has passed.
async fn join_through(shared: &Shared, port_owner: SocketAddr) {
    update_engine(shared, |gossip, now| gossip.join_through_port_owner(now, port_owner));
    let end = Instant::now() + OWNER_JOIN_TIMEOUT;
    let is_joining = || shared.with(|gossip, _| gossip.is_joining()).unwrap_or(false);
    while Instant::now() < end && !shared.is_stopping() && live_members(shared) < 2 && is_joining() {
        sleep(OWNER_POLL_INTERVAL).await;
    }
}

/// Whether any seed's name resolved to no address.
fn has_name_without_address(seeds: &[Seed]) -> bool {
    seeds.iter().any(|seed| seed.addresses.as_ref().is_ok_and(Vec::is_empty))
}

fn update_engine(shared: &Shared, act: impl FnOnce(&mut Gossip, Now)) {
    if shared.with(act).is_ok() {
        shared.wake.set();
    }
}

fn live_members(shared: &Shared) -> usize {
    shared.with(|gossip, _| gossip.live_count()).unwrap_or(1)
}

/// Interval between one member's lookups, given the number of live members.
fn resolve_interval(live_members: usize) -> Duration {
    RESOLVE_INTERVAL_MIN.max(RESOLVE_INTERVAL_PER_MEMBER * u32::try_from(live_members).unwrap_or(u32::MAX))
}

/// A random number in `0..1`, so that members that started together spread their lookups.
fn jitter() -> f64 {
    let mut bytes = [0; 4];
    // If the system RNG fails, the result is 0.
    let _ = getrandom::fill(&mut bytes);
    f64::from(u32::from_le_bytes(bytes)) / 2f64.powi(32)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn seeds_set_before_the_first_poll_are_resolved() {
        let sockets = crate::net::socket::bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let shared = crate::shared::without_driver(&sockets, &[]);
        let first_timeout = Duration::from_secs(1);
        let lookup = SeedLookup { port_owner: None, resolved: None, first_timeout, seeds_follow: true };
        let task = run(Arc::clone(&shared), lookup);
        let seed = sockets.local.to_string();
        shared.seeds.send_replace(SeedNames { names: vec![seed.clone()], requested: Some(1) });
        let task = tokio::spawn(task);
        let mut resolved = shared.resolved.subscribe();
        let found =
            tokio::time::timeout(Duration::from_secs(10), resolved.wait_for(|found| !found.is_empty())).await;
        assert_eq!(found.unwrap().unwrap()[0].name, seed);
        task.abort();
    }
}
