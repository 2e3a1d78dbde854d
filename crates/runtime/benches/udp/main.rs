//! Measures the datagrams that a member handles per CPU second, compared with a bare echo loop. The same
//! peers load both targets alternately, from the same sockets.

#[cfg(target_os = "linux")]
mod bare;
#[cfg(target_os = "linux")]
mod peers;

#[cfg(target_os = "linux")]
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    use std::sync::Arc;
    use std::time::Duration;

    use hearsay_runtime::proto::Event;
    use hearsay_runtime::{Listener, Options, start};

    const RUNS: usize = 9;
    const RUN: Duration = Duration::from_millis(500);

    struct NoopListener;
    impl Listener for NoopListener {
        fn event(&self, _: Event) {}
    }

    let member = start(Options::new("member"), Arc::new(NoopListener)).await?;
    let mut peers = peers::Peers::join(member.local_addr())?;
    let targets = [("bare", bare::start()?), ("hearsay", member.local_addr())];
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..RUNS {
        for ((thread, address), rates) in targets.iter().zip(&mut rates) {
            let before = cpu_seconds(thread)?;
            let moved = peers.run_load(*address, RUN)?;
            rates.push(moved as f64 / (cpu_seconds(thread)? - before));
        }
    }
    let [bare, own] = rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates.get(RUNS / 2).copied().unwrap_or_default()
    });
    println!("datagrams per second of CPU time, medians of {RUNS} runs");
    println!("bare loop  {bare:>9.0}");
    println!("member     {own:>9.0}  {:.0} %", own / bare * 100.0);
    member.stop().await;
    Ok(())
}

/// CPU seconds used so far by the threads called `name`.
#[cfg(target_os = "linux")]
fn cpu_seconds(name: &str) -> std::io::Result<f64> {
    let mut nanos = 0.0;
    for task in std::fs::read_dir("/proc/self/task")? {
        let task = task?.path();
        if std::fs::read_to_string(task.join("comm"))?.trim() == name {
            let times = std::fs::read_to_string(task.join("schedstat"))?;
            nanos += times.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0.0);
        }
    }
    Ok(nanos / 1e9)
}

#[cfg(not(target_os = "linux"))]
fn main() {
    println!("this benchmark needs Linux");
}
