//! What the user has configured: hosts, seeds and options.

use std::net::SocketAddr;

use hearsay_locks::types::{LockRule, Time};
use hearsay_proto::Config;

const PORT: u16 = 7946;
pub(super) const VIRTUAL_IP: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 0, 1)), PORT);

/// How the members name their seeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeedForm {
    /// The fixed address of each seed host.
    Addresses,
    /// One DNS name for the latest process of each seed host. Each process has a new address, like a pod.
    Name,
    /// The address of a load balancer in front of the seed hosts.
    VirtualIp,
    /// Each host lists its own address and that of the next host.
    Unequal,
}

impl SeedForm {
    pub const ALL: [(SeedForm, &str); 4] = [
        (SeedForm::Addresses, "addresses"),
        (SeedForm::Name, "name"),
        (SeedForm::VirtualIp, "virtual-ip"),
        (SeedForm::Unequal, "unequal"),
    ];
}

/// A member with default options that is no seed, such as a script or `hearsay lock`.
#[derive(Clone, Copy, Default, Debug)]
pub struct Visitor {
    pub votes: bool,
    pub has_storage: bool,
    /// It does not run at the start. A fault can start it at any time.
    pub joins_late: bool,
}

/// A deployment with one process on each host.
#[derive(Clone, Copy, Debug)]
pub struct Deployment {
    pub hosts: usize,
    /// How many hosts, from the first, are seeds; `None` for all. [`SeedForm::Unequal`] ignores it.
    pub seeds: Option<usize>,
    pub form: SeedForm,
    pub has_storage: bool,
    /// How many servers, from the last, lack storage although the others have it.
    pub diskless: usize,
    /// A restarted process has the name of its predecessor. With storage, it always has.
    pub keeps_names: bool,
    /// The option `bootstrapExpect`.
    pub expect: usize,
    /// The option `deploymentSize` is the number of hosts.
    pub states_size: bool,
    /// The option `locks.bootstrap` is `'manual'`, and an operator bootstraps the first group. Set `has_storage` too.
    pub is_manual: bool,
    /// Makes the last host a visitor.
    pub visitor: Option<Visitor>,
    /// A protocol rule to switch off.
    pub without: Option<LockRule>,
}

impl Default for Deployment {
    fn default() -> Deployment {
        Deployment {
            hosts: 3,
            seeds: None,
            form: SeedForm::Addresses,
            has_storage: false,
            diskless: 0,
            keeps_names: false,
            expect: 1,
            states_size: false,
            is_manual: false,
            visitor: None,
            without: None,
        }
    }
}

impl Deployment {
    /// The number of hosts, from the first, that are no visitors.
    pub(super) fn servers(&self) -> usize {
        self.hosts - usize::from(self.visitor.is_some())
    }

    pub(super) fn visitor_on(&self, host: usize) -> Option<Visitor> {
        self.visitor.filter(|_| host >= self.servers())
    }

    pub(super) fn has_storage_on(&self, host: usize) -> bool {
        let server_has_storage = self.has_storage && host + self.diskless < self.servers();
        self.visitor_on(host).map_or(server_has_storage, |visitor| visitor.has_storage)
    }

    /// Whether a member without storage offers to vote.
    pub(super) fn has_diskless_voters(&self) -> bool {
        let votes = |host| self.visitor_on(host).is_none_or(|visitor| visitor.votes);
        (0..self.hosts).any(|host| votes(host) && !self.has_storage_on(host))
    }

    /// The hosts to which the seeds of `host` lead.
    pub(super) fn seeds_of(&self, host: usize) -> Vec<usize> {
        match self.form {
            SeedForm::Unequal => vec![host, (host + 1) % self.hosts],
            _ => (0..self.seeds.unwrap_or(self.servers())).collect(),
        }
    }

    /// Whether the manual lets new processes on `hosts` form a cluster. They must include all of each one's seeds,
    /// where a virtual IP is a single seed, and be as many as they expect. With storage, most seeds are enough.
    pub(super) fn can_form(&self, hosts: &[usize]) -> bool {
        let has_storage = self.has_storage && self.diskless == 0;
        hosts.len() >= if has_storage { 1 } else { self.expect }
            && hosts.iter().all(|host| {
                let seeds = self.seeds_of(*host);
                let present = seeds.iter().filter(|seed| hosts.contains(seed)).count();
                match self.form {
                    SeedForm::VirtualIp => present > 0,
                    _ if has_storage => present * 2 > seeds.len(),
                    _ => present == seeds.len(),
                }
            })
    }

    /// The address of the process that `host` runs after `starts` earlier ones.
    pub(super) fn address(&self, host: usize, starts: u8) -> SocketAddr {
        let last = if self.form == SeedForm::Name { starts + 1 } else { 1 };
        SocketAddr::from(([10, 0, host as u8, last], PORT))
    }

    pub(super) fn config(&self, host: usize) -> Config {
        let mut config = Config { bootstrap_expect: self.expect, ..Config::lan() };
        config.deployment_size = if self.states_size { self.hosts } else { 0 };
        config.locks.without = self.without;
        let visitor = self.visitor_on(host);
        config.locks.is_bootstrap_manual = self.is_manual && visitor.is_none();
        config.locks.declines_to_vote = visitor.is_some_and(|visitor| !visitor.votes);
        // The model has no event loop that could report.
        config.locks.blocked_max = Time::MAX / 4;
        config
    }
}
