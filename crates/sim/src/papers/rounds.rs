//! Spreads one rumor in synchronous rounds, as in theory: a site is one bit, and there are no messages.

use hearsay_proto::rng::Rng;

/// Which sites start calls in a round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Callers {
    /// Sites that know the rumor call others, and tell it.
    Push,
    /// Sites that do not know the rumor call others, and ask for it.
    Pull,
    /// All sites call others, and both tell and ask.
    PushPull,
}

/// What it took until all sites knew the rumor.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    pub rounds: f64,
    /// Copies of the rumor sent per site, if the side that calls sends or asks, but not both.
    pub copies: f64,
    /// Copies of the rumor sent per site, if in each call both sides send it when they know it (as Karp et
    /// al. count).
    pub both_ways: f64,
}

/// Each site that calls others calls `peers` random ones per round. What a site learns in a round counts from
/// the next one on.
pub fn spread(sites: usize, way: Callers, peers: usize, rng: &mut Rng) -> Spread {
    let mut knows = vec![false; sites];
    let mut order: Vec<usize> = (0..sites).collect();
    // The first `known` sites of `order` know the rumor. `knows` holds the same, by site.
    knows[0] = true;
    let (mut known, mut rounds, mut copies, mut both) = (1usize, 0u32, 0u64, 0u64);
    let mut place: Vec<u32> = (0..sites as u32).collect();
    while known < sites {
        rounds += 1;
        let mut reached: Vec<usize> = Vec::new();
        let from = if way == Callers::Pull { known } else { 0 };
        let to = if way == Callers::Push { known } else { sites };
        for &site in &order[from..to] {
            for _ in 0..peers {
                let peer = (site + 1 + rng.below(sites - 1)) % sites;
                both += u64::from(knows[site]) + u64::from(knows[peer]);
                if knows[site] {
                    copies += 1;
                    if !knows[peer] {
                        reached.push(peer);
                    }
                } else if knows[peer] {
                    copies += 1;
                    reached.push(site);
                }
            }
        }
        for site in reached {
            if !knows[site] {
                knows[site] = true;
                let (at, other) = (place[site] as usize, order[known]);
                order.swap(at, known);
                place[other] = at as u32;
                place[site] = known as u32;
                known += 1;
            }
        }
    }
    let n = sites as f64;
    Spread { rounds: f64::from(rounds), copies: copies as f64 / n, both_ways: both as f64 / n }
}
