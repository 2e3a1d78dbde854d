// Takes the servers of an example through a join, a rolling restart, a partition and a kill, while clients write.
import { rmSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'
import { start, until } from './processes.mjs'

const BURST_WRITES = 3

/**
 * Compiles an example's `server.ts`, because Node.js runs no TypeScript in an installed package. Returns the script's URL.
 *
 * @param {string} example
 */
export async function compile(example) {
  const file = new URL(`../.example-${example}/server.mjs`, import.meta.url)
  await build({
    stdin: {
      contents: `
        import { cluster, server } from './${example}/server.ts'
        import { ready } from './processes.mjs'
        ready('http', server, cluster)`,
      resolveDir: import.meta.dirname,
    },
    outfile: fileURLToPath(file),
    bundle: true,
    packages: 'external',
    format: 'esm',
    platform: 'node',
  })
  return file
}

/**
 * @param {string} example the directory that has `server.ts`
 * @param {(url: string) => Promise<boolean>} write writes once, and returns whether the server acknowledged it
 * @param {(urls: string[]) => Promise<string>} check describes the data after each step
 * @param {{ minority: number, available: number }} partition how many of the five servers are split off, and how
 * many must still accept writes
 */
export async function disrupt(example, write, check, partition) {
  const file = await compile(example)
  const servers = []
  async function add(name) {
    Object.assign(process.env, { SERVER_NAME: name, PORT: '0', SHUTDOWN_DELAY_MS: '0' })
    servers.push({ ...(await start(file, ...servers.map(({ seed }) => seed))), name, writes: 0 })
  }

  /** Starts a burst of writes on all servers, and waits until `count` servers have acknowledged theirs. */
  async function progress(count = servers.length) {
    for (const server of servers) server.writes = 0
    await until(
      async () => servers.filter(({ writes }) => writes >= BURST_WRITES),
      ({ length }) => length >= count,
    )
  }

  async function step(title, action) {
    let isRunning = true
    const clients = Array.from({ length: 5 }, async (_, index) => {
      while (isRunning) {
        const server = servers[index % servers.length]
        if (server.writes < BURST_WRITES && (await write(server.url).catch(() => false))) server.writes++
        await sleep(10)
      }
    })
    await action()
    await progress()
    isRunning = false
    await Promise.all(clients)
    console.log(`${title}: ${await check(servers.map(({ url }) => url))}`)
  }

  for (const name of ['a', 'b', 'c', 'd']) await add(name)
  await step('join', () => progress().then(() => add('e')))
  await step('rolling restart', async () => {
    for (const { name } of [...servers]) {
      await Promise.all([servers.shift().stop(), progress()])
      await add(name)
    }
  })
  await step('partition', async () => {
    const [minority, majority] = [servers.slice(0, partition.minority), servers.slice(partition.minority)]
    await Promise.all(minority.map((server) => server.cut(majority.map(({ seed }) => seed))))
    // The first burst waits for failure detection, and the second meets the new rings.
    await progress(partition.available)
    await progress(partition.available)
    await Promise.all(minority.map((server) => server.cut([])))
  })
  await step('kill', () => progress(1).then(() => servers.shift().kill()))
  await Promise.all(servers.map((server) => server.kill()))
  rmSync(new URL('.', file), { recursive: true })
}
