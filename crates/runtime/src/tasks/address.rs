//! Chooses the address that this member advertises (`J7`). Unless it is configured, it is derived from the
//! interfaces, the routes to the seeds and, later, the reports of peers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::address::{Interface, Local};
use hearsay_proto::gossip::Seed;

use crate::error::Error;
use crate::net::interfaces;
use crate::net::resolve::HostPort;
use crate::shared::Shared;

/// Interval between checks of the network interfaces.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The parsed `advertise` option, which selects the address that peers use to reach this member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Advertise {
    /// Not set. Uses the bound address, or the best interface if that is a wildcard.
    Any,
    /// An address or DNS name. Port 0, or an IP address without a port, stands for the bound port.
    Fixed(HostPort),
    /// The address of the network interface with this name.
    Named(String),
    /// The address of the network interface that is in this subnet.
    Within(Interface),
}

impl Advertise {
    /// Parses the option.
    ///
    /// # Errors
    /// The expected format, which completes the sentence "... must be".
    pub(crate) fn parse(text: &str) -> Result<Advertise, String> {
        if let Some((ip, prefix)) = text.split_once('/') {
            let ip: Option<IpAddr> = ip.parse().ok();
            let bits = |ip: &IpAddr| if ip.is_ipv4() { 32 } else { 128 };
            let network = ip.zip(prefix.parse::<u8>().ok()).filter(|(ip, prefix)| *prefix <= bits(ip));
            let wrong = || format!("a network like 10.0.0.0/8; got '{text}'");
            return network.map(|(ip, prefix)| Advertise::Within(Interface { ip, prefix })).ok_or_else(wrong);
        }
        if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            return HostPort::parse(&SocketAddr::new(ip, 0).to_string()).map(Advertise::Fixed);
        }
        if !text.contains(':') && !text.is_empty() {
            return Ok(Advertise::Named(text.to_owned()));
        }
        HostPort::parse(text).map(Advertise::Fixed).map_err(|_| {
            format!("host:port (IPv6 in brackets), the name of an interface or a network like 10.0.0.0/8; got '{text}'")
        })
    }

    fn allows(&self, name: &str, ip: IpAddr) -> bool {
        match self {
            Advertise::Named(wanted) => wanted == name,
            Advertise::Within(network) => network.reaches(ip),
            Advertise::Any | Advertise::Fixed(_) => true,
        }
    }
}

/// Chooses an interface at startup. Returns `None` if the bound address is to be advertised.
///
/// # Errors
/// [`Error::Resolve`] if no interface matches. `text` is the option's original value, for the message.
pub(crate) fn choose(
    advertise: &Advertise,
    text: &str,
    local: SocketAddr,
    seeds: &[Seed],
) -> Result<Option<Local>, Error> {
    if *advertise == Advertise::Any && !local.ip().is_unspecified() {
        return Ok(None);
    }
    let found = find_local(advertise, local, seeds);
    if found.only && found.interfaces.is_empty() {
        let have: Vec<String> =
            interfaces::all().into_iter().map(|(name, i)| format!("{name} {}", i.ip)).collect();
        let reason = format!("it matches no network interface; available: {}", have.join(", "));
        return Err(Error::Resolve { option: "advertise", name: text.to_owned(), reason });
    }
    Ok(Some(found))
}

/// Chooses the address again every five seconds and after each seed lookup, and reports changes to the
/// engine.
pub(crate) async fn watch(shared: Arc<Shared>, advertise: Advertise, mut last: Local) {
    let mut resolved = shared.resolved.subscribe();
    while !shared.is_stopping() {
        // A new seed lookup interrupts the wait.
        let _ = tokio::time::timeout(CHECK_INTERVAL, resolved.changed()).await;
        let (local, seeds, which) = (shared.local, resolved.borrow_and_update().clone(), advertise.clone());
        let Ok(found) = tokio::task::spawn_blocking(move || find_local(&which, local, &seeds)).await else {
            return;
        };
        if found != last {
            last.clone_from(&found);
            if shared.with(|gossip, now| gossip.handle_local(now, found)).is_err() {
                return;
            }
            shared.wake.set();
        }
    }
}

