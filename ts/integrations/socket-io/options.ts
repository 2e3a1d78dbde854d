/** Options of {@link createAdapter}. */
export interface AdapterOptions {
  /**
   * Servers with the same name share their rooms and broadcasts, so use one name per application. Default
   * `socket.io`.
   */
  name?: string | undefined
  /** Has no effect, because servers send no periodic heartbeats. */
  heartbeatInterval?: number | undefined
  /**
   * Time after which an unresponsive server counts as gone, in milliseconds. Default 10,000.
   *
   * It matters only for a server that hangs while its member stays alive. The cluster reports members that
   * die or leave.
   */
  heartbeatTimeout?: number | undefined
  /**
   * How long `fetchSockets`, `serverSideEmit` and session recovery wait for other servers, in milliseconds.
   * Default 5,000.
   *
   * `io.timeout(ms).fetchSockets()` overrides it.
   */
  requestsTimeout?: number | undefined
  /**
   * Memory limit for the messages retained for `connectionStateRecovery`, in bytes per Socket.IO namespace.
   * Default 16,000,000.
   *
   * The oldest are evicted first.
   */
  recoveryBytesMax?: number | undefined
}
