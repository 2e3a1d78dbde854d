import { classifyFailure, isUnanswered } from '../../common/peer-failure.ts'
import { isString, listOf } from '../../common/shapes.ts'
import { performance, setImmediate } from '../../common/timers.ts'
import type { Inbound } from '../../messages/inbound.ts'
import type { MemberLiveness } from './liveness.ts'
import type { AdapterRegistry } from './registry.ts'

/** Topic on which a closing server asks another to open dynamic namespaces, and to copy their history. */
const ADOPT_TOPIC = 'adopt'
const NAMESPACES_PER_REQUEST = 200

const isNames = listOf(isString)

/** The parent namespaces of a Socket.IO server, in the order in which it tries them for a client. */
export interface ParentNamespaces {
  parentNsps: ReadonlyMap<unknown, unknown>
  parentNamespacesFromRegExp: ReadonlyMap<RegExp, unknown>
}

/**
 * Whether any client could open this namespace, because a RegExp parent matches it. A function parent may
 * authorise the client, and `io.of` would open the namespace without that parent and its middlewares.
 */
export function matchesRegExpParent(server: ParentNamespaces, name: string): boolean {
  const patterns = new Map(
    [...server.parentNamespacesFromRegExp].map(([pattern, parent]) => [parent, pattern]),
  )
  for (const parent of server.parentNsps.values()) {
    const pattern = patterns.get(parent)
    if (pattern === undefined) return false
    if (pattern.test(name)) return name.startsWith('/')
  }
  return false
}

/** The parts of a Socket.IO server that receive its connections. */
export interface Listeners {
  httpServer?: { listening: boolean }
  engine?: { clientsCount: number }
}

/**
 * Whether clients can reach a server. Until then the application may still add middlewares to a parent namespace,
 * and a child that is already open would not get them. A server that is handed its connections never listens.
 */
export const isServing = ({ httpServer, engine }: Listeners): boolean =>
  httpServer?.listening === true || (engine?.clientsCount ?? 0) > 0

/** What adoption needs of the hub. */
interface AdoptionHub {
  readonly inbound: Inbound
  readonly members: MemberLiveness
  readonly adapters: AdapterRegistry
  readonly isShuttingDown: boolean
}

/**
 * Passes the dynamic namespaces of a closing server to another server. A server opens such a namespace only for
 * its first client, so no other server may be there to receive the handover.
 */
export class Adoptions {
  readonly #hub: AdoptionHub
  /** The namespaces that have closed in this turn of the event loop. */
  #batch: { names: Set<string>; done: PromiseWithResolvers<void> } | undefined

  constructor(hub: AdoptionHub) {
    this.#hub = hub
  }

  /** Adopts the namespaces of closing servers, until the returned function is called. */
  listen(): () => void {
    return this.#hub.inbound.respond(ADOPT_TOPIC, isNames, async (names) => {
      const main = this.#hub.adapters.of('/').find(({ isClosing, recovery }) => recovery && !isClosing)
      if (main === undefined || this.#hub.isShuttingDown) return []
      const adopted = await Promise.all(names.map((name) => main.adopt(name)))
      return names.filter((_, index) => adopted[index])
    })
  }

  /**
   * Offers a namespace to one of the `candidates` after another. Resolves when a member has its history, all have
   * refused, or after `timeoutMs`.
   */
  offer(name: string, candidates: () => string[], timeoutMs: number): Promise<void> {
    if (this.#batch === undefined) {
      const batch = { names: new Set<string>(), done: Promise.withResolvers<void>() }
      const members = candidates()
      this.#batch = batch
      setImmediate(() => {
        this.#batch = undefined
        void this.#offerAll(batch.names, members, timeoutMs).then(batch.done.resolve)
      })
    }
    this.#batch.names.add(name)
    return this.#batch.done.promise
  }

  async #offerAll(names: Set<string>, candidates: string[], timeoutMs: number): Promise<void> {
    const { inbound, members } = this.#hub
    const deadline = performance.now() + timeoutMs
    for (const member of candidates) {
      const left = [...names]
      try {
        while (left.length > 0 && !members.isKnownSilent(member) && performance.now() < deadline) {
          // Leave time for another member, in case this one is paused.
          const options = { timeoutMs: Math.ceil(Math.min(timeoutMs / 2, deadline - performance.now())) }
          const offered = left.splice(0, NAMESPACES_PER_REQUEST)
          for (const name of await inbound.request(member, ADOPT_TOPIC, offered, isNames, options))
            names.delete(name)
        }
      } catch (error) {
        if (isUnanswered(classifyFailure(error))) members.recordFallback(member)
      }
    }
  }
}
