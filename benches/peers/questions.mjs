// The questions that all libraries are asked by the same calls. Each gives one or more figures for a cluster. Smaller is better, unless the
// figure has `more`.
//
// - join: all members start together beside one running seed, until each sees all others.
// - update: a random member writes 100 bytes, until the callback on the other members.
// - rate: the members write in turns, at a rate that rises in steps. A step fails if the writers fall behind, or if an
//   update is missing 3 s after the last write.
// - idle: traffic includes IP and UDP headers. Private memory excludes shared pages and the memory of the bare runtime.
// - crash: a process with one member gets SIGKILL.
// - loss: packets are dropped at random, so each death is false. One that half of the members report counts as 0.5.
// - split: two halves are partitioned for a minute. `never` means no recovery within three minutes.
import { setTimeout as sleep } from 'node:timers/promises'
import { median, quantile, sorted } from '../processes.mjs'

const UPDATE_MS = 5_000
/** The updates of a rate have arrived in time if all members have them this long after the last write. */
const BEHIND_MS = 3_000
/** If writing takes more than this many times as long as planned, the rate is missed. */
const SLOWER = 1.1
/** Above 4,000 updates a second, where the fastest libraries differ, each step is about 25 %. */
const RATES = [
  10, 25, 50, 100, 250, 500, 1_000, 2_000, 4_000, 5_000, 6_300, 8_000, 10_000, 12_500, 16_000, 20_000, 25_000,
  32_000,
]
const DEATH_MS = 60_000

async function idle(fleet, { quietMs, idleMs }) {
  await sleep(quietMs)
  const from = fleet.usage()
  await sleep(idleMs)
  const to = fleet.usage()
  const per = ((to.at - from.at) / 1_000) * fleet.members
  return {
    idleBytes: (to.bytes - from.bytes) / per,
    idleCpu: (to.cpuMs - from.cpuMs) / per,
    memory: (to.ownBytes - fleet.emptyBytes) / fleet.members / 1_024,
    memoryWhole: to.rssBytes / fleet.members / 1_024,
  }
}

/** Lets some member write again and again. Returns the times until 50 and 100 % of the others had it, as medians over all that reached all. */
async function spread(fleet, count) {
  const runs = []
  for (let i = 0; i < count; i++) {
    const key = `u${String(i).padStart(11, '0')}`
    const at = await fleet.update(key)
    const arrivals = await fleet.all('arrivals', { key, timeoutMs: UPDATE_MS })
    // The first time is that of the writer itself.
    const times = sorted(arrivals.flatMap((part) => part.times)).slice(1)
    runs.push(times.map((time) => time - at))
    await sleep(400 + Math.random() * 200)
  }
  const whole = runs.filter((times) => times.length === fleet.members - 1)
  const at = (share) => median(whole.map((times) => quantile(times, share)))
  return { t50Ms: at(0.5), t100Ms: at(1), lost: runs.length - whole.length }
}

async function update(fleet, { updates }) {
  const { t50Ms, t100Ms, lost } = await spread(fleet, updates)
  return { update50: t50Ms, update100: t100Ms, updateLost: (lost / updates) * 100 }
}

/** Lets all members write in turn, `perSecond` updates together. */
export const load = (fleet, round, perSecond, seconds, more) =>
  Promise.all(
    fleet.processes.map((host, i) => {
      // The round is one character, because some of the processes cut keys to 12 characters.
      const prefix = `l${round.toString(36)}${String(i).padStart(4, '0')}`
      return host.call('load', { prefix, rate: perSecond / fleet.processes.length, seconds, ...more })
    }),
  )

async function rate(fleet, { loadSeconds }) {
  let [written, whole, nearly] = [0, 0, 0]
  for (const [round, perSecond] of RATES.entries()) {
    const from = performance.now()
    const parts = await load(fleet, round, perSecond, loadSeconds)
    if (performance.now() - from > loadSeconds * 1_000 * SLOWER) break
    const before = written
    written += parts.reduce((sum, part) => sum + part.written, 0)
    const held = await fleet.all('held', { count: written, timeoutMs: BEHIND_MS })
    const got = held.reduce((sum, part) => sum + part.sum, 0) - before * fleet.members
    const share = got / (written - before) / fleet.members
    if (held.every(({ at }) => at !== null)) whole = perSecond
    if (share < 0.99) break
    nearly = perSecond
    // Updates that are missing in this round would also be missing in all later ones.
    if (whole !== perSecond) break
  }
  return { rateWhole: whole, rateNearly: nearly }
}

