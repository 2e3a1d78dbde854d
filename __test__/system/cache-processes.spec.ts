import test, { type ExecutionContext } from 'ava'
import { ask, MemberProcess } from '../support/member-process.mjs'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const server = (t: ExecutionContext, NAME: string, SEED?: string): Promise<MemberProcess> =>
  MemberProcess.forTest(t, new URL('./cache.process.ts', import.meta.url), {
    NAME,
    ...(SEED === undefined ? {} : { SEED }),
  })

const keys = Array.from({ length: 40 }, (_, i) => `key ${i}`)
const get = (one: MemberProcess, list = keys): Promise<number[]> => one.call('get', list)

/** How often these servers have loaded each key. */
async function loads(servers: readonly MemberProcess[]): Promise<number[]> {
  const counts = await ask<Record<string, number>>(servers, 'loads')
  return keys.map((key) => counts.reduce((sum, of) => sum + (of[key] ?? 0), 0))
}

test('real servers: one load for all, and one more for each death', async (t) => {
  t.timeout(240_000)
  const a = await server(t, 'a')
  const seed = await a.call<string>('address')
  const [b, c, d] = await Promise.all(['b', 'c', 'd'].map((name) => server(t, name, seed)))
  if (b === undefined || c === undefined || d === undefined) return t.fail()
  const others = [a, b, c]

  // A server is killed while all load: it owns some of the keys, and is loading some.
  await ask(others, 'slow', 400)
  await d.call('slow', 240_000)
  // It starts first, because the others could otherwise take every load.
  const lost = get(d, keys.slice(0, 10)).catch(() => {})
  await until(async () => (await loads([d])).some((count) => count > 0))
  const asked = others.map((one) => get(one))
  await until(async () => (await loads(others)).some((count) => count > 0))
  await d.kill()
  for (const values of await Promise.all(asked)) t.true(values.every((value) => value === 1))
  await lost
  const counts = await loads(others)
  t.true(
    counts.every((count) => count <= 2),
    `${counts}`,
  )
  await ask(others, 'slow', 0)

  // A delete does not wait long for a server that has just been killed.
  const e = await server(t, 'e', seed)
  await get(e)
  await e.kill()
  t.log(`a delete right after a crash took ${Math.round(await a.call<number>('delete', 'key 0'))} ms`)
})

unix('real servers: no old value after a pause', async (t) => {
  t.timeout(240_000)
  const a = await server(t, 'a')
  const seed = await a.call<string>('address')
  const [b, c] = await Promise.all([server(t, 'b', seed), server(t, 'c', seed)])
  await get(c)
  // A server is paused until the others declare it dead, so its entries are stale when it resumes.
  c.child.kill('SIGSTOP')
  await ask([a, b], 'write', 2)
  const first = c.call('write', 2)
  await a.call('delete', 'key 1')
  const after = get(c, ['key 1'])
  c.child.kill('SIGCONT')
  await first
  t.deepEqual(await after, [2])
})

test('deletes and new servers go on beside a server whose event loop is blocked', async (t) => {
  t.timeout(240_000)
  const a = await server(t, 'a')
  const seed = await a.call<string>('address')
  const [b, blocked] = await Promise.all([server(t, 'b', seed), server(t, 'blocked', seed)])
  await get(blocked)
  await blocked.call('blockEventLoop', 15_000)
  t.log(`the first delete took ${Math.round(await a.call<number>('delete', 'key 0'))} ms`)
  t.log(`the next one took ${Math.round(await a.call<number>('delete', 'key 0'))} ms`)
  // It deletes as it starts, for which it must have greeted all others.
  const c = await server(t, 'c', seed)
  const written = blocked.call('write', 2)
  await ask([a, b, c], 'write', 2)
  await c.call('delete', 'key 1')
  for (const one of [a, b, c]) t.deepEqual(await get(one, ['key 1']), [2])
  await written
  t.deepEqual(await get(blocked, ['key 1']), [2])
})

test('servers that are replaced one by one hand their values over', async (t) => {
  t.timeout(240_000)
  let old = await server(t, 'old 0')
  let next = await server(t, 'old 1', await old.call('address'))
  await get(old)
  t.deepEqual(new Set(await loads([old, next])), new Set([1]))
  let again = 0
  for (let turn = 0; turn < 3; turn++) {
    const young = await server(t, `new ${turn}`, await next.call('address'))
    await old.call('leave')
    await old.kill()
    await get(young)
    again += (await loads([young])).reduce((sum, count) => sum + count, 0)
    old = next
    next = young
  }
  t.log(`${again} of ${3 * keys.length} reads loaded again`)
  t.true(again < keys.length / 2)
})

unix('an instance of Next.js that ends hands its pages over', async (t) => {
  t.timeout(240_000)
  const a = await server(t, 'a')
  const b = await server(t, 'b', await a.call('address'))
  await get(a)
  t.deepEqual(new Set(await loads([a, b])), new Set([1]))
  await a.call('beNext')
  t.deepEqual(await a.kill('SIGTERM'), [143, null])
  await get(b)
  t.deepEqual(new Set(await loads([b])), new Set([0]))
})
