// Traced calls between this version and an older one: nothing is lost, changed or reordered, and errors look as they did.

import { deepStrictEqual } from 'node:assert'
import { context, trace } from '@opentelemetry/api'
import { startTracingSdk } from '../../support/tracing-sdk.mjs'
import { until } from '../../support/until.mjs'

const MESSAGES = 200
const AT_MOST_MS = 30_000

const traceId = () => trace.getSpanContext(context.active())?.traceId

/** Each member calls each other one, in a trace for three of four calls. Returns the number of messages. */
async function exchange(members, codec) {
  await Promise.all(members.map(({ cluster }) => cluster.waitFor({ members: members.length })))
  const payloadOf = (n) => {
    const text = `${n} é\0${'x'.repeat((n * 131) % 1_500)}`
    return codec === 'json' ? { text } : new TextEncoder().encode(text)
  }
  let messages = 0
  for (const from of members) {
    const others = members.filter((member) => member !== from)
    const sent = { broadcast: [], send: [], request: [], query: [] }
    for (const member of others) member.heard = { broadcast: [], send: [], request: [], query: [] }
    const calls = {
      broadcast: (payload) => from.cluster.broadcast('broadcast', payload),
      send: (payload) => Promise.all(others.map(({ name }) => from.cluster.send(name, 'send', payload))),
      request: async (payload) => {
        for (const { name } of others)
          deepStrictEqual(await from.cluster.request(name, 'request', payload), payload)
      },
      query: async (payload) => {
        const values = []
        for await (const { value } of from.cluster.query('query', payload)) values.push(value)
        deepStrictEqual(values, Array(members.length).fill(payload))
      },
    }
    for (const [kind, call] of Object.entries(calls)) {
      for (let n = 0; n < (kind === 'broadcast' ? MESSAGES : MESSAGES / 10); n++) {
        const make = () => {
          sent[kind].push([payloadOf(n), traceId()])
          return call(payloadOf(n))
        }
        const done = n % 4 === 0 ? make() : trace.getTracer('upgrade').startActiveSpan('root', make)
        // Broadcasts share chunks.
        if (kind !== 'broadcast') await done
      }
    }
    for (const to of others) {
      const isComplete = async () =>
        Object.keys(sent).every((kind) => to.heard[kind].length >= sent[kind].length)
      await until(`the messages of ${from.name} at ${to.name}`, AT_MOST_MS, isComplete, 1)
      for (const [kind, all] of Object.entries(sent)) {
        const expected = all.map(([payload, id]) => [payload, from.isNew && to.isNew ? id : undefined])
        const heard = to.heard[kind].map(([payload, id]) => [payload, to.isNew ? id : undefined])
        deepStrictEqual(heard, expected, `${kind} from ${from.name} to ${to.name} differs`)
        messages += all.length
      }
    }
    await checkErrors(from, members, payloadOf(0))
  }
  return messages
}

/** An error has its message and its cause at every caller. */
async function checkErrors(from, members, payload) {
  const errors = []
  for (const { name } of members) {
    errors.push([name, await from.cluster.request(name, 'fails', payload).catch((error) => error)])
  }
  for await (const answer of from.cluster.query('fails', payload)) errors.push([answer.from, answer.error])
  deepStrictEqual(errors.length, members.length * 2)
  for (const [name, { code, message, cause }] of errors) {
    deepStrictEqual(
      [code, message, cause && [cause.name, cause.code]],
      ['ERR_HEARSAY_RESPONDER', 'sold out', ['RangeError', 'E_STOCK']],
      `the error of ${name} at ${from.name} differs`,
    )
  }
}

/** Runs the checks with both codecs. `older` and `newer` are the main entries of the two versions. */
export async function checkTracing(older, newer) {
  const { instrument } = await import('../../../dist/integrations/opentelemetry.js')
  startTracingSdk()
  for (const codec of ['json', 'bytes']) {
    const members = []
    const troubles = []
    const start = async (name, isNew) => {
      const seeds = members.map(({ cluster }) => cluster.self.address)
      const cluster = await (isNew ? newer : older).Cluster.start({ name, cluster: 'tracing', codec, seeds })
      const member = { name, isNew, cluster, heard: undefined }
      members.push(member)
      if (isNew) instrument(cluster)
      for (const event of ['error', 'lagged']) cluster.on(event, () => troubles.push(`${event} at ${name}`))
      const note = (kind) => (payload, sender) => {
        if (sender.from !== name) member.heard?.[kind].push([payload, traceId()])
        return payload
      }
      for (const kind of ['broadcast', 'send']) cluster.subscribe(kind, note(kind))
      for (const kind of ['request', 'query']) cluster.respond(kind, note(kind))
      cluster.respond('fails', () => {
        throw Object.assign(new RangeError('sold out'), { code: 'E_STOCK' })
      })
    }
    try {
      for (const name of ['a', 'b', 'c']) await start(name, true)
      await start('d', false)
      let messages = await exchange(members, codec)
      // A rollback: an instrumented member is replaced by an older one under the same name.
      await members.splice(2, 1)[0].cluster.leave()
      await start('c', false)
      const { id } = members.at(-1).cluster.self
      const isKnown = async () => members.every(({ cluster }) => cluster.member('c')?.id === id)
      await until('the older member c everywhere', AT_MOST_MS, isKnown, 1)
      messages += await exchange(members, codec)
      deepStrictEqual(troubles, [])
      console.log(
        `tracing, codec ${codec}: ${messages} messages arrived unchanged and in order, also after a rollback`,
      )
    } finally {
      await Promise.all(members.map(({ cluster }) => cluster.stop()))
    }
  }
}
