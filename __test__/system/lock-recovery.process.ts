// A member for lock-recovery.spec.ts.
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { faults } from '../../ts/testing.ts'
import { answer } from '../support/calls.mjs'

let cluster: Cluster

answer({
  async start(options: ClusterOptions): Promise<string> {
    cluster = await Cluster.start(options)
    return cluster.self.address
  },
  /** Joins, and is killed before it has a liveness connection. */
  async crashEarly(seed: string, afterMs: number): Promise<void> {
    await Cluster.start({ seeds: [seed] })
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, afterMs)
    process.kill(process.pid, 'SIGKILL')
  },
  waitFor: async (members: number): Promise<void> =>
    void (await cluster.waitFor({ members, timeoutMs: 60_000 })),
  /** Returns the fencing token. */
  lock: (timeoutMs: number): Promise<number> => cluster.lock('key', ({ token }) => token, { timeoutMs }),
  cut: (addresses: string[]): void => faults(cluster).cut(addresses),
  heal: (): void => faults(cluster).heal(),
  leave: async (): Promise<void> => void (await cluster.leave()),
})
