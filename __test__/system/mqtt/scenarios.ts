// What MQTT 5 promises about sessions and wills, for a client that changes brokers. A scenario throws if it fails.
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../support/until.ts'
import type { Broker, Brokers } from './brokers.ts'
import { Device } from './device.ts'

export type Scenario = (brokers: Brokers, device: Device) => Promise<void>

/** Session expiry intervals and will delays, in seconds. A short one outlasts a stall of the client. */
const SHORT = 6
const LONG = 3_600
/** With this `heartbeatInterval`, aedes publishes the wills of a crashed broker within 14 s instead of 7 minutes. */
export const FAST_HEARTBEAT_MS = 2_000

const outwaitTimer = (): Promise<void> => sleep((SHORT + 2) * 1_000)
const waitFor = (holds: () => unknown): Promise<void> => until(holds, { timeoutMs: 30_000, everyMs: 50 })

async function awaitExpiry({ a, settle }: Brokers, device: Device): Promise<void> {
  await waitFor(() => a.call('hasExpired', device.id))
  await settle()
}

async function assertResumes(device: Device, broker: Broker, expected: string[]): Promise<void> {
  assert((await device.login(broker, LONG)).sessionPresent, 'the session is lost')
  // The queue is sent first, so this message shows that nothing more will arrive.
  await device.send(broker, '~end')
  await waitFor(() => device.received.includes('~end'))
  const received = device.received.slice(0, -1)
  assert.deepEqual(received, expected, `received [${received}] instead of [${expected}]`)
}

async function assertStartsAnew(device: Device, broker: Broker): Promise<void> {
  assert(!(await device.login(broker, LONG)).sessionPresent, 'the session has not expired')
  await device.send(broker, 'unwanted')
  assert.deepEqual(device.received, [], `received [${device.received}] from the expired session`)
}

function assertWills({ packets }: Device, count: number): void {
  assert.equal(packets.length, count, `${packets.length} wills instead of ${count}`)
}

/** These can run concurrently on the same brokers. */
export const WITHOUT_FAULTS: Record<string, Scenario> = {
  async 'a client that has moved and is connected keeps its session'({ a, b, c }, device) {
    await device.drop(a, await device.subscribe(a, SHORT))
    const moved = await device.login(b, LONG)
    await outwaitTimer()
    await device.drop(b, moved)
    await device.send(a, 'missed')
    await assertResumes(device, c, ['missed'])
  },
  async 'a client that has moved and is offline keeps its queue'({ a, b, c }, device) {
    await device.drop(a, await device.subscribe(a, SHORT))
    await device.drop(b, await device.login(b, LONG))
    await device.send(c, 'missed')
    await outwaitTimer()
    await assertResumes(device, c, ['missed'])
  },
  async 'a session expires on all brokers'(brokers, device) {
    const { a, b, c } = brokers
    await device.drop(a, await device.subscribe(a, SHORT))
    await device.send(b, 'old')
    await awaitExpiry(brokers, device)
    await assertStartsAnew(device, c)
  },
  async 'an expired session collects no messages'(brokers, device) {
    const { a, b, c } = brokers
    await device.drop(a, await device.subscribe(a, SHORT))
    await awaitExpiry(brokers, device)
    await device.send(b, 'late')
    assert.equal(await c.call('countQueued', device.id), 0, 'a message is queued')
  },
  async 'a session with an interval of 0 ends with its connection'({ a, b, c, settle }, device) {
    await device.drop(a, await device.subscribe(a, LONG))
    await device.drop(b, await device.login(b, 0))
    await settle()
    await assertStartsAnew(device, c)
  },
  async 'a queued message keeps its properties, and expires'({ a, b, c }, device) {
    await device.drop(a, await device.subscribe(a, LONG))
    await device.send(b, 'stale', { properties: { messageExpiryInterval: 1 } })
    const correlationData = Buffer.from([0, 255])
    await device.send(b, 'fresh', { properties: { correlationData, userProperties: { unit: 'kPa' } } })
    await sleep(1_000)
    await assertResumes(device, c, ['fresh'])
    const { properties } = device.packets[0] ?? {}
    const kept = [properties?.correlationData, properties?.userProperties?.unit]
    assert.deepEqual(kept, [correlationData, 'kPa'], 'the properties are lost')
  },
  async 'a delayed will is published'({ a, b, c }, device) {
    await device.watchWills(c)
    await (await device.login(b, LONG, SHORT)).endAsync()
    await device.drop(a, await device.login(a, LONG, SHORT))
    await waitFor(() => device.packets.length > 0)
    assertWills(device, 1)
  },
  async 'a client that moves cancels its delayed will'({ a, b, c }, device) {
    await device.watchWills(c)
    await device.drop(a, await device.login(a, LONG, SHORT))
    await device.login(b, LONG, SHORT)
    await outwaitTimer()
    assertWills(device, 0)
  },
  async 'a takeover cancels the delayed will'({ a, b, c, settle }, device) {
    await device.watchWills(c)
    await device.login(a, LONG, SHORT)
    await settle()
    await device.login(b, LONG, SHORT)
    await outwaitTimer()
    assertWills(device, 0)
  },
  async 'a client that is lost on two brokers has one will'({ a, b, c, settle }, device) {
    await device.watchWills(c)
    await device.drop(a, await device.login(a, LONG, SHORT))
    await device.drop(b, await device.login(b, LONG, SHORT))
    await waitFor(() => device.packets.length > 0)
    await settle()
    await sleep(2_000)
    assertWills(device, 1)
  },
}

