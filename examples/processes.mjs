// For the examples that show several processes on one machine. Real ones are started by your platform, and find each other by seeds.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'

/**
 * Starts a server of an example as a process of its own; resolves when it listens.
 *
 * @param {string} file URL of its script
 * @param {string[]} seeds addresses of members that run already
 */
export async function start(file, ...seeds) {
  const child = fork(fileURLToPath(file), { env: { ...process.env, SEEDS: seeds.join(',') } })
  const [{ url, seed }] = await once(child, 'message')
  return {
    url,
    seed,
    /** Blocks its traffic with exactly these addresses, as a network partition would. */
    async cut(addresses) {
      child.send(addresses)
      await once(child, 'message')
    },
    /** Ends the process as a crash would. */
    async kill() {
      child.kill('SIGKILL')
      await once(child, 'exit')
    },
    /** Asks it to end, as a platform does; resolves to its exit code. */
    async stop() {
      child.kill('SIGTERM')
      return (await once(child, 'exit'))[0]
    },
  }
}

/**
 * Repeats a question until the answer is right, and returns it: news needs a moment to reach every process.
 *
 * @template T
 * @param {() => Promise<T>} ask
 * @param {(answer: T) => boolean} right
 */
export async function until(ask, right) {
  for (;;) {
    const answer = await ask()
    if (right(answer)) return answer
    await sleep(20)
  }
}

/** The addresses that a server was started with. */
export const seeds = () => (process.env.SEEDS ?? '').split(',').filter((seed) => seed !== '')

/**
 * Says that a server listens. It ends with the example.
 *
 * @param {string} protocol
 * @param {import('node:net').Server} server
 * @param {import('hearsay').Cluster} cluster
 */
export function ready(protocol, server, cluster) {
  process.once('disconnect', () => process.exit())
  process.on('message', async (addresses) => {
    const { faults } = await import('hearsay/testing')
    faults(cluster).heal()
    faults(cluster).cut(addresses)
    process.send('cut')
  })
  process.send?.({ url: `${protocol}://127.0.0.1:${server.address().port}`, seed: cluster.self.address })
}
