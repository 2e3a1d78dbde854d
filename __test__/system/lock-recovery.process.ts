// A member in a child process. It runs one command for each message of its parent, and answers with the result or the error.
import { Cluster, type ClusterOptions } from '../../ts/index.js'
import { faults } from '../../ts/testing.js'

let cluster: Cluster

const commands = {
  async start(options: ClusterOptions): Promise<string> {
    cluster = await Cluster.start(options)
    return cluster.self.address
  },
  /** Joins, and is killed before it has a liveness connection. */
  async crashEarly({ seed, afterMs }: { seed: string; afterMs: number }): Promise<void> {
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
}

export type Commands = typeof commands

process.on('message', async ({ command, argument }: { command: keyof Commands; argument: never }) => {
  try {
    process.send?.({ result: await commands[command](argument) })
  } catch (error) {
    process.send?.({ error: String(error) })
  }
})
process.on('disconnect', () => process.exit())
