import type { WaitOptions } from '../common/wait.ts'

/** A registered symbol, because another bundled copy of hearsay may have started the cluster. */
const CONNECTIONLESS = Symbol.for('hearsay.connectionless')

/**
 * @internal Returns options with which a request to one member opens no TCP connection, if the request and its
 * answer each fit in a datagram. Use it for handshakes with every member, and not for the application's data:
 * datagrams have no forward secrecy.
 */
export function connectionless(options: WaitOptions = {}): WaitOptions {
  return Object.assign({ [CONNECTIONLESS]: true }, options)
}

/** @internal Whether these options came from {@link connectionless}. */
export function isConnectionless(options: WaitOptions | undefined): boolean {
  return options != null && CONNECTIONLESS in options
}
