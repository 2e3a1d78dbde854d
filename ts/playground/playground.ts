import { isDeepStrictEqual } from 'node:util'
import { HearsayError, messageOf } from '../common/errors.js'
import { clearInterval, performance, setInterval, sleep } from '../common/timers.js'
import { ModeComparison } from './comparison.js'
import { Experiment } from './experiment.js'
import { rejection } from './fleet.js'
import type { Action, Settings, View } from './model.js'
import { INITIAL_SETTINGS, optionsOf } from './settings.js'
import { type Director, STORIES } from './stories.js'

/** How often the members are sampled. */
export const SAMPLE_INTERVAL_MS = 200
/** How often their taps are drained, and how often jitter changes their delays. */
const POLL_INTERVAL_MS = 50
/** Maximum actions that wait for earlier ones. Further actions are rejected. */
const QUEUED_ACTIONS_MAX = 16
/** A restart waits at most this long for the gossip of its joins to stop. */
const SETTLE_MAX_MS = 10_000
const STORY_DELAY_MS = 100
/** A story fails if one of its steps takes this long. */
const STEP_TIMEOUT_MS = 120_000

/** Runs the user's actions and the stories one step at a time, and restarts the members for new options. */
export class Playground {
  #experiment: Experiment
  readonly #initialCount: number
  readonly #comparison: ModeComparison
  readonly #timers: NodeJS.Timeout[]
  #selected = 'm1'
  #isRestarting = false
  #isClosed = false
  #queue: Promise<unknown> = Promise.resolve()
  #queued = 0
  #story: View['stories']['current'] = null
  #storyController: AbortController | undefined
  #cues = 0

  private constructor(experiment: Experiment, comparison: ModeComparison) {
    this.#experiment = experiment
    this.#initialCount = experiment.fleet.nodes.length
    this.#comparison = comparison
    this.#timers = [
      setInterval(() => this.#experiment.sample(), SAMPLE_INTERVAL_MS),
      setInterval(() => this.#experiment.poll(), POLL_INTERVAL_MS),
      setInterval(() => this.#experiment.fleet.varyDelays(), POLL_INTERVAL_MS),
    ]
  }

  static async start(members: number): Promise<Playground> {
    const comparison = new ModeComparison()
    return new Playground(await Experiment.start(members, INITIAL_SETTINGS, comparison), comparison)
  }

  get experiment(): Experiment {
    return this.#experiment
  }

  get view(): View {
    const { fleet, settings, members, log } = this.#experiment
    const { spread, detection, heartbeats, replicas, walks, meter, wiretap } = this.#experiment
    const ofSelected = detection.view(this.#selected)
    return {
      stories: { all: STORIES.map(({ id, title, text }) => ({ id, title, text })), current: this.#story },
      settings: { values: settings, options: optionsOf(settings) },
      gossip: { latest: spread?.view ?? null, byMode: this.#comparison.view },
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
   * Performs an action of the user. All except `select` stop a running story.
   *
   * @throws `ERR_HEARSAY_ARGUMENT` if the action is impossible now, or `ERR_HEARSAY_BUSY`.
   */
  async act(action: Action): Promise<void> {
    if (action.type === 'select' || action.type === 'story') return await this.#perform(action)
    this.#stopStory()
    await this.#enqueue(() => this.#perform(action))
  }

  /** Stops all members. */
  async close(): Promise<void> {
    this.#isClosed = true
    this.#stopStory()
    for (const timer of this.#timers) clearInterval(timer)
    await this.#queue
    await this.#experiment.fleet.stop()
  }

  async #enqueue(task: () => Promise<void>): Promise<void> {
    if (this.#queued >= QUEUED_ACTIONS_MAX)
      throw new HearsayError('ERR_HEARSAY_BUSY', `${QUEUED_ACTIONS_MAX} actions are already waiting`)
    this.#queued++
    const done = this.#queue.then(() => (this.#isClosed ? undefined : task())).finally(() => this.#queued--)
    this.#queue = done.catch(() => {})
    await done
  }

  async #perform(action: Action): Promise<void> {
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
      case 'story':
        return this.#play(action.id)
      case 'reset':
        this.#comparison.clear()
        return await this.#restart(this.#initialCount, INITIAL_SETTINGS)
      case 'configure': {
        const settings = { ...experiment.settings, ...action.settings }
        if (!isDeepStrictEqual(optionsOf(settings), optionsOf(experiment.settings)))
          return await this.#restart(experiment.fleet.nodes.length, settings)
        return isDeepStrictEqual(settings, experiment.settings) ? undefined : experiment.setNetwork(settings)
      }
      default:
        return await experiment.change(action.type, action.member)
    }
  }

  /** Replaces the cluster. If the new one cannot start, the old one keeps running. */
  async #restart(members: number, settings: Settings): Promise<void> {
    const old = this.#experiment
    this.#isRestarting = true
    try {
      this.#experiment = await Experiment.start(members, settings, this.#comparison)
      this.#selected = 'm1'
      await old.fleet.stop()
      // A write would otherwise share its datagrams with the gossip about the joins.
      const deadline = performance.now() + SETTLE_MAX_MS
      while (
        this.#experiment.meter.idleMs < 2 * settings.delayMs + SAMPLE_INTERVAL_MS &&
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

  #play(id: string): void {
    const story = STORIES.find((one) => one.id === id)
    if (story === undefined) throw rejection(`there is no story '${id}'`)
    this.#stopStory()
    // Each story has its own cluster size and network.
    this.#comparison.clear()
    this.#storyController = new AbortController()
    const { signal } = this.#storyController
    const current: View['stories']['current'] = {
      id,
      step: '',
      panel: story.panel,
      cue: ++this.#cues,
      isSlow: story.isSlow ?? true,
    }
    this.#story = current
    const step = (task: () => Promise<void>): Promise<void> =>
      this.#enqueue(async () => {
        signal.throwIfAborted()
        await task()
      })
    const director: Director = {
      say: (text, panel) => Object.assign(current, { step: text }, panel && { panel, cue: ++this.#cues }),
      start: (members, settings) =>
        step(() => this.#restart(members, { ...INITIAL_SETTINGS, delayMs: STORY_DELAY_MS, ...settings })),
      act: (action) => step(() => this.#perform(action)),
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
