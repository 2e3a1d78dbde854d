//! Spreads one rumor in synchronous cycles, as Demers et al. (1987) count them. The protocol's own [`Rule`]
//! decides when a site loses interest.

use hearsay_proto::rng::Rng;
use hearsay_proto::rumors::demers::{Outcome, Rule};

/// Who starts a contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// Each infective site sends the rumor to a random other.
    Push,
    /// Each site asks a random other, which sends the rumor if it is infective.
    Pull,
}

/// The figures of one epidemic, with the paper's symbols.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Figures {
    /// Share of sites that never got the rumor: s.
    pub residue: f64,
    /// Rumors sent per site: m.
    pub traffic: f64,
    /// Mean cycle in which a site got the rumor: t_ave. The first site, and sites that never got it, do not
    /// count.
    pub mean_delay: f64,
    /// Cycle in which the last site got the rumor: t_last.
    pub last_delay: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Site {
    Susceptible,
    /// Spreads the rumor. Holds the counter of [`Rule`].
    Infective(u8),
    Removed,
}

/// Spreads one rumor from site 0 until no site is infective any more. In each cycle a site contacts a random
/// other one. A site that gets the rumor spreads it from the next cycle on.
pub fn run(count: usize, rule: Rule, direction: Direction, rng: &mut Rng) -> Figures {
    let mut sites = vec![Site::Susceptible; count];
    sites[0] = Site::Infective(0);
    let (mut infective, mut cycle, mut sent, mut last_delay) = (1, 0, 0u64, 0);
    // The number of sites reached after the first one, and the sum of the cycles in which they were.
    let (mut reached, mut delays) = (0, 0u64);
    while infective > 0 {
        cycle += 1;
        let is_infective = |site: usize| matches!(sites[site], Site::Infective(_));
        let mut outcomes = vec![Outcome::Nothing; count];
        let mut newly_reached: Vec<usize> = Vec::new();
        for site in (0..count).filter(|site| direction == Direction::Pull || is_infective(*site)) {
            let peer = (site + 1 + rng.below(count - 1)) % count;
            let (from, to) = if direction == Direction::Push { (site, peer) } else { (peer, site) };
            if !is_infective(from) {
                continue;
            }
            sent += 1;
            if sites[to] == Site::Susceptible {
                newly_reached.push(to);
                outcomes[from] = Outcome::Useful;
            } else if outcomes[from] != Outcome::Useful {
                outcomes[from] = Outcome::Useless;
            }
        }
        for (site, outcome) in sites.iter_mut().zip(outcomes) {
            if let Site::Infective(counter) = site
                && rule.goes_cold(counter, outcome, rng)
            {
                *site = Site::Removed;
                infective -= 1;
            }
        }
        for site in newly_reached {
            if sites[site] == Site::Susceptible {
                sites[site] = Site::Infective(0);
                infective += 1;
                reached += 1;
                delays += u64::from(cycle);
                last_delay = cycle;
            }
        }
    }
    let n = count as f64;
    Figures {
        residue: (n - 1.0 - f64::from(reached)) / n,
        traffic: sent as f64 / n,
        mean_delay: delays as f64 / f64::from(reached.max(1)),
        last_delay,
    }
}