/// Picks the network interface whose address this member should advertise. Reports from peers may override
/// the choice later.
fn find_local(advertise: &Advertise, local: SocketAddr, seeds: &[Seed]) -> Local {
    let only = *advertise != Advertise::Any;
    let mut interfaces: Vec<Interface> = interfaces::all()
        .into_iter()
        .filter(|(name, i)| {
            (only || !i.ip.is_loopback()) && is_usable(i.ip, local) && advertise.allows(name, i.ip)
        })
        .map(|(_, i)| i)
        .collect();
    let routed = |to: SocketAddr| {
        let ip = source_address_for(to).filter(|ip| !ip.is_loopback())?;
        (!only || interfaces.iter().any(|i| i.ip == ip)).then_some(ip)
    };
    let to_seed = |is_ipv4: bool| {
        let addresses = seeds.iter().flat_map(|s| s.addresses.iter().flatten().map(move |a| (&s.name, *a)));
        let usable = addresses.filter(|(_, a)| a.is_ipv4() == is_ipv4 && is_usable(a.ip(), local));
        usable.filter_map(|(name, a)| Some((routed(a)?, name))).next()
    };
    // Prefer IPv4, which members without IPv6 can reach too.
    let by_seed = to_seed(true).or_else(|| to_seed(false));
    let by_route =
        || ROUTE_PROBE_ADDRESSES.into_iter().filter(|to| is_usable(to.ip(), local)).find_map(routed);
    let (ip, why) = if let Some((ip, seed)) = by_seed {
        (ip, format!("it is on the way to the seed {seed}"))
    } else if let Some(ip) = by_route() {
        (ip, "it has the default route".to_owned())
    } else if let Some(best) = interfaces.iter().min_by_key(|i| rank(i.ip)) {
        (best.ip, "of the interfaces of this machine".to_owned())
    } else {
        let loopback = if local.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        (loopback, "this machine has no network".to_owned())
    };
    if !ip.is_loopback() && interfaces.iter().all(|i| i.ip != ip) {
        interfaces.push(Interface { ip, prefix: if ip.is_ipv4() { 32 } else { 128 } });
    }
    Local { interfaces, proposed: SocketAddr::new(ip, local.port()), why, by_seed: by_seed.is_some(), only }
}

/// Private and global addresses whose routes reveal the outbound interface. No packet is sent to them.
const ROUTE_PROBE_ADDRESSES: [SocketAddr; 3] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 255, 255, 255)), 9),
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];

/// Whether a socket bound to `local` can send to this address. Link-local IPv6 addresses do not count,
/// because other members cannot use them.
fn is_usable(ip: IpAddr, local: SocketAddr) -> bool {
    match ip {
        IpAddr::V4(_) => local.is_ipv4() || local.ip().is_unspecified(),
        IpAddr::V6(ip) => local.is_ipv6() && !ip.is_unicast_link_local(),
    }
}

/// Ranks an address for advertising, from 0 (best): private IPv4, global IPv4, unique local IPv6, global
/// IPv6, link-local IPv4.
fn rank(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(ip) if ip.is_link_local() => 4,
        IpAddr::V4(ip) => u8::from(!ip.is_private()),
        IpAddr::V6(ip) => 3 - u8::from(ip.is_unique_local()),
    }
}

/// The source address of datagrams to `to`. Connecting a UDP socket sends nothing: the system only chooses a
/// route.
fn source_address_for(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    socket.local_addr().ok().map(|own| own.ip()).filter(|ip| !ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed(address: &str) -> Seed {
        Seed { name: "seed:1".to_owned(), addresses: Ok(vec![address.parse().unwrap()]) }
    }

    #[test]
    fn parse_accepts_an_address_an_interface_or_a_network() {
        let fixed = |text: &str| HostPort::parse(text).map(Advertise::Fixed);
        for (text, same) in
            [("me:1", "me:1"), ("10.0.0.1", "10.0.0.1:0"), ("[::1]", "[::1]:0"), ("::1", "[::1]:0")]
        {
            assert_eq!(Advertise::parse(text), fixed(same), "{text}");
        }
        for name in ["eth0", "Ethernet 2"] {
            assert_eq!(Advertise::parse(name), Ok(Advertise::Named(name.to_owned())));
        }
        let network = Advertise::parse("10.0.0.0/8").unwrap();
        assert!(network.allows("eth0", "10.9.0.1".parse().unwrap()));
        assert!(!network.allows("eth0", "11.9.0.1".parse().unwrap()));
        assert!(!network.allows("eth0", "::1".parse().unwrap()));
        for wrong in ["", "10.0.0.0/33", "fd00::/129", "a/8", "10.0.0.0/", "a b:1"] {
            assert!(Advertise::parse(wrong).unwrap_err().contains(wrong), "{wrong}");
        }
    }

    #[test]
    fn a_loopback_seed_does_not_make_the_member_advertise_loopback() {
        let any = "0.0.0.0:4711".parse().unwrap();
        let found = find_local(&Advertise::Any, any, &[seed("127.0.0.1:1")]);
        assert!(!found.by_seed);
        assert_eq!(found.proposed.port(), 4711);
        assert_eq!(found.proposed.ip().is_loopback(), found.interfaces.is_empty());
        assert!(found.interfaces.iter().all(|i| i.ip.is_ipv4() && !i.ip.is_loopback()));
    }

    #[test]
    fn choose_rejects_an_unknown_interface_and_lists_the_available_ones() {
        let any = "0.0.0.0:4711".parse().unwrap();
        let loopback =
            choose(&Advertise::parse("127.0.0.0/8").unwrap(), "127.0.0.0/8", any, &[]).unwrap().unwrap();
        assert_eq!(loopback.proposed, "127.0.0.1:4711".parse().unwrap());
        let error = choose(&Advertise::parse("nosuch0").unwrap(), "nosuch0", any, &[]).unwrap_err();
        assert!(error.to_string().contains("nosuch0") && error.to_string().contains("127.0.0.1"), "{error}");
        assert_eq!(choose(&Advertise::Any, "", "127.0.0.1:1".parse().unwrap(), &[]).unwrap(), None);
    }
}
