//! Resolves `host:port` to addresses. The host is an IPv4 address, an IPv6 address in brackets, or a DNS name
//! with all its A and AAAA records.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use std::{fmt, io, thread};

use dns_lookup::{AddrFamily, AddrInfoHints, LookupError, LookupErrorKind, SockType, getaddrinfo};
use hearsay_proto::config::SeedError;
use hearsay_proto::gossip::Seed;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::error::Error;
use crate::net::interfaces;

/// Maximum addresses used per seed.
const ADDRESSES_MAX: usize = 64;
/// Maximum seeds per member. Seeds are only entry points, so they need not list the whole cluster.
const SEEDS_MAX: usize = 1_024;
/// Maximum concurrent DNS lookups in the process. Further lookups are queued.
const CONCURRENT_LOOKUPS_MAX: usize = 16;
/// Stack size of a lookup thread. The system resolver needs little, but its plug-ins may need more.
const LOOKUP_STACK_BYTES: usize = 512 << 10;
/// Whether a socket on a loopback address can send to another interface of the same machine.
const LOOPBACK_REACHES_INTERFACES: bool = !cfg!(windows);
/// IPv4 and IPv6.
pub(crate) const ALL_FAMILIES: &[AddrFamily] = &[AddrFamily::Inet, AddrFamily::Inet6];

static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_LOOKUPS_MAX);

/// A parsed `host:port`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HostPort {
    host: String,
    pub(crate) port: u16,
}

impl HostPort {
    /// Parses `host:port`, with IPv6 addresses in brackets.
    ///
    /// # Errors
    /// The expected format, which completes the sentence "... must be".
    pub(crate) fn parse(text: &str) -> Result<HostPort, String> {
        let wrong = || format!("host:port, IPv6 in brackets; got '{text}'");
        let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
        let port =
            port.parse().ok().filter(|_| port.bytes().all(|b| b.is_ascii_digit())).ok_or_else(wrong)?;
        let inner = match host.strip_prefix('[') {
            Some(rest) => {
                rest.strip_suffix(']').filter(|ip| ip.parse::<Ipv6Addr>().is_ok()).ok_or_else(wrong)?
            }
            None => host,
        };
        let name = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
        let is_bracketed = inner.len() != host.len();
        if inner.is_empty() || inner.len() > 253 || !(is_bracketed || inner.bytes().all(name)) {
            return Err(wrong());
        }
        Ok(HostPort { host: inner.to_owned(), port })
    }

    /// The address, if the host is an IP literal.
    pub(crate) fn literal(&self) -> Option<SocketAddr> {
        self.host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, self.port))
    }

    /// Resolves the host to its distinct addresses. The result is empty if DNS reports that there are none.
    /// `usable` lists the IP versions that the caller can use, but the result can also have others.
    ///
    /// # Errors
    /// Why the lookup failed or timed out.
    pub(crate) async fn resolve(
        &self,
        usable: &'static [AddrFamily],
        timeout: Duration,
    ) -> Result<Vec<SocketAddr>, String> {
        if let Some(address) = self.literal() {
            return Ok(vec![address]);
        }
        let found = tokio::time::timeout(timeout, look_up(self.host.clone(), usable));
        let found = found
            .await
            .map_err(|_| format!("no answer from DNS within {} ms", timeout.as_millis()))?
            .map_err(|error| error.to_string())?;
        let mut seen = BTreeSet::new();
        let distinct = found.into_iter().filter(|address| seen.insert(*address));
        let with_port = |mut address: SocketAddr| {
            address.set_port(self.port);
            address
        };
        Ok(distinct.map(with_port).collect())
    }
}

