import { performance } from '../common/timers.ts'
import type { Experiment } from './experiment.ts'
import {
  type ClusterAction,
  COMPARED_STYLES,
  type Panel,
  PRESETS,
  type Settings,
  type StoryInfo,
} from './model.ts'
import { playMsOf, spreadSteps, walkSteps } from './playback.ts'

/** How a story controls the playground. Each promise rejects once the user has taken over. */
export interface Director {
  /** Describes the current step, and opens a panel. */
  say(step: string, panel?: Panel): void
  /**
   * Replaces the cluster. Settings that are not given get their initial values, with a shorter delay. With
   * `settles: false`, it does not wait until the gossip about the joins has stopped.
   */
  start(members: number, settings?: Partial<Settings>, options?: { settles: boolean }): Promise<void>
  act(action: ClusterAction): Promise<void>
  until(condition: (experiment: Experiment) => boolean): Promise<Experiment>
  /** Gives the viewer time to look. */
  pause(ms: number): Promise<void>
}

export interface Story {
  id: string
  panel: Panel
  /** Whether the page plays its recordings in slow motion. Default true. */
  isSlow?: boolean
  play(director: Director): Promise<void>
}

/** The writes whose rounds are averaged for each style. */
const COMPARED_WRITES = 3
/** A rumor that grows cold early can still be lucky, and reach everyone. The story then writes again. */
const COLD_WRITES_MAX = 5

/** As large as a typical record, and within one datagram. With a tiny value, a copy costs little more than a poll. */
const PROFILE = { key: 'profile', value: 'Ada Lovelace, London '.padEnd(500, '.') }

const isIdle = ({ meter }: Experiment): boolean => meter.idleMs >= 1_000
const isFinished = ({ spread }: Experiment): boolean => spread?.view.isFinished === true
const hasEqualRoots = ({ fleet }: Experiment): boolean =>
  new Set(fleet.running.map(({ cluster }) => cluster.root())).size === 1
const isSettled = (experiment: Experiment): boolean => hasEqualRoots(experiment) && isIdle(experiment)

/** Writes a key, and waits until the page has played its whole spread in slow motion. */
async function showWrite(
  { act, until, pause }: Director,
  { member = 'm1', key = 'greeting', value = 'hello' } = {},
): Promise<Experiment> {
  await act({ type: 'write', member, key, value })
  const writtenAt = performance.now()
  const experiment = await until(isFinished)
  const playMs = experiment.spread === undefined ? 0 : playMsOf(spreadSteps(experiment.spread.view))
  await pause(Math.max(0, writtenAt + playMs - performance.now()))
  return experiment
}

async function silenceUntilDead({ say, act, until, pause }: Director): Promise<void> {
  await act({ type: 'select', member: 'm3' })
  say('m3 is healthy, and its heartbeats keep phi low', 'detection')
  await pause(6_000)
  await act({ type: 'silence', member: 'm3' })
  say('m3 is silent. Waiting for its peers to notice')
  await until(({ detection, fleet }) => detection.view('m3').views.alive < fleet.connected.length)
  say('m3 is suspect, and must refute that in time')
  await until(({ detection, fleet }) => detection.view('m3').views.dead === fleet.connected.length)
}

/** Silences m3 until a peer's phi for it has passed the threshold. */
async function silenceBriefly({ act, until }: Director): Promise<void> {
  await act({ type: 'silence', member: 'm3' })
  await until(({ heartbeats }) => !heartbeats.isRising)
  await act({ type: 'resume', member: 'm3' })
}

export const OPENING_ID = 'opening'
const OPENING_WRITES = 3

/** The story that the first page plays by itself. It has no button. */
export const openingStory = (members: number): Story => ({
  id: OPENING_ID,
  panel: 'gossip',
  async play(director) {
    director.say('Starting. Click to take over')
    await director.start(members, COMPARED_STYLES['push-pull'], { settles: false })
    for (let write = 0; write < OPENING_WRITES; write++) {
      const member = `m${1 + Math.floor((write * members) / OPENING_WRITES)}`
      director.say(`${member} gossips a write. Click to take over`)
      await showWrite(director, { member, ...PROFILE })
    }
  },
})

