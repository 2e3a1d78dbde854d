// Draws subscribers that call back into their emitter: they publish, subscribe, or cancel themselves.
import { setMaxListeners } from 'node:events'
import { setImmediate } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { PubSub } from 'graphql-subscriptions'
import mqemitter from 'mqemitter'
import type { Cluster } from '../../../ts/index.ts'
import { HearsayPubSub } from '../../../ts/integrations/graphql-subscriptions.ts'
import { HearsayEmitter } from '../../../ts/integrations/mqemitter.ts'
import { eventTarget } from '../../../ts/integrations/pubsub.ts'
import type { TestCluster } from '../../../ts/testing.ts'
import { createPatientCluster } from '../../support/cluster.ts'
import { until } from '../../support/until.ts'
import { type Application, type Call, compare, SERVERS, several, type Untyped } from './compare.ts'

/** A relay publishes on the next topic, so that every chain ends. */
const TOPICS = ['first', 'second', 'third']
/** The topic of the messages that show that a server's earlier ones have arrived. */
const END = 'end'

/** What the emitters have in common. */
interface Emitter {
  publish(topic: string, text: string): unknown
  /** Resolves with the function that cancels the subscription. The listener is registered before this returns. */
  subscribe(topic: string, listener: (text: string) => void): Promise<() => void>
  close?(): unknown
}

const fromPubSub = (engine: Untyped): Emitter => ({
  publish: (topic, text) => engine.publish(topic, text),
  async subscribe(topic, listener) {
    const id = await engine.subscribe(topic, listener)
    return () => engine.unsubscribe(id)
  },
})

const fromEventTarget = (target: Untyped): Emitter => ({
  publish: (topic, detail) => target.dispatchEvent(new CustomEvent(topic, { detail })),
  async subscribe(topic, listener) {
    const onEvent = ({ detail }: Untyped): void => listener(detail)
    target.addEventListener(topic, onEvent)
    return () => target.removeEventListener(topic, onEvent)
  },
})

const fromMqEmitter = (emitter: Untyped): Emitter => ({
  publish: (topic, payload) => new Promise((resolve) => emitter.emit({ topic, payload }, resolve)),
  async subscribe(topic, listener) {
    const onMessage = ({ payload }: Untyped, done: () => void): void => {
      listener(payload)
      done()
    }
    emitter.on(topic, onMessage)
    return () => emitter.removeListener(topic, onMessage)
  },
  close: () => new Promise((resolve) => emitter.close(resolve)),
})

type Role = 'relay' | 'cancel' | 'subscribe'

/** Difference: the messages of different servers have no common order. So what the subscribers see is sorted. */
function application(emitters: Emitter[]): Application {
  const seen: string[] = []
  const pending: unknown[] = []
  const cancels = new Map<string, () => void>()
  const cancel = (name: string): void => {
    cancels.get(name)?.()
    cancels.delete(name)
  }
  let ends = 0
  for (const [server, emitter] of emitters.entries()) {
    void emitter.subscribe(END, () => ends++)
    for (const topic of TOPICS)
      void emitter.subscribe(topic, (text) => seen.push(`${server} ${topic} ${text}`))
  }

  /** Each subscriber acts on its server's emitter from inside the delivery. */
  function listenerOf(emitter: Emitter, name: string, role: Role, level: number): (text: string) => void {
    if (role === 'relay') {
      const relay = async (text: string): Promise<unknown> =>
        emitter.publish(TOPICS[level + 1] as string, text)
      return (text) => pending.push(relay(`${text} via ${name}`).catch((error) => seen.push(`${error}`)))
    }
    let hasActed = false
    return () => {
      // MQEmitter removes a listener only in the next turn, so only its first call counts.
      if (hasActed) return
      hasActed = true
      seen.push(`${name} has acted`)
      if (role === 'cancel') cancel(name)
      else pending.push(emitter.subscribe(END, () => seen.push(`the subscriber of ${name} got an end`)))
    }
  }

  async function sendEnds(): Promise<void> {
    ends = 0
    for (const emitter of emitters) await emitter.publish(END, '')
    await until(() => ends === emitters.length ** 2, { everyMs: 1 })
  }

  return {
    async perform(server, [method, level, slot, role]) {
      const emitter = emitters[server] as Emitter
      if (method === 'publish') return void (await emitter.publish(TOPICS[level] as string, slot))
      const name = `${server}/${slot}`
      cancel(name)
      cancels.set(
        name,
        await emitter.subscribe(TOPICS[level] as string, listenerOf(emitter, name, role, level)),
      )
      await setImmediate()
    },
    async observe() {
      // Each round carries a chain of relays one step further.
      for (const _ of TOPICS) await sendEnds()
      await Promise.all(pending.splice(0))
      const ended = new Set(seen.filter((text) => text.endsWith('got an end')))
      return [...seen.splice(0).filter((text) => !ended.has(text)), ...ended].sort()
    },
    close: () => Promise.all([...new Set(emitters)].map((emitter) => emitter.close?.())),
  }
}

let tc: TestCluster
test.before(async () => {
  tc = await createPatientCluster(SERVERS.length)
})
test.after.always(() => tc[Symbol.asyncDispose]())

function compareSubscribers(
  t: ExecutionContext,
  inMemory: () => Emitter,
  onCluster: (cluster: Cluster, options: { name: string }) => Emitter,
): Promise<void> {
  return compare(t, 3, (pick, seed) => {
    const [memory, options] = [inMemory(), { name: `${t.title.slice(-30)} ${seed}` }]
    const subscribe = (): Call => [
      'subscribe',
      pick(0, 1),
      pick('a', 'b'),
      pick('relay', 'relay', 'cancel', 'subscribe'),
    ]
    const publish = (): Call => ['publish', pick(0, 0, 1), pick('x', 'y')]
    return {
      options,
      host: application(SERVERS.map(() => memory)),
      hearsay: application(tc.clusters.map((cluster) => onCluster(cluster, options))),
      drawTick: () => pick([subscribe()], several(pick, publish)),
    }
  })
}

test.serial('subscribers can call back as with the PubSub of graphql-subscriptions', (t) => {
  const inMemory = (): Emitter => {
    const engine: Untyped = new PubSub()
    engine.ee.setMaxListeners(0)
    return fromPubSub(engine)
  }
  return compareSubscribers(t, inMemory, (cluster, options) =>
    fromPubSub(new HearsayPubSub(cluster, options)),
  )
})

test.serial("subscribers can call back as with GraphQL Yoga's EventTarget", (t) => {
  const inMemory = (): Emitter => {
    const target = new EventTarget()
    setMaxListeners(0, target)
    return fromEventTarget(target)
  }
  return compareSubscribers(t, inMemory, (cluster, options) => fromEventTarget(eventTarget(cluster, options)))
})

test.serial('subscribers can call back as with MQEmitter in one process', (t) =>
  compareSubscribers(
    t,
    () => fromMqEmitter(mqemitter()),
    (cluster, options) => fromMqEmitter(new HearsayEmitter(cluster, options)),
  ),
)
