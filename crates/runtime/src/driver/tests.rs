use hearsay_proto::Config;

use super::*;
use crate::listener::NoopListener;

fn driver() -> Driver {
    let sockets = crate::net::socket::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let shared = crate::shared::without_driver(&sockets, &[]);
    let messages = Arc::new(Messages::new(Arc::clone(&shared), &Config::lan(), &[], [2; 32]).unwrap());
    let (udp, tcp) = (Udp::new(sockets.udp).unwrap(), TcpListener::from_std(sockets.tcp).unwrap());
    let seeds =
        SeedLookup { port_owner: None, resolved: None, first_timeout: Duration::ZERO, seeds_follow: true };
    Driver::new(shared, messages, Arc::new(NoopListener), udp, tcp, 1_000, seeds, None)
}

#[tokio::test]
async fn a_backlog_of_datagrams_lets_the_other_members_on_the_thread_run() {
    let mut driver = driver();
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
    let (mut driver, start) = (driver(), Instant::now());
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
