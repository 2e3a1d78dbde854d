//! Binds the sockets of a starting member, and chooses the address that it advertises.

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_proto::address::Local;

use super::port_sharing::bind_or_share;
use crate::error::Error;
use crate::net::resolve::{ALL_FAMILIES, HostPort, resolve_seeds};
use crate::net::socket::Sockets;
use crate::options::Options;
use crate::seal::Sealer;
use crate::tasks::address::{self, Advertise};
use crate::tasks::seeds::SeedLookup;

/// Timeout for resolving the names in `bind` and `advertise`.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A member's sockets and addresses.
pub(super) struct Endpoint {
    pub(super) sockets: Sockets,
    /// The resolved `bind` option. Another member may own its port.
    pub(super) configured: SocketAddr,
    /// The address that peers use to reach this member.
    pub(super) advertised: SocketAddr,
    pub(super) advertise: Advertise,
    /// Set if `advertised` was chosen from the network interfaces, which can change.
    pub(super) detected: Option<Local>,
    pub(super) seed_lookup: SeedLookup,
}

impl Endpoint {
    pub(super) async fn bind(options: &Options, sealer: &Sealer) -> Result<Endpoint, Error> {
        let text = options.advertise.as_deref().unwrap_or_default();
        let advertise = if text.is_empty() { Ok(Advertise::Any) } else { Advertise::parse(text) };
        let advertise = advertise.map_err(|must| Error::Option { path: "advertise", must })?;
        let fixed = match &advertise {
            Advertise::Fixed(target) => Some(address_of(target, text, "advertise").await?),
            _ => None,
        };
        let configured = resolve_option(&options.bind, "bind").await?;
        let bound = bind_or_share(configured, &options.config.label, sealer).await;
        let (sockets, port_owner) = bound.map_err(|error| match error {
            Error::Bind { source, .. } => Error::Bind { address: options.bind.clone(), source },
            other => other,
        })?;
        let local = sockets.local;

        let mut seed_lookup = first_seed_lookup(options, port_owner);
        let mut detected = None;
        if fixed.is_none() {
            if local.ip().is_unspecified() && !options.seeds_follow {
                seed_lookup.resolved =
                    Some(resolve_seeds(&options.seeds, seed_lookup.first_timeout, local).await);
            }
            let resolved = seed_lookup.resolved.as_deref().unwrap_or_default();
            detected = address::choose(&advertise, text, local, resolved)?;
        }
        let advertised = match fixed {
            // If another member owns the configured port, advertise this member's actual port. The configured one
            // would lead peers to that other member.
            Some(fixed) if fixed.port() == 0 || port_owner.is_some() => {
                SocketAddr::new(fixed.ip(), local.port())
            }
            Some(fixed) => SocketAddr::new(fixed.ip(), fixed.port()),
            None => detected.as_ref().map_or(local, |detected| detected.proposed),
        };
        Ok(Endpoint { sockets, configured, advertised, advertise, detected, seed_lookup })
    }

    /// Whether another member on this host owns the configured port.
    pub(super) fn shares_port(&self) -> bool {
        self.seed_lookup.port_owner.is_some()
    }
}

fn first_seed_lookup(options: &Options, port_owner: Option<SocketAddr>) -> SeedLookup {
    let first_timeout =
        (options.config.join_timeout / 2).clamp(Duration::from_millis(100), Duration::from_secs(2));
    SeedLookup { port_owner, resolved: None, first_timeout, seeds_follow: options.seeds_follow }
}

/// Resolves the `host:port` in `text`. `path` names the option in errors.
async fn resolve_option(text: &str, path: &'static str) -> Result<SocketAddr, Error> {
    let target = HostPort::parse(text).map_err(|must| Error::Option { path, must })?;
    address_of(&target, text, path).await
}

async fn address_of(target: &HostPort, text: &str, option: &'static str) -> Result<SocketAddr, Error> {
    let found = target.resolve(ALL_FAMILIES, RESOLVE_TIMEOUT).await;
    let found = found.map_err(|reason| Error::Resolve { option, name: text.to_owned(), reason })?;
    // Prefer IPv4, which most hosts and clusters use.
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| Error::Resolve {
        option,
        name: text.to_owned(),
        reason: "no address".to_owned(),
    })
}