export const WITH_PARTITION: Record<string, Scenario> = {
  async 'a session survives the timer of a partitioned broker'({ a, b, c, isolate, heal }, device) {
    await device.drop(a, await device.subscribe(a, SHORT))
    await device.send(b, 'before')
    await isolate()
    await device.drop(b, await device.login(b, LONG))
    await device.send(c, 'during')
    await outwaitTimer()
    await heal()
    await device.send(a, 'after')
    await assertResumes(device, a, ['after', 'before', 'during'])
  },
}

export const WITH_CRASH: Record<string, Scenario> = {
  async 'a session and its queue survive a crash'({ a, b, c }, device) {
    await device.drop(a, await device.subscribe(a, LONG))
    await device.send(a, 'before')
    await a.kill()
    await device.send(b, 'after')
    await assertResumes(device, c, ['after', 'before'])
  },
}

/** These need `FAST_HEARTBEAT_MS`. */
export const WITH_ORPHANED_WILL: Record<string, Scenario> = {
  async 'the delayed will of a crashed broker is published'({ a, c, settle }, device) {
    await device.watchWills(c)
    await device.login(a, LONG, SHORT)
    await settle()
    await a.kill()
    await waitFor(() => device.packets.length > 0)
    const hasDelay = device.packets.some(({ properties = {} }) => 'willDelayInterval' in properties)
    assert(!hasDelay, 'its PUBLISH has a Will Delay Interval, which MQTT 5 forbids')
  },
}

/** aedes keeps its timers in one broker's memory, so hearsay fails these. They need `FAST_HEARTBEAT_MS`. */
export const KNOWN_LIMITS: Record<string, Scenario> = {
  async 'a partitioned broker queues a message after its timer'({ a, b, c, isolate, heal }, device) {
    await device.drop(a, await device.subscribe(a, SHORT))
    await isolate()
    await device.drop(b, await device.login(b, LONG))
    await outwaitTimer()
    await Promise.all([device.send(a, 'missed'), sleep(3_000).then(heal)])
    await assertResumes(device, c, ['missed'])
  },
  async 'a client returns to a partitioned broker after its timer'({ a, b, c, isolate, heal }, device) {
    await device.drop(a, await device.subscribe(a, SHORT))
    await isolate()
    await device.drop(b, await device.login(b, LONG))
    await device.send(b, 'missed')
    await outwaitTimer()
    const [returned] = await Promise.all([device.login(a, LONG), sleep(3_000).then(heal)])
    await device.drop(a, returned)
    await assertResumes(device, c, ['missed'])
  },
  async 'a client cancels its delayed will on a partitioned broker'({ a, b, c, isolate, heal }, device) {
    await device.watchWills(c)
    const first = await device.login(a, LONG, SHORT)
    await isolate()
    first.stream.destroy()
    await device.login(b, LONG, SHORT)
    await outwaitTimer()
    await heal()
    await sleep(3_000)
    assertWills(device, 0)
  },
  async 'a long will delay outlasts a crash'({ a, c, settle }, device) {
    await device.watchWills(c)
    await device.login(a, LONG, LONG)
    await settle()
    await a.kill()
    await sleep(9 * FAST_HEARTBEAT_MS)
    assertWills(device, 0)
  },
  async 'a session expires after a crash'({ a, b, settle }, device) {
    await device.drop(a, await device.subscribe(a, SHORT))
    await settle()
    await a.kill()
    await outwaitTimer()
    await assertStartsAnew(device, b)
  },
}

/** Runs a scenario with its own device. */
export async function play(brokers: Brokers, [name, scenario]: [string, Scenario]): Promise<void> {
  using device = new Device(brokers, name)
  await scenario(brokers, device)
}
