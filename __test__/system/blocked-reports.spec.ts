import { randomBytes } from 'node:crypto'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { OwnBlock } from '../../ts/common/responsiveness.js'
import { Cluster, type ClusterOptions } from '../../ts/index.js'
import { HearsaySessions } from '../../ts/integrations/express-session.js'
import { HearsayStore } from '../../ts/integrations/rate-limit.js'
import { fallbacksOf, responsivenessOf } from '../../ts/internals.js'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.js'

/** A call that waits for the blocked member outlasts the test. */
const PATIENT = { timeoutMs: 60_000 }
const KEYS = Array.from({ length: 40 }, (_, n) => `client ${n}`)

/** Starts a member here, and one named `peer` in a child process. */
async function startPair(t: ExecutionContext, env: NodeJS.ProcessEnv = {}, options: ClusterOptions = {}) {
  t.timeout(50_000)
  const cluster = await Cluster.start({ ...options, bind: '127.0.0.1:0' })
  t.teardown(() => cluster.stop())
  const peer = await MemberProcess.forTest(t, new URL('./blocked-reports.process.ts', import.meta.url), {
    ...env,
    OPTIONS: JSON.stringify({ ...options, name: 'peer', bind: '127.0.0.1:0', seeds: [cluster.self.address] }),
  })
  await cluster.ready({ members: 2, timeoutMs: 60_000 })
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-blocked-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const view = responsivenessOf(cluster)
  // On a busy machine, the peer's start can count as a block too.
  const atStart = await peer.call<number>('episode')
  const reported = () =>
    until(() => {
      const { episode = 0, forMs = 0 } = view.report('peer') ?? {}
      return episode > atStart && forMs > 2_000
    })
  return { cluster, peer, view, directory, reported }
}

function sessionsOn(cluster: Cluster) {
  const store = new HearsaySessions(cluster, PATIENT)
  return {
    login: (id: string) => promisify<string, object, void>(store.set.bind(store))(id, { cookie: {} }),
    logout: (id: string) => promisify(store.destroy).call(store, id),
  }
}

async function hitAll(cluster: Cluster): Promise<number[]> {
  const store = new HearsayStore(cluster, PATIENT)
  store.init({ windowMs: 600_000 })
  return Promise.all(KEYS.map(async (key) => (await store.increment(key)).totalHits))
}

test('peers learn of each block, and the blocked member knows of it in its next statement', async (t) => {
  const { cluster, peer, view, directory, reported } = await startPair(
    t,
    {},
    { keys: [randomBytes(32).toString('base64')] },
  )
  let changes = 0
  view.onChange(() => changes++)
  let lastEpisode = 0
  for (const file of [join(directory, 'first'), join(directory, 'second')]) {
    const resumed = peer.call<{ episode: number; heard: OwnBlock[] }>('resume', file)
    await reported()
    const { id, episode = 0, forMs = 0 } = view.report('peer') ?? {}
    t.is(id, cluster.member('peer')?.id)
    t.true(episode > lastEpisode && view.unresponsiveMs('peer') >= forMs)
    lastEpisode = episode
    writeFileSync(file, '')
    const own = await resumed
    t.deepEqual([own.episode, own.heard.length], [episode, 1])
    t.true((own.heard[0]?.forMs ?? 0) >= forMs)
    await until(() => view.report('peer')?.episode !== episode)
  }
  await until(() => changes >= 4)
})

test('logins and rate limits do not wait for a blocked server, and count that as a fallback', async (t) => {
  const { cluster, peer, reported } = await startPair(t)
  await peer.call('blockEventLoop')
  // This login begins before the report arrives.
  await sessionsOn(cluster).login('user')
  await reported()
  t.deepEqual(new Set(await hitAll(cluster)), new Set([1]))
  const { sessions, rateLimit = 0 } = fallbacksOf(cluster).counts()
  t.is(sessions, 1)
  t.true(rateLimit > 0)
})

test('a blocked member without sessions and limiters weakens neither', async (t) => {
  const { cluster, peer, reported } = await startPair(t, { WORKER: '1' })
  await peer.call('blockEventLoop')
  await reported()
  await sessionsOn(cluster).login('user')
  t.deepEqual(new Set(await hitAll(cluster)), new Set([1]))
  t.like(fallbacksOf(cluster).counts(), { sessions: 0, rateLimit: 0 })
})

test.serial(
  'a server that resumes has the logins and logouts that skipped it, although replication lags',
  async (t) => {
    const { cluster, peer, directory, reported } = await startPair(
      t,
      {},
      { bandwidth: { bytesPerSecondMax: 20_000 } },
    )
    const { login, logout } = sessionsOn(cluster)
    await login('old')
    const file = join(directory, 'resume')
    const read = peer.call<unknown[]>('readAfter', file, ['old', 'new'])
    await reported()
    for (let i = 0; i < 400; i++) cluster.state.set(`product/${i}`, randomBytes(750).toString('base64'))
    await Promise.all([logout('old'), login('new')])
    writeFileSync(file, '')
    t.deepEqual(await read, [null, { cookie: {} }])
  },
)
