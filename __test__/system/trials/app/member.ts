// One process of the application. It uses only the public API of the installed package `hearsay`, which may
// be an older release.
import type * as Cache from '../../../../ts/cache/index.js'
import type * as Counters from '../../../../ts/counters/index.js'
import type * as Hearsay from '../../../../ts/index.js'
import type { Feature } from '../features.js'
import type { Topology } from '../plan.js'
import { startCache } from './cache.js'
import { startCoordination } from './coordination.js'
import { Journal } from './journal.js'
import { type LoadCalls, startLoad } from './load.js'
import { startMessages } from './messages.js'
import { type StateCalls, startState, type View } from './state.js'
import { Workload } from './workload.js'

const { answer } = (await import('../../../support/calls.mjs' as string)) as { answer(calls: object): void }
const { Cluster } = (await import('hearsay' as string)) as typeof Hearsay
const { cache } = (await import('hearsay/cache' as string)) as typeof Cache
const { counters } = (await import('hearsay/counters' as string)) as typeof Counters

export interface Status {
  /** The names of the live members, sorted. */
  members: string[]
  worked: Partial<Record<Feature, number>>
  root: string
  /** Undefined until the member is ready. */
  view: View | undefined
}

/** The calls of a process. Those of the state exist once it is ready. */
export interface MemberCalls extends LoadCalls, StateCalls {
  loaded(): void
  start(run: string, file: string, topology: Topology, options: Hearsay.ClusterOptions): Promise<void>
  ready(): Promise<void>
  status(): Status
  size(): number
  /** Does what `health()` advises when voters have exited without evidence. */
  recoverQuorum(): Promise<void>
  /** Ends a wait for lost storage directories while the quorum works. */
  giveUpDirectories(): Promise<void>
  /** Stops the application, and waits for its open calls. */
  rest(): Promise<void>
  leave(): Promise<void>
}

const calls: Partial<MemberCalls> = {
  loaded() {},
  async start(run, file, topology, options) {
    const journal = new Journal(file, run)
    // `start` would otherwise wait for the state, and hide a `ready` that comes too early.
    const cluster = await Cluster.start({ ...options, joinTimeoutMs: 10, logger: {} })
    const work = new Workload(cluster, journal, topology)
    cluster.on('error', (error) => {
      const { code, message } = error as Hearsay.HearsayError
      journal.note({ op: 'error', codes: [code], message })
    })
    cluster.on('problem', ({ code, message }) => journal.note({ op: 'problem', codes: [code], message }))
    const health = () =>
      journal.note({ op: 'health', codes: cluster.health().problems.map(({ code }) => code) })
    setInterval(health, 1_000)
    startMessages(work)
    startCoordination(work)
    startCache(work, cache)
    const own: Partial<MemberCalls> = {
      async ready() {
        await cluster.ready({ timeoutMs: 3_600_000 })
        if (!work.stopped.aborted) Object.assign(calls, startState(work, counters))
      },
      status: () => ({
        members: cluster
          .members()
          .map(({ name }) => name)
          .sort(),
        worked: journal.worked,
        root: String(cluster.root()),
        view: calls.view?.(),
      }),
      size: () => cluster.size,
      async recoverQuorum() {
        const { plan } = await cluster.recoverQuorum()
        if (plan !== undefined)
          await journal.record({ op: 'recoverQuorum', key: plan }, () =>
            cluster.recoverQuorum({ confirm: plan }),
          )
      },
      async giveUpDirectories() {
        const { status, directories } = await cluster.recoverQuorum()
        if (status !== 'not-needed') return
        for (const name of directories)
          await journal.record({ op: 'forceLeave', key: name }, () => cluster.forceLeave(name))
      },
      rest: () => work.stop(),
      leave() {
        void work.stop()
        return cluster.leave()
      },
    }
    Object.assign(calls, own, startLoad(work))
  },
}

answer(calls)
