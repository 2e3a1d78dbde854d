import { isDeepStrictEqual } from 'node:util'
import { messageOf } from '../common/errors.ts'
import { clearInterval, performance, setInterval, sleep } from '../common/timers.ts'
import { StyleComparison } from './comparison.ts'
import { Experiment } from './experiment.ts'
import { rejection } from './fleet.ts'
import type { Action, ClusterAction, Settings, View } from './model.ts'
import { ActionQueue } from './queue.ts'
import { INITIAL_SETTINGS, optionsOf } from './settings.ts'
import { quietMsOf } from './spread.ts'
import { type Director, OPENING_ID, openingStory, STORIES, type Story } from './stories.ts'

/** How often the members are sampled. */
export const SAMPLE_INTERVAL_MS = 200
/** How often their taps are drained, and how often jitter changes their delays. */
const POLL_INTERVAL_MS = 50
/** A restart waits at most this long for the gossip of its joins to stop. */
const SETTLE_MAX_MS = 10_000
const STORY_DELAY_MS = 100
/** A story fails if one of its steps takes this long. */
const STEP_TIMEOUT_MS = 120_000

/** The cluster that replaces the running one. It inherits what is not given. */
interface Restart {
  settings: Settings
  members?: number
  comparison?: StyleComparison
  /** Whether later actions wait until the gossip about the joins has stopped. Default true. */
  settles?: boolean
}

const needsRestart = (before: Settings, after: Settings): boolean =>
  !isDeepStrictEqual(optionsOf(before), optionsOf(after))

function storyOf(id: string): Story {
  const story = STORIES.find((one) => one.id === id)
  if (story === undefined) throw rejection(`there is no story '${id}'`)
  return story
}

/** Runs the user's actions and the stories one step at a time, and restarts the members for new options. */
export class Playground {
  #experiment: Experiment
  readonly #initialCount: number
  readonly #openingCount: number
  readonly #timers: NodeJS.Timeout[]
  #selected = 'm1'
  #isRestarting = false
  #isClosed = false
  /** Whether no action has been requested yet. */
  #isUntouched = true
  readonly #queue = new ActionQueue<Action['type']>()
  /** The settings once the queue has drained. */
  #planned = INITIAL_SETTINGS
  #latestRestart: Restart | undefined
  #story: View['stories']['current'] = null
  #storyController: AbortController | undefined
  #cues = 0

  private constructor(experiment: Experiment, openingCount: number) {
    this.#experiment = experiment
    this.#initialCount = experiment.fleet.nodes.length
    this.#openingCount = openingCount
    this.#timers = [
      setInterval(() => this.#experiment.sample(), SAMPLE_INTERVAL_MS),
      setInterval(() => this.#experiment.poll(), POLL_INTERVAL_MS),
      setInterval(() => this.#experiment.fleet.varyDelays(), POLL_INTERVAL_MS),
    ]
  }

  /** Starts `members` members. The opening story replaces them with `openingMembers`. */
  static async start(members: number, openingMembers: number): Promise<Playground> {
    const experiment = await Experiment.start(members, INITIAL_SETTINGS, new StyleComparison())
    return new Playground(experiment, openingMembers)
  }

  get experiment(): Experiment {
    return this.#experiment
  }

  get view(): View {
    const { fleet, settings, members, log, comparison } = this.#experiment
    const { spread, detection, heartbeats, replicas, walks, meter, wiretap } = this.#experiment
    const ofSelected = detection.view(this.#selected)
    return {
      stories: { all: STORIES.map(({ id, title, text }) => ({ id, title, text })), current: this.#story },
      settings: { values: settings, options: optionsOf(settings) },
      gossip: { latest: spread?.view ?? null, byStyle: comparison.view },
      cluster: {
        members,
        links: detection.links,
        selected: this.#selected,
        isSplit: fleet.isSplit,
        isRestarting: this.#isRestarting,
        packetsMissed: wiretap.missed,
      },
      detection: { ...ofSelected, ...heartbeats.view(this.#selected, ofSelected.phi[0]?.[0] ?? 0) },
      partition: replicas.view(fleet),
      walk: walks.view,
      traffic: meter.view,
      log,
    }
  }

  /**
   * Performs an action of the user, or skips it if a later one supersedes it. All except `select` stop a running
   * story. `open` and `take-over` concern only the opening story.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` if the action is impossible now, or `ERR_HEARSAY_BUSY`.
   */
  async act(action: Action): Promise<void> {
    const isFirst = this.#isUntouched
    this.#isUntouched = false
    if (this.#story?.id === OPENING_ID && action.type !== 'open') this.#stopStory()
    switch (action.type) {
      case 'open':
        return isFirst ? this.#play(openingStory(this.#openingCount)) : undefined
      case 'take-over':
        return
      case 'story':
        return this.#play(storyOf(action.id))
      case 'select':
        return await this.#perform(action)
      default:
        this.#stopStory()
        return await this.#submit(action)
    }
  }

  /** Stops all members. */
  async close(): Promise<void> {
    this.#isClosed = true
    this.#stopStory()
    for (const timer of this.#timers) clearInterval(timer)
    await this.#queue.drained()
    await this.#experiment.fleet.stop()
  }

  async #submit(action: ClusterAction): Promise<void> {
    if (action.type === 'reset')
      return await this.#reset({ members: this.#initialCount, settings: INITIAL_SETTINGS })
    if (action.type === 'configure') return await this.#configure(action.settings)
    await this.#enqueue(action.type, () => this.#perform(action))
  }

  /** `settings` are those that the task leaves behind, if it changes any. */
  #enqueue(type: Action['type'], task: () => Promise<void>, settings = this.#nextSettings): Promise<void> {
    const done = this.#queue.add(type, async () => (this.#isClosed ? undefined : await task()))
    this.#planned = settings
    return done
  }

  /** The settings that an action finds if it is queued now. A restart can fail, so the plan is only a fallback. */
  get #nextSettings(): Settings {
    return this.#queue.isIdle ? this.#experiment.settings : this.#planned
  }

  /** Starts again with an empty comparison. Nothing that waits would outlast that. */
  #reset(restart: Restart): Promise<void> {
    this.#queue.skipWaiting()
    return this.#enqueueRestart('reset', { ...restart, comparison: new StyleComparison() })
  }

  #configure(changes: Partial<Settings>): Promise<void> {
    const before = this.#nextSettings
    const settings = { ...before, ...changes }
    if (!needsRestart(before, settings))
      return this.#enqueue('configure', () => this.#setNetwork(settings), settings)
    // The restart erases the effect of all other actions, but inherits the cluster size and the comparison.
    this.#queue.skipWaiting(['add', 'reset'])
    return this.#enqueueRestart('configure', { settings })
  }

  #enqueueRestart(type: 'configure' | 'reset', restart: Restart): Promise<void> {
    const done = this.#enqueue(type, () => this.#restart(restart), restart.settings)
    this.#latestRestart = restart
    return done
  }

  async #setNetwork(settings: Settings): Promise<void> {
    const experiment = this.#experiment
    // The restart before this action has failed.
    if (needsRestart(experiment.settings, settings)) return await this.#restart({ settings })
    experiment.poll()
    if (!isDeepStrictEqual(settings, experiment.settings)) experiment.setNetwork(settings)
  }

  async #perform(action: Exclude<ClusterAction, { type: 'configure' | 'reset' }>): Promise<void> {
    const experiment = this.#experiment
    experiment.poll()
    switch (action.type) {
      case 'select':
        this.#selected = experiment.fleet.node(action.member).name
        return
      case 'write':
        return experiment.write(action.member, action.key, action.value)
      case 'delete':
        return experiment.write(action.member, action.key, null)
      case 'add':
      case 'split':
      case 'heal':
      case 'fill':
        return await experiment[action.type]()
      default:
        return await experiment.change(action.type, action.member)
    }
  }

