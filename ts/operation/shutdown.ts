import { EventEmitter } from 'node:events'
import type { Server as HttpServer, IncomingMessage, ServerResponse } from 'node:http'
import { Server as NetServer } from 'node:net'
import { nativeOf } from '../addon/natives.ts'
import { handOverDataEarly } from '../common/attached.ts'
import { type Check, integer, object, wrong } from '../common/check.ts'
import { attempt, codeOf } from '../common/errors.ts'
import { DRAINING_TAG } from '../common/member.ts'
import { after, clearInterval, performance, setInterval, sleep } from '../common/timers.ts'
import type { Health } from '../health/health.ts'
import { internalsOf } from '../internals.ts'
import { isLoopback } from '../options/check.ts'
import { packageScriptName } from '../options/environment.ts'
import { isManagedWorker } from '../options/workers.ts'
import {
  destroyConnections,
  hasNoHttpConnections,
  innerServersOf,
  isServingRequest,
  socketsOf,
  spareUnsentResponses,
} from './connections.ts'
import { http2SessionsOf } from './http2-sessions.ts'
import {
  dockerJobTimeoutMs,
  finishLeadersAndHolders,
  stepDownBesideJobs,
  stepDownHalfway,
} from './job-drain.ts'
import type { OperatedCluster } from './operated.ts'

/**
 * A server that `cluster.shutdown` can close: anything whose `close` takes a callback or returns a promise.
 *
 * Examples are a server of `node:http` or `node:http2`, Fastify's `app`, `app.getHttpServer()` of NestJS,
 * Socket.IO's `io` and a `WebSocketServer` of `ws`. An HTTP server in its property `server` or `httpServer` is
 * drained with it.
 */
export interface ClosableServer
  extends Partial<Pick<HttpServer, 'closeIdleConnections' | 'closeAllConnections'>> {
  /** Stops accepting connections, and calls back when the last one has closed. */
  close(done: (error?: Error) => void): unknown
  /** The connections of a `WebSocketServer` of `ws`, which are closed too. */
  clients?: unknown
}

/** The result of `Bun.serve` or `Deno.serve`. */
export type RuntimeServer =
  | {
      /** The number of requests in progress on a server of Bun. */
      readonly pendingRequests: number
      /** Closes that server. */
      stop(closeActiveConnections?: boolean): unknown
    }
  | {
      /** Resolves when a server of Deno has closed. */
      readonly finished: Promise<void>
      /** Closes that server. */
      shutdown(): Promise<void>
    }

/** Options of `cluster.shutdown`. */
export interface ShutdownOptions {
  /** The servers to drain. Without one, the member only waits for `delayMs` and leaves. */
  server?: ClosableServer | RuntimeServer | readonly (ClosableServer | RuntimeServer)[] | undefined
  /**
   * How long to keep accepting requests after the readiness probe starts failing, in milliseconds: at most
   * 600,000. Default 5,000.
   *
   * The default is 0 for a member that is alone on loopback in local development, such as in a terminal or a
   * test (docs/guides/development.md#watch-mode).
   */
  delayMs?: number | undefined
  /**
   * How long running work then has to finish, in milliseconds: at most 3,600,000. Default 10,000.
   *
   * HTTP requests and node-cron jobs come first. Holders of locks, responders and replication get
   * the remaining time, in addition to the default timeout of `leave`.
   *
   * Functions of `lead` and `leadEach` are aborted when the servers have closed, or after half of this time.
   * They can take locks until its last fifth, or its last 2 s if that is less. They and the holders of locks can
   * make atomic updates for as long.
   *
   * If you omit it in a Docker container, node-cron jobs, those updates and locks without a function have only
   * until 8 s after the call.
   */
  timeoutMs?: number | undefined
}

const checkServers: Check<ClosableServer[]> = (value, path) =>
  (Array.isArray(value) ? value : [value]).map((server): ClosableServer => {
    const has = (method: string): boolean =>
      typeof server === 'object' && typeof server?.[method] === 'function'
    if (has('close')) return server
    if (has('shutdown') && 'finished' in server) return { close: () => server.shutdown() }
    if (has('stop') && 'pendingRequests' in server)
      return { close: async () => server.stop(), closeAllConnections: () => void server.stop(true) }
    throw wrong(path, 'a server with a close method, or an array of them', value)
  })

const checkShutdownOptions = object({
  server: checkServers,
  delayMs: integer(0, 600_000),
  timeoutMs: integer(0, 3_600_000),
})

/** The WebSocket close code for a server that is shutting down (RFC 6455, section 7.4.1). */
const WEBSOCKET_GOING_AWAY = 1001

