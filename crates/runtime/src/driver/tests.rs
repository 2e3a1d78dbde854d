use std::sync::atomic::AtomicBool;

use hearsay_proto::Config;

use super::*;
use crate::listener::NoopListener;
use crate::{Handle, TapPoint};

fn driver(name: &str) -> Driver {
    let sockets = crate::net::socket::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let shared = crate::shared::named_without_driver(name, &sockets, &[]);
    let messages = Arc::new(Messages::new(Arc::clone(&shared), &Config::lan(), &[], [2; 32]).unwrap());
    let (udp, tcp) = (Udp::new(sockets.udp).unwrap(), TcpListener::from_std(sockets.tcp).unwrap());
    let seeds =
        SeedLookup { port_owner: None, resolved: None, first_timeout: Duration::ZERO, seeds_follow: true };
    Driver::new(shared, messages, Arc::new(NoopListener), udp, tcp, 1 << 20, seeds, None)
}

#[tokio::test]
async fn a_backlog_of_datagrams_lets_the_other_members_on_the_thread_run() {
    let mut driver = driver("m");
    let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for _ in 0..2 {
        sender.send_to(&[0], driver.shared.local).unwrap();
    }
    while driver.receive(1, Udp::receive) {
        tokio::task::yield_now().await;
    }
    let other_member = tokio::spawn(async {});
    driver.wait().await;
    assert!(other_member.is_finished());
}

#[tokio::test]
async fn a_busy_member_wakes_for_datagrams_only_while_it_expects_callers() {
    let (mut driver, start) = (driver("m"), Instant::now());
    driver.records_per_second = BUSY_ENTER_RATE;
    driver.update_polling(start, true);
    assert!(driver.is_socket_unwatched);

    driver.has_callers = true;
    driver.update_polling(start, true);
    assert!(driver.shared.is_polling.load(Ordering::SeqCst), "writes are still batched");
    // Only the datagram can complete the wait.
    driver.poll_at = Some(start + Duration::from_secs(3_600));
    std::net::UdpSocket::bind("127.0.0.1:0").unwrap().send_to(&[0], driver.shared.local).unwrap();
    let read = async {
        while driver.shared.counters.datagrams_received.load(Ordering::Relaxed) == 0 {
            driver.wait().await;
            driver.receive(1, Udp::receive);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), read).await.unwrap();

    driver.records_per_second = BUSY_ENTER_RATE;
    driver.update_polling(start + CALLERS_EXPECTED_FOR, true);
    assert!(driver.is_socket_unwatched);
    driver.records_per_second = 0.0;
    driver.update_polling(start + CALLERS_EXPECTED_FOR, true);
    assert_eq!((driver.is_socket_unwatched, driver.poll_at), (false, None));
}

#[tokio::test]
async fn the_tap_records_each_datagram_with_its_size_and_fate_once_it_is_on() {
    let (mut driver, receiver) = (driver("m"), std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
    let (to, delay, plain) = (receiver.local_addr().unwrap(), Duration::from_secs(60), [1; 20]);
    driver.transmit(to, &plain);
    assert!(driver.shared.tap.drain().packets.is_empty());

    driver.shared.tap.start();
    driver.transmit(to, &plain);
    driver.shared.faults.delay(delay, Duration::ZERO);
    driver.transmit(to, &plain);
    driver.shared.faults.isolate();
    driver.transmit(to, &plain);
    while !driver.send_queue.is_empty() {
        tokio::task::yield_now().await;
        driver.flush_send_queue();
    }
    let bytes = receiver.recv(&mut [0; 100]).unwrap();
    let tapped: Vec<_> = driver.shared.tap.drain().packets.iter().map(|p| (p.point, p.bytes)).collect();
    let points = [
        TapPoint::Sent { to, delay: Duration::ZERO },
        TapPoint::Sent { to, delay },
        TapPoint::Dropped { to },
    ];
    assert_eq!(tapped, points.map(|point| (point, bytes)));
}

/// Runs a member that counts as busy while `is_busy` is set. A loaded machine cannot sustain a real rate.
fn spawn_member(name: &str, is_busy: &Arc<AtomicBool>) -> Handle {
    let (mut driver, is_busy) = (driver(name), Arc::clone(is_busy));
    let handle = Handle::new(Arc::clone(&driver.shared), Arc::clone(&driver.messages));
    tokio::spawn(async move {
        while !driver.shared.is_stopping() {
            let woken = driver.wait().await;
            driver.with_buffers(|driver| {
                let (now, is_empty) = driver.handle_inputs(woken);
                let is_busy = is_busy.load(Ordering::SeqCst);
                driver.records_per_second = if is_busy { BUSY_ENTER_RATE } else { 0.0 };
                driver.update_polling(now, is_empty);
                assert_eq!(driver.is_socket_unwatched, is_busy);
            });
        }
    });
    handle
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(120), "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn writes_replicate_while_members_poll_and_after_they_stop_polling() {
    let is_busy = Arc::new(AtomicBool::new(false));
    let members = ["a", "b", "c"].map(|name| spawn_member(name, &is_busy));
    let records = members.each_ref().map(|member| member.read(|gossip, _| gossip.me().unwrap()).unwrap());
    members.iter().for_each(|member| member.update(|gossip, now| gossip.adopt(now, &records)).unwrap());
    let mut written = 0;
    for (polls, writers, keys_each) in [(true, &members[..2], 60), (false, &members[..], 1)] {
        is_busy.store(polls, Ordering::SeqCst);
        until("all have switched", || {
            members.iter().all(|member| member.shared.is_polling.load(Ordering::SeqCst) == polls)
        })
        .await;
        for writer in writers {
            for _ in 0..keys_each {
                let key = format!("key/{written}");
                writer
                    .write(|gossip, now| gossip.set(now, key.as_bytes(), [7].into(), None))
                    .unwrap()
                    .unwrap();
                written += 1;
            }
            until("all have the writes", || {
                members.iter().all(|member| member.read(|gossip, _| gossip.len()).unwrap() == written)
            })
            .await;
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn kernel_drops_are_counted_once_the_full_buffer_was_read() {
    let mut driver = driver("m");
    driver.count_kernel_drops();
    let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    while driver.udp.dropped().unwrap() == 0 {
        sender.send_to(&[0], driver.shared.local).unwrap();
    }
    driver.receive(DATAGRAMS_PER_TURN, Udp::receive_direct);
    driver.count_kernel_drops();
    assert!(driver.shared.counters.dropped_kernel.load(Ordering::Relaxed) > 0);
}
