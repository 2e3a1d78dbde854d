import { HearsayError } from '../../../ts/common/errors.ts'
import { MessageRouter } from '../../../ts/messages/router.ts'
import type { Space } from '../../../ts/messages/topic.ts'
import { State } from '../../../ts/state/state.ts'

/** A topic that the library itself listens on. */
export interface Listened {
  kind: 'subscribe' | 'respond'
  topic: string
  space: Space | undefined
  /** Valid payloads and replies recorded on the topic. */
  payloads: unknown[]
  answers: unknown[]
}

/** Maximum number of samples per topic. */
const SAMPLES_MAX = 40

/**
 * Records the internal topics of all members in this process, their call sites in `ts/`, and samples of valid
 * traffic.
 */
export class Traffic {
  readonly listened = new Map<string, Listened>()
  /** The positions of the `subscribe` and `respond` calls that have run, by source file. */
  readonly callers = new Map<string, Set<string>>()
  readonly values: { state: State; key: string; value: unknown }[] = []
  /**
   * Errors other than `HearsayError` that responders threw. They do not crash the process, but indicate a
   * missing check.
   */
  readonly untyped: unknown[] = []
  /** The `MessageRouter` of the member that started last. */
  newest!: MessageRouter
  isRecording = true

  constructor() {
    Error.stackTraceLimit = 30
    const traffic = this
    const { subscribe, respond } = MessageRouter.prototype
    MessageRouter.prototype.subscribe = function (topic, handler, space) {
      return subscribe.call(this, topic, traffic.#observe('subscribe', topic, space, handler), space)
    }
    MessageRouter.prototype.respond = function (topic, handler, options, space) {
      if (space === undefined) traffic.newest = this
      return respond.call(this, topic, traffic.#observe('respond', topic, space, handler), options, space)
    }
    const { set } = State.prototype
    State.prototype.set = function (key, value, options) {
      if (traffic.isRecording) traffic.values.push({ state: this, key, value })
      return set.call(this, key, value, options)
    }
  }

  #observe(
    kind: Listened['kind'],
    topic: string,
    space: Space | undefined,
    handler: (...given: never[]) => unknown,
  ) {
    const frames = [
      ...String(new Error().stack)
        .replaceAll('\\', '/')
        .matchAll(/\/ts\/([\w/-]+)\.[jt]s:(\d+:\d+)/g),
    ]
    const [, module, position = ''] = frames.find(([, name]) => !name?.startsWith('messages/')) ?? []
    if (module === undefined) return handler as never
    const file = `${module}.ts`
    this.callers.set(file, (this.callers.get(file) ?? new Set<string>()).add(position))
    const id = `${kind} ${space?.prefix ?? ''}${topic}`
    const listened = this.listened.get(id) ?? { kind, topic, space, payloads: [], answers: [] }
    this.listened.set(id, listened)
    const keep = (samples: unknown[], sample: unknown): void => {
      if (this.isRecording && samples.length < SAMPLES_MAX)
        samples.push(sample instanceof Uint8Array ? Buffer.from(sample) : sample)
    }
    return async (payload: unknown, sender: unknown) => {
      keep(listened.payloads, payload)
      try {
        const answer = await handler(payload as never, sender as never)
        keep(listened.answers, answer)
        return answer
      } catch (error) {
        if (kind === 'respond' && !(error instanceof HearsayError)) this.untyped.push(error)
        throw error
      }
    }
  }
}
