//! Measures the baseline, for comparison with hearsay.

use std::time::Duration;

use hearsay_proto::rng::Rng;

use super::{Cluster, Liveness, ViewChange};
use crate::acceptance::measure::incidents;
use crate::network::{Loss, Network};
use crate::stats::Quantiles;
use crate::table::Row;

fn cluster(seed: u64, members: usize, loss: f64, wan: bool, tcp: bool) -> Cluster {
    let mut cluster = Cluster::new(seed, members, tcp);
    if wan {
        cluster.network = Network::wan(members);
    }
    cluster.network.loss = Loss::Independent(loss);
    cluster
}

/// Simulates `crashes` runs in which one random member crashes, and then `member_hours` without a crash.
pub fn crash(
    seed: u64,
    members: usize,
    loss: f64,
    wan: bool,
    tcp: bool,
    crashes: usize,
    member_hours: f64,
) -> Row {
    let (mut suspected, mut died, mut last) = (Vec::new(), Vec::new(), Vec::new());
    let mut unfinished = 0;
    for run in 0..crashes as u64 {
        let mut cluster = cluster(seed.wrapping_add(run), members, loss, wan, tcp);
        let mut rng = Rng::from_number(seed.wrapping_add(run) ^ 0xc0);
        cluster.run(Duration::from_secs(10) + rng.up_to(Duration::from_secs(5)));
        let victim = rng.below(members);
        cluster.crash(victim);
        let at = cluster.now;
        let all = cluster.run_until(Duration::from_secs(120), |c| {
            c.up().all(|m| matches!(c.members[m].sees(victim), Liveness::Dead | Liveness::Forgotten))
        });
        unfinished += usize::from(all.is_none());
        let times = |wanted: Liveness| {
            let seen =
                move |t: &&ViewChange| t.subject as usize == victim && t.liveness == wanted && t.at >= at;
            cluster.view_changes.iter().filter(seen).map(move |t| t.at.since(at).as_secs_f64())
        };
        suspected.extend(times(Liveness::Suspect).reduce(f64::min));
        died.extend(times(Liveness::Dead).reduce(f64::min));
        last.extend(times(Liveness::Dead).reduce(f64::max));
    }
    let mut quiet = cluster(seed ^ 0x5115, members, loss, wan, tcp);
    let time = Duration::from_secs_f64(member_hours * 3600.0 / members as f64);
    quiet.run(time);
    let member_seconds = members as f64 * time.as_secs_f64();
    let exposure =
        format!("{crashes} crashes, {member_hours} member-hours, loss {} %, tcp: {tcp}", loss * 100.0);
    let [suspected, died, last] = [suspected, died, last].map(Quantiles::of);
    let false_per_hour = |wanted| {
        let changes = quiet.view_changes.iter().map(|c| (c.subject, c.member, c.liveness == wanted));
        incidents(changes) as f64 / member_hours
    };
    Row::new("SWIM with Lifeguard", members, exposure)
        .shown("median s to the first suspicion", suspected.median)
        .shown("to the first death", died.median)
        .shown("until all know", last.median)
        .shown("p99", last.p99)
        .shown("unfinished after 120 s", unfinished as f64)
        .shown("false deaths/member-hour", false_per_hour(Liveness::Dead))
        .shown("false suspicions/member-hour", false_per_hour(Liveness::Suspect))
        .shown("payload B/s", quiet.payload_bytes as f64 / member_seconds)
        .shown("datagrams/s", quiet.datagrams as f64 / member_seconds)
        .shown("B/s of state exchanges", quiet.exchange_bytes as f64 / member_seconds)
}

/// Cuts the cluster in halves for 60 s and then heals it. Measures when each side has declared the other
/// dead, and when all members know each other again. Times are infinite after two minutes.
pub fn split(seed: u64, members: usize) -> Row {
    let mut cluster = cluster(seed, members, 0.0, false, true);
    cluster.run(Duration::from_secs(10));
    let half = members / 2;
    cluster.network.partition(|m| u32::from(m >= half));
    let cut = cluster.now;
    let buried = cluster.run_until(Duration::from_secs(60), |c| {
        c.up().all(|m| c.members[m].living == if m < half { half } else { members - half })
    });
    cluster.run(Duration::from_secs(60).saturating_sub(cluster.now.since(cut)));
    cluster.network.heal();
    let healed = cluster.run_until(Duration::from_secs(120), Cluster::views_full);
    let seconds = |took: Option<Duration>| took.map_or(f64::INFINITY, |took| took.as_secs_f64());
    Row::new("SWIM with Lifeguard, cut in halves for 60 s", members, "1 split")
        .shown("s until buried", seconds(buried))
        .shown("s from the heal to full views", seconds(healed))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expected false suspicions per member-hour at independent loss `p` without the ping over TCP. Each
    /// second one member is probed. It is suspected if the ping or its ack is lost, and if each of three
    /// relayed pings loses one of its four messages.
    fn false_suspicions_theory(p: f64) -> f64 {
        let direct = 1.0 - (1.0 - p).powi(2);
        let relayed = 1.0 - (1.0 - p).powi(4);
        3600.0 * direct * relayed.powi(3)
    }

    #[test]
    fn idle_bytes_are_memberlists() {
        let f = crash(1, 100, 0.0, false, true, 0, 5.0);
        assert!((f.value("payload B/s") - 88.0).abs() < 1.0, "{f:?}");
        assert!((f.value("datagrams/s") - 2.0).abs() < 0.02, "{f:?}");
        assert!((f.value("B/s of state exchanges") - 133.0).abs() < 7.0, "{f:?}");
        assert_eq!(f.value("false suspicions/member-hour"), 0.0);
    }

    #[test]
    fn crashes_are_found_as_fast_as_memberlist_finds_them() {
        let ten = crash(1, 10, 0.0, false, true, 40, 1.0);
        assert!((ten.value("until all know") - 6.0).abs() < 0.6, "{ten:?}");
        let hundred = crash(1, 100, 0.0, false, true, 24, 1.0);
        assert!((hundred.value("until all know") - 10.1).abs() < 0.7, "{hundred:?}");
        assert!((hundred.value("median s to the first suspicion") - 1.76).abs() < 0.6, "{hundred:?}");
        assert_eq!(ten.value("unfinished after 120 s") + hundred.value("unfinished after 120 s"), 0.0);
    }

    #[test]
    fn false_suspicions_follow_the_closed_form() {
        let expected = false_suspicions_theory(0.05);
        assert!((expected - 2.24).abs() < 0.01, "{expected}");
        // 300 member-hours: 670 expected, one standard deviation is 4 %.
        let f = crash(3, 100, 0.05, false, false, 0, 300.0);
        let seen = f.value("false suspicions/member-hour");
        assert!((seen / expected - 1.0).abs() < 0.15, "{seen} {expected}");
        let with_stream = crash(3, 100, 0.05, false, true, 0, 100.0).value("false suspicions/member-hour");
        assert!(with_stream < expected / 3.0, "{with_stream}");
    }

    #[test]
    fn splits_do_not_heal() {
        let row = split(1, 10);
        let healed = row.value("s from the heal to full views");
        assert!(row.value("s until buried").is_finite() && healed.is_infinite(), "{row}");
    }
}
