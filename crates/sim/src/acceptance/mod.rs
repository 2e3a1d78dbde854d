//! The acceptance table: measured figures beside required ones.

mod bulk;
mod detector;
mod heal;
mod join;
pub mod load;
pub mod measure;
pub mod patience;
mod ring;
mod rumors;
mod scattered;
mod sync;

use std::sync::Mutex;

use crate::table::Row;

/// How much is measured for the acceptance table. Each of its figures comes from several runs.
#[derive(Clone, Debug)]
pub struct Scale {
    /// Numbers of members.
    pub sizes: Vec<usize>,
    /// Crashes simulated for each row. A fifth of them for 1,000 members, and one for more.
    pub crashes: usize,
    /// Other failures simulated for each row, such as a member that receives nothing. Also fewer for 1,000
    /// members and more.
    pub blows: usize,
    /// Member-hours for figures about false deaths and suspicions.
    pub member_hours: f64,
    /// Rounds of stalls, of up to 4.3 member-hours each.
    pub stall_rounds: usize,
    /// Partitions simulated for each row.
    pub splits: usize,
    /// Keys of a replica that newcomers get.
    pub keys: usize,
    /// Whether cases are left out that differ from another one only by degree.
    pub few: bool,
    /// First seed.
    pub seed: u64,
}

impl Scale {
    /// With `few`, a quick run of some seconds with small samples. Otherwise the whole table.
    pub fn new(few: bool, seed: u64) -> Scale {
        let of = |small: usize, whole: usize| if few { small } else { whole };
        Scale {
            sizes: [10, 100, 1_000, 10_000][..of(2, 4)].to_vec(),
            crashes: of(100, 200),
            blows: of(5, 100),
            member_hours: of(10, 200) as f64,
            stall_rounds: of(1, 12),
            splits: of(1, 3),
            keys: of(10_000, 100_000),
            few,
            seed,
        }
    }
}

/// A measurement that runs on its own thread.
pub struct Task {
    /// Name by which `--only` selects it, such as `crash` or `loss`.
    pub name: &'static str,
    /// Rough cost: the most expensive tasks start first.
    cost: f64,
    run: Box<dyn Fn() -> Vec<Row> + Send + Sync>,
}

fn push(
    tasks: &mut Vec<Task>,
    name: &'static str,
    cost: f64,
    run: impl Fn() -> Vec<Row> + Send + Sync + 'static,
) {
    tasks.push(Task { name, cost, run: Box::new(run) });
}

/// The measurements of a part of the table at this scale. None if there is no such part.
pub fn tasks(part: &str, scale: &Scale) -> Option<Vec<Task>> {
    let mut tasks = Vec::new();
    let add = match part {
        "detector" => detector::add,
        "rumors" => rumors::add,
        "heal" => heal::add,
        "join" => join::add,
        "bulk" => bulk::add,
        "ring" => ring::add,
        "sync" => sync::add,
        _ => return None,
    };
    add(scale, &mut tasks);
    Some(tasks)
}

/// Runs all tasks on `threads` threads. Returns their rows in the order of the tasks.
pub fn run(tasks: Vec<Task>, threads: usize, progress: impl Fn(&Row) + Sync) -> Vec<Row> {
    let mut order: Vec<usize> = (0..tasks.len()).collect();
    order.sort_by(|&a, &b| tasks[b].cost.total_cmp(&tasks[a].cost));
    let done: Mutex<Vec<(usize, Vec<Row>)>> = Mutex::new(Vec::new());
    crate::histories::each(threads, order.len(), |next| {
        let task = order[next];
        let rows = (tasks[task].run)();
        rows.iter().for_each(&progress);
        done.lock().map(|mut done| done.push((task, rows))).is_ok()
    });
    let mut done = done.into_inner().unwrap_or_default();
    done.sort_by_key(|&(task, _)| task);
    done.into_iter().flat_map(|(_, rows)| rows).collect()
}

/// The value for 10, 100 or 1,000 members. Larger clusters have the last one.
fn by_size<T: Copy>(members: usize, values: [T; 3]) -> T {
    values[if members < 100 { 0 } else { usize::from(members >= 1_000) + 1 }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::table;

    /// All rows of a part pass. Together they have at least so many figures.
    fn holds(part: &str, scale: Scale, only: &str, least: usize) {
        let mut tasks = tasks(part, &scale).unwrap();
        tasks.retain(|task| task.name.starts_with(only));
        let rows = run(tasks, 2, |_| {});
        let figures: usize = rows.iter().map(|row| row.figures.len()).sum();
        assert!(rows.iter().all(|row| row.pass) && figures >= least, "{}", table(&rows));
    }

    fn ten() -> Scale {
        Scale { sizes: vec![10], ..Scale::new(true, 1) }
    }

    #[test]
    fn the_detector_holds_what_small_samples_show() {
        let (scale, figures) = crate::sample((ten(), 45), (Scale::new(true, 1), 90));
        holds("detector", scale, "", figures);
    }

    #[test]
    fn rumors_hold_what_small_samples_show() {
        let (scale, figures) = crate::sample((ten(), 10), (Scale::new(true, 1), 25));
        holds("rumors", scale, "", figures);
    }

    #[test]
    fn heals_hold_what_small_samples_show() {
        holds("heal", ten(), "", 45);
    }

    #[test]
    fn joins_hold_what_small_samples_show() {
        holds("join", ten(), "", 20);
    }

    #[test]
    fn rings_hold_what_small_samples_show() {
        holds("ring", ten(), "", 5);
    }

    #[test]
    fn a_replica_comes_whole_and_stops_nobodys_heartbeat() {
        holds("bulk", Scale::new(true, 1), "", 10);
    }

    #[test]
    fn anti_entropy_holds_what_small_samples_show() {
        holds("sync", Scale::new(true, 1), "", 20);
    }

    #[test]
    fn many_join_at_once_with_records_of_any_size() {
        holds("join", Scale { sizes: vec![100], ..Scale::new(true, 2) }, "mass", 12);
    }
}
