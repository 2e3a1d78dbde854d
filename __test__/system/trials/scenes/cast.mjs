// Processes for a scene, which needs a cluster of its own. They have loaded the library before their members start, so a scene decides
// to the millisecond when that happens.
import { once } from 'node:events'
import { createServer } from 'node:net'
import { fileURLToPath } from 'node:url'
import { answer } from '../../../support/calls.mjs'
import { MemberProcess } from '../../../support/member-process.mjs'

/** Answers the calls that `calls` returns. That gets a function that starts a member. */
export async function act(calls) {
  const { Cluster } = await import('../../../../dist/index.js')
  // Trials that run at the same time may get each other's former ports.
  const start = (options) =>
    Cluster.start({ cluster: `scene-${process.ppid}`, bind: '127.0.0.1:0', ...options })
  answer({ loaded: () => {}, ...calls(start) })
}

/** Calls `play` with a function that starts so many processes of the script at `url`, and kills them afterwards. */
export async function withCast(url, play) {
  const all = []
  const hire = async () => {
    const one = new MemberProcess(`s${all.length}`, [process.execPath, fileURLToPath(url)])
    all.push(one)
    await one.call('loaded')
    return one
  }
  try {
    return await play((count) => Promise.all(Array.from({ length: count }, hire)))
  } finally {
    await Promise.all(all.map((one) => one.kill()))
  }
}

/** Addresses on loopback that were free a moment ago. */
export async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'))
  await Promise.all(servers.map((server) => once(server, 'listening')))
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`)
  await Promise.all(servers.map((server) => once(server.close(), 'close')))
  return addresses
}

/** Undefined if somebody else has taken a free address meanwhile. Throws every other error. */
export function unlessTaken(error) {
  if (!/ERR_HEARSAY_BIND|EADDRINUSE/.test(error.message)) throw error
}
