// The floor: what the same work takes over plain TCP between processes of Node.js. Each payload has its length before it, and what is sent
// in one turn of the event loop is written together. Nothing is checked, repeated or encrypted.
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'

const READ_BYTES = 256 << 10
/** Payloads that are shorter on average are copied into one piece, which is cheaper than many. */
const PIECE_BYTES = 8_000

const encode = (value) => Buffer.from(JSON.stringify(value))
const decode = (bytes, from = 0) => JSON.parse(bytes.toString('utf8', from))

/** Returns a function that takes what was read from a stream, and calls `take` with each payload. */
function reader(take) {
  /** The part that has come of a length or a payload, and how much of its buffer is filled. */
  let part
  let filled = 0
  let isLength = false
  const begin = (size, length) => {
    part = Buffer.allocUnsafeSlow(size)
    filled = 0
    isLength = length
  }
  return (buffer, length) => {
    for (let at = 0; at < length;) {
      if (part === undefined) {
        if (length - at < 4) {
          begin(4, true)
          continue
        }
        const size = buffer.readUInt32LE(at)
        at += 4
        if (length - at < size) {
          begin(size, false)
          continue
        }
        take(buffer.subarray(at, at + size))
        at += size
        continue
      }
      const copied = buffer.copy(part, filled, at, length)
      filled += copied
      at += copied
      if (filled < part.length) return
      const whole = part
      part = undefined
      if (isLength) begin(whole.readUInt32LE(0), false)
      else take(whole)
    }
  }
}

/** Returns a function that sends a payload on all sockets, at the end of this turn. `sent.isFull` says that a socket asks for a pause. */
function writer(sockets, sent) {
  let parts = []
  let bytes = 0
  const flush = () => {
    const pieces = bytes / parts.length < PIECE_BYTES ? [Buffer.concat(parts)] : parts
    parts = []
    bytes = 0
    for (const socket of sockets) {
      socket.cork()
      for (const piece of pieces) if (!socket.write(piece)) sent.isFull = true
      socket.uncork()
    }
  }
  return (payload, ...before) => {
    const head = Buffer.allocUnsafe(4 + 4 * before.length)
    head.writeUInt32LE(payload.length + 4 * before.length)
    if (before.length > 0) head.writeUInt32LE(before[0], 4)
    if (parts.length === 0) process.nextTick(flush)
    parts.push(head, payload)
    bytes += head.length + payload.length
  }
}

export async function start({ name, where }) {
  const sockets = new Set()
  const sent = { isFull: false }
  const send = writer(sockets, sent)
  let take = () => {}
  let server
  if (name === 'p0') {
    server = createServer({ noDelay: true }, (socket) => {
      const read = reader((payload) => take(payload))
      sockets.add(socket)
      socket.on('data', (bytes) => read(bytes, bytes.length))
      socket.on('error', () => {})
      socket.on('close', () => sockets.delete(socket))
    })
    server.listen(0, '127.0.0.1')
    await once(server, 'listening')
  } else {
    const read = reader((payload) => take(payload))
    const buffer = Buffer.allocUnsafeSlow(READ_BYTES)
    const callback = (length) => {
      read(buffer, length)
      return true
    }
    const socket = connect({
      port: Number(where),
      host: '127.0.0.1',
      noDelay: true,
      onread: { buffer, callback },
    })
    await once(socket, 'connect')
    sockets.add(socket)
  }
  const receive = (taker) => {
    take = taker
  }
  const subscribe = (taker) => receive((bytes) => taker(decode(bytes)))
  const publish = (payload) => send(encode(payload))
  const asked = new Map()
  let next = 0
  return {
    where: server === undefined ? where : String(server.address().port),
    full: async (members) => {
      while (server !== undefined && sockets.size < members - 1) await sleep(10)
    },
    subscribe,
    watch: subscribe,
    publish,
    set: publish,
    relieve: async () => {
      if (!sent.isFull) return
      sent.isFull = false
      await Promise.all([...sockets].map((socket) => socket.writableNeedDrain && once(socket, 'drain')))
    },
    // A request and its answer begin with the same number.
    respond: () => receive((bytes) => send(encode(decode(bytes, 4)), bytes.readUInt32LE(0))),
    prepare: () =>
      receive((bytes) => {
        const id = bytes.readUInt32LE(0)
        asked.get(id)(decode(bytes, 4))
        asked.delete(id)
      }),
    request: (payload) =>
      new Promise((resolve) => {
        asked.set(next, resolve)
        send(encode(payload), next++)
      }),
  }
}
