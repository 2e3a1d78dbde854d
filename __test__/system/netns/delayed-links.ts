// Delays packets between network namespaces with VDE's wirefilter, because not every kernel has netem.
import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../support/until.ts'
import type { Lab } from './lab.mjs'

export interface DelayedLink {
  /** The ports of the bridge that move behind this link. */
  ports: string[]
  /** The one-way delay to the bridge. */
  delayMs: number
  /** The delay varies by up to this time, which also reorders packets. */
  jitterMs: number
  /** Packet loss in each direction. Default: 0. */
  lossPercent?: number
}

/**
 * Connects each link's ports to `bridge` through two tap devices, with wirefilter between them. Their sockets go
 * into `directory`. Returns the forwarding processes, which exit with this process at the latest.
 */
export async function delayLinks(
  lab: Pick<Lab, 'ip' | 'launcher' | 'run'>,
  bridge: string,
  links: DelayedLink[],
  directory: string,
): Promise<ChildProcess[]> {
  const programs: ChildProcess[] = []
  const start = (...line: string[]): void => {
    const [program = '', ...words] = [...lab.launcher('hub'), ...line]
    // Both programs exit when their standard input closes. In their own sessions, they do not compete with the members.
    programs.push(spawn(program, words, { stdio: ['pipe', 'ignore', 'ignore'], detached: true }))
  }
  // VDE passes packets through Unix sockets, whose default queue would drop bursts.
  lab.run('hub', ['sysctl', '-qw', 'net.unix.max_dgram_qlen=10000'])
  for (const [n, { ports, delayMs, jitterMs, lossPercent = 0 }] of links.entries()) {
    for (const command of [
      `tuntap add near${n} mode tap`,
      `tuntap add far${n} mode tap`,
      `link add edge${n} up type bridge`,
      ...ports.map((port) => `link set ${port} master edge${n}`),
      `link set near${n} master edge${n} txqueuelen 10000 up`,
      `link set far${n} master ${bridge} txqueuelen 10000 up`,
    ])
      lab.ip('hub', command)
    const socket = join(directory, `wire${n}`)
    start('vde_switch', '--hub', '--tap', `near${n}`, '--sock', socket)
    await until(() => existsSync(join(socket, 'ctl')))
    start(
      'wirefilter',
      '-v',
      `${socket}:tap://far${n}`,
      '-d',
      `${delayMs}+${jitterMs}`,
      '-l',
      `${lossPercent}`,
    )
  }
  return programs
}
