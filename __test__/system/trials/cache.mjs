// `npm run test:system -- cache [--rounds 40] [--members 5] [--seed N]`: tests the cache with real processes that have `storage`, while some are killed,
// stopped, cut off and replaced, and others start apart and meet them. Each process reads, loads, sets and deletes all the time, and records its
// calls. `cache-checker.mjs` checks the history against the documentation. Prints what happened, and ends with 1 after a violation.
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ask } from '../../support/member-process.mjs'
import { until } from '../../support/until.mjs'
import { check } from './cache-checker.mjs'
import { History, now, recorder, tally } from './history.mjs'
import { addressOf, Crew, random, run } from './nemesis.mjs'
import { PATIENCE_MS, play, storageOf, withFolder } from './rounds.mjs'

/** Half of all calls go to the few hot keys, so that loads and deletes overlap. On the others an old value is not soon deleted again. */
const [HOT_KEYS, KEYS] = [4, 100]
const TAGS = 20
const [SHORT_TTL_MS, TTL_MS] = [300, 60_000]
/** An event loop that has not turned for so long is noted, since answers may then come too late without a fault of the cache. */
const STALL_MS = 400

/** One member. It goes on while its calls wait, as a server does. */
async function member({ name, port, seeds }) {
  const { Cluster } = await import('../../../dist/index.js')
  const { cache } = await import('../../../dist/cache/index.js')
  const options = { cluster: 'cache', name, bind: `127.0.0.1:${port}`, seeds, storage: storageOf(name) }
  // Problems are expected, and need no line on stderr.
  const cluster = await Cluster.start({ ...options, logger: {} })
  const record = recorder(cluster.self)
  const draw = (below) => Math.floor(Math.random() * below)
  const traits = (key) => {
    const n = Number(key.split('/')[1])
    return { key, tag: `t/${n % TAGS}`, ttlMs: key.startsWith('k/') && n % 10 === 9 ? SHORT_TTL_MS : TTL_MS }
  }

  const load = async (key, loading) => {
    const { id, tag, ttlMs } = await record({ op: 'load', ...traits(key) }, () => sleep(draw(20)))
    loading.tags.push(tag)
    loading.ttlMs = ttlMs
    return id
  }
  const values = cache(cluster, 'values', { load })
  const get = (key) =>
    record({ op: 'get', key }, async (call) => Object.assign(call, { value: await values.get(key) }))
  const seen = () => cluster.members().map(({ id }) => id)
  const forget = (fields, act) =>
    record(fields, async (call) => {
      const before = seen()
      await act(call)
      call.sees = seen().filter((id) => before.includes(id))
    })
  const remove = (key) => forget({ op: 'delete', key }, () => values.delete(key))

  let mayDelete = true
  const anyCall = () => {
    const key = `k/${draw(draw(2) === 0 ? HOT_KEYS : KEYS)}`
    const { tag, ttlMs } = traits(key)
    const kind = draw(2_000)
    if (kind < 1_860 || !mayDelete) return get(key)
    if (kind < 1_950) return remove(key)
    if (kind < 1_990)
      return forget({ op: 'set', key, tag, ttlMs }, ({ id }) => values.set(key, id, { tags: [tag], ttlMs }))
    if (kind < 1_999) return forget({ op: 'deleteTag', tag }, () => values.deleteTag(tag))
    return forget({ op: 'clear' }, () => values.clear())
  }

  const open = new Set()
  let turnedAt = now()
  const noteStall = () => {
    const [start, end] = [turnedAt, now()]
    turnedAt = end
    if (end - start > STALL_MS) void record({ op: 'stall' }, (call) => Object.assign(call, { start }))
  }
  const working = setInterval(() => {
    noteStall()
    const call = anyCall().then(() => open.delete(call))
    open.add(call)
  }, 10)

  return {
    cluster,
    ...{ get, remove },
    seen,
    id: () => cluster.self.id,
    join: async (seed) => void (await cluster.join([seed])),
    /** Lets this member delete, or resolves when it has ceased to. */
    async deleting(may) {
      mayDelete = may
      if (!may) await Promise.all(open)
    },
    block(ms) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
    },
    stop() {
      clearInterval(working)
      return cluster.leave()
    },
  }
}

/** Runs the rounds. Returns what happened; `violations` must be empty. */
export function trial({ rounds, members: count, seed, faults = 3, longestMs = 7_000, print = () => {} }) {
  return withFolder(async (folder) => {
    const draw = random(seed)
    const history = new History()
    const [splits, calms] = [[], []]
    const file = fileURLToPath(import.meta.url)
    const env = { TRIAL_FOLDER: folder }
    const crew = new Crew({ file, draw, longestMs, heard: history.heard, members: count, env })
    const all = (...call) => ask([...crew.members], ...call)

    /** Waits until all see each other, and each has ended a delete, which waits for the greetings of the cache. */
    const settle = () =>
      until('members see each other, and can delete', PATIENCE_MS, async () => {
        const ids = (await all('id')).sort().join()
        if ((await all('seen')).some((seen) => seen.sort().join() !== ids)) return false
        return (await all('remove', 'unused')).every(({ result }) => result === 'ok')
      })

    /** Notes the time from the start of `act` until the members are together again. */
    const split = async (act, more) => {
      const period = { start: now(), end: Number.POSITIVE_INFINITY, ...more }
      splits.push(period)
      await act()
      await settle()
      period.end = now()
    }
    const partition = (size, ms) => {
      const [some, others] = crew.split(size)
      return split(() => ask(some, 'cut', ms, others.map(addressOf)), { healsAt: now() + ms, members: count })
    }
    crew.faults.cut = () => partition(1, draw(longestMs))

    const scenes = {
      /** One or two members start on their own, keep and delete values of the same keys, and then meet the others. */
      async 'start apart and meet'(round) {
        const [leavers, [old]] = crew.split(1 + draw(2))
        await split(async () => {
          const first = await crew.start({ seeds: [] })
          if (leavers.length > 1) await crew.start({ seeds: [addressOf(first)] })
          await sleep(200 + draw(longestMs / 4))
          const key = `met/${round}`
          await all('get', key)
          await (draw(2) === 0 ? first.call('join', addressOf(old)) : old.call('join', addressOf(first)))
          // The first moment at which the promise holds across the two groups.
          const id = await first.call('id')
          await until('the groups meet', PATIENCE_MS, async () => (await old.call('seen')).includes(id), 1)
          await old.call('remove', key)
          await all('get', key)
        })
        await sleep(longestMs / 3)
        for (const leaver of leavers) await crew.dismiss(leaver)
      },

      async 'nothing fails'(round) {
        await sleep(longestMs / 2)
        await all('deleting', false)
        const calm = { start: now(), key: `once/${round}` }
        await all('get', calm.key)
        // Without deletes, only their lifetime ends values.
        await sleep(longestMs / 3)
        calms.push({ ...calm, end: now() })
        await all('deleting', true)
      },

      partition: () => partition(2, draw(2 * longestMs)),

      'blocked event loop'() {
        const [[member]] = crew.split(1)
        return member.call('block', draw(1.5 * longestMs))
      },
    }

    const begin = async () => {
      while (crew.members.size < count) await crew.start()
    }
    const { played, violations } = await play(crew, { rounds, faults, begin, scenes, settle, print })
    const calls = await history.calls()
    return { played, calls: tally(calls), violations: [...violations, ...check({ calls, splits, calms })] }
  })
}

await run(import.meta.url, { member, trial, rounds: 40 })
