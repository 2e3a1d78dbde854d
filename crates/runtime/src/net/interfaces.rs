//! The network interfaces of this machine.

use std::net::{IpAddr, SocketAddr};

use hearsay_proto::address::Interface;
use if_addrs::{IfAddr, get_if_addrs};

/// Returns a predicate for whether an interface is up and has a link.
#[cfg(unix)]
fn is_up() -> impl Fn(&if_addrs::Interface) -> bool {
    use nix::net::if_::InterfaceFlags;

    let working = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
    let all: Vec<_> = nix::ifaddrs::getifaddrs().into_iter().flatten().collect();
    move |i| all.iter().any(|one| one.interface_name == i.name && one.flags.contains(working))
}

#[cfg(not(unix))]
fn is_up() -> impl Fn(&if_addrs::Interface) -> bool {
    use if_addrs::IfOperStatus::{Down, LowerLayerDown, NotPresent};

    |i| ![Down, NotPresent, LowerLayerDown].contains(&i.oper_status)
}

/// Names and addresses of the interfaces that are up, including loopback. Empty if the system cannot list
/// them.
pub(crate) fn all() -> Vec<(String, Interface)> {
    let is_up = is_up();
    let up = get_if_addrs().unwrap_or_default().into_iter().filter(|i| is_up(i));
    let found = up.map(|i| {
        let prefix = match &i.addr {
            IfAddr::V4(v4) => v4.prefixlen,
            IfAddr::V6(v6) => v6.prefixlen,
        };
        (i.name, Interface { ip: i.addr.ip(), prefix })
    });
    found.collect()
}

/// All addresses of this machine if `local` is a wildcard address (`0.0.0.0` or `::`). Otherwise empty.
pub(crate) fn own(local: SocketAddr) -> Vec<IpAddr> {
    if !local.ip().is_unspecified() {
        return Vec::new();
    }
    all().into_iter().map(|(_, i)| i.ip).collect()
}

/// Whether `address` reaches the socket bound to `local` directly, without a proxy or gateway.
pub(crate) fn is_own(address: SocketAddr, local: SocketAddr) -> bool {
    let (ip, any) = (address.ip(), local.ip().is_unspecified());
    let here = ip == local.ip() || any && (ip.is_loopback() || all().iter().any(|(_, i)| i.ip == ip));
    here && address.port() == local.port()
}
