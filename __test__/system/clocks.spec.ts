// Tests members with default options beside processes whose clock is ahead. That needs Linux and a C compiler.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'
// @ts-expect-error a script without types
import { wallClock } from './trials/wall-clock.mjs'

const PATIENT = { timeoutMs: 60_000 }
const directory = mkdtempSync(join(tmpdir(), 'hearsay-clocks-'))
const clock = wallClock(directory)
const withClock = clock === undefined ? test.skip : test.serial
test.after.always(() => rmSync(directory, { recursive: true }))

function startAhead(t: ExecutionContext, seconds: number, seed: Cluster): Promise<MemberProcess> {
  clock.setAhead(0, seconds)
  const script = new URL('clocks.process.ts', import.meta.url)
  return MemberProcess.forTest(t, script, { SEED: seed.self.address, ...clock.env })
}

withClock(
  'a write that follows a message overrides the earlier write of a sender whose clock is ahead',
  async (t) => {
    await using cluster = await Cluster.start()
    const sender = await startAhead(t, 5, cluster)
    const name = await sender.call<string>('ready')
    await cluster.ready({ members: 2, ...PATIENT })
    const wins: boolean[] = []
    const overwrite = (earlier: unknown): void => {
      wins.push(cluster.state.set('key', 'later').version > String(earlier))
    }
    cluster.subscribe('overwrite', overwrite)
    cluster.respond('overwrite', overwrite)
    const messages = {
      request: () => sender.call('request', cluster.self.name),
      query: () => sender.call('query'),
      send: () => sender.call('send', cluster.self.name),
      broadcast: () => sender.call('broadcast'),
      response: async () => overwrite(await cluster.request(name, 'write', null, PATIENT)),
      async answer() {
        for await (const { from, value } of cluster.query('write', null, PATIENT))
          if (from === name) overwrite(value)
      },
    }
    const losers = new Set<string>()
    for (const [kind, deliver] of Object.entries(messages))
      for (let round = 0; round < 5; round++) {
        await deliver()
        await until(() => wins.length > 0)
        if (!wins.pop()) losers.add(kind)
      }
    t.deepEqual([...losers], [])
  },
)

withClock('a member stays ready if most clocks are far ahead of its own, and reports the skew', async (t) => {
  await using cluster = await Cluster.start({ logger: {} })
  await Promise.all([startAhead(t, 20, cluster), startAhead(t, 20, cluster)])
  const isSkew = ({ code, severity }: { code: string; severity: string }): boolean =>
    code === 'clock-off' && severity === 'error'
  await until(() => cluster.health().problems.some(isSkew))
  t.true(cluster.health().ready)
})
