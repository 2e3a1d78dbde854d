// An HTTP/2 server does not list its sessions, and its `close` misses those whose TLS handshake finishes later.
// A request that crosses the GOAWAY frame is refused with `REFUSED_STREAM`. It has not run, so a retry is safe.
import type { Http2Session, Http2Stream } from 'node:http2'
import type { Server, Socket } from 'node:net'
import { perProcess } from '../common/per-process.ts'
import { socketsOf } from './connections.ts'

const isSession = (value: unknown): value is Http2Session =>
  typeof value === 'object' && value?.constructor?.name === 'ServerHttp2Session'

/** The open sessions of one HTTP/2 server. */
export class Http2Sessions {
  readonly #sessions = new Set<Http2Session>()
  /** The connections that are older than this object. Their sessions may be unknown. */
  readonly #earlierSockets = new Set<Socket>()
  #isClosing = false

  constructor(server: Server, accepted?: Socket) {
    server.on('session', (session: Http2Session) => this.#add(session))
    server.on('stream', ({ session }: Http2Stream) => session && this.#add(session))
    for (const socket of socketsOf(server)) {
      // Without TLS, a socket has its session in a private property.
      const session = Reflect.ownKeys(socket)
        .map((key) => Reflect.get(socket, key))
        .find(isSession)
      if (session !== undefined) this.#add(session)
      else if (socket !== accepted)
        this.#earlierSockets.add(socket.once('close', () => this.#earlierSockets.delete(socket)))
    }
  }

  /** Whether the server may have an open session. */
  get mayBeOpen(): boolean {
    return this.#sessions.size + this.#earlierSockets.size > 0
  }

  /** Sends GOAWAY on all present and future sessions. Each closes after its last response. */
  close(): void {
    this.#isClosing = true
    for (const session of this.#sessions) session.close()
  }

  #add(session: Http2Session): void {
    if (session.destroyed || this.#sessions.has(session)) return
    this.#sessions.add(session.once('close', () => this.#sessions.delete(session)))
    if (this.#isClosing) session.close()
  }
}

const sessionsByServer = perProcess('HTTP/2 sessions', () => new WeakMap<Server, Http2Sessions>())

/**
 * Returns a server's sessions, or undefined if it is not an HTTP/2 server. `accepted` is a connection whose
 * TLS handshake has not finished yet.
 */
export function http2SessionsOf(server: Server, accepted?: Socket): Http2Sessions | undefined {
  if (!('updateSettings' in server)) return undefined
  return sessionsByServer.getOrInsertComputed(server, () => new Http2Sessions(server, accepted))
}
