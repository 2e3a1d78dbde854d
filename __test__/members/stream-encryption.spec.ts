import { randomBytes } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Cluster } from '../../ts/index.ts'
import { keyringOf } from '../../ts/internals.ts'
import { changeKeys } from '../../ts/operation/operator/rotation.ts'
import { portOf, startBehind, startRecorder } from '../support/recorder.ts'
import { staggerTests } from '../support/stagger.ts'
import { extendLeases } from '../support/steady.ts'
import { until } from '../support/until.ts'

const keys = [randomBytes(32)]
const timeoutMs = 60_000
const HANDSHAKE_REPLY_BYTES = 57

/**
 * Whether this is a gossip stream with receiver ID 0, which a member opens when a seed is slow to answer. Its
 * replay gets the handshake's reply and nothing else (`H1`).
 */
function isForAnyMember(stream: readonly Buffer[]): boolean {
  const preamble = Buffer.concat(stream)
  return preamble[0] === 2 && preamble.readBigUInt64LE(14) === 0n
}

/**
 * Replays a recorded stream to `port`. Resolves with the number of bytes received until the member closes the
 * connection.
 */
function replay(stream: readonly Buffer[], port: number): Promise<number> {
  return new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1')
    socket.on('error', () => {}).on('close', () => resolve(socket.bytesRead))
    socket.resume().end(Buffer.concat(stream))
  })
}

extendLeases()
staggerTests()

test('a recorded stream contains no plaintext, and no member executes or answers its replay', async (t) => {
  let runs = 0
  const serve = (member: Cluster) => {
    member.respond('secret-topic', () => ++runs)
    member.subscribe('secret-topic', () => void runs++)
  }
  using recorder = await startRecorder()
  const [first, port] = await startBehind(recorder.address, { keys, name: 'receiver' })
  await using receiver = first
  recorder.target = port
  const seeds = [recorder.address]
  await using sender = await Cluster.start({ keys, seeds, name: 'secret-name', tags: { a: 'secret-tag' } })
  await using other = await Cluster.start({ keys, seeds })
  serve(receiver)
  serve(other)
  for (const member of [receiver, sender, other]) await member.waitFor({ members: 3, timeoutMs })
  sender.state.set('secret-key', 'secret-value')
  for (let n = 0; n < 3; n++)
    await sender.request('receiver', 'secret-topic', 'secret-payload', { timeoutMs })
  await sender.send('receiver', 'secret-topic', 'secret-payload', { timeoutMs })
  await until(() => runs >= 4 && receiver.state.has('secret-key'))
  t.false(Buffer.concat([...recorder.streams.flat(), ...recorder.datagrams]).includes('secret-'))

  // Liveness connections carry one datagram and no frames.
  const streams = recorder.streams.filter(([bytes]) => bytes && ![0xb6, 0xb7].includes(bytes[0] ?? 0))
  t.true(streams.length >= 2, 'gossip and messages')
  const replayAll = async (at: number, where: string) => {
    for (const stream of streams) {
      const bytes = await replay(stream, at)
      t.true(
        bytes === 0 || (isForAnyMember(stream) && bytes === HANDSHAKE_REPLY_BYTES),
        `${where}: ${bytes} bytes`,
      )
    }
  }
  await replayAll(port, 'the same process')
  await replayAll(portOf(other.self.address), 'another member')
  await receiver.stop()
  const [second, nextPort] = await startBehind(recorder.address, { keys, name: 'receiver' })
  await using restarted = second
  serve(restarted)
  await replayAll(nextPort, 'after a restart')
  t.is(runs, 4)
})

test('acknowledgements that are replayed to another member are dropped', async (t) => {
  using recorder = await startRecorder()
  const [first, port] = await startBehind(recorder.address, { keys, name: 'receiver' })
  await using receiver = first
  recorder.target = port
  await using sender = await Cluster.start({ keys, seeds: [recorder.address] })
  await using other = await Cluster.start({ keys, seeds: [recorder.address] })
  for (const member of [receiver, sender, other]) await member.waitFor({ members: 3, timeoutMs })
  for (const member of [receiver, sender, other]) await member.lock('a', () => {})
  receiver.state.set('key', 1)
  await receiver.state.spread('key', { others: 2, timeoutMs })
  t.true((receiver.metrics().messagesReceived.seen ?? 0) >= 2)

  const before = other.metrics()
  const socket = createSocket('udp4')
  t.teardown(() => socket.close())
  for (const bytes of [...recorder.datagrams]) {
    await new Promise((sent) => socket.send(bytes, portOf(other.self.address), '127.0.0.1', sent))
  }
  // Mark the end of the replay with an undersized datagram.
  while (other.metrics().dropped.size === before.dropped.size) {
    socket.send('end', portOf(other.self.address), '127.0.0.1')
    await sleep(50)
  }
  await until(() => other.metrics().dropped.replay > before.dropped.replay)
  const after = other.metrics()
  t.is(after.messagesReceived.seen, before.messagesReceived.seen)
})

test('idle connections do not block a new member, and health() reports them', async (t) => {
  await using seed = await Cluster.start({ keys, name: 'seed' })
  // Too large for a datagram, so only a stream can carry it.
  const large = 'x'.repeat(50_000)
  seed.state.set('large', large)
  seed.respond('length', (payload) => String(payload).length)
  const idle = new Set<Socket>()
  let isOpening = true
  const open = (): void => {
    if (!isOpening) return
    const socket = connect(portOf(seed.self.address), '127.0.0.1').resume()
    idle.add(socket)
    socket
      .on('error', () => {})
      .on('close', () => {
        idle.delete(socket)
        setTimeout(open, 10)
      })
  }
  t.teardown(() => {
    isOpening = false
    for (const socket of idle) socket.destroy()
  })
  for (let n = 0; n < 140; n++) open()
  await until(() => seed.metrics().socket.streamsRefused >= 40)

  await using newcomer = await Cluster.start({ keys, seeds: [seed.self.address] })
  await newcomer.ready({ timeoutMs })
  t.is(newcomer.state.get('large'), large)
  t.is(await newcomer.request('seed', 'length', large, { timeoutMs }), large.length)
  const { healthy, problems } = seed.health()
  t.true(healthy)
  t.like(
    problems.find(({ code }) => code === 'idle-connections'),
    { severity: 'warning', address: '127.0.0.1' },
  )
})

test('keys install sends the new key only over a stream, even on retries', async (t) => {
  using recorder = await startRecorder()
  const [first, port] = await startBehind(recorder.address, { keys, name: 'receiver' })
  await using receiver = first
  recorder.target = port
  await using sender = await Cluster.start({ keys, seeds: [recorder.address] })
  for (const member of [receiver, sender]) await member.waitFor({ members: 2, timeoutMs })
  const key = randomBytes(32)
  const install = () => changeKeys(sender, { change: 'install', key })

  recorder.holdsStreams = true
  await sender.send('receiver', 'other', key.toString('base64'), { timeoutMs })
  const installing = install()
  // The key query is sent only after the last retry of the message.
  await until(() => sender.metrics().talk.queriesSent > 0)
  t.is(
    receiver.metrics().talk.mailReceived,
    1,
    'datagrams have carried another message of this size, but not the key',
  )

  recorder.holdsStreams = false
  await installing
  await until(async () => (await install()).complete)
  t.is(keyringOf(receiver).keys.length, 2)
})