/**
 * How long WebSocket servers get to close their connections gracefully before the sockets are destroyed.
 * Without a limit the shutdown could stall: some of them wait for the HTTP server, which waits for their
 * sockets.
 */
const WEBSOCKET_CLOSE_TIMEOUT_MS = 1_000

/**
 * If running work holds up the shutdown for this long, the member hands over its data without waiting further.
 * The process manager may kill it before `timeoutMs`, as Docker does by default.
 */
const EARLY_DATA_HANDOVER_DELAY_MS = 500

/** How often the idle connections of a closed server are dropped. */
const IDLE_SWEEP_INTERVAL_MS = 100

/**
 * Sets `ready` to false once the shutdown has begun, so that load balancers send no more requests to this
 * member.
 */
export function withShutdownReadiness(cluster: object, health: Health): Health {
  return internalsOf(cluster).shutdown === undefined ? health : { ...health, ready: false }
}

/**
 * Disables keep-alive, so that each connection closes after its next response and no request is in transit
 * when the server closes.
 */
function disableKeepAlive(server: ClosableServer): void {
  // In Bun, a server of `node:http` is not a `net.Server`.
  if (!(server instanceof NetServer || (server instanceof EventEmitter && server.closeIdleConnections)))
    return
  // A `request` listener would switch an HTTP/2 server that handles streams to the compatibility API.
  if (server instanceof NetServer && http2SessionsOf(server) && server.listenerCount('request') === 0) return
  // Prepend the listener, so that it runs before the application responds.
  const emitter: EventEmitter = server
  emitter.prependListener('request', (_request: IncomingMessage, response: ServerResponse) => {
    response.shouldKeepAlive = false
  })
}

/**
 * Returns the connections of a `WebSocketServer` from `ws`, whose `close` leaves them open. Each is checked,
 * because other servers may use the property `clients` for something else.
 */
function webSocketsOf({ clients }: ClosableServer): { close(code: number): void; terminate(): void }[] {
  const list: unknown[] = clients instanceof Set ? [...clients] : []
  return list.filter(
    (client): client is { close(code: number): void; terminate(): void } =>
      typeof client === 'object' && client !== null && 'close' in client && 'terminate' in client,
  )
}

/**
 * Closes a server, and resolves after its last response. Connections that remain after `timeoutMs` are
 * destroyed.
 *
 * WebSockets are destroyed once the last HTTP response has been sent and `gracefulClose` has settled. That
 * promise gives servers such as Socket.IO time to close them gracefully.
 */
async function close(
  server: ClosableServer,
  timeoutMs: number,
  gracefulClose: Promise<unknown>,
): Promise<void> {
  let mayCut = false
  void gracefulClose.then(() => {
    mayCut = true
  })
  const sessions = server instanceof NetServer ? http2SessionsOf(server) : undefined
  sessions?.close()
  const cuts: Promise<void>[] = []
  const cut = (): void => {
    if (server instanceof NetServer) cuts.push(destroyConnections(server))
  }
  await new Promise<void>((resolve) => {
    let hasClosed = false
    const sweep = (): void => {
      // Requests that started before keep-alive was disabled leave their connections open, so close those
      // when idle.
      server.closeIdleConnections?.()
      if (!(server instanceof NetServer) || sessions?.mayBeOpen) return
      if (hasClosed) {
        // `close` does not wait for connections that were handed to the server, as by a primary process.
        const sockets = socketsOf(server)
        if (sockets.length === 0 || (mayCut && !sockets.some(isServingRequest))) done()
      } else if (mayCut && cuts.length === 0 && hasNoHttpConnections(server)) cut()
    }
    const closed = (): void => {
      hasClosed = true
      if (server instanceof NetServer) sweep()
      else done()
    }
    const idle = setInterval(sweep, IDLE_SWEEP_INTERVAL_MS)
    const done = (): void => {
      clearInterval(idle)
      limit.cancel()
      resolve()
    }
    const limit = after(timeoutMs, () => {
      server.closeAllConnections?.()
      for (const client of webSocketsOf(server)) client.terminate()
      cut()
      done()
    })
    // An error means that the server was already closed, which must not keep the member from leaving.
    try {
      const closing = server.close(closed)
      if (closing instanceof Promise) closing.then(closed, closed)
      for (const client of webSocketsOf(server)) client.close(WEBSOCKET_GOING_AWAY)
    } catch {
      closed()
    }
  })
  // The server reports that it has closed before the `close` listeners of its WebSockets have run. Wait for
  // those listeners, because they may still use the cluster.
  cut()
  await Promise.all(cuts)
}

