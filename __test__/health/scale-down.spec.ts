import { setImmediate as nextTurn } from 'node:timers/promises'
import test from 'ava'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { freeAddress } from '../support/ports.mjs'
import { until } from '../support/until.ts'

/** Starts a member, and records its `seedFailed` events and its log lines about seeds. */
async function start(options: ClusterOptions) {
  const lines: { level: string; seed?: unknown; reason?: unknown }[] = []
  const at = (level: string) => (fields: Record<string, unknown>, text: string) => {
    if (/seed/.test(`${text} ${fields.code}`)) lines.push({ level, ...fields })
  }
  const logger = { info: at('info'), warn: at('warn') }
  const cluster = await Cluster.start({ failureDetector: { patienceMs: 30_000 }, logger, ...options })
  const failed: string[] = []
  cluster.on('seedFailed', ({ seed }) => failed.push(seed))
  /** Contacts a seed that is not running, and returns the log line. */
  async function miss(seed: string) {
    const before = lines.length
    const line = () => lines.slice(before).find((line) => line.seed === seed)
    await cluster.join([seed]).catch(() => {})
    await until(() => failed.includes(seed) && line() !== undefined)
    return line()
  }
  return { cluster, lines, miss, [Symbol.asyncDispose]: () => cluster.stop() }
}

test('a seed that has left is no problem for the last member, nor for a member that joins later', async (t) => {
  const [first, second] = [await freeAddress(), await freeAddress()]
  const seeds = [first, second]
  await using a = await start({ seeds, bind: first })
  t.like(await a.miss(second), { level: 'warn' }, 'it has not found its cluster yet')
  await using b = await start({ seeds, bind: second })
  await Promise.all([a, b].map(({ cluster }) => cluster.ready({ members: 2 })))
  a.lines.length = 0
  await b.cluster.leave()
  await until(() => a.cluster.size === 1)
  const line = await a.miss(second)
  t.like(line, { level: 'info', err: undefined })
  // The second reason follows a handshake that the seed began before it left.
  t.regex(String(line?.reason), /^[\d.:]+: (no answer|advertised address unreachable)$/)
  t.deepEqual(a.cluster.health().problems, [])

  await using c = await start({ seeds })
  await c.cluster.ready({ members: 2 })
  t.like(await c.miss(second), { level: 'info' })
  t.false(a.lines.some(({ level }) => level === 'warn'))
})

test('the seed function of the last member may return no address', async (t) => {
  await using a = await start({ seeds: () => [] })
  t.like(a.cluster.health().problems, [{ code: 'seeds-empty' }])
  await using b = await start({ seeds: [a.cluster.self.address] })
  await Promise.all([a, b].map(({ cluster }) => cluster.ready({ members: 2 })))
  await b.cluster.leave()
  await until(() => a.cluster.size === 1)
  t.deepEqual(a.cluster.health().problems, [])
})

test('awaiting-members is logged only by a member that finds no cluster', async (t) => {
  const codes: unknown[] = []
  const options = { bootstrapExpect: 2, logger: { warn: ({ code }: { code?: unknown }) => codes.push(code) } }
  await using a = await start(options)
  await until(() => codes.length > 0)
  await using b = await start({ ...options, seeds: () => [a.cluster.self.address], joinTimeoutMs: 60_000 })
  await b.cluster.ready()
  await nextTurn()
  t.deepEqual(codes, ['awaiting-members'])
})