async function crash(fleet, { ageMs, victims }) {
  await sleep(ageMs)
  const crashes = []
  for (let i = 0; i < victims; i++) {
    crashes.push(await fleet.crash(fleet.processes.slice(-1), DEATH_MS))
    await sleep(1_000)
  }
  return {
    crashFirst: median(crashes.map(({ firstMs }) => firstMs)),
    crashLast: median(crashes.map(({ lastMs }) => lastMs)),
  }
}

/** How many deaths of running members the average member reports, for each member and hour. */
async function loss(fleet, { lossMs }) {
  const figures = {}
  await sleep(5_000)
  for (const percent of [5, 20, 30]) {
    const from = await fleet.deathReports()
    fleet.network.loss(percent / 100)
    await sleep(lossMs)
    fleet.network.loss(0)
    await sleep(3_000)
    const reports = ((await fleet.deathReports()) - from) / (fleet.members - 1)
    figures[`loss${percent}`] = reports / fleet.members / (lossMs / 3_600_000)
  }
  return figures
}

async function split(fleet, { splitMs, healMs }) {
  await sleep(5_000)
  fleet.split()
  await sleep(splitMs)
  fleet.network.heal()
  const from = fleet.usage().at
  const at = await fleet.full(healMs)
  return { healed: at === null ? Number.POSITIVE_INFINITY : at - from }
}

/**
 * `alone`: only one cluster runs at a time, because the question is about speed. For the other questions, during which members mostly
 * wait, the clusters of all libraries run together. `isolated`: the cluster needs its own network. `plotted`: the figure that the docs
 * show as bars.
 */
export const questions = {
  join: {
    title: 'Time to form a cluster',
    alone: true,
    figures: { joinMs: { title: 'time to full membership', unit: 'ms' } },
    ask: ({ joinMs }) => ({ joinMs: joinMs ?? Number.POSITIVE_INFINITY }),
  },
  idle: {
    title: 'Cost of an idle member',
    figures: {
      idleBytes: { title: 'traffic per member', unit: 'B/s' },
      idleCpu: { title: 'CPU time per member', unit: 'ms/s' },
      memory: { title: 'private memory per member', unit: 'KiB' },
      memoryWhole: { title: 'resident memory per member', unit: 'KiB' },
    },
    ask: idle,
  },
  update: {
    plotted: 'update100',
    title: 'Latency until all members have an update',
    alone: true,
    figures: {
      update50: { title: 'latency to 50% of members', unit: 'ms' },
      update100: { title: 'latency to all members', unit: 'ms' },
      updateLost: { title: 'updates not fully delivered within 5 s', unit: '%' },
    },
    ask: update,
  },
  rate: {
    title: 'Highest update rate with full delivery',
    alone: true,
    figures: {
      rateWhole: { title: 'highest rate with full delivery', unit: 'updates/s', more: true },
      rateNearly: { title: 'highest rate with 99% delivery', unit: 'updates/s', more: true },
    },
    ask: rate,
  },
  crash: {
    title: 'Time until all members detect a killed process',
    figures: {
      crashFirst: { title: 'first member detects the crash', unit: 'ms' },
      crashLast: { title: 'all members detect the crash', unit: 'ms' },
    },
    ask: crash,
  },
  loss: {
    title: 'False deaths under packet loss',
    isolated: true,
    figures: {
      loss5: { title: 'false deaths at 5% loss', unit: 'per member-hour' },
      loss20: { title: 'false deaths at 20% loss', unit: 'per member-hour' },
      loss30: { title: 'false deaths at 30% loss', unit: 'per member-hour' },
    },
    ask: loss,
  },
  split: {
    title: 'Time to recover from a network partition',
    isolated: true,
    figures: { healed: { title: 'time to full membership', unit: 'ms' } },
    ask: split,
  },
}
