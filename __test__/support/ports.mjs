import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'

/**
 * A loopback port that was free a moment ago for both TCP and UDP. A member binds both, and Windows reserves
 * different ranges for each.
 *
 * @returns {Promise<number>}
 */
export async function freePort() {
  for (;;) {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const { port } = /** @type {import('node:net').AddressInfo} */ (server.address())
    const socket = createSocket('udp4')
    try {
      await once(socket.bind(port, '127.0.0.1'), 'listening')
      return port
    } catch (error) {
      const { code } = /** @type {NodeJS.ErrnoException} */ (error)
      if (code !== 'EADDRINUSE' && code !== 'EACCES') throw error
    } finally {
      await Promise.all([once(server.close(), 'close'), once(socket.close(), 'close')])
    }
  }
}
