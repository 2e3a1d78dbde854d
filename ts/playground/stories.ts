import type { Experiment } from './experiment.js'
import { type Action, MODES, type Panel, PRESETS, type Settings, type StoryInfo } from './model.js'

/** How a story controls the playground. Each promise rejects once the user has taken over. */
export interface Director {
  /** Describes the current step, and opens a panel. */
  say(step: string, panel?: Panel): void
  /** Replaces the cluster. Settings that are not given get their initial values, with a shorter delay. */
  start(members: number, settings?: Partial<Settings>): Promise<void>
  act(action: Action): Promise<void>
  until(condition: (experiment: Experiment) => boolean): Promise<void>
  /** Gives the viewer time to look. */
  pause(ms: number): Promise<void>
}

export interface Story extends StoryInfo {
  panel: Panel
  play(director: Director): Promise<void>
}

const isIdle = ({ meter }: Experiment): boolean => meter.idleMs >= 1_000

/** Writes a key in an idle cluster, and waits until its cost is known. */
async function measureWrite({ act, until }: Director): Promise<void> {
  await until(isIdle)
  await act({ type: 'write', member: 'm1', key: 'greeting', value: 'hello' })
  await until(({ spread }) => spread?.hasReachedAll === true && spread.view.cost !== 'measuring')
}

async function silenceUntilDead({ say, act, until, pause }: Director): Promise<void> {
  await act({ type: 'select', member: 'm3' })
  say('m3 is healthy, and its heartbeats keep phi low', 'detection')
  await pause(3_000)
  await act({ type: 'silence', member: 'm3' })
  say('m3 is silent. Waiting for its peers to notice')
  await until(({ detection, fleet }) => detection.view('m3').views.dead === fleet.connected.length)
}

export const STORIES: readonly Story[] = [
  {
    id: 'write',
    title: 'Spread a write',
    text: 'One of 24 members writes a key, and each member turns blue when its own replica has it. The writer reaches only a few members itself, so the write arrives in waves, one for each hop.',
    panel: 'gossip',
    async play(director) {
      director.say('Starting 24 members on a slow network')
      await director.start(24, { delayMs: 400 })
      await director.until(isIdle)
      director.say('m1 writes greeting = hello')
      await measureWrite(director)
    },
  },
  {
    id: 'modes',
    title: 'Compare gossip modes',
    text: 'The same write spreads through 16 members, once in each gossip mode. Push is fast but sends many copies, pull is frugal but slow, and the default relay tree is fast with about one copy per member.',
    panel: 'gossip',
    async play(director) {
      for (const [at, mode] of MODES.entries()) {
        director.say(`Measuring mode ${at + 1} of ${MODES.length}`)
        await director.start(16, { mode })
        await measureWrite(director)
      }
    },
  },
  {
    id: 'failure',
    title: 'Detect a failure',
    text: 'm3 goes silent, and phi rises as its next heartbeat becomes overdue. Past the threshold its peers probe it, mark it as suspect, and declare it dead when it does not refute that.',
    panel: 'detection',
    async play(director) {
      director.say('Starting 5 members')
      await director.start(5)
      await silenceUntilDead(director)
    },
  },
  {
    id: 'partition',
    title: 'Split and heal',
    text: 'The network splits, both sides accept writes, and their rings and Merkle roots drift apart. After the heal, anti-entropy moves only the keys that differ, and the later write wins.',
    panel: 'partition',
    async play({ say, start, act, until, pause }) {
      say('Starting 6 members with 1,000 sample keys')
      await start(6)
      await act({ type: 'fill' })
      await act({ type: 'write', member: 'm1', key: 'color', value: 'green' })
      await until((experiment) => experiment.spread?.hasReachedAll === true && isIdle(experiment))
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
      say('Healed. Waiting for equal Merkle roots')
      await until(({ replicas }) => !replicas.isRepairing)
    },
  },
  {
    id: 'growth',
    title: 'Grow to 32 members',
    text: 'The cluster doubles three times, and each wave of joins causes a burst of traffic. Above 8 members, each exchanges heartbeats with only a few peers, so its idle traffic stops growing.',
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
    title: 'Textbook algorithms',
    text: "Rumors go to random peers, phi grows linearly with the silence, and death follows soon after the threshold. Compare it with “Detect a failure”, where hearsay's defaults probe and wait first.",
    panel: 'gossip',
    async play(director) {
      director.say('Starting 12 members')
      await director.start(12, PRESETS.textbook)
      director.say('m1 gossips a write to random peers')
      await measureWrite(director)
      await director.pause(2_000)
      await silenceUntilDead(director)
    },
  },
]
