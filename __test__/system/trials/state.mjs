// `npm run test:system -- state [--rounds 40] [--members 5] [--seed N]`: tests the shared state with real processes that have `storage`, while some are killed,
// stopped, cut off and replaced. Each process writes, deletes and reads all the time, and records its calls. `state-checker.mjs` checks the history
// against the documentation. Prints what happened, and ends with 1 after a violation.
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ask } from '../../support/member-process.mjs'
import { until } from '../../support/until.mjs'
import { History, recorder, tally } from './history.mjs'
import { Crew, random, run } from './nemesis.mjs'
import { PATIENCE_MS, play, storageOf, withFolder } from './rounds.mjs'
import { check } from './state-checker.mjs'
import { wallClock } from './wall-clock.mjs'

const LABEL = 'state'
/** Pairs of keys whose hashes have the same first 32 bits under this label, so that the lists of anti-entropy cannot tell them apart. */
const TWINS = [
  [1346, 134497],
  [83344, 141674],
  [55828, 182908],
  [182602, 219557],
  [136958, 225340],
  [11189, 265326],
  [225550, 287934],
  [167498, 309283],
].map((pair) => pair.map((n) => `key/${String(n).padStart(8, '0')}`))
/** From 1,024 entries on, a member that restarts compares its own with the others' and pulls no state. */
const KEYS = 1_200
/** Half of all calls go to these few keys, so that members write them at the same time. On the others a missed write is not soon replaced. */
const HOT_KEYS = 16
/** A value of this length fits no datagram. */
const LARGE_BYTES = 20_000
const AHEAD_S = 3_600
/** Half of that, so it is over by a clock that is ahead. */
const LONG_TTL_MS = 1_800_000
/** For so long after a jump of its clock a member keeps values aside in any case. */
const ASIDE_MS = 30_000

const wait = { timeoutMs: PATIENCE_MS }

/** One member. Its first call reads the whole state right after `ready()`. */
async function member({ name, port, seeds }) {
  const { Cluster } = await import('../../../dist/index.js')
  const options = { cluster: LABEL, name, bind: `127.0.0.1:${port}`, seeds, storage: storageOf(name) }
  // `start` would otherwise wait for the state, and hide a `ready` that comes too early. Problems are expected, and need no line on stderr.
  const cluster = await Cluster.start({ ...options, joinTimeoutMs: 10, logger: {} })
  const { state } = cluster
  const record = recorder(cluster.self)
  const draw = (below) => Math.floor(Math.random() * below)

  const set = (key, ttlMs, bytes = 0) =>
    record({ op: 'set', key, ttlMs }, ({ id }) => state.set(key, id.padEnd(bytes), { ttlMs }))
  const remove = (key) =>
    record({ op: 'delete', key }, (call) => Object.assign(call, { found: state.delete(key) }))
  const get = (key) =>
    record({ op: 'get', key }, (call) => Object.assign(call, { value: state.get(key)?.trimEnd() }))
  const flush = () => record({ op: 'flush' }, () => state.flush(wait))
  const entries = (quiet) =>
    record({ op: 'entries', quiet }, (call) => {
      call.values = new Map([...state.entries()].map(([key, value]) => [key, value.trimEnd()]))
    })

  const anyCall = () => {
    const key = `k/${draw(draw(2) === 0 ? HOT_KEYS : KEYS)}`
    const kind = draw(100)
    if (kind < 60) return get(key)
    if (kind < 80) return set(key)
    if (kind < 82) return set(key, undefined, LARGE_BYTES)
    if (kind < 88) return set(key, 1 + draw(5_000))
    if (kind < 91) return set(key, LONG_TTL_MS)
    return kind < 99 ? remove(key) : flush()
  }
  let isBusy = false
  let working
  const work = () => {
    if (isBusy) return
    isBusy = true
    working = (async () => {
      for (; isBusy; await sleep(draw(30))) await anyCall()
    })()
  }
  const rest = () => {
    isBusy = false
    return working
  }

  await cluster.ready(wait)
  await entries()
  work()
  return {
    cluster,
    ...{ work, rest, set, remove, flush },
    entries: async (quiet) => void (await entries(quiet)),
    fill: async () => void (await Promise.all(Array.from({ length: KEYS }, (_, n) => set(`k/${n}`)))),
    spread: (key, others) => record({ op: 'spread', key }, () => state.spread(key, { others, ...wait })),
    view: () => ({ size: cluster.size, root: cluster.root() }),
    has: (key) => state.has(key),
    async stop() {
      await rest()
      await cluster.leave()
    },
  }
}

