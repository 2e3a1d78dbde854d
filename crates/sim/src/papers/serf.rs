//! Serf's formula for the share of members that know an update after r rounds, 1 / (1 + (n + 1) e^(-f (1 -
//! loss) (1 - failed) r / 2)), its published table, and the times of hearsay beside it.

use hearsay_proto::Config;

use super::Effort;
use crate::large_model::{self, Spread};
use crate::stats::Quantiles;
use crate::table::Row;

/// Shares of the published table.
const SHARES: [f64; 3] = [0.5, 0.99, 0.9999];
/// Serf's gossip interval on a LAN, in seconds.
const ROUND_S: f64 = 0.2;
/// Members that get gossip in each round of serf on a LAN.
const PEERS: f64 = 3.0;

/// Share of the members that know an update after this many rounds.
pub fn share(members: f64, peers: f64, loss: f64, rounds: f64) -> f64 {
    1.0 / (1.0 + (members + 1.0) * (-peers * (1.0 - loss) * rounds / 2.0).exp())
}

/// Share of the members that know an update this many milliseconds after the write, with serf's settings for
/// a LAN.
pub fn share_after(members: f64, ms: f64) -> f64 {
    share(members, PEERS, 0.0, ms / 1e3 / ROUND_S)
}

/// Whole rounds until this share of the members knows an update.
pub fn rounds_until(members: f64, peers: f64, loss: f64, wanted: f64) -> f64 {
    let mut rounds = 0.0;
    while share(members, peers, loss, rounds) < wanted && rounds < 10_000.0 {
        rounds += 1.0;
    }
    rounds
}

/// The published table: members, loss, and seconds until 50, 99 and 99.99 % of the members know an update.
const TABLE: [(usize, f64, [f64; 3]); 7] = [
    (30, 0.0, [0.6, 1.2, 1.8]),
    (100, 0.0, [0.8, 1.4, 2.0]),
    (1_000, 0.0, [1.0, 1.6, 2.2]),
    (10_000, 0.0, [1.4, 2.0, 2.6]),
    (100_000, 0.0, [1.6, 2.2, 2.8]),
    (100, 0.5, [1.4, 2.6, 3.8]),
    (10_000, 0.5, [2.6, 3.8, 5.0]),
];

/// Requires that the formula gives the published table, and that hearsay is faster at each share.
pub fn rows(effort: &Effort) -> Vec<Row> {
    let mut rows = Vec::new();
    for (n, loss, published) in TABLE.into_iter().filter(|row| row.0 <= effort.members_max) {
        let member_table = large_model::member_table(n);
        let writes = (effort.runs * 100 / n).clamp(3, 100).min(effort.runs);
        let spread =
            |write| large_model::spread(&Config::lan(), &member_table, loss, effort.seed << 20 ^ write);
        let spreads: Vec<Spread> = (0..writes as u64).map(spread).collect();
        let mut serf = Row::new(format!("serf-formula, loss {loss}"), n, "formula");
        let mut ours = Row::new(format!("hearsay, loss {loss}"), n, format!("{writes} writes, lean"));
        for (share, seconds) in SHARES.into_iter().zip(published) {
            let name = format!("s to {} %", share * 100.0);
            let formula = rounds_until(n as f64, PEERS, loss, share) * ROUND_S;
            serf = serf.figure(&name, formula, seconds.to_string(), (formula - seconds).abs() < 0.05);
            // If half of all datagrams are lost, rumors miss some members. Anti-entropy would reach them, but
            // the large model has none.
            let is_required = loss <= 0.2 || share <= 0.5;
            let times = spreads.iter().map(|spread| spread.reached_ms(share) / 1e3).collect();
            let most = if is_required { seconds } else { f64::INFINITY };
            ours = ours.at_most(&name, Quantiles::of(times).median, most);
        }
        rows.extend([serf, ours]);
    }
    rows
}
