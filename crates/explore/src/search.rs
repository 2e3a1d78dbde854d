//! The Stateright model: every placement of a bounded number of faults in a run of the [`World`].
//!
//! A fault can occur in every round that decides a term or a grant, and at each of [`DELAYS`] after the
//! previous fault.

use std::hash::{DefaultHasher, Hash, Hasher};

use hearsay_locks::types::{LockRule, MS, Time};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::world::{SECOND, World};

/// Just after a lease has expired, after a takeover, and after a silent voter was replaced.
const DELAYS: [Time; 3] = [3 * SECOND, 9 * SECOND, 18 * SECOND];
/// How long a run continues after its last fault.
const TAIL: Time = 20 * SECOND;
/// Time after the tail within which locks must be available again.
const RECOVERY: Time = 60 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// One machine moves to another side of the network, which creates or heals a partition.
    Partition,
    /// One or two processes are killed.
    Kill,
    /// One process shuts down gracefully.
    Leave,
    /// One or two machines start a new process, or all seeds do if some members are not seeds.
    Restart,
    /// One process shuts down gracefully, and its machine then starts a new one.
    Redeploy,
}

impl Fault {
    pub const ALL: [(Fault, &str); 5] = [
        (Fault::Partition, "partition"),
        (Fault::Kill, "kill"),
        (Fault::Leave, "leave"),
        (Fault::Restart, "restart"),
        (Fault::Redeploy, "redeploy"),
    ];
}

/// What a search covers.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Members of the group at the start.
    pub members: usize,
    /// Further members that join at the start, so that the voters change.
    pub joins: usize,
    /// Seconds for which a process that joins or restarts must reach a synced one before it has the state.
    pub copy_secs: usize,
    /// How many of the first members are seeds; `None` for all members.
    pub seeds: Option<usize>,
    /// Most faults in one run.
    pub faults: usize,
    pub kinds: Vec<Fault>,
    /// Members save their votes, and restart with them.
    pub has_storage: bool,
    /// Heals all partitions at the end of each run, and checks that locks become available. Holds only if
    /// `has_storage` is set and every machine runs a process at the end.
    pub checks_recovery: bool,
    /// A protocol rule to switch off.
    pub without: Option<LockRule>,
}

impl Default for Bounds {
    fn default() -> Bounds {
        let kinds = vec![Fault::Partition, Fault::Kill, Fault::Leave, Fault::Restart];
        Bounds {
            members: 3,
            joins: 0,
            copy_secs: 0,
            seeds: None,
            faults: 2,
            kinds,
            has_storage: false,
            checks_recovery: false,
            without: None,
        }
    }
}

#[derive(Debug)]
pub struct Outcome {
    /// Number of distinct states visited.
    pub states: usize,
    /// The first violation found, at which the search stopped.
    pub violation: Option<Violation>,
}

#[derive(Debug)]
pub struct Violation {
    /// `one holder`, `tokens increase`, `voters are synced` or `locks recover`.
    pub property: &'static str,
    /// The faults, terms and grants of the run.
    pub trace: Vec<String>,
}

impl Bounds {
    /// Searches all runs within these bounds, depth first.
    pub fn search(self, threads: usize) -> Outcome {
        let checker = Search(self)
            .checker()
            .threads(threads)
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_dfs()
            .join();
        let first = checker.discoveries().into_iter().min_by_key(|(property, _)| *property);
        let violation = first
            .map(|(property, path)| Violation { property, trace: checker.model().replay(path.into_vec()) });
        Outcome { states: checker.unique_state_count(), violation }
    }
}

/// The sets of machines have one bit for each.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Wait,
    Move { at: usize, side: u8 },
    Kill(u32),
    Restart(u32),
    Leave(usize),
    Redeploy(usize),
}

#[derive(Clone, Hash)]
#[allow(clippy::derived_hash_with_manual_eq, reason = "equality is defined by the hash")]
struct State {
    world: World,
    faults_left: usize,
    last_fault: Time,
    is_over: bool,
    is_stuck: bool,
}

/// Stateright identifies states by their hashes as well.
impl PartialEq for State {
    fn eq(&self, other: &State) -> bool {
        let hash = |state: &State| {
            let mut hasher = DefaultHasher::new();
            state.hash(&mut hasher);
            hasher.finish()
        };
        hash(self) == hash(other)
    }
}

struct Search(Bounds);

impl Search {
    /// Runs to the next point at which a fault can occur, or to the end.
    fn wait(&self, state: &mut State) {
        let world = &mut state.world;
        let delay = DELAYS.iter().map(|delay| state.last_fault + delay).find(|at| *at > world.now);
        let next_fault = delay.filter(|_| state.faults_left > 0);
        while world.now < state.last_fault + TAIL && !world.two_holders && !world.token_decreased {
            world.step();
            if next_fault.is_some_and(|at| world.is_critical || world.now >= at) {
                return;
            }
        }
        state.is_over = true;
        if self.0.checks_recovery {
            world.heal();
            let recovers = |world: &mut World| world.run_until(RECOVERY, World::has_recovered);
            let has_recovered = recovers(world) || (world.give_up_uninformed_voters() && recovers(world));
            state.is_stuck = !has_recovered;
        }
    }

