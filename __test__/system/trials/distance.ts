// Delays the packets between hosts with VDE's wirefilter, because not every kernel has netem. It must run in
// the sandbox, which ends the programs that it starts.
import { spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { until } from '../../support/until.js'
import type { Lab } from './machines.js'

/** Each delay varies by up to this time, which also reorders packets. */
const JITTER_MS = 2

export interface DistantHost {
  /** The one-way delay to the bridge `lan`. */
  delayMs: number
  /** The ports of its pods on that bridge. */
  ports: string[]
}

/** Moves the pods of each host to a bridge behind a delayed link. Returns the IDs of the forwarding processes. */
export async function delayHosts(lab: Lab, hosts: DistantHost[]): Promise<number[]> {
  const start = (...line: string[]): number => {
    const [program = '', ...words] = [...lab.launcher('hub'), ...line]
    // Both programs exit when their standard input closes. In their own sessions, they do not compete with the members.
    return spawn(program, words, { stdio: ['pipe', 'ignore', 'ignore'], detached: true }).pid as number
  }
  // VDE passes packets through Unix sockets, whose default queue would drop bursts.
  lab.run('hub', ['sysctl', '-qw', 'net.unix.max_dgram_qlen=10000'])
  const pids: number[] = []
  for (const [n, { delayMs, ports }] of hosts.entries()) {
    const commands = [
      `tuntap add near${n} mode tap`,
      `tuntap add far${n} mode tap`,
      `link add edge${n} up type bridge`,
      ...ports.map((port) => `link set ${port} master edge${n}`),
      `link set near${n} master edge${n} txqueuelen 10000 up`,
      `link set far${n} master lan txqueuelen 10000 up`,
    ]
    lab.run('hub', ['ip', '-batch', '-'], `${commands.join('\n')}\n`)
    const socket = `/run/wire${n}`
    pids.push(start('vde_switch', '--hub', '--tap', `near${n}`, '--sock', socket))
    await until(() => existsSync(`${socket}/ctl`))
    pids.push(start('wirefilter', '-v', `${socket}:tap://far${n}`, '-d', `${delayMs}+${JITTER_MS}`))
  }
  return pids
}