/// Calls the system resolver on a new thread, so that an unresponsive DNS server can delay only other
/// lookups.
async fn look_up(host: String, usable: &'static [AddrFamily]) -> io::Result<Vec<SocketAddr>> {
    let permit = LOOKUP_PERMITS.acquire().await.map_err(io::Error::other)?;
    let (done, found) = oneshot::channel();
    let work = move || {
        let _permit = permit;
        // The receiver is gone if the lookup timed out.
        let _ = done.send(find_addresses(usable, |family| query_resolver(&host, family)));
    };
    thread::Builder::new().name("hearsay-names".to_owned()).stack_size(LOOKUP_STACK_BYTES).spawn(work)?;
    found.await.map_err(io::Error::other)?
}

/// Queries all IP versions together. If that finds no usable address, queries each usable version alone, because
/// glibc hides the failure of one version if the other has an answer, even an empty one.
fn find_addresses(
    usable: &[AddrFamily],
    query: impl Fn(Option<AddrFamily>) -> io::Result<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    let mut found = query(None)?;
    if !found.iter().any(|address| usable.contains(&family_of(address))) {
        for family in usable {
            found.extend(query(Some(*family))?);
        }
    }
    Ok(found)
}

/// Calls `getaddrinfo` for one IP version, or for all. An unknown name yields an empty list instead of an error,
/// because Kubernetes and Consul report a service that way while none of its instances is ready.
fn query_resolver(host: &str, family: Option<AddrFamily>) -> io::Result<Vec<SocketAddr>> {
    let (socktype, address) = (SockType::Stream.into(), family.map_or(0, Into::into));
    match getaddrinfo(Some(host), None, Some(AddrInfoHints { socktype, address, ..AddrInfoHints::default() }))
    {
        Ok(found) => found.map(|one| Ok(one?.sockaddr)).collect(),
        Err(error) if is_negative_response(&error) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn family_of(address: &SocketAddr) -> AddrFamily {
    if address.is_ipv4() { AddrFamily::Inet } else { AddrFamily::Inet6 }
}

/// The IP versions that a socket bound to `local` can reach.
fn reachable_families(local: SocketAddr) -> &'static [AddrFamily] {
    match local.ip() {
        IpAddr::V4(_) => &[AddrFamily::Inet],
        IpAddr::V6(ip) if ip.is_unspecified() => ALL_FAMILIES,
        IpAddr::V6(_) => &[AddrFamily::Inet6],
    }
}

/// Whether `error` is a negative DNS response, as opposed to a failed lookup.
fn is_negative_response(error: &LookupError) -> bool {
    matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData)
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Validates the format and number of the seeds.
pub(crate) fn check_seeds(seeds: &[String]) -> Result<(), Error> {
    let wrong = |must| Error::Option { path: "seeds", must };
    if seeds.len() > SEEDS_MAX {
        return Err(wrong(format!("at most {SEEDS_MAX}")));
    }
    for seed in seeds {
        let target = HostPort::parse(seed).map_err(wrong)?;
        if target.port == 0 {
            return Err(wrong(format!("host:port with a port that is not 0; got '{seed}'")));
        }
    }
    Ok(())
}

/// Resolves all seeds concurrently, each within `timeout`, and returns them in their original order.
///
/// Keeps only addresses that a socket bound to `local` can reach: those of the same IP version and, if
/// `local` is loopback, on the same machine. This member's own addresses are replaced with loopback. A
/// datagram sent to loopback also arrives from there, so the engine can recognize that seed as this member
/// itself.
pub(crate) async fn resolve_seeds(seeds: &[String], timeout: Duration, local: SocketAddr) -> Vec<Seed> {
    let mut tasks = JoinSet::new();
    let own = interfaces::own(local);
    for (i, name) in seeds.iter().enumerate() {
        let name = name.clone();
        tasks.spawn(async move {
            let addresses = match HostPort::parse(&name) {
                Ok(target) => {
                    let found = target.resolve(reachable_families(local), timeout).await;
                    found.map_err(SeedError::from).and_then(|found| select_addresses(found, local))
                }
                Err(must) => Err(format!("must be {must}").into()),
            };
            (i, Seed { name, addresses })
        });
    }
    let mut found = Vec::with_capacity(seeds.len());
    while let Some(done) = tasks.join_next().await {
        found.extend(done.ok());
    }
    found.sort_by_key(|(i, _)| *i);
    let seeds = found.into_iter().map(|(_, seed)| seed);
    seeds
        .map(|seed| Seed { addresses: seed.addresses.map(|a| own_as_loopback(a, &own, local)), ..seed })
        .collect()
}

fn own_as_loopback(addresses: Vec<SocketAddr>, own: &[IpAddr], local: SocketAddr) -> Vec<SocketAddr> {
    let mut kept = Vec::with_capacity(addresses.len());
    for address in addresses {
        let ip = address.ip();
        let is_own =
            !own.is_empty() && address.port() == local.port() && (ip.is_loopback() || own.contains(&ip));
        let address = match ip {
            IpAddr::V4(_) if is_own => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), local.port()),
            IpAddr::V6(_) if is_own => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), local.port()),
            _ => address,
        };
        if !kept.contains(&address) {
            kept.push(address);
        }
    }
    kept
}

