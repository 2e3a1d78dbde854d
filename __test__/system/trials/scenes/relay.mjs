// A forwarded port on loopback whose TCP can be blocked while UDP passes. The faults of `hearsay/testing` act on both alike.
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'

const HOST = '127.0.0.1'
const portOf = (address) => Number(address.split(':').at(-1))

/** Forwards what comes to `outer` to `inner`, and the answers back. */
export class Relay {
  #server = createServer((socket) => this.#accept(socket))
  #socket = createSocket('udp4').on('message', (bytes, from) => this.#forward(bytes, from.port))
  #inner
  /** By the port of a sender, the socket from which its datagrams go on. */
  #senders = new Map()
  #streams = new Set()
  /** What TCP is to do when it is no longer blocked. */
  #held

  async open(outer, inner) {
    this.#inner = portOf(inner)
    await once(this.#server.listen(portOf(outer), HOST), 'listening')
    await once(this.#socket.bind(portOf(outer), HOST), 'listening')
  }

  /** Holds all that TCP carries, also the ends of streams. */
  block() {
    this.#held = []
  }

  /** Delivers what was held. */
  unblock() {
    for (const pass of this.#held) pass()
    this.#held = undefined
  }

  close() {
    this.#server.close()
    for (const socket of [this.#socket, ...this.#senders.values()]) socket.close()
    for (const stream of this.#streams) stream.destroy()
  }

  #forward(bytes, port) {
    if (!this.#senders.has(port)) {
      const back = (answer) => this.#socket.send(answer, port, HOST)
      this.#senders.set(port, createSocket('udp4', back).bind(0, HOST))
    }
    this.#senders.get(port).send(bytes, this.#inner, HOST)
  }

  #accept(outside) {
    const inside = connect(this.#inner, HOST)
    this.#pipe(outside, inside)
    this.#pipe(inside, outside)
  }

  #pipe(from, to) {
    const carry = (pass) => (this.#held === undefined ? pass() : this.#held.push(pass))
    this.#streams.add(from)
    from.on('data', (bytes) => carry(() => to.write(bytes)))
    // A stream that breaks also closes.
    from.on('error', () => {}).on('close', () => carry(() => to.end()))
  }
}
