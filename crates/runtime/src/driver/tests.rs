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
