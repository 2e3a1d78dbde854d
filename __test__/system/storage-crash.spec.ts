import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import anyTest, { type TestFn } from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { child } from '../support/child.ts'

const test = anyTest as TestFn<{ folder: string; clusters: Cluster[] }>

test.beforeEach(async (t) => {
  t.context = { folder: await mkdtemp(join(tmpdir(), 'hearsay-test-')), clusters: [] }
})

test.afterEach.always(async (t) => {
  await Promise.all(t.context.clusters.map((cluster) => cluster.stop()))
  await rm(t.context.folder, { recursive: true, force: true })
})

test('kill -9 loses nothing that a flush covered, and the generation rises', async (t) => {
  t.timeout(240_000)
  const path = join(t.context.folder, 'killed')
  const script = `
    const c = await Cluster.start({ name: 'killed', storage: { path: ${JSON.stringify(path)} } })
    const lost = []
    const covered = JSON.parse(process.argv.at(-1))
    for (const [key, value] of covered) if (c.state.get(key) !== value) lost.push(key)
    console.log(JSON.stringify({ generation: c.self.generation, size: c.state.size, lost }))
    for (let n = 0; ; n++) {
      const writes = []
      for (let i = 0; i < 20; i++) {
        const write = ['k' + ((n * 7 + i * 13) % 200), c.self.generation + '.' + n + '.' + i]
        c.state.set(...write)
        writes.push(write)
      }
      await c.state.flush()
      // On macOS a full pipe does not block, and the kill would lose the queued lines.
      await new Promise((resolve) => process.stdout.write(JSON.stringify({ writes }) + '\\n', resolve))
    }
  `
  const covered = new Map<string, string>()
  let generation = 0
  let flushes = 0
  for (let round = 0; round < 20; round++) {
    const ended = await child(script, {
      aliveMs: 20 + round * 17,
      arguments: [JSON.stringify([...covered])],
    })
    t.is(ended.signal, 'SIGKILL', ended.stderr)
    const lines = ended.stdout
      .split('\n')
      .slice(0, -1)
      .map((line) => JSON.parse(line))
    const [begun, ...flushed] = lines
    t.deepEqual(begun.lost, [], `round ${round}`)
    t.true(begun.generation > generation && begun.size >= covered.size)
    generation = begun.generation
    flushes += flushed.length
    // What came after the last flush that was heard of may be there too: those keys say nothing in the next
    // round.
    const uncertain = new Set<string>()
    for (let i = 0; i < 20; i++) uncertain.add(`k${(flushed.length * 7 + i * 13) % 200}`)
    for (const { writes } of flushed) for (const [key, value] of writes) covered.set(key, value)
    for (let i = 0; i < 20; i++) uncertain.add(`k${((flushed.length + 1) * 7 + i * 13) % 200}`)
    for (const key of uncertain) covered.delete(key)
  }
  t.true(flushes > 20, `${flushes} flushes`)
})