/** Whether there is a sign that a developer runs this process, and none that it is deployed. */
function isDevelopment(): boolean {
  if (process.env.KUBERNETES_SERVICE_HOST || isManagedWorker()) return false
  if (process.env.NODE_ENV) return ['development', 'test'].includes(process.env.NODE_ENV)
  if (/^(dev|watch)\b/.test(packageScriptName())) return true
  // `node --watch` and `node --test` set these variables.
  return Boolean(
    process.env.WATCH_REPORT_DEPENDENCIES || process.env.NODE_TEST_CONTEXT || process.stdout.isTTY,
  )
}

/** The default of `delayMs`. No load balancer needs time to remove a process on a developer's machine. */
export function defaultDelayMs(cluster: OperatedCluster): number {
  const isLocal = attempt(() => cluster.size === 1 && isLoopback(nativeOf(cluster).localAddress()))
  return isLocal && isDevelopment() ? 0 : 5_000
}

/** Tags this member, so that callers send their load-balanced requests to other members. */
function announceDraining(cluster: OperatedCluster): void {
  let hasWarned = false
  const warnIfFull = (error: unknown): void => {
    if (hasWarned || codeOf(error) !== 'ERR_HEARSAY_TAGS') return
    hasWarned = true
    internalsOf(cluster).log?.advise(
      { tag: DRAINING_TAG },
      'the tags have no room for the draining tag',
      'This member gets its share of load-balanced requests until it leaves. Limit its tags to 490 bytes.',
    )
  }
  const addTag = (): void => {
    const { tags } = cluster.self
    if (!(DRAINING_TAG in tags)) cluster.updateTags({ ...tags, [DRAINING_TAG]: 'true' }).catch(warnIfFull)
  }
  addTag()
  // The application may replace its tags during the shutdown.
  cluster.on('memberUpdated', addTag)
}

/**
 * Implements `Cluster.shutdown`: drains the servers, then leaves the cluster. Repeated calls return the first
 * call's promise.
 *
 * `closeApplication` runs a framework's own shutdown after the scheduled jobs. It has no time limit, because
 * its hooks may still use the member.
 */
export function shutDown(
  cluster: OperatedCluster,
  options: ShutdownOptions,
  closeApplication?: () => Promise<void>,
): Promise<void> {
  const {
    server: listed = [],
    delayMs = defaultDelayMs(cluster),
    timeoutMs: chosenMs,
  } = checkShutdownOptions(options, '')
  const timeoutMs = chosenMs ?? 10_000
  const server: ClosableServer[] = [...new Set([...listed, ...listed.flatMap(innerServersOf)])]
  const internals = internalsOf(cluster)
  const end = async (): Promise<void> => {
    announceDraining(cluster)
    for (const closable of server) {
      disableKeepAlive(closable)
      spareUnsentResponses(closable)
    }
    await sleep(delayMs)
    const startedAt = performance.now()
    const deadline = startedAt + timeoutMs
    const early = after(EARLY_DATA_HANDOVER_DELAY_MS, () => {
      const leftMs = Math.floor(deadline - performance.now())
      if (leftMs > 0) handOverDataEarly(cluster, leftMs)
    })
    void internals.stopped?.then(() => early.cancel())
    internals.isClosing = true
    const dockerMs = chosenMs === undefined ? dockerJobTimeoutMs(delayMs) : undefined
    if (dockerMs !== undefined) internals.dockerDeadline = performance.now() + dockerMs
    const jobsMs = dockerMs ?? timeoutMs
    const jobs = Promise.all(internals.schedulers.map(({ drain }) => drain(jobsMs)))
    const halfway = stepDownHalfway(internals, jobsMs)
    const http = server.filter((closable) => closable instanceof NetServer)
    const others = server.filter((closable) => !(closable instanceof NetServer))
    const othersClosed = others.map((closable) => close(closable, timeoutMs, Promise.resolve()))
    const closing = Promise.all([...othersClosed, closeApplication && jobs.then(closeApplication)])
    const waitForWebSockets = (): Promise<unknown> =>
      Promise.race([closing, sleep(WEBSOCKET_CLOSE_TIMEOUT_MS, { ref: false })])
    const gracefulClose = closeApplication ? jobs.then(waitForWebSockets) : waitForWebSockets()
    await Promise.all([...othersClosed, ...http.map((closable) => close(closable, timeoutMs, gracefulClose))])
    stepDownBesideJobs(internals)
    await Promise.all([jobs, closing])
    halfway.cancel()
    await finishLeadersAndHolders(internals, startedAt, jobsMs)
    internals.shutdownDeadline = deadline
    await cluster.leave()
  }
  internals.shutdown ??= end()
  return internals.shutdown
}
