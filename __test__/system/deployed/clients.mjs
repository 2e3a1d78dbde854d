// Clients and checks that several scenarios share.
import assert from 'node:assert/strict'
import { io } from 'socket.io-client'
import { eventually } from './fleet.mjs'

/** The body of a response, which must be successful. */
export async function request(url, options) {
  const response = await fetch(url, options)
  const text = await response.text()
  assert.ok(response.ok, `${url}: ${response.status} ${text}`)
  return text
}

export const post = (url, body = {}) =>
  request(url, {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(body),
  })

/** Calls `listener` with the fields of each server-sent event, until the stream closes or the returned function is called. */
export function eventStream(url, headers, listener) {
  const abort = new AbortController()
  const read = async () => {
    const { body } = await fetch(url, {
      headers: { accept: 'text/event-stream', ...headers },
      signal: abort.signal,
    })
    let rest = ''
    for await (const text of body.pipeThrough(new TextDecoderStream())) {
      const events = (rest + text).split('\n\n')
      rest = events.pop()
      for (const event of events)
        listener(Object.fromEntries([...event.matchAll(/^(\w+): ?(.*)$/gm)].map((match) => match.slice(1))))
    }
  }
  // A stream that breaks shows as missing events.
  read().catch(() => {})
  return () => abort.abort()
}

/** Subscribes to the field `commented` of a GraphQL Yoga server. */
export function subscribeToComments(server, hear) {
  const url = `${server.url}/graphql?query=${encodeURIComponent('subscription { commented { text } }')}`
  return eventStream(
    url,
    {},
    ({ event, data }) => event === 'next' && hear(JSON.parse(data).data.commented.text),
  )
}

export const comment = (server, text) =>
  post(`${server.url}/graphql`, { query: `mutation { comment(text: "${text}") { text } }` })

export const COMMENTS_SCHEMA = `'type Comment { text: String } type Query { unused: Int } type Mutation { comment(text: String): Comment } type Subscription { commented: Comment }'`

export const connectSocket = (server, auth) =>
  io(server.url, { transports: ['websocket'], reconnection: false, forceNew: true, auth })

export function subscribeBySocket(server, hear) {
  const socket = connectSocket(server).on('said', hear)
  return () => socket.close()
}

/**
 * Returns a round that keeps one subscriber on each server and publishes on one server. Each subscriber must get every message of its
 * lifetime once and in order. `subscribe(server, hear)` returns a function that closes the subscriber.
 */
export function fanOut(fleet, subscribe, publish) {
  const subscribers = new Map()
  fleet.defer(() => [...subscribers.values()].map(({ close }) => close()))
  return async (round) => {
    const servers = fleet.servers
    for (const [server, { close }] of subscribers) {
      if (servers.includes(server)) continue
      close()
      subscribers.delete(server)
    }
    for (const server of servers.filter((one) => !subscribers.has(one))) {
      const [heard, probes] = [[], new Set()]
      const close = await subscribe(server, (text) =>
        text.startsWith('probe') ? probes.add(text) : heard.push(text),
      )
      subscribers.set(server, { heard, close, expected: [] })
      // Most hosts do not acknowledge a subscription.
      const probe = `probe ${server.name}`
      await eventually(`subscription on ${server.name}`, async () => {
        if (!probes.has(probe)) await publish(server, probe)
        return probes.has(probe)
      })
    }
    const sender = servers[round % servers.length]
    const texts = ['a', 'b', 'c'].map((letter) => `${round}${letter}`)
    for (const text of texts) await publish(sender, text)
    for (const [server, { heard, expected }] of subscribers) {
      expected.push(...texts)
      await eventually(`messages of ${sender.name} on ${server.name}`, () => heard, expected)
    }
  }
}

/** Returns a round that writes and removes items of an unstorage, and reads them on all servers. */
export function storedItems(fleet, call) {
  const keys = []
  return async (round) => {
    keys.push(`items:${round}`)
    await fleet.write(() => call(fleet.pick(), 'setItem', keys.at(-1), { round }))
    await fleet.expect('the new item', (server) => call(server, 'getItem', keys.at(-1)), { round })
    if (round % 2 === 1) await fleet.write(() => call(fleet.pick(), 'removeItem', keys.pop()))
    await fleet.expect(
      'the keys',
      async (server) => (await call(server, 'getKeys', 'items')).sort(),
      keys.toSorted(),
    )
  }
}
