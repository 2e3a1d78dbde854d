import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'

const closeAll = (...handles) => Promise.all(handles.map((handle) => once(handle.close(), 'close')))

/**
 * Binds one loopback port for both TCP and UDP, as a member does. A port that is free for one can be taken
 * for the other, and Windows reserves different ranges for each.
 */
export async function holdPort() {
  for (;;) {
    const server = createServer().listen(0, '127.0.0.1')
    await once(server, 'listening')
    const { port } = /** @type {import('node:net').AddressInfo} */ (server.address())
    const socket = createSocket('udp4')
    try {
      await once(socket.bind(port, '127.0.0.1'), 'listening')
      return { port, server, socket }
    } catch (error) {
      await closeAll(server, socket)
      const { code } = /** @type {NodeJS.ErrnoException} */ (error)
      if (code !== 'EADDRINUSE' && code !== 'EACCES') throw error
    }
  }
}

/**
 * A loopback port that was free a moment ago for both TCP and UDP.
 *
 * @returns {Promise<number>}
 */
export async function freePort() {
  const { port, server, socket } = await holdPort()
  await closeAll(server, socket)
  return port
}
