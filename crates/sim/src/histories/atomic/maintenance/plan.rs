//! What a run deploys, and what its operators then do.

use hearsay_proto::rng::Rng;

/// Which members have `storage`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disks {
    All,
    /// Those on hosts with an even number.
    Some,
    None,
}

/// How processes stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    Leave,
    Kill,
    /// Each process either leaves or is killed.
    Mixed,
}

/// When the servers of the members that keep running are partitioned from the other servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Split {
    Never,
    BeforeStops,
    AfterStops,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// All members but `staying` stop, and then start together. With `moves`, each takes its directory to a new
    /// server.
    Restart { staying: usize, stop: Stop, moves: bool, split: Split },
    /// The members restart one at a time. With `cuts_first`, the first updated member leads the job, and its server
    /// is then partitioned.
    Rollout { stop: Stop, moves: bool, changes_profile: bool, cuts_first: bool },
    /// One member leaves permanently, and a rollout gives the others the shorter list of seeds.
    Retire,
    /// Two members on new servers take over from the last old one. The old servers then boot behind a partition,
    /// without that member's directory. With `reuses_address`, a member with an empty one has its address.
    Replace { stop: Stop, reuses_address: bool },
    /// Each member gets the lock in turn.
    Lock,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub members: usize,
    pub members_per_server: usize,
    pub disks: Disks,
    /// Members lock only at the start, beside a partition and in [`Operation::Lock`]. Otherwise they always compete.
    pub locks_rarely: bool,
    pub starts_with_wan: bool,
    /// Members know the identity of their machine, as on Linux.
    pub knows_machine: bool,
    pub operations: Vec<Operation>,
}

fn pick<T: Copy, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    choices[rng.below(N)]
}

impl Plan {
    pub fn draw(rng: &mut Rng) -> Plan {
        let members = pick(rng, [2, 3, 3, 3, 3, 4, 5]);
        let locks_rarely = rng.chance(0.6);
        let mut operations = Vec::new();
        // Without disks, an idle cluster forms no new group after a full restart, so later operations meet no voters.
        if locks_rarely && rng.chance(0.5) {
            let (stop, moves) = (draw_stop(rng), rng.chance(0.2));
            operations.push(Operation::Restart { staying: 0, stop, moves, split: Split::Never });
        }
        for _ in 0..1 + rng.below(2) {
            operations.push(draw_operation(rng, members));
        }
        if rng.chance(0.2) {
            operations.push(Operation::Replace { stop: draw_stop(rng), reuses_address: rng.chance(0.5) });
        }
        Plan {
            members,
            members_per_server: pick(rng, [1, 1, 2, members]),
            disks: pick(rng, [Disks::All, Disks::All, Disks::All, Disks::Some, Disks::Some, Disks::None]),
            locks_rarely,
            starts_with_wan: rng.chance(0.2),
            knows_machine: rng.chance(0.7),
            operations,
        }
    }
}

fn draw_stop(rng: &mut Rng) -> Stop {
    pick(rng, [Stop::Leave, Stop::Leave, Stop::Kill, Stop::Mixed])
}

fn draw_operation(rng: &mut Rng, members: usize) -> Operation {
    let (stop, moves) = (draw_stop(rng), rng.chance(0.4));
    match rng.below(10) {
        0 => Operation::Restart { staying: 0, stop, moves, split: Split::Never },
        1..5 => {
            let split = pick(rng, [Split::Never, Split::BeforeStops, Split::AfterStops, Split::AfterStops]);
            Operation::Restart { staying: 1 + rng.below(members / 2), stop, moves, split }
        }
        5..7 => {
            Operation::Rollout { stop, moves, changes_profile: rng.chance(0.7), cuts_first: rng.chance(0.7) }
        }
        7..9 => Operation::Retire,
        _ => Operation::Lock,
    }
}
