//! Tests that stopping the last member releases all threads and descriptors. It needs a process of its own.
// Clippy allows this only inside test functions, but helpers of tests need it, too.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use hearsay_runtime::proto::Event;
use hearsay_runtime::{Listener, Options, start};

struct NoopListener;
impl Listener for NoopListener {
    fn event(&self, _: Event) {}
}

fn threads() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.filter(|name| name.trim() == "hearsay").count()
}

fn sockets() -> usize {
    let open = std::fs::read_dir("/proc/self/fd").unwrap();
    let links = open.filter_map(|fd| std::fs::read_link(fd.ok()?.path()).ok());
    links.filter(|link| link.to_string_lossy().starts_with("socket:")).count()
}

#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
#[tokio::test]
async fn members_share_one_thread_that_exits_with_the_last_member() {
    for _ in 0..3 {
        let before = sockets();
        assert_eq!(threads(), 0);
        let mut handles = Vec::new();
        for i in 0..20 {
            let mut options = Options::new(format!("m{i}"));
            options.seeds = vec!["127.0.0.1:9".to_owned()];
            handles.push(start(options, Arc::new(NoopListener)).await.unwrap());
        }
        assert_eq!(threads(), 1, "one worker, however many members");
        for handle in &handles {
            handle.stop().await;
        }
        let mut tries = 0;
        while threads() > 0 && tries < 500 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            tries += 1;
        }
        assert_eq!(threads(), 0, "handles may outlive their member");
        assert_eq!(sockets(), before);
        drop(handles);
    }
}
