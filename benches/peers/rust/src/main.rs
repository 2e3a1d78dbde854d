//! A process with members of chitchat or foca, controlled by `benches/peers/cluster.mjs`: it reads calls as JSON objects, one per line, and
//! answers each with one. The argument names the library. Times are in ms of the monotonic clock that all processes of a machine share.

mod chitchat_member;
mod foca_member;
mod notes;

use std::time::Duration;

use notes::Notes;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

/// A call of `cluster.mjs`. It always has `id` and `call`, and the other fields if the call needs them.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(Default)]
struct Order {
    id: u64,
    call: String,
    first: usize,
    count: usize,
    total: u32,
    seeds: Vec<String>,
    member: usize,
    key: String,
    name: String,
    prefix: String,
    rate: f64,
    seconds: f64,
    timeout_ms: u64,
}

/// One member, whatever the library.
enum Member {
    Chitchat(chitchat_member::Member),
    Foca(foca_member::Member),
}

impl Member {
    async fn alive(&self) -> usize {
        match self {
            Self::Chitchat(member) => member.alive().await,
            Self::Foca(member) => member.alive(),
        }
    }

    async fn update(&self, key: &str) {
        match self {
            Self::Chitchat(member) => member.update(key).await,
            Self::Foca(member) => member.update(key),
        }
    }
}

struct Host {
    is_foca: bool,
    notes: Notes,
    members: Vec<Member>,
}

impl Host {
    async fn start(&mut self, order: &Order) -> Result<Value, Box<dyn std::error::Error>> {
        let mut addresses = Vec::new();
        for index in order.first..order.first + order.count {
            let watcher = self.notes.watcher();
            let (member, address) = if self.is_foca {
                let (member, address) = foca_member::start(index, order.total, &order.seeds, watcher).await?;
                (Member::Foca(member), address)
            } else {
                let (member, address) = chitchat_member::start(index, &order.seeds, watcher).await?;
                (Member::Chitchat(member), address)
            };
            self.members.push(member);
            addresses.push(address.to_string());
        }
        Ok(json!({ "addresses": addresses }))
    }

    /// Waits until each member of this process knows this many living members. Returns when that was, or null at the timeout.
    async fn full(&self, order: &Order) -> Value {
        let end = notes::now() + order.timeout_ms as f64;
        loop {
            let mut least = usize::MAX;
            for member in &self.members {
                least = least.min(member.alive().await);
            }
            let now = notes::now();
            if least >= order.count {
                return json!({ "at": now });
            }
            if now > end {
                return json!({ "at": null, "least": least });
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn load(&self, order: &Order) -> Value {
        let from = notes::now();
        let total = (order.rate * order.seconds).round() as usize;
        for number in 0..total {
            let due = from + number as f64 * 1e3 / order.rate;
            let early = due - notes::now();
            if early > 0.0 {
                tokio::time::sleep(Duration::from_secs_f64(early / 1e3)).await;
            }
            let key = format!("{}{number:06}", order.prefix);
            if let Some(member) = self.members.get(number % self.members.len()) {
                member.update(&key).await;
            }
        }
        json!({ "written": total, "at": notes::now() })
    }

    async fn obey(&mut self, order: &Order) -> Result<Value, Box<dyn std::error::Error>> {
        let timeout = Duration::from_millis(order.timeout_ms);
        Ok(match order.call.as_str() {
            "hello" | "prepare" => json!({}),
            "start" => self.start(order).await?,
            "full" => self.full(order).await,
            "update" => {
                let at = notes::now();
                self.members.get(order.member).ok_or("no such member")?.update(&order.key).await;
                json!({ "at": at })
            }
            "arrivals" => json!({ "times": self.notes.arrivals(&order.key, timeout).await }),
            "load" => self.load(order).await,
            "held" => self.notes.held(order.count, timeout).await,
            "deaths" => json!({ "times": self.notes.deaths(&order.name, timeout).await }),
            "deathReports" => json!({ "count": self.notes.death_reports() }),
            other => return Err(format!("there is no call {other}").into()),
        })
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let is_foca = match std::env::args().nth(1).as_deref() {
        Some("foca") => true,
        Some("chitchat") => false,
        _ => return Err("the argument is foca or chitchat".into()),
    };
    let mut host = Host { is_foca, notes: Notes::default(), members: Vec::new() };
    // Standard input is closed when `cluster.mjs` has ended.
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let order: Order = serde_json::from_str(&line)?;
        let answer = match host.obey(&order).await {
            Ok(result) => json!({ "id": order.id, "result": result }),
            Err(error) => json!({ "id": order.id, "error": error.to_string() }),
        };
        println!("{answer}");
    }
    std::process::exit(0);
}
