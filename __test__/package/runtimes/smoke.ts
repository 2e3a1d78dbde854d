// Runs in each runtime, beside the installed package: forks itself as a worker, uses it, and shuts it down.
import assert from 'node:assert/strict'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { Agent, createServer, get } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { isMainThread, parentPort, Worker } from 'node:worker_threads'
import type * as Hearsay from '../../../ts/index.ts'

declare const Bun: { serve(options: object): Hearsay.RuntimeServer & { port: number } }
declare const Deno: {
  serve(options: object): Hearsay.RuntimeServer & { addr: { port: number } }
  exit(code: number): never
}

const { Cluster, MerkleTree }: typeof Hearsay = await import('hearsay' as string)
const timeoutMs = 60_000
function fail(error: unknown): never {
  console.error(error)
  process.exit(1)
}
// Bun survives uncaught errors during a top-level await.
process.on('uncaughtException', fail).on('unhandledRejection', fail)
setTimeout(fail, 2 * timeoutMs, 'the smoke test timed out')

/** Starts the runtime's own kind of HTTP server. */
async function serve(answer: () => Promise<string>) {
  const address = { hostname: '127.0.0.1', port: 0 }
  const handler = async () => new Response(await answer())
  if (process.versions.bun) {
    const server = Bun.serve({ ...address, idleTimeout: 0, fetch: handler })
    return { server, port: server.port }
  }
  if (process.versions.deno) {
    const server = Deno.serve({ ...address, handler, onListen() {} })
    return { server, port: server.addr.port }
  }
  return serveHttp(answer)
}

async function serveHttp(answer: () => Promise<string>) {
  const server = createServer(async (_request, response) => response.end(await answer()))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return { server, port: (server.address() as AddressInfo).port }
}

async function runWorker(seed: string): Promise<void> {
  const stopRequested = new Promise((resolve) => process.on('SIGTERM', resolve).on('SIGINT', resolve))
  process.on('disconnect', () => process.exit(1))
  // Without seeds, `start` checks whether this is a worker of `node:cluster`.
  await (await Cluster.start()).stop()
  const cluster = await Cluster.start({ name: 'worker', seeds: [seed] })
  await cluster.ready({ timeoutMs })
  cluster.respond('read', () => cluster.lock('job', () => cluster.state.get('greeting'), { timeoutMs }))
  const delayMs = 3_000
  const http = await serveHttp(async () => 'quick')
  // This request is still running when the servers close.
  const own = await serve(async () => {
    process.send?.('working')
    await stopRequested
    await sleep(delayMs + 500)
    cluster.state.set('farewell', 'bye')
    return 'slow'
  })
  process.send?.(own.port)
  await stopRequested
  const stopped = cluster.shutdown({ server: [http.server, own.server], delayMs, timeoutMs })
  const agent = new Agent({ keepAlive: true })
  const [response] = await once(get({ host: '127.0.0.1', port: http.port, agent }), 'response')
  assert.equal(response.resume().headers.connection, 'close')
  process.send?.('draining')
  await stopped
}

/** Writes, and exits with the runtime's own function instead of leaving. */
async function runScript(seed: string): Promise<void> {
  const cluster = await Cluster.start({ seeds: [seed] })
  await cluster.ready({ timeoutMs })
  cluster.state.set('result', 'done')
  if (process.versions.deno) Deno.exit(0)
  process.on('exit', () => process.exit()).exit(0)
}

/** Checks the addon's fast path for frequent calls: results, errors, and calls after a stop. */
async function checkFrequentCalls(): Promise<void> {
  const tree = new MerkleTree([['key/0', 'value 0']])
  assert.equal(tree.root(), '41d77d86d571ae31593764d5bcce0c22ade0301b446958ec08fffa396ca978d8')
  assert.deepEqual(
    [tree.set('b', Uint8Array.of(1)), tree.has('b'), tree.delete('b'), tree.size],
    [true, true, true, 1],
  )
  const cluster = await Cluster.start()
  cluster.state.set('k', 1)
  assert.deepEqual([cluster.state.has('k'), cluster.state.get('k')], [true, 1])
  assert.throws(() => cluster.state.set('k'.repeat(600), 1), { code: 'ERR_HEARSAY_KEY' })
  await cluster.stop()
  assert.throws(() => cluster.state.has('k'), { code: 'ERR_HEARSAY_STOPPED' })
}

async function runPrimary(): Promise<void> {
  await checkFrequentCalls()
  const thread = new Worker(fileURLToPath(import.meta.url)).on('error', fail)
  await once(thread, 'message')
  await thread.terminate()
  const cluster = await Cluster.start()
  cluster.state.set('greeting', 'hello')
  const worker = fork(fileURLToPath(import.meta.url), [cluster.self.address])
  const exited = once(worker, 'exit').then((status) => assert.deepEqual(status, [0, null]))
  const left = once(cluster, 'memberLeft')
  const [port] = await once(worker, 'message')
  assert.equal(await cluster.request('worker', 'read', null, { timeoutMs }), 'hello')
  const slow = once(get({ host: '127.0.0.1', port }), 'response').then(([response]) => response.toArray())
  for (let signals = 0; signals < 2; signals++) {
    await once(worker, 'message')
    // In Deno, `worker.kill` sends only one signal, and hides the exit code.
    process.kill(Number(worker.pid), 'SIGTERM')
  }
  assert.equal((await slow).join(''), 'slow')
  await Promise.all([exited, left])
  assert.equal(cluster.state.get('farewell'), 'bye')
  const script = fork(fileURLToPath(import.meta.url), [cluster.self.address, 'script'])
  const [status] = await Promise.all([once(script, 'exit'), once(cluster, 'memberLeft')])
  assert.deepEqual([status, cluster.state.get('result')], [[0, null], 'done'])
  await cluster.leave()
  console.log(`smoke test on ${process.versions.bun ?? process.versions.deno ?? process.versions.node}`)
}

if (isMainThread) {
  const [seed, role] = process.argv.slice(2)
  await (seed === undefined ? runPrimary() : role === 'script' ? runScript(seed) : runWorker(seed))
  process.exit(0)
}
await checkFrequentCalls()
parentPort?.postMessage('checked')
