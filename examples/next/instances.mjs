// Runs three instances of the built application on this machine, each from a copy of its own, and shows what they serve.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

const folder = mkdtempSync(join(tmpdir(), 'instances-'))

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const { port } = server.address()
  server.close()
  return port
}

async function start(name, HEARSAY_BIND, HEARSAY_SEEDS) {
  const cwd = join(folder, name)
  // Next.js dates the pages of a build by the times of their files.
  cpSync('.next/standalone', cwd, { recursive: true, preserveTimestamps: true })
  const PORT = await freePort()
  const env = { ...process.env, PORT, HOSTNAME: '127.0.0.1', HEARSAY_BIND, HEARSAY_SEEDS }
  const child = spawn(process.execPath, ['server.js'], { cwd, env, stdio: ['ignore', 'ignore', 'inherit'] })
  const exited = once(child, 'exit')
  const url = `http://127.0.0.1:${PORT}`
  while (child.exitCode === null && !(await fetch(url).catch(() => undefined))) await sleep(50)
  const price = async () => /price=(\d+)/.exec(await (await fetch(url)).text())?.[1]
  return { child, exited, price, revalidate: () => fetch(`${url}/revalidate`, { method: 'POST' }) }
}

const instances = []
try {
  const [one, two] = [`127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`]
  const seeds = `${one},${two}`
  const a = await start('a', one, seeds)
  instances.push(a)
  const b = await start('b', two, seeds)
  instances.push(b)
  const built = await a.price()
  console.log(`built:       a ${built}, b ${await b.price()}`)

  await a.revalidate()
  let onB = await b.price()
  // The first revalidation may come before the two have met.
  while (onB === built) {
    await sleep(50)
    onB = await b.price()
  }
  console.log(`revalidated: a ${await a.price()}, b ${onB}`)

  a.child.kill('SIGKILL')
  const c = await start('c', '127.0.0.1:0', seeds)
  instances.push(c)
  const onC = await c.price()
  console.log(`started after a was killed: c ${onC}`)
  if (onC === built) throw new Error('c serves what was built')
  console.log('no instance serves the old price')
} finally {
  for (const { child } of instances) child.kill('SIGKILL')
  // Windows cannot remove the working directory of a running process.
  await Promise.all(instances.map(({ exited }) => exited))
  rmSync(folder, { recursive: true, force: true })
}
