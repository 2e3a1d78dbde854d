// Each known difference is named here. Those that users notice are also in
// docs/integrations/graphql-subscriptions.md and mqemitter.md.
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import { PubSub } from 'graphql-subscriptions'
import { createPubSub } from 'graphql-yoga'
import mqemitter from 'mqemitter'
import { HearsayPubSub } from '../../../ts/integrations/graphql-subscriptions.ts'
import { HearsayEmitter } from '../../../ts/integrations/mqemitter.ts'
import { eventTarget } from '../../../ts/integrations/pubsub.ts'
import type { TestCluster } from '../../../ts/testing.ts'
import { createSteadyCluster } from '../../support/steady.ts'
import { type Application, type Call, compare, type Pick, SERVERS, several, type Untyped } from './compare.ts'

/** Difference: payloads are copied as JSON, with dates, BigInts and bytes. */
const PAYLOADS = ['text', '', 0, null, { list: [1, { a: 'ü' }] }, new Date(5), 2n ** 70n, Buffer.of(0), '\0']
const ODD_TRIGGERS = ['', 'a.*', 'ключ', 'x'.repeat(300), 'cut \ud83d', 'nul\0', 0, 42]
/** The topic of a tick's last message. When all servers have it, they have the earlier ones too. */
const END = 'end'

let tc: TestCluster
test.before(async () => {
  tc = await createSteadyCluster(3)
})
test.after.always(() => tc[Symbol.asyncDispose]())

/** Records what each listener receives, and knows when a tick's messages have arrived. */
class Inbox {
  #received: Record<string, unknown[]> = {}
  #missingEnds = 0
  #finish = () => {}

  add(listener: string, message: unknown): void {
    this.#received[listener] = [...(this.#received[listener] ?? []), message]
  }

