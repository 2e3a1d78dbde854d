//! Asks over a stream who is behind an address from which no datagram comes or to which streams have failed.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_proto::gossip::StreamReceiver;
use hearsay_proto::member::MemberId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::handshake::{self, Failure, Opened};
use super::{Streams, Writer};
use crate::evidence::Answerer;
use crate::seal::Purpose;
use crate::socket::connect;

/// Time to connect, and then to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A member says and closes nothing before it is asked. Who does so within this time is something else.
const UNSOLICITED_TIMEOUT: Duration = Duration::from_millis(100);
const OTHER_PROGRAM: &str = "another program or an incompatible version answers there";

impl Streams {
    /// Connects to this address and asks who is there.
    pub(crate) async fn inquire(&self, to: SocketAddr) -> Answerer {
        if self.shared.faults.is_cut(to) {
            return Answerer::Unreachable("partitioned by an injected test fault".to_owned());
        }
        let socket = match timeout(TIMEOUT, connect(to)).await {
            Ok(Ok(socket)) => socket,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                return Answerer::Unreachable("connection refused: no process listens there".to_owned());
            }
            Ok(Err(error)) => return Answerer::Unreachable(error.to_string()),
            Err(_) => return Answerer::Unreachable("the TCP connection also timed out".to_owned()),
        };
        match timeout(UNSOLICITED_TIMEOUT, socket.peek(&mut [0])).await {
            Ok(Ok(1..)) => return Answerer::Unreachable(OTHER_PROGRAM.to_owned()),
            Ok(_) => {
                let why = "connections close immediately: a proxy listens there, with no member behind it";
                return Answerer::Unreachable(why.to_owned());
            }
            Err(_) => {}
        }
        match timeout(TIMEOUT, self.answer_of(socket, to)).await {
            Ok(Ok(())) => Answerer::Member,
            Ok(Err(Failure::Refused)) => Answerer::Silent,
            Ok(Err(Failure::Mismatch(mismatch))) => Answerer::Other(mismatch),
            Ok(Err(Failure::Foreign)) => Answerer::Unreachable(OTHER_PROGRAM.to_owned()),
            // The system accepts connections for a process that is stopped; a member with other keys closes them at once.
            Err(_) => Answerer::Still,
        }
    }

    /// Sends INQUIRY, and succeeds if NOTED comes back.
    async fn answer_of(&self, mut socket: TcpStream, to: SocketAddr) -> Result<(), Failure> {
        let known =
            self.shared.with(|gossip, _| (gossip.id(), gossip.inquiry(), gossip.stream_receiver_at(to)));
        let (me, plain, recorded) = known.map_err(|_| Failure::Refused)?;
        // The question is for whichever process has the address now.
        let anyone = StreamReceiver { id: MemberId::NONE, ..recorded };
        let Opened { sealer, inbound, unsent } =
            handshake::open(&self.shared, &mut socket, Purpose::Gossip, me, anyone).await?;
        let (mut read, half) = socket.into_split();
        let mut writer = Writer { half, sealer, unsent };
        self.write_frame(&mut writer, &plain).await.map_err(|_| Failure::Refused)?;
        let (_, answer) = inbound.read_first(&self.shared, &mut read, self.frame_bytes_max).await?;
        self.count_received(&answer);
        let is_inquiry_ack = self.shared.with(|gossip, _| gossip.is_inquiry_ack(&answer));
        if matches!(is_inquiry_ack, Ok(true)) { Ok(()) } else { Err(Failure::Refused) }
    }
}
