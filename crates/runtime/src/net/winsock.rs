//! Socket options that make Windows behave like the other systems. No safe library exposes them.
#![allow(unsafe_code)]

use std::io;
use std::mem::ManuallyDrop;
use std::net::UdpSocket;
use std::os::windows::io::{AsRawSocket, FromRawSocket};
use std::ptr::null_mut;

use socket2::Socket;
use windows_sys::Win32::Networking::WinSock::{
    SIO_TCP_INITIAL_RTO, SIO_UDP_CONNRESET, SIO_UDP_NETRESET, SO_EXCLUSIVEADDRUSE, SOCKET, SOL_SOCKET,
    TCP_INITIAL_RTO_PARAMETERS, WSAIoctl, setsockopt,
};

/// `TCP_INITIAL_RTO_NO_SYN_RETRANSMISSIONS` of Windows 10 1709 and later.
const NO_SYN_RETRANSMISSIONS: u8 = 0xfe;
/// `TCP_INITIAL_RTO_UNSPECIFIED_RTT`: keep the system's estimate.
const UNSPECIFIED_RTT: u16 = u16::MAX;

/// Prevents other sockets from binding the port. Otherwise a socket on a specific address could steal traffic
/// from one on the wildcard address.
pub(crate) fn bind_exclusively(socket: &Socket) -> io::Result<()> {
    let on = 1_i32;
    // SAFETY: the socket is open, and the option is an `i32` that outlives the call.
    let failed = unsafe {
        setsockopt(
            raw(socket),
            SOL_SOCKET,
            SO_EXCLUSIVEADDRUSE,
            (&raw const on).cast(),
            size_of_val(&on) as i32,
        )
    };
    if failed == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Stops Windows from reporting each ICMP error as a failed read of this UDP socket.
pub(crate) fn ignore_icmp_errors(socket: &Socket) {
    set_ioctl_option(socket, SIO_UDP_CONNRESET, &0_u32);
    set_ioctl_option(socket, SIO_UDP_NETRESET, &0_u32);
}

/// Makes a refused connection fail immediately. By default, Windows retransmits the SYN for two seconds.
pub(crate) fn send_syn_once(socket: &Socket) {
    let once =
        TCP_INITIAL_RTO_PARAMETERS { Rtt: UNSPECIFIED_RTT, MaxSynRetransmissions: NO_SYN_RETRANSMISSIONS };
    set_ioctl_option(socket, SIO_TCP_INITIAL_RTO, &once);
}

/// Runs `act` on a tokio socket as a standard socket, bypassing tokio's readiness tracking. The socket is
/// borrowed rather than cloned, because child processes would inherit a cloned handle and keep the port open.
pub(crate) fn with_std_socket<T>(socket: &tokio::net::UdpSocket, act: impl FnOnce(&UdpSocket) -> T) -> T {
    // SAFETY: the socket stays open while it is borrowed, and `ManuallyDrop` never closes it.
    let borrowed = ManuallyDrop::new(unsafe { UdpSocket::from_raw_socket(socket.as_raw_socket()) });
    act(&borrowed)
}

/// Sets a socket option with `WSAIoctl`. Errors are ignored: without these options, crash detection is merely
/// slower.
fn set_ioctl_option<T: Copy>(socket: &Socket, code: u32, input: &T) {
    let (input, bytes, mut returned) = ((&raw const *input).cast(), size_of::<T>() as u32, 0);
    // SAFETY: the socket is open, the call reads `bytes` bytes of `input`, and it completes before it
    // returns.
    unsafe { WSAIoctl(raw(socket), code, input, bytes, null_mut(), 0, &raw mut returned, null_mut(), None) };
}

fn raw(socket: &Socket) -> SOCKET {
    socket.as_raw_socket() as SOCKET
}
