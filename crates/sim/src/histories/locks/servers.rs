//! Most servers restart behind a partition, beside visitors, and operators run their commands.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_proto::rng::Rng;

use super::cluster::Cluster;
use super::history::{await_grants, lock_between};
use crate::histories::groups::lacks_saved_voter;
use crate::histories::operator::{Operator, repeat_bootstrap};
use crate::histories::remedy::Remedy;
use crate::histories::visitors;

/// Turns some of the last hosts into visitors, which are no seeds. Call it after the hosts have got their disks.
pub(super) fn add_visitors(c: &mut Cluster, rng: &mut Rng) {
    c.servers = c.hosts().saturating_sub(visitors::draw_count(rng)).max(1);
    c.seeds = Some(Vec::from_iter(0..c.servers));
    for host in c.servers..c.hosts() {
        if visitors::make_visitor(&mut c.world, host, rng) {
            c.jobs.insert(host);
        }
    }
    c.figures.count("visitors", c.hosts() - c.servers);
}

/// Most or all servers exit, and restart behind a partition. The members that stay may have seen those exits.
pub(super) fn restart_servers(c: &mut Cluster) {
    let restarting = visitors::draw_restarting(c.servers, &mut c.rng);
    c.figures.count("restarts of most servers", 1);
    let is_graceful = c.rng.chance(0.3);
    for &host in &restarting {
        if is_graceful {
            c.leave(host);
            c.run_up_to(Duration::from_secs(10), Duration::from_millis(100), |c| !c.world.is_up(host));
        }
        if c.world.is_up(host) {
            c.crash(host);
        }
    }
    lock_between(c, 100, 6_000);
    let side = |host| if host < c.servers { restarting.contains(&host) } else { c.rng.chance(0.3) };
    let sides = Vec::from_iter((0..c.world.hosts.len()).map(side).map(u32::from));
    c.partition(&sides);
    restarting.iter().for_each(|host| c.start(*host));
    for _ in 0..3 {
        let host = c.rng.below(c.hosts());
        if !c.world.is_up(host) {
            c.start(host);
        }
        lock_between(c, 100, 8_000);
        repeat_command(c);
    }
    lock_between(c, 5_000, 15_000);
}

/// With manual bootstrap, runs `hearsay bootstrap-locks` again on a random server.
pub(super) fn repeat_command(c: &mut Cluster) {
    let host = c.rng.below(c.servers);
    if c.runs(host) && repeat_bootstrap(&mut c.world, host) {
        c.figures.count("repeated bootstrap commands", 1);
        c.lock(host, 1, Duration::from_secs(30));
    }
}

/// Locks have not resumed although all hosts are back. Only a voter that left no vote may cause that. Each waiting member
/// must then report an error, and the command that one of them names must grant all of `waits`.
pub(super) fn follow_remedy(c: &mut Cluster, waits: &mut BTreeSet<(usize, u64)>) -> Result<(), String> {
    if !lacks_saved_voter(&c.world) {
        return Err("no lock within 90 s, although all directories are back,".to_owned());
    }
    let remedy_of = |(host, _): &(usize, u64)| Some((*host, Remedy::of(&c.world, *host)?));
    let mut remedies: Vec<_> = waits.iter().map(remedy_of).collect::<Option<_>>().ok_or("silent failure")?;
    let (host, remedy) = remedies.swap_remove(c.rng.below(remedies.len()));
    let from = c.check.borrow().granted.len();
    if let Some(mut operator) = remedy.run(&mut c.world, host) {
        while operator.step(&mut c.world).is_none() && !c.has_failed() {
            c.run_for(Operator::INTERVAL);
        }
    }
    await_grants(c, waits, from);
    c.figures.count(remedy.figure(), 1);
    if waits.is_empty() { Ok(()) } else { Err(format!("no lock after {remedy:?} on host {host}")) }
}