    fn apply(&self, state: &mut State, step: Step) {
        let world = &mut state.world;
        let each = |set: u32| (0..32).filter(move |at| set >> at & 1 == 1);
        match step {
            Step::Wait => return self.wait(state),
            Step::Move { at, side } => {
                world.note(at, || format!("moves to side {side}"));
                world.machines[at].side = side;
            }
            Step::Kill(set) => each(set).for_each(|at| {
                world.note(at, || "is killed".to_owned());
                world.kill(at);
            }),
            Step::Restart(set) => each(set).for_each(|at| {
                world.note(at, || "restarts".to_owned());
                world.start(at, world.now);
            }),
            Step::Leave(at) => {
                world.note(at, || "leaves".to_owned());
                world.leave(at);
            }
            Step::Redeploy(at) => {
                world.note(at, || "leaves and restarts".to_owned());
                world.redeploy(at);
            }
        }
        (state.faults_left, state.last_fault) = (state.faults_left - 1, world.now);
    }

    fn replay(&self, path: Vec<(State, Option<Step>)>) -> Vec<String> {
        let Some(mut state) = path.first().map(|(state, _)| state.clone()) else { return Vec::new() };
        state.world.trace = Some(Vec::new());
        path.into_iter().filter_map(|(_, step)| step).for_each(|step| self.apply(&mut state, step));
        state.world.trace.unwrap_or_default()
    }
}

impl Model for Search {
    type State = State;
    type Action = Step;

    /// Either the coordinator or another voter requests the lock first, and then all others do. No member
    /// releases it.
    fn init_states(&self) -> Vec<State> {
        let Bounds { members, joins, copy_secs, faults, has_storage, without, .. } = self.0;
        let begin = |first: usize| {
            let mut world = World::new(members, has_storage, without);
            world.copy_time = copy_secs as Time * SECOND;
            world.seeds = self.0.seeds.unwrap_or(usize::MAX);
            let now = world.now;
            (members..members + joins).for_each(|at| world.start(at, Time::MAX));
            (0..members + joins)
                .for_each(|at| world.want(at, if at == first { now } else { now + 500 * MS }));
            State { world, faults_left: faults, last_fault: now, is_over: false, is_stuck: false }
        };
        // A holder that is not a seed survives a restart of all seeds.
        (0..members.min(2)).chain(self.0.seeds.filter(|seeds| *seeds < members)).map(begin).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.is_over {
            return;
        }
        steps.push(Step::Wait);
        let allows = |kind: Fault| state.faults_left > 0 && self.0.kinds.contains(&kind);
        let machines = &state.world.machines;
        let is_used = |side: &u8| machines.iter().any(|machine| machine.side == *side);
        let unused = (0..u8::MAX).find(|side| !is_used(side));
        let mut running = 0;
        for (at, machine) in machines.iter().enumerate() {
            running |= u32::from(machine.process.is_some()) << at;
            if allows(Fault::Partition) {
                let is_alone = machines.iter().filter(|other| other.side == machine.side).count() == 1;
                let sides = (0..machines.len() as u8).filter(|side| *side != machine.side && is_used(side));
                steps.extend(sides.chain(unused.filter(|_| !is_alone)).map(|side| Step::Move { at, side }));
            }
            steps.extend((allows(Fault::Leave) && machine.process.is_some()).then_some(Step::Leave(at)));
            steps
                .extend((allows(Fault::Redeploy) && machine.process.is_some()).then_some(Step::Redeploy(at)));
        }
        for set in (1_u32..1 << machines.len()).filter(|set| set.count_ones() <= 2) {
            steps.extend((allows(Fault::Kill) && set & !running == 0).then_some(Step::Kill(set)));
            steps.extend(allows(Fault::Restart).then_some(Step::Restart(set)));
        }
        let seeds = self.0.seeds.filter(|seeds| *seeds > 2 && allows(Fault::Restart));
        steps.extend(seeds.map(|seeds| Step::Restart((1 << seeds) - 1)));
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        self.apply(&mut state, step);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Search>> {
        vec![
            Property::always("one holder", |_, state: &State| !state.world.two_holders),
            Property::always("tokens increase", |_, state: &State| !state.world.token_decreased),
            Property::always("voters are synced", |_, state: &State| !state.world.unsynced_voter),
            Property::always("locks recover", |_, state: &State| !state.is_stuck),
        ]
    }
}
