import { randomBytes } from 'node:crypto'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { OwnBlock } from '../../ts/common/responsiveness.ts'
import { Cluster, type ClusterOptions } from '../../ts/index.ts'
import { HearsaySessions } from '../../ts/integrations/express-session.ts'
import { HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { fallbacksOf, responsivenessOf } from '../../ts/internals.ts'
import { bundle } from '../support/bundle.ts'
import { child } from '../support/child.ts'
import { hearsay } from '../support/cli.ts'
import { MemberProcess } from '../support/member-process.mjs'
import { until } from '../support/until.ts'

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
  const reported = (minMs = 2_000) =>
    until(() => {
      const { episode = 0, forMs = 0 } = view.report('peer') ?? {}
      return episode > atStart && forMs > minMs
    })
  return { cluster, peer, view, directory, reported }
}

function sessionsOn(cluster: Cluster, options = {}) {
  const store = new HearsaySessions(cluster, options)
  return {
    login: (id: string) => promisify<string, object, void>(store.set.bind(store))(id, { cookie: {} }),
    logout: (id: string) => promisify(store.destroy).call(store, id),
  }
}

async function hitAll(cluster: Cluster, options = {}): Promise<number[]> {
  const store = new HearsayStore(cluster, options)
  store.init({ windowMs: 600_000 })
  return Promise.all(KEYS.map(async (key) => (await store.increment(key)).totalHits))
}

