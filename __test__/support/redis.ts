import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createRequire } from 'node:module'
import type { ServerOptions } from 'socket.io'
import { which } from '../../scripts/build/tools.mjs'
import { freePort } from './ports.mjs'
import { until } from './until.ts'

/** The path of `redis-server`; undefined if it is not installed. */
export const REDIS_SERVER: string | undefined = which('redis-server')

export interface RedisServer extends AsyncDisposable {
  port: number
  /** Creates Socket.IO's Redis adapter, with its own connections. */
  createAdapter(options: { key: string; requestsTimeout: number }): ServerOptions['adapter']
}

/** Starts Redis on loopback, without persistence. */
export async function startRedis(): Promise<RedisServer> {
  // Loaded here, so that a skipped test does not pay for them.
  const require = createRequire(import.meta.url)
  const [Redis, { createAdapter }] = [require('ioredis'), require('@socket.io/redis-adapter')]
  const port = await freePort()
  const flags = ['--bind', '127.0.0.1', '--port', `${port}`, '--save', '']
  const child = spawn(REDIS_SERVER as string, flags, { stdio: ['ignore', 'pipe', 'inherit'] })
  const exited = once(child, 'exit')
  const kill = (): boolean => child.kill('SIGKILL')
  process.on('exit', kill)
  let output = ''
  child.stdout.on('data', (text) => (output += text))
  await until(() => {
    if (child.exitCode !== null) throw new Error(`redis-server exited:\n${output}`)
    return output.includes('Ready to accept connections')
  })
  // Each namespace adds listeners.
  const connect = () => new Redis(port, '127.0.0.1').setMaxListeners(0)
  const clients: { quit(): Promise<unknown> }[] = []
  return {
    port,
    createAdapter(options) {
      const pair = [connect(), connect()]
      clients.push(...pair)
      return createAdapter(...pair, options)
    },
    async [Symbol.asyncDispose]() {
      await Promise.all(clients.map((client) => client.quit()))
      kill()
      await exited
    },
  }
}