/// Selects up to [`ADDRESSES_MAX`] addresses that a socket bound to `local` can reach. It alternates between the IP
/// versions, because the peers may listen on only one.
fn select_addresses(found: Vec<SocketAddr>, local: SocketAddr) -> Result<Vec<SocketAddr>, SeedError> {
    let (mut v4_count, mut v6_count) = (0, 0);
    let with_rank = |address: SocketAddr| {
        let count = if address.is_ipv4() { &mut v4_count } else { &mut v6_count };
        *count += 1;
        (*count, address)
    };
    let mut ranked: Vec<(usize, SocketAddr)> =
        filter_reachable(found, local)?.into_iter().map(with_rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    Ok(ranked.into_iter().take(ADDRESSES_MAX).map(|(_, address)| address).collect())
}

fn filter_reachable(mut addresses: Vec<SocketAddr>, local: SocketAddr) -> Result<Vec<SocketAddr>, SeedError> {
    if addresses.is_empty() {
        return Ok(addresses);
    }
    addresses.retain(|address| reachable_families(local).contains(&family_of(address)));
    if addresses.is_empty() {
        let family = if local.is_ipv4() { "IPv4" } else { "IPv6" };
        return Err(format!("no {family} address, and the member is bound to {local}").into());
    }
    if local.ip().is_loopback() && !addresses.iter().all(|address| address.ip().is_loopback()) {
        let local_ips: Vec<IpAddr> =
            interfaces::all().into_iter().map(|(_, interface)| interface.ip).collect();
        addresses.retain(|address| {
            address.ip().is_loopback() || local_ips.is_empty() || local_ips.contains(&address.ip())
        });
        if addresses.is_empty() {
            let text = format!(
                "on another machine, and the member is bound to {local}, which is reachable only from this machine: set `bind`, for example to 0.0.0.0:7946"
            );
            return Err(SeedError { text, is_beyond_loopback: true });
        }
        if !LOOPBACK_REACHES_INTERFACES {
            return Ok(over_loopback(addresses, local));
        }
    }
    Ok(addresses)
}

/// Replaces the addresses of this machine's other interfaces with the loopback address of `local`, and keeps
/// their ports.
fn over_loopback(addresses: Vec<SocketAddr>, local: SocketAddr) -> Vec<SocketAddr> {
    let on_loopback = |address: SocketAddr| {
        if address.ip().is_loopback() { address } else { SocketAddr::new(local.ip(), address.port()) }
    };
    addresses.into_iter().map(on_loopback).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENT: Duration = Duration::from_secs(60);

    fn local() -> SocketAddr {
        "127.0.0.1:9".parse().unwrap()
    }

    #[test]
    fn parse_accepts_names_and_addresses_and_quotes_invalid_input() {
        for good in ["a:1", "hearsay.default.svc:7946", "10.0.0.5:65535", "[::1]:7946", "a_b-c.d:0"] {
            assert_eq!(HostPort::parse(good).unwrap().to_string(), good);
        }
        for bad in
            ["", "a", ":1", "a:", "a:65536", "a:-1", "a:+1", "::1:7946", "[::1]", "[a]:1", "a b:1", "[::1:1"]
        {
            assert!(HostPort::parse(bad).unwrap_err().contains(bad), "{bad}");
        }
        assert!(HostPort::parse(&format!("{}:1", "a".repeat(254))).is_err());
    }

    #[tokio::test]
    async fn resolve_seeds_keeps_the_order_and_explains_failures() {
        let seeds = ["localhost:7", "127.0.0.2:8", "nonsense", "[::1]:7"];
        let seeds: Vec<String> = seeds.iter().map(|s| (*s).to_owned()).collect();
        let found = resolve_seeds(&seeds, PATIENT, local()).await;
        assert_eq!(found.iter().map(|s| s.name.clone()).collect::<Vec<_>>(), seeds);
        let ok = |i: usize| found[i].addresses.clone();
        assert_eq!(ok(0), Ok(vec!["127.0.0.1:7".parse().unwrap()]));
        assert_eq!(ok(1), Ok(vec!["127.0.0.2:8".parse().unwrap()]));
        assert!(ok(2).unwrap_err().text.contains("host:port"));
        let error = ok(3).unwrap_err();
        assert!(error.text.contains("no IPv4 address") && !error.is_beyond_loopback);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_negative_dns_response_is_not_a_lookup_failure() {
        let is_negative_response = |code| is_negative_response(&LookupError::new(code));
        assert!(is_negative_response(libc::EAI_NONAME) && is_negative_response(libc::EAI_NODATA));
        assert!(
            !is_negative_response(libc::EAI_AGAIN)
                && !is_negative_response(libc::EAI_FAIL)
                && !is_negative_response(libc::EAI_SYSTEM)
        );
        assert_eq!(filter_reachable(Vec::new(), local()), Ok(Vec::new()));
    }

    /// The addresses of a name with 70 instances, in glibc's order.
    fn many_instances() -> Vec<SocketAddr> {
        let v6 = (1..=70).map(|n| SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, n], 7)));
        v6.chain((1..=70).map(|n| SocketAddr::from(([192, 0, 2, n], 7)))).collect()
    }

    #[test]
    fn the_limit_on_addresses_leaves_each_reachable_ip_version_its_share() {
        let counts = |found: &[SocketAddr], local: &str| {
            let selected = select_addresses(found.to_vec(), local.parse().unwrap()).unwrap();
            let v4_count = selected.iter().filter(|address| address.is_ipv4()).count();
            (v4_count, selected.len() - v4_count)
        };
        let found = many_instances();
        assert_eq!(counts(&found, "0.0.0.0:9"), (64, 0));
        assert_eq!(counts(&found, "[2001:db8::1]:9"), (0, 64));
        assert_eq!(counts(&found, "[::]:9"), (32, 32));
        assert_eq!(counts(&found[..72], "[::]:9"), (2, 62));
        assert_eq!(counts(&found[65..75], "[::]:9"), (5, 5));
    }

    /// Looks a seed up as glibc would. Each IP version has a number of records, or `None` if its query fails.
    fn look_up_with(v4: Option<usize>, v6: Option<usize>, local: &str) -> Result<usize, String> {
        let (all, local) = (many_instances(), local.parse().unwrap());
        let v4 = v4.map(|count| all[70..][..count].to_vec());
        let v6 = v6.map(|count| all[..count].to_vec());
        let query = |family| {
            let answer = match family {
                Some(AddrFamily::Inet) => v4.clone(),
                Some(_) => v6.clone(),
                None => [v6.clone(), v4.clone()].into_iter().flatten().reduce(|a, b| [a, b].concat()),
            };
            answer.ok_or_else(|| io::Error::other("failed"))
        };
        let found = find_addresses(reachable_families(local), query).map_err(|error| error.to_string())?;
        select_addresses(found, local).map(|selected| selected.len()).map_err(|error| error.text)
    }

    #[test]
    fn a_failed_query_is_reported_although_the_other_ip_version_has_an_answer() {
        let failed = Err("failed".to_owned());
        for local in ["0.0.0.0:9", "[::]:9"] {
            assert_eq!(look_up_with(None, Some(0), local), failed);
        }
        for local in ["[2001:db8::1]:9", "[::]:9"] {
            assert_eq!(look_up_with(Some(0), None, local), failed);
        }
        assert_eq!(look_up_with(None, Some(2), "0.0.0.0:9"), failed);
    }

    #[test]
    fn a_failed_query_is_ignored_if_the_member_does_not_need_it() {
        assert_eq!(look_up_with(Some(0), None, "0.0.0.0:9"), Ok(0), "a first member may start alone");
        assert_eq!(look_up_with(Some(2), None, "0.0.0.0:9"), Ok(2));
        assert_eq!(look_up_with(Some(2), None, "[::]:9"), Ok(2));
        assert_eq!(look_up_with(Some(0), Some(0), "[::]:9"), Ok(0));
        assert!(look_up_with(Some(0), Some(2), "0.0.0.0:9").unwrap_err().contains("no IPv4 address"));
    }

    #[test]
    fn a_loopback_address_reaches_this_machine_only() {
        let remote: SocketAddr = "192.0.2.1:7".parse().unwrap();
        let error = filter_reachable(vec![remote], local()).unwrap_err();
        assert!(error.text.contains("set `bind`") && error.is_beyond_loopback);
        assert_eq!(filter_reachable(vec![remote], "0.0.0.0:9".parse().unwrap()), Ok(vec![remote]));
        let own_addresses =
            interfaces::all().into_iter().map(|(_, interface)| SocketAddr::new(interface.ip, 7));
        let own_addresses: Vec<SocketAddr> = own_addresses.filter(SocketAddr::is_ipv4).collect();
        let found = filter_reachable([&own_addresses[..], &[remote]].concat(), local()).unwrap();
        if LOOPBACK_REACHES_INTERFACES {
            assert_eq!(found, own_addresses);
        } else {
            assert!(found.iter().all(|address| address.ip().is_loopback()), "{found:?}");
        }
    }

    #[test]
    fn a_seed_on_another_interface_can_be_addressed_over_loopback() {
        let parse = |texts: [&str; 2]| texts.map(|text| text.parse::<SocketAddr>().unwrap()).to_vec();
        let found = over_loopback(parse(["192.0.2.1:7", "127.0.0.2:8"]), local());
        assert_eq!(found, parse(["127.0.0.1:7", "127.0.0.2:8"]));
    }

    #[tokio::test]
    async fn resolve_seeds_maps_own_addresses_to_loopback() {
        let seeds = ["127.0.1.1:9", "127.0.0.1:9", "127.0.0.1:10"].map(str::to_owned);
        let found = resolve_seeds(&seeds, PATIENT, "0.0.0.0:9".parse().unwrap()).await;
        let found: Vec<String> = found.iter().map(|s| s.addresses.as_ref().unwrap()[0].to_string()).collect();
        assert_eq!(found, ["127.0.0.1:9", "127.0.0.1:9", "127.0.0.1:10"]);
    }

    #[tokio::test]
    async fn hanging_lookups_block_only_other_lookups() {
        let all = LOOKUP_PERMITS.acquire_many(CONCURRENT_LOOKUPS_MAX as u32).await.unwrap();
        let name = HostPort::parse("localhost:1").unwrap();
        let error = name.resolve(ALL_FAMILIES, Duration::from_millis(20)).await.unwrap_err();
        assert!(error.contains("within 20 ms"), "{error}");
        assert_eq!(tokio::task::spawn_blocking(|| 1).await.unwrap(), 1);
        drop(all);
        assert!(name.resolve(ALL_FAMILIES, PATIENT).await.is_ok());
    }
}