export const STORIES: readonly (Story & StoryInfo)[] = [
  {
    id: 'write',
    title: 'Spread a write',
    text: "One of 24 members writes a key, and every moving dot is a real datagram. In hearsay's default style, each member forwards the write to a few others, so it arrives in waves, with one copy for each member.",
    panel: 'gossip',
    async play(director) {
      director.say('Starting 24 members on a slow network')
      await director.start(24, { delayMs: 300 })
      director.say('m1 writes greeting = hello')
      await showWrite(director)
    },
  },
  {
    id: 'styles',
    title: 'Push and pull',
    text: 'In each round, every member may call one random peer. Members turn blue if the write was pushed to them, and purple if they pulled it. Watch who starts each exchange, and how many copies are wasted.',
    panel: 'gossip',
    async play(director) {
      for (const [settings, text] of [
        [COMPARED_STYLES.push, 'Push: members that have the write send it. Late copies are mostly redundant'],
        [COMPARED_STYLES.pull, 'Pull: all members poll. It starts slowly, and finishes quickly'],
        [
          COMPARED_STYLES['push-pull'],
          'Push-pull: one call works in both directions, so it needs the fewest rounds',
        ],
      ] as const) {
        director.say('Starting 16 members')
        await director.start(16, settings)
        director.say(text)
        await showWrite(director, PROFILE)
        await director.pause(1_500)
      }
    },
  },
  {
    // Released scripts request it by this ID.
    id: 'modes',
    title: 'Compare styles',
    text: 'Three writes of 500 bytes spread through 24 members in each style, in real time. The tables have their rounds beside the published formulas, and the bytes that were sent until all members had the write, and afterwards.',
    panel: 'gossip',
    isSlow: false,
    async play({ say, start, act, until }) {
      for (const [name, settings] of Object.entries(COMPARED_STYLES)) {
        say(`Starting 24 members for ${name}`)
        await start(24, { ...settings, intervalMs: 200, delayMs: 10 })
        for (let write = 1; write <= COMPARED_WRITES; write++) {
          say(`Measuring ${name}: write ${write} of ${COMPARED_WRITES}`)
          await act({ type: 'write', member: 'm1', ...PROFILE })
          await until(isFinished)
        }
      }
    },
  },
  {
    id: 'cold',
    title: 'Cold rumor',
    text: 'Each member pushes the rumor only twice, so it grows cold before it has reached everyone. Anti-entropy is the safety net: heartbeats reveal different Merkle roots, and a repair delivers the key.',
    panel: 'gossip',
    async play(director) {
      director.say('Starting 16 members')
      await director.start(16, { ...COMPARED_STYLES.push, hotRounds: 2, settleMs: 5_000 })
      for (let write = 0; write < COLD_WRITES_MAX; write++) {
        director.say(
          write === 0 ? 'm1 writes a key' : 'That rumor was lucky, and missed no member. m1 writes again',
        )
        const { spread } = await showWrite(director)
        if (spread?.view.receipts.some(({ way }) => way === 'repaired')) return
      }
    },
  },
  {
    id: 'partition',
    title: 'Split and heal',
    text: 'The network splits, and both sides accept writes. After the heal, two members descend their Merkle trees only where the digests differ, so they find 2 keys among 1,000 with a few datagrams.',
    panel: 'partition',
    async play(director) {
      const { say, start, act, until, pause } = director
      say('Starting 6 members with 1,000 sample keys')
      await start(6)
      await act({ type: 'fill' })
      // The write would otherwise share its packets with the sample keys.
      await until(isSettled)
      say('m1 writes color = green')
      await showWrite(director, { key: 'color', value: 'green' })
      await until(isSettled)
      await act({ type: 'split' })
      say('Split. Waiting until each side has declared the other dead')
      await until(({ fleet }) => fleet.connected.every(({ cluster }) => cluster.size === 3))
      say('Both sides write')
      for (const [member, key, value] of [
        ['m1', 'color', 'red'],
        ['m2', 'size', 'large'],
        ['m5', 'color', 'blue'],
      ] as const) {
        await act({ type: 'write', member, key, value })
        await pause(1_500)
      }
      await pause(3_000)
      await act({ type: 'heal' })
      say('Healed. Members refute their deaths, and compare Merkle roots')
      const { walks } = await until(({ replicas }) => !replicas.isRepairing)
      if (walks.view === null) return
      say('The repair in slow motion, one datagram at a time', 'merkle')
      await pause(playMsOf(walkSteps(walks.view)))
    },
  },
  {
    id: 'failure',
    title: 'Failure',
    text: 'm3 goes silent, and phi rises as its next heartbeat becomes overdue. Past the threshold its peers probe it, mark it as suspect, and declare it dead when it does not refute that.',
    panel: 'detection',
    async play(director) {
      director.say('Starting 5 members')
      await director.start(5)
      await silenceUntilDead(director)
    },
  },
  {
    id: 'jitter',
    title: 'Jitter',
    text: 'm3 goes silent twice: on a steady network, and after its heartbeats have become irregular. The detector has learned the jitter by then, so phi rises more slowly, and it waits longer before it suspects m3.',
    panel: 'detection',
    async play(director) {
      const { say, start, act, pause } = director
      say('Starting 4 members with frequent heartbeats')
      await start(4, { heartbeatMs: 500, delayMs: 20 })
      await act({ type: 'select', member: 'm3' })
      say('The heartbeats of m3 arrive at steady intervals')
      await pause(7_000)
      say('m3 is silent, and phi rises steeply')
      await silenceBriefly(director)
      await pause(2_000)
      say('With jitter, the intervals scatter, and the detector adapts')
      await act({ type: 'configure', settings: { jitterMs: 600 } })
      await pause(20_000)
      say('m3 is silent again, and phi rises more slowly')
      await silenceBriefly(director)
    },
  },
  {
    id: 'growth',
    title: 'Grow',
    text: 'The cluster doubles three times. Each wave of joins causes a burst of traffic and new heartbeat partners, so old links are briefly overdue. Above 8 members, each has only a few partners, so its idle traffic stops growing.',
    panel: 'traffic',
    async play({ say, start, act, until }) {
      say('Starting 4 members')
      await start(4)
      for (let size = 4; size <= 32; size++) {
        if (size > 4) await act({ type: 'add' })
        if (![4, 8, 16, 32].includes(size)) continue
        say(`Measuring the idle traffic of ${size} members`)
        await until(({ meter }) => meter.idleMs >= 6_000)
        say('Adding members')
      }
    },
  },
  {
    id: 'textbook',
    title: 'The textbook',
    text: "Rumors go to random peers, phi grows linearly with the silence, and death follows soon after the threshold. Compare it with “Failure”, where hearsay's defaults probe and wait first.",
    panel: 'gossip',
    async play(director) {
      director.say('Starting 12 members')
      await director.start(12, PRESETS.textbook)
      director.say('m1 gossips a write to random peers')
      await showWrite(director)
      await silenceUntilDead(director)
    },
  },
]