  /** Replaces the cluster. If the new one cannot start, the old one keeps running. */
  async #restart(restart: Restart): Promise<void> {
    const old = this.#experiment
    const {
      settings,
      members = old.fleet.nodes.length,
      comparison = old.comparison,
      settles = true,
    } = restart
    this.#isRestarting = true
    try {
      this.#experiment = await Experiment.start(members, settings, comparison)
      this.#selected = 'm1'
      await old.fleet.stop()
      if (!settles) return this.#experiment.excludeNextWrite()
      // A write would otherwise share its datagrams with the gossip about the joins.
      const deadline = performance.now() + SETTLE_MAX_MS
      while (
        restart === this.#latestRestart &&
        this.#experiment.meter.idleMs < quietMsOf(settings) &&
        performance.now() < deadline &&
        !this.#isClosed
      )
        await sleep(SAMPLE_INTERVAL_MS)
    } finally {
      this.#isRestarting = false
    }
  }

  #stopStory(): void {
    this.#storyController?.abort()
    this.#story = null
  }

  #play(story: Story): void {
    this.#stopStory()
    this.#storyController = new AbortController()
    const { signal } = this.#storyController
    const current: View['stories']['current'] = {
      id: story.id,
      step: '',
      panel: story.panel,
      cue: ++this.#cues,
      isSlow: story.isSlow ?? true,
    }
    this.#story = current
    let starts = 0
    const director: Director = {
      say: (text, panel) => Object.assign(current, { step: text }, panel && { panel, cue: ++this.#cues }),
      start: async (members, changes, options) => {
        signal.throwIfAborted()
        const settings = { ...INITIAL_SETTINGS, delayMs: STORY_DELAY_MS, ...changes }
        const restart = { members, settings, ...options }
        // Each story has its own cluster size and network, so earlier writes are not comparable.
        await (starts++ === 0 ? this.#reset(restart) : this.#enqueueRestart('reset', restart))
      },
      act: async (action) => {
        signal.throwIfAborted()
        await this.#submit(action)
      },
      pause: (ms) => sleep(ms, { signal }),
      until: async (condition) => {
        const deadline = performance.now() + STEP_TIMEOUT_MS
        do {
          if (performance.now() > deadline) throw new Error(`a step took over ${STEP_TIMEOUT_MS / 1_000} s`)
          await sleep(SAMPLE_INTERVAL_MS, { signal })
        } while (!condition(this.#experiment))
        return this.#experiment
      },
    }
    story.play(director).then(
      () => Object.assign(current, { step: null }),
      (error) => Object.assign(current, { step: `The story has stopped: ${messageOf(error)}` }),
    )
  }
}
