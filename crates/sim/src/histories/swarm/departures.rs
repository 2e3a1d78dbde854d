//! Checks that members agree on which of their former peers have left (`J5`).

use std::collections::BTreeMap;
use std::sync::Arc;

use hearsay_proto::member::{Generation, Incarnation, Liveness, Member};

use crate::world::World;

/// Orders the records of one name.
fn version(member: &Member) -> (Generation, Incarnation) {
    (member.profile.generation, member.incarnation)
}

/// Fails if one member lists a name as dead and another as left. A death under a later version is no
/// disagreement, because that process ran again after the leave.
pub(super) fn check_former_members(world: &World) -> Result<(), String> {
    let listed = |liveness| {
        let all =
            world.members().flat_map(|(host, gossip)| gossip.members().into_iter().map(move |m| (host, m)));
        all.filter(move |(_, member)| member.liveness == liveness)
    };
    let mut last_leaves: BTreeMap<Arc<str>, _> = BTreeMap::new();
    for (host, left) in listed(Liveness::Left) {
        let last = last_leaves.entry(left.name().clone()).or_default();
        *last = (version(&left), host).max(*last);
    }
    for (host, dead) in listed(Liveness::Dead) {
        if let Some((left_at, other)) = last_leaves.get(dead.name())
            && *left_at >= version(&dead)
        {
            return Err(format!("host {host} lists {} as dead, and host {other} as left", dead.name()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hearsay_proto::Config;
    use hearsay_proto::rng::Rng;

    use super::*;
    use crate::fault::Fault;
    use crate::histories::swarm::{WHOLE_WITHIN, converge};

    const SECOND: Duration = Duration::from_secs(1);

    fn leave(world: &mut World, host: usize) {
        world.apply(&Fault::Leave { host });
        world.run(3 * SECOND);
        world.crash(host);
    }

    /// Splits a cluster behind its first `cut` hosts, and waits until both sides have noticed.
    fn split(seed: u64, members: usize, cut: usize) -> World {
        let mut world = World::new(seed, members, Config::lan());
        world.start_whole(members);
        world.run(5 * SECOND);
        world.apply(&Fault::Partition { hosts: (0..cut).collect() });
        world.run_until(60 * SECOND, SECOND, |world| world.is_buried(cut)).unwrap();
        world
    }

    /// Lets `host` leave, crash, restart and leave, or crash and be removed. `peer` is on its side.
    fn depart(world: &mut World, rng: &mut Rng, host: usize, peer: usize) {
        match rng.below(4) {
            0 => leave(world, host),
            1 => world.crash(host),
            2 => {
                world.crash(host);
                world.start(host, &[peer]);
                world.run(5 * SECOND);
                leave(world, host);
            }
            _ => {
                world.crash(host);
                world.run(15 * SECOND);
                world
                    .command(peer, |gossip, now| gossip.force_leave(now, &World::name(host)))
                    .unwrap()
                    .unwrap();
            }
        }
    }

    #[test]
    fn both_sides_of_a_partition_agree_on_who_has_left() {
        for seed in 0..12 {
            let mut rng = Rng::from_number(seed);
            let members = [5, 8, 24][rng.below(3)];
            let cut = 2 + rng.below(members - 3);
            let mut world = split(seed, members, cut);
            // The first and the last host stay, so that both sides remain.
            let count = 1 + rng.below(members / 2);
            for host in rng.distinct(count, members - 2).into_iter().map(|index| index + 1) {
                depart(&mut world, &mut rng, host, if host < cut { 0 } else { members - 1 });
            }
            world.run(20 * SECOND);
            world.clear_faults();
            assert_eq!(converge(&mut world, WHOLE_WITHIN, &[]).err(), None, "seed {seed}");
        }
    }

    #[test]
    fn the_check_finds_a_leave_that_one_side_has_missed() {
        let mut world = split(1, 5, 2);
        leave(&mut world, 4);
        assert_eq!(
            check_former_members(&world),
            Err("host 0 lists m4 as dead, and host 3 as left".to_owned())
        );
    }
}
