// One process of a deployment.
import { Cluster, type ClusterOptions } from '../../../ts/index.js'
import { answer } from '../../support/calls.mjs'

export interface View {
  isSynced: boolean
  isCoordinator: boolean
  members: number
  /** The status of each voter. */
  voters: string[]
  problems: { code: string; message: string; member?: string | undefined }[]
}

export interface Proof {
  token: number
  /** The marks that updates have added since the state was last lost. */
  marks: string[]
}

const PATIENCE_MS = 60_000

let cluster: Cluster
let isSynced = false

answer({
  async start(options: ClusterOptions): Promise<void> {
    cluster = await Cluster.start({ ...options, logger: {} })
    cluster.ready({ timeoutMs: 3_600_000 }).then(
      () => (isSynced = true),
      () => {},
    )
  },
  view: (): View => ({
    isSynced,
    isCoordinator: cluster.voters().some(({ id, coordinator }) => coordinator && id === cluster.self.id),
    members: cluster.size,
    voters: cluster.voters().map(({ status }) => status),
    problems: cluster.health().problems.map(({ code, message, member }) => ({ code, message, member })),
  }),
  /** Takes a lock and runs an update, or returns the error. Safe to repeat, because a mark is added once. */
  async work(mark: string, timeoutMs: number): Promise<Proof | string> {
    try {
      const token = await cluster.lock('job', (lock) => lock.token, { timeoutMs })
      const add = (marks: string[] = []): string[] => [...new Set([...marks, mark])]
      return { token, marks: await cluster.state.update('marks', add, { timeoutMs }) }
    } catch (error) {
      const { code = '', message } = error as { code?: string; message: string }
      if (/^ERR_HEARSAY_(TIMEOUT|NO_QUORUM|LOCK_LOST)$/.test(code)) return message
      throw error
    }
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
