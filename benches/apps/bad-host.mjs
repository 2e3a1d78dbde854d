// Measures how a host with a bad network delays the locks and elections of two healthy hosts. Each host is a network
// namespace with one application process, and for etcd with its own server. The bad host is never the lock coordinator
// or etcd's leader, and it competes for the same lock and task.
import { setTimeout as sleep } from 'node:timers/promises'
import { MemberProcess, nodeCommand } from '../../__test__/support/member-process.mjs'
import { Lab } from '../../__test__/system/netns/lab.mjs'
import { Fleet } from '../fleet.mjs'
import { now } from '../processes.mjs'

const CONTENDER = nodeCommand(new URL('contender.mjs', import.meta.url))
const HOSTS = { a: '10.9.0.1', b: '10.9.0.2', bad: '10.9.0.3' }
const BEFORE_FAULT_MS = 10_000
const FAULT_MS = 40_000
/** The rate during the fault is that of its last part, so that it excludes the first delay. */
const LAST_PART_MS = 15_000

/** @type {Record<string, (lab: Lab, healthy: MemberProcess) => unknown>} */
export const NETWORK_FAULTS = {
  deaf: (lab) => lab.filter('bad', 'drop'),
  'slow link': (lab, healthy) => {
    lab.run('hub', 'tc qdisc add dev bad-lan root tbf rate 2mbit burst 16kb latency 100ms'.split(' '))
    return healthy.call('import')
  },
}

/**
 * @typedef {object} Progress
 * @property {number} stallMs the longest time in which no healthy host got a turn
 * @property {number} rate the healthy hosts' rate of turns during the fault, as a share of their rate before it
 */

/**
 * @param {number[]} turns when the healthy hosts got their turns
 * @param {number} start when the fault began
 * @returns {Progress}
 */
function progressOf(turns, start) {
  const end = start + FAULT_MS
  /** @type {(from: number, to: number) => number[]} */
  const between = (from, to) => turns.filter((time) => time >= from && time < to).sort((a, b) => a - b)
  const times = [start, ...between(start, end), end]
  const rateBefore = between(start - BEFORE_FAULT_MS, start).length / BEFORE_FAULT_MS
  return {
    stallMs: Math.max(...times.slice(1).map((time, index) => time - times[index])),
    rate: between(end - LAST_PART_MS, end).length / LAST_PART_MS / rateBefore,
  }
}

/**
 * @param {{ system: string, root: string }} contestant `root` is the directory of hearsay's build
 * @param {string} fault one of `NETWORK_FAULTS`
 * @returns {Promise<Record<string, Progress>>} by the kind of turn: `lock` or `leader`
 */
export async function besideBadHost({ system, root }, fault) {
  const [lab, fleet] = [new Lab(), new Fleet()]
  try {
    const hosts = Object.entries(HOSTS)
    lab.connect(Object.fromEntries(hosts.map(([name, ip]) => [name, { lan: [`${ip}/24`] }])))
    for (const [name, ip] of hosts) {
      const line = [...lab.launcher(name), ...CONTENDER, system, ip, Object.values(HOSTS).join(), root]
      fleet.add(new MemberProcess(name, line))
    }
    const [first, second, bad] = fleet.processes
    // etcd's first two servers elect the leader, and hearsay's first caller becomes the coordinator.
    await Promise.all([first.call('start'), second.call('start')])
    await bad.call('start')
    for (const contender of fleet.processes) await contender.call('compete')
    await sleep(BEFORE_FAULT_MS + 1_000)
    const start = now()
    await Promise.all([NETWORK_FAULTS[fault](lab, first), sleep(FAULT_MS)])
    const turns = await Promise.all([first.call('turns'), second.call('turns')])
    /** @type {(kind: string) => [string, Progress]} */
    const ofKind = (kind) => [kind, progressOf([...turns[0][kind], ...turns[1][kind]], start)]
    return Object.fromEntries(['lock', 'leader'].map(ofKind))
  } finally {
    // SIGTERM lets each process stop its etcd server.
    await Promise.all(fleet.processes.map((contender) => contender.kill('SIGTERM')))
    await lab.close()
  }
}
