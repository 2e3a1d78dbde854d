import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'

const closeAll = (...handles) => Promise.all(handles.map((handle) => once(handle.close(), 'close')))

/** The ports of tests are below every system's ephemeral range, so no socket gets one by binding port 0. */
const FIRST_PORT = 20_000
const PORT_COUNT = 5_000

/**
 * Binds one loopback port for both TCP and UDP, as a member does. No other test gets the port until this
 * process exits, even after the sockets are closed.
 */
export async function holdPort() {
  for (;;) {
    const port = FIRST_PORT + randomInt(PORT_COUNT)
    const [reservation, socket, server] = [createSocket('udp4'), createSocket('udp4'), createServer()]
    try {
      // A second port acts as a lock between processes, which the system releases at an exit.
      await once(reservation.unref().bind(port + PORT_COUNT, '127.0.0.1'), 'listening')
      await once(socket.bind(port, '127.0.0.1'), 'listening')
      await once(server.listen(port, '127.0.0.1'), 'listening')
      return { port, server, socket }
    } catch (error) {
      await closeAll(reservation, server, socket)
      const { code } = /** @type {NodeJS.ErrnoException} */ (error)
      if (code !== 'EADDRINUSE' && code !== 'EACCES') throw error
    }
  }
}

/**
 * A loopback port that stays free for both TCP and UDP. Use it for a member that restarts at its address.
 *
 * @returns {Promise<number>}
 */
export async function freePort() {
  const { port, server, socket } = await holdPort()
  await closeAll(server, socket)
  return port
}

/**
 * {@link freePort} as a value for `bind`.
 *
 * @returns {Promise<string>}
 */
export async function freeAddress() {
  return `127.0.0.1:${await freePort()}`
}