/** Runs the rounds. Up to `together` members restart at once after a write. Returns what happened; `violations` must be empty. */
export function trial({
  rounds,
  members: count,
  seed,
  faults = 3,
  together = 2,
  longestMs = 7_000,
  print = () => {},
}) {
  return withFolder(async (folder) => {
    const draw = random(seed)
    const history = new History()
    const clock = wallClock(folder)
    const env = { TRIAL_FOLDER: folder, ...clock?.env }
    const file = fileURLToPath(import.meta.url)
    const crew = new Crew({ file, draw, longestMs, heard: history.heard, members: count, env })
    const all = (...call) => ask([...crew.members], ...call)
    let quiets = 0
    let twins = 0
    let settleMs = 0

    /** All rest until they are equal, and then show what they have. They show it also if they stay different, so that the keys are named. */
    const settle = async () => {
      await all('rest')
      const isEqual = async () => {
        const views = await all('view')
        return views.every(({ size, root }) => size === count && root === views[0].root)
      }
      try {
        settleMs = Math.max(settleMs, await until('members become equal', PATIENCE_MS, isEqual))
      } finally {
        await all('entries', ++quiets)
      }
      await all('work')
    }

    /** A write that all members have which run. */
    const publish = async (writer, call, key, ...rest) => {
      await writer.call(call, key, ...rest)
      await writer.call('spread', key, crew.members.size - 1)
    }

    const scenes = {
      'nothing fails': () => sleep(longestMs / 2),

      /** Members miss a write and a delete for as short a time as a restart takes, and must have them when they are ready. */
      async 'restart after a write'(round) {
        const [away, [writer]] = crew.split(1 + draw(together))
        const [written, deleted] = [`config/${round}/written`, `config/${round}/deleted`]
        await publish(writer, 'set', deleted)
        // Else their disks would lack older writes too, which any comparison finds.
        await all('rest')
        await sleep(draw(longestMs))
        await ask(away, 'flush')
        await Promise.all(away.map((member) => (draw(2) === 0 ? member.kill() : member.end())))
        await publish(writer, 'set', written)
        await publish(writer, 'remove', deleted)
        await Promise.all(away.map((member) => crew.start(member)))
      },

      /** A member has one of two twins, and misses the other one for so long that only anti-entropy can bring it. */
      async twins() {
        const [[away], [writer]] = crew.split(1)
        const [held, missed] = TWINS[twins++ % TWINS.length]
        await publish(writer, 'set', held)
        const cut = away.call('cut', 2.5 * longestMs)
        // Calls are taken in order, so the cut has begun when this one is answered.
        await away.call('view')
        await writer.call('set', missed)
        await cut
      },

      /** Lifetimes are over by the clock of one member, which is then set right. A newcomer may get its state from that one. */
      async 'clock ahead'(round) {
        const [[ahead], [writer, leaver]] = crew.split(1)
        const key = `lasting/${round}`
        await publish(writer, 'set', key, LONG_TTL_MS)
        // The others would refuse its writes for an hour, as documented.
        await ahead.call('rest')
        clock.setAhead(ahead.child.pid, AHEAD_S)
        await until('the clock ends a lifetime', PATIENCE_MS, async () => !(await ahead.call('has', key)))
        await writer.call('set', `${key}/meanwhile`, LONG_TTL_MS)
        await sleep(draw(longestMs) + (round > 10 && draw(3) === 0 ? ASIDE_MS : 0))
        clock.setAhead(ahead.child.pid, 0)
        await crew.replace(leaver)
        await crew.faults.kill(writer)
      },

      /** Only what is on the disks is left. */
      async 'kill all'() {
        const members = [...crew.members]
        await all('flush')
        await sleep(draw(200))
        await crew.killAll()
        await Promise.all(members.map((member) => crew.start(member)))
      },
    }
    if (clock === undefined) delete scenes['clock ahead']

    const begin = async () => {
      const first = await crew.start()
      await first.call('fill')
      while (crew.members.size < count) await crew.start()
    }
    const { played, violations } = await play(crew, { rounds, faults, begin, scenes, settle, print })
    const calls = await history.calls()
    return {
      played,
      skipped: clock === undefined ? ["'clock ahead' needs Linux and the C compiler `cc`"] : [],
      calls: tally(calls),
      settleMs,
      violations: [...violations, ...check(calls)],
    }
  })
}

await run(import.meta.url, { member, trial, rounds: 40 })
