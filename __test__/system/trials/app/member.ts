// One process of the application. It uses only the public API of the installed package `hearsay`, which may
// be an older release. Its argument is the topology as JSON.
import { Resolver } from 'node:dns/promises'
import type * as Cache from '../../../../ts/cache/index.ts'
import type * as Counters from '../../../../ts/counters/index.ts'
import type * as Hearsay from '../../../../ts/index.ts'
import { answer } from '../../../support/calls.mjs'
import type { Feature } from '../features.ts'
import type { Topology } from '../topology.ts'
import { type BackupCalls, backupCalls } from './backup.ts'
import { type CacheCalls, startCache } from './cache.ts'
import { startClaims, startLocks } from './coordination.ts'
import { Journal } from './journal.ts'
import { type LoadCalls, startLoad } from './load.ts'
import { startMessages } from './messages.ts'
import { loadPackage, saveCompiledCode } from './packages.ts'
import { startRing } from './ring.ts'
import { type StateCalls, startState, type View } from './state.ts'
import { loadWeb, startWeb } from './web.ts'
import { Workload } from './workload.ts'

const { Cluster } = loadPackage('hearsay') as typeof Hearsay
const { cache } = loadPackage('hearsay/cache') as typeof Cache
const { counters } = loadPackage('hearsay/counters') as typeof Counters
const topology = JSON.parse(process.argv[2] as string) as Topology
const web = topology.web ? loadWeb() : undefined

/** Where a seed function finds the seeds. */
export interface Lookup {
  server: string
  name: string
  port: number
}

export interface Status {
  /** The names of the live members, sorted. */
  members: string[]
  ring: string[]
  hasDeadVoter: boolean
  worked: Partial<Record<Feature, number>>
  root: string
  /** Undefined until the member is ready. */
  view: View | undefined
}

/** The calls of a process. Those of the state exist once it is ready. */
export interface MemberCalls extends LoadCalls, StateCalls, BackupCalls, CacheCalls {
  loaded(): void
  saveCompiledCode(): void
  start(
    run: string,
    file: string,
    options: Hearsay.ClusterOptions,
    lookup: Lookup | undefined,
  ): Promise<{ id: string; name: string }>
  ready(): Promise<void>
  /** With `keys`, the view omits the other keys' values. */
  status(keys?: string[]): Status
  size(): number
  voters(): (string | null)[]
  rotateKeys(keys: string[]): Promise<unknown>
  /** Does what `health()` advises when voters have exited without evidence. */
  recoverQuorum(): Promise<void>
  /** Does what `health()` advises for `update-value-missing`. */
  replaceLostValue(key: string): Promise<unknown>
  /** Ends a wait for lost storage directories while the quorum works. */
  giveUpDirectories(): Promise<void>
  /** Stops the application's calls, and waits for the open ones. The long leases continue. */
  rest(): Promise<void>
  /** Records what the member has, once no member writes any more. */
  finish(): Promise<void>
  leave(): Promise<void>
}

function seedFunction({ server, name, port }: Lookup): () => Promise<string[]> {
  const resolver = new Resolver({ timeout: 1_000, tries: 1 })
  resolver.setServers([server])
  return async () => (await resolver.resolve4(name)).map((ip) => `${ip}:${port}`)
}

/** Like a process manager, tries again if the worker that has the port does not answer. */
async function startMember(journal: Journal, options: Hearsay.ClusterOptions): Promise<Hearsay.Cluster> {
  for (;;) {
    let cluster: Hearsay.Cluster | undefined
    const { result, message } = await journal.record({ op: 'start' }, async () => {
      cluster = await Cluster.start(options)
    })
    if (cluster !== undefined) return cluster
    if (result !== 'ERR_HEARSAY_BIND' || new Set(topology.pods).size === topology.pods.length)
      throw new Error(`${result} ${message}`)
  }
}

const calls: Partial<MemberCalls> = {
  loaded() {},
  saveCompiledCode,
  async start(run, file, options, lookup) {
    const journal = new Journal(file, run)
    // `start` would otherwise wait for the state, and hide a `ready` that comes too early. But the option
    // is also the timeout of a seed function.
    const cluster = await startMember(journal, {
      ...options,
      ...(lookup === undefined ? { joinTimeoutMs: 10 } : { seeds: seedFunction(lookup) }),
      logger: {},
    })
    const work = new Workload(cluster, journal, topology)
    cluster.on('error', (error) => {
      const { code, message } = error as Hearsay.HearsayError
      journal.note({ op: 'error', codes: [code], message })
    })
    cluster.on('problem', ({ code, message }) => journal.note({ op: 'problem', codes: [code], message }))
    process.on('warning', ({ message, cause }) =>
      journal.note({ op: 'warning', codes: [String((cause as Hearsay.HearsayError)?.code)], message }),
    )
    const members = () => journal.note({ op: 'members', items: cluster.members().map(({ id }) => id) })
    for (const event of ['memberJoined', 'memberRevived', 'memberDied', 'memberLeft'] as const)
      cluster.on(event, () => work.stopped.aborted || members())
    members()
    const health = () =>
      journal.note({ op: 'health', codes: cluster.health().problems.map(({ code }) => code) })
    setInterval(health, 1_000)
    startMessages(work)
    const leaving = new AbortController()
    if (topology.locks) startLocks(work, leaving.signal)
    startClaims(work)
    const ring = startRing(work)
    let observeWeb: ((quiet: boolean) => Promise<unknown>) | undefined
    Object.assign(calls, startCache(work, cache))
    const forceLeave = async (names: readonly string[]) => {
      for (const name of names)
        await journal.record({ op: 'forceLeave', key: name }, () => cluster.forceLeave(name))
    }
    const own: Partial<MemberCalls> = {
      async ready() {
        await cluster.ready({ timeoutMs: 3_600_000 })
        if (work.stopped.aborted) return
        Object.assign(calls, startState(work, counters))
        if (web !== undefined) observeWeb = await startWeb(work, web)
      },
      status: (keys) => ({
        members: cluster
          .members()
          .map(({ name }) => name)
          .sort(),
        ring: ring(),
        hasDeadVoter: cluster.voters().some(({ status }) => status === 'dead'),
        worked: journal.worked,
        root: String(cluster.root()),
        view: calls.view?.(keys),
      }),
      size: () => cluster.size,
      voters: () => cluster.voters().map(({ name }) => name),
      rotateKeys: (keys) => journal.record({ op: 'rotateKeys' }, () => cluster.rotateKeys(keys)),
      async recoverQuorum() {
        const { plan } = await cluster.recoverQuorum()
        if (plan !== undefined)
          await journal.record({ op: 'recoverQuorum', key: plan }, () =>
            cluster.recoverQuorum({ confirm: plan }),
          )
      },
      async giveUpDirectories() {
        const { status, directories } = await cluster.recoverQuorum()
        if (status === 'not-needed') await forceLeave(directories)
      },
      replaceLostValue: (key) =>
        journal.record({ op: 'replace', key }, () => cluster.state.set(key, cluster.state.get(key) ?? {})),
      async finish() {
        if (calls.snapshot === undefined) throw new Error('the member is not ready')
        calls.snapshot(true)
        await observeWeb?.(true)
      },
      rest: () => work.stop(),
      leave() {
        leaving.abort()
        void work.stop()
        return cluster.leave()
      },
    }
    Object.assign(calls, own, startLoad(work), backupCalls(work, counters))
    return { id: cluster.self.id, name: cluster.self.name }
  },
}

answer(calls)