  readonly onEnd = (): void => {
    if (--this.#missingEnds === 0) this.#finish()
  }

  async collect(sendEnd: () => unknown): Promise<unknown> {
    // Listeners that the tick has removed are gone only after a turn of the event loop.
    await setImmediate()
    this.#missingEnds = SERVERS.length
    await new Promise<void>((resolve) => {
      this.#finish = resolve
      sendEnd()
    })
    await setImmediate()
    const received = this.#received
    this.#received = {}
    return received
  }
}

/**
 * Each server has two engines, which share their events. A subscriber's slot is its name on its server.
 * Difference: the error of a subscriber does not reach the publisher. So none throws here.
 */
function graphqlApplication(engines: Untyped[][]): Application {
  const inbox = new Inbox()
  const cancels = new Map<string, () => unknown>()
  for (const [engine] of engines) engine.subscribe(END, inbox.onEnd)
  return {
    perform(server, [name, index, trigger, argument]) {
      const engine = engines[server]?.[index]
      if (name === 'publish') return engine.publish(trigger, argument)
      const slot = `${server}/${argument}`
      const cancelled = cancels.get(slot)?.()
      cancels.delete(slot)
      if (name === 'subscribe') {
        let id: number | undefined
        const subscribed = engine.subscribe(trigger, (payload: unknown) => inbox.add(slot, payload))
        const unsubscribe = () => engine.unsubscribe(id)
        const known = subscribed.then((resolved: number) => {
          id = resolved
        })
        cancels.set(slot, () => (id === undefined ? known.then(unsubscribe, () => {}) : unsubscribe()))
        return known
      }
      if (name === 'iterate') {
        const iterator = engine.asyncIterableIterator([trigger, 'b'])
        const read = async () => {
          for await (const payload of iterator) inbox.add(slot, payload)
        }
        read().catch((error) => inbox.add(slot, String(error)))
        cancels.set(slot, () => iterator.return())
      }
      return cancelled
    },
    observe: (server) => inbox.collect(() => engines[server]?.[0].publish(END, null)),
  }
}

function drawSubscriptionTick(pick: Pick, triggers: unknown[]): Call[] {
  return several(pick, () =>
    pick<Call>(
      ['publish', pick(0, 1), pick(...triggers), pick<unknown>(...PAYLOADS)],
      [pick('subscribe', 'iterate', 'cancel'), pick(0, 1), pick(...triggers), pick('first', 'second')],
    ),
  )
}

test('graphql-subscriptions behaves as with its PubSub', (t) =>
  compare(t, 20, (pick, seed) => {
    const triggers = ['a', 'b', pick<unknown>(...ODD_TRIGGERS)]
    const memory: Untyped = new PubSub()
    memory.ee.setMaxListeners(0)
    const options = { name: `graphql ${seed}` }
    return {
      options,
      host: graphqlApplication(SERVERS.map(() => [memory, memory])),
      hearsay: graphqlApplication(
        tc.clusters.map((cluster) => [0, 1].map(() => new HearsayPubSub(cluster, options))),
      ),
      drawTick: () => drawSubscriptionTick(pick, triggers),
    }
  }))

/** Presents Yoga's pub/sub and its event target as an engine of graphql-subscriptions. */
function yogaEngine(target: Untyped) {
  const pubSub: Untyped = createPubSub({ eventTarget: target })
  const subscriptions: [string, (event: Untyped) => void][] = []
  return {
    publish: (trigger: string, payload: unknown) => pubSub.publish(trigger, payload),
    asyncIterableIterator: ([trigger]: string[]) => pubSub.subscribe(trigger),
    async subscribe(trigger: string, onMessage: (payload: unknown) => void) {
      const listener = ({ detail }: Untyped) => onMessage(detail)
      target.addEventListener(trigger, listener)
      return subscriptions.push([trigger, listener]) - 1
    },
    unsubscribe: (id: number) => target.removeEventListener(...(subscriptions[id] ?? [])),
  }
}

test('GraphQL Yoga behaves as with its EventTarget', (t) =>
  compare(t, 20, (pick, seed) => {
    const triggers = ['a', 'b', pick<unknown>(...ODD_TRIGGERS)]
    const memory = yogaEngine(new EventTarget())
    const options = { name: `yoga ${seed}` }
    return {
      options,
      host: graphqlApplication(SERVERS.map(() => [memory, memory])),
      hearsay: graphqlApplication(
        tc.clusters.map((cluster) => [0, 1].map(() => yogaEngine(eventTarget(cluster, options)))),
      ),
      drawTick: () => drawSubscriptionTick(pick, triggers),
    }
  }))

function mqApplication(emitters: Untyped[]): Application {
  const inbox = new Inbox()
  const listeners = new Map<string, unknown>()
  const listenerOf = (slot: string) => (message: Untyped, done: () => void) => {
    if (message.topic !== END) inbox.add(slot, { ...message })
    if (slot.endsWith('slow')) queueMicrotask(done)
    else done()
  }
  for (const emitter of emitters)
    emitter.on(END, (_message: unknown, done: () => void) => {
      inbox.onEnd()
      done()
    })
  return {
    async perform(server, [name, topic, argument]) {
      const [emitter, slot] = [emitters[server], `${server}/${argument}`]
      if (!listeners.has(slot)) listeners.set(slot, listenerOf(slot))
      const args = name === 'emit' ? [{ topic, ...argument }] : [topic, listeners.get(slot)]
      let isChainable = false
      const error = await new Promise((resolve) => {
        isChainable = emitter[name](...args, resolve) === emitter
      })
      return { error, isChainable }
    },
    observe: (server) => inbox.collect(() => emitters[server].emit({ topic: END })),
    close: () => Promise.all(emitters.map((emitter) => new Promise((resolve) => emitter.close(resolve)))),
  }
}

test('MQEmitter behaves as in one process', (t) =>
  compare(t, 20, (pick, seed) => {
    const options: Untyped = {
      concurrency: pick<unknown>(undefined, 0, 100, '100'),
      matchEmptyLevels: pick(undefined, false),
      ...pick({}, {}, { separator: '.', wildcardOne: '*', wildcardSome: '**' }),
    }
    const { separator = '/', wildcardOne = '+', wildcardSome = '#' } = options
    const localize = (topic: string) =>
      topic.replaceAll('/', separator).replaceAll('+', wildcardOne).replaceAll('#', wildcardSome)
    // Difference: other processes drop a `$SYS/` message or an aedes packet that would crash aedes.
    const topics = ['a', 'a/b', 'a//b', pick('', '/', '$own/b', 'ключ', 'x'.repeat(300), 'cut \ud83d')]
    const filters = ['a', 'a/+', 'a/+/b', 'a/#', '#', '+/b']
    const memory = mqemitter({ ...options })
    const own = { ...options, name: `mqemitter ${seed}` }
    return {
      options,
      host: mqApplication(SERVERS.map(() => memory)),
      hearsay: mqApplication(tc.clusters.map((cluster) => new HearsayEmitter(cluster, own))),
      drawTick: () =>
        several(pick, () =>
          pick<Call>(
            [
              'emit',
              localize(pick(...topics)),
              pick<object>({}, { payload: pick<unknown>(...PAYLOADS), retain: true }),
            ],
            [pick('on', 'on', 'removeListener'), localize(pick(...filters)), pick('fast', 'slow')],
          ),
        ),
    }
  }))
