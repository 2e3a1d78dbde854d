// One process of a deployment. It uses the installed package `hearsay`, which may be an earlier release.
import type * as Hearsay from '../../../ts/index.ts'
import { answer } from '../../support/calls.mjs'
import { loadPackage, saveCompiledCode } from '../trials/app/packages.ts'
import { messageOf, type Progress, startWorkload } from './workload.ts'

const { Cluster } = loadPackage('hearsay') as typeof Hearsay

export interface Data {
  /** The marks that `update` has added. */
  marks: string[]
  /** The keys that `write` has set, sorted. */
  keys: string[]
}

export interface View extends Data {
  isSynced: boolean
  isCoordinator: boolean
  members: number
  /** The status of each voter. */
  voters: string[]
  problems: { code: string; message: string; remedy: string; member?: string | undefined }[]
}

const PATIENCE_MS = 60_000
const PREFIX = 'plain/'

let cluster: Hearsay.Cluster
let isSynced = false
let progress: Progress
let dataAtReady: Promise<Data | undefined>

const read = (): Data => ({
  marks: (cluster.state.get('marks') as string[] | undefined) ?? [],
  keys: cluster.state
    .keys({ prefix: PREFIX })
    .map((key) => key.slice(PREFIX.length))
    .sort(),
})

answer({
  async start(options: Hearsay.ClusterOptions): Promise<void> {
    cluster = await Cluster.start({ ...options, logger: {} })
    dataAtReady = cluster.ready({ timeoutMs: 3_600_000 }).then(
      () => {
        isSynced = true
        return read()
      },
      () => undefined,
    )
  },
  /** What a program reads directly after `ready()`. Undefined if the member stops before. */
  dataAtReady: () => dataAtReady,
  ready: async (timeoutMs: number): Promise<void> => void (await cluster.ready({ timeoutMs })),
  view: (): View => ({
    ...read(),
    isSynced,
    isCoordinator: cluster.voters().some(({ id, coordinator }) => coordinator && id === cluster.self.id),
    members: cluster.size,
    voters: cluster.voters().map(({ status }) => status),
    problems: cluster
      .health()
      .problems.map(({ code, message, remedy, member }) => ({ code, message, remedy, member })),
  }),
  /** Returns the fencing token, or the error. */
  lock: (timeoutMs: number): Promise<number | string> =>
    cluster.lock('job', (lock) => lock.token, { timeoutMs }).catch(messageOf),
  /** Returns the marks of all updates, or the error. Safe to repeat, because a mark is added once. */
  update(timeoutMs: number, mark: string): Promise<string[] | string> {
    const add = (marks: string[] = []): string[] => [...new Set([...marks, mark])]
    return cluster.state.update('marks', add, { timeoutMs }).catch(messageOf)
  },
  write(sets: string[], deletes: string[]): void {
    for (const key of sets) cluster.state.set(PREFIX + key, true)
    for (const key of deletes) cluster.state.delete(PREFIX + key)
    saveCompiledCode()
  },
  work(file: string): void {
    progress = startWorkload(cluster, file)
  },
  progress: (): Progress => progress,
  async bootstrap(members: number): Promise<void> {
    await cluster.ready({ members, timeoutMs: PATIENCE_MS })
    await cluster.bootstrapLocks({ timeoutMs: PATIENCE_MS })
    saveCompiledCode()
  },
  flush: (): Promise<void> => cluster.state.flush(),
  leave: async (): Promise<void> => void (await cluster.leave()),
  forceLeave: (name: string): void => void cluster.forceLeave(name),
  async recover(): Promise<string> {
    const { plan, status } = await cluster.recoverQuorum({ timeoutMs: PATIENCE_MS })
    if (plan === undefined) return status
    return (await cluster.recoverQuorum({ confirm: plan, timeoutMs: PATIENCE_MS })).status
  },
})