test('the locks of a blocked member are listed, and the health of its peers names it', async (t) => {
  const { cluster, peer, directory, reported } = await startPair(t, { WORKER: '1' })
  const env = { HEARSAY_HTTP: (await cluster.listen({ port: 0 })).url }
  const held = await cluster.lock('import')
  await peer.call('takeLocks', 'export "\x1b', 'import')
  const resumed = peer.call('resume', join(directory, 'file'))
  await reported()
  const { stdout } = await hearsay(['locks'], env)
  t.regex(stdout, /^export "\\u001b +lock +peer \(blocked\) .* jobs$/m)
  t.regex(stdout, /WAITER.*\nimport +lock +peer \(blocked\) /)
  t.notRegex(stdout, /released/)
  t.regex(
    (await hearsay(['health'], env)).stdout,
    /^member-blocked: the event loop of peer has been blocked/m,
  )
  t.regex((await hearsay(['members'], env)).stdout, /^peer .* alive \(blocked\) /m)
  // The native thread also follows a grant that the event loop has not seen.
  await held.release()
  await until(async () =>
    /^import +lock +peer \(blocked\) +\d+ s +\d+$/m.test((await hearsay(['locks'], env)).stdout),
  )
  writeFileSync(join(directory, 'file'), '')
  await resumed
  await until(() => !cluster.health().problems.some(({ code }) => code === 'member-blocked'))
})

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

const exceptOnWindows = process.platform === 'win32' ? test.skip : test

exceptOnWindows('the native thread does not wake an idle event loop', async (t) => {
  const { peer } = await startPair(t)
  // A loop that waits for the CPU is not idle, and a block of this process is announced by a call too.
  let pings = Number.POSITIVE_INFINITY
  for (let window = 0; window < 10 && pings > 0; window++) pings = await peer.call('pingsWhileIdle', 3_000)
  t.is(pings, 0)
})

test('direct session changes and rate limits do not wait for a blocked server, and count that as a fallback', async (t) => {
  const { cluster, peer, view, reported } = await startPair(t)
  await peer.call('blockEventLoop')
  await reported()
  await sessionsOn(cluster).logout('unknown')
  t.deepEqual(new Set(await hitAll(cluster)), new Set([1]))
  const { sessions, rateLimit = 0 } = fallbacksOf(cluster).counts()
  t.is(sessions, 1)
  t.true(rateLimit > 0)
  t.false(view.isOverdue('sessions', 'peer') || view.isOverdue('rateLimit', 'peer'), 'no call has timed out')
})

test('direct session changes and rate limits with a timeout of their own wait for a shorter block', async (t) => {
  const { cluster, peer, directory, reported } = await startPair(t)
  const { logout } = sessionsOn(cluster, PATIENT)
  // The first hit of a key also queries its former owner, with a fixed timeout.
  await hitAll(cluster, PATIENT)
  const before = { ...fallbacksOf(cluster).counts() }
  const file = join(directory, 'resume')
  const resumed = peer.call('resume', file)
  await reported(0)
  const calls = [logout('early'), hitAll(cluster, PATIENT)]
  // The report is repeated while these calls wait.
  await reported()
  calls.push(logout('late'))
  writeFileSync(file, '')
  await Promise.all([resumed, ...calls])
  t.deepEqual(fallbacksOf(cluster).counts(), before)
})

test('a direct session change stops waiting once the block has lasted as long as its timeout', async (t) => {
  const { cluster, peer, view, reported } = await startPair(t)
  await peer.call('blockEventLoop')
  await reported(3_000)
  await sessionsOn(cluster, { timeoutMs: 5_000 }).logout('unknown')
  t.true((view.report('peer')?.forMs ?? 0) >= 5_000)
  t.false(view.isOverdue('sessions', 'peer'), 'the change has not timed out')
})

test('the replica of a blocked server confirms logins and logouts', async (t) => {
  const { cluster, peer, directory, reported } = await startPair(t)
  const { login, logout } = sessionsOn(cluster, PATIENT)
  await login('old')
  const file = join(directory, 'resume')
  const read = peer.call<unknown[]>('readAfter', file, ['old', 'new'])
  await reported(0)
  await Promise.all([logout('old'), login('new')])
  t.is(fallbacksOf(cluster).counts().sessions, 0)
  writeFileSync(file, '')
  t.deepEqual(await read, [null, { cookie: {} }])
})

test('a skipped change reaches its server after waiting in the queue of its sender', async (t) => {
  const bandwidth = { bytesPerSecondMax: 20_000 }
  const { cluster, peer, directory, reported } = await startPair(t, {}, { bandwidth })
  const { login } = sessionsOn(cluster)
  const file = join(directory, 'resume')
  const resumed = peer.call('resume', file)
  await reported()
  // Replication now lags by minutes, and requests by about two seconds.
  for (let i = 0; i < 4_000; i++) cluster.state.set(`product/${i}`, randomBytes(750).toString('base64'))
  for (let i = 0; i < 4; i++) cluster.request('peer', 'filler', randomBytes(10_000)).catch(() => {})
  await login('user')
  writeFileSync(file, '')
  await resumed
  await until(async () => (await peer.call<unknown[]>('readAfter', file, ['user']))[0] !== null)
  t.false(await peer.call('hasReplicated', 'user'))
})

test('a blocked member without sessions and limiters weakens neither', async (t) => {
  const { cluster, peer, reported } = await startPair(t, { WORKER: '1' })
  await peer.call('blockEventLoop')
  await reported()
  await sessionsOn(cluster, PATIENT).login('user')
  t.deepEqual(new Set(await hitAll(cluster, PATIENT)), new Set([1]))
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
    await sessionsOn(cluster, PATIENT).login('old')
    const file = join(directory, 'resume')
    const read = peer.call<unknown[]>('readAfter', file, ['old', 'new'])
    await reported()
    for (let i = 0; i < 400; i++) cluster.state.set(`product/${i}`, randomBytes(750).toString('base64'))
    await Promise.all([logout('old'), login('new')])
    writeFileSync(file, '')
    t.deepEqual(await read, [null, { cookie: {} }])
  },
)

test.serial(
  'a server that resumes has the logout that waits behind requests for a slow responder',
  async (t) => {
    const { cluster, peer, directory, reported } = await startPair(
      t,
      {},
      { bandwidth: { bytesPerSecondMax: 20_000 } },
    )
    await sessionsOn(cluster, PATIENT).login('old')
    const file = join(directory, 'resume')
    const read = peer.call<unknown[]>('readAfter', file, ['old'])
    await reported()
    for (let i = 0; i < 400; i++) cluster.state.set(`product/${i}`, randomBytes(750).toString('base64'))
    const answers = Array.from({ length: 12 }, () => cluster.request('peer', 'slow', null, PATIENT))
    await sessionsOn(cluster).logout('old')
    // Lets the messages pass the bandwidth limit.
    await sleep(1_000)
    writeFileSync(file, '')
    t.deepEqual(await read, [null])
    await Promise.all(answers)
  },
)

test('a block of an idle event loop counts if the measuring timer is the first to run after it', async (t) => {
  const module = pathToFileURL(await bundle(new URL('../../ts/health/blocked.ts', import.meta.url)))
  // The only long timer is the one that measures an idle loop.
  const { stdout, stderr } = await child(`
    const set = setTimeout
    globalThis.setTimeout = (measure, ms) => set(() => {
      if (ms < 5_000) return measure()
      const before = blockedMs()
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_000)
      measure()
      // The measurement follows this turn's timers.
      setImmediate(() => {
        console.log(blockedMs() - before)
        process.exit()
      })
    }, ms)
    const { blockedMs, watchLoop } = await import(${JSON.stringify(module)})
    watchLoop()
    set(() => {}, 600_000)`)
  t.true(Number(stdout) >= 1_900, stdout + stderr)
})
