// A Socket.IO server in a separate process, so that a test can kill it.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { Server } from 'socket.io'
import { Cluster } from '../../ts/index.ts'
import { createAdapter } from '../../ts/integrations/socket-io.ts'
import { answer } from '../support/calls.mjs'

const cluster = await Cluster.start({ profile: 'local', seeds: [process.env.SEED ?? ''] })
const http = createServer()
const recovery = process.env.RECOVERY === undefined ? {} : { connectionStateRecovery: {} }
const io = new Server(http, { adapter: createAdapter(cluster), ...recovery })
io.on('hello', (name: string, answer: (text: string) => void) => answer(`hello ${name}`))
await new Promise<void>((resolve) => http.listen(0, '127.0.0.1', resolve))

answer({
  port: () => (http.address() as AddressInfo).port,
  blockEventLoop: (ms: number) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms),
  emit: (count: number) => {
    for (let n = 0; n < count; n++) io.to('room').emit('number', n)
    io.emit('all', { bytes: Buffer.from([0, 255]), more: [Uint8Array.of(7)] }, new Date(0), '\0b0 9')
  },
})
