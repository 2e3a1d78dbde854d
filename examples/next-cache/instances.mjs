// Runs two instances of the built application, and shows that one serves what the other has rendered.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

const next = createRequire(import.meta.url).resolve('next/dist/bin/next')

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

const binds = [`127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`]
const instances = []

async function start(HEARSAY_BIND) {
  const port = await freePort()
  const env = { ...process.env, HEARSAY_BIND, HEARSAY_SEEDS: binds.join() }
  const line = [next, 'start', '-H', '127.0.0.1', '-p', port]
  const child = spawn(process.execPath, line, { env, stdio: ['ignore', 'ignore', 'inherit'] })
  instances.push(child)
  const url = `http://127.0.0.1:${port}`
  while (child.exitCode === null && !(await fetch(url).catch(() => undefined))) await sleep(50)
  return {
    quote: async (id) => (await fetch(`${url}/quotes/${id}`)).text(),
    revalidate: () => fetch(`${url}/revalidate`, { method: 'POST' }),
  }
}

try {
  const [a, b] = [await start(binds[0]), await start(binds[1])]
  let id = 0
  // The first requests may come before the two have met.
  while ((await a.quote(++id)) !== (await b.quote(id))) await sleep(100)
  const old = await a.quote(id)
  console.log('a and b serve the same', old)
  await b.revalidate()
  // A route handler responds before its revalidation has reached the other instances.
  const deadline = Date.now() + 10_000
  let fresh = await a.quote(id)
  while (fresh === old || fresh !== (await b.quote(id))) {
    if (Date.now() > deadline) throw new Error('an instance serves an old quote')
    await sleep(50)
    fresh = await a.quote(id)
  }
  console.log('revalidated on b, a serves', fresh)
  console.log('both instances share what one has rendered')
} finally {
  for (const child of instances) child.kill('SIGKILL')
}
