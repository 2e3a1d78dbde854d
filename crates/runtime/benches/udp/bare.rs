//! The baseline: a minimal echo loop with `recvmmsg` and `sendmmsg`.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrIn, recvmmsg, sendmmsg};

const BATCH: usize = 64;
const DATAGRAM_BYTES: usize = 1_500;

/// Starts the `bare` thread, which runs until the process exits. Returns its address.
pub fn start() -> io::Result<SocketAddr> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    let address = socket.local_addr()?;
    std::thread::Builder::new().name("bare".to_owned()).spawn(move || run(&socket))?;
    Ok(address)
}

fn run(socket: &UdpSocket) -> io::Result<()> {
    let descriptor = socket.as_raw_fd();
    let mut buffers = vec![[0; DATAGRAM_BYTES]; BATCH];
    let mut arriving = MultiHeaders::<SockaddrIn>::preallocate(BATCH, None);
    let mut leaving = MultiHeaders::<SockaddrIn>::preallocate(BATCH, None);
    loop {
        let mut places: Vec<_> = buffers.iter_mut().map(|buffer| [IoSliceMut::new(buffer)]).collect();
        // Block for one datagram, then also take all others that are queued.
        let wait = MsgFlags::MSG_WAITFORONE;
        let arrived = recvmmsg(descriptor, &mut arriving, places.iter_mut(), wait, None)?;
        let (lengths, sources): (Vec<usize>, Vec<_>) = arrived.map(|one| (one.bytes, one.address)).unzip();
        let datagrams = buffers.iter().zip(lengths).map(|(buffer, length)| buffer.get(..length));
        let datagrams: Vec<_> = datagrams.map(|bytes| [IoSlice::new(bytes.unwrap_or_default())]).collect();
        sendmmsg(descriptor, &mut leaving, &datagrams, sources, [], MsgFlags::empty())?;
    }
}
