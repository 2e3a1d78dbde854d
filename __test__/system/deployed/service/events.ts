// What happens to the service while its users count.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Patience } from './api.ts'
import { type Counts, FAULTS, type Fault, SPLIT_FAULTS } from './counts.ts'
import { FIRST_HOSTS, type Host } from './network.ts'
import { newSecret, type Servers } from './servers.ts'
import { split } from './split.ts'

export interface ServiceEvent {
  /** The counts that must be zero on hearsay: all of them, if an operator causes the event. */
  forbidden: readonly Fault[]
  onlyHearsay?: true
  /** Whether each server runs in a network namespace. */
  needsMachines?: true
  run(servers: Servers, run: { deployments: number; counts: Counts; patience: Patience }): Promise<void>
}

async function deploy(servers: Servers): Promise<void> {
  for (const host of FIRST_HOSTS) {
    await servers.stop(host)
    await servers.start(host)
  }
}

export const EVENTS: Record<string, ServiceEvent> = {
  deploy: {
    forbidden: FAULTS,
    async run(servers, { deployments }) {
      for (let done = 0; done < deployments; done++) await deploy(servers)
    },
  },
  scale: {
    forbidden: FAULTS,
    async run(servers) {
      await servers.stop(2)
      await servers.stop(1)
      // Long enough for the last server to report that it is alone.
      await sleep(20_000)
      await Promise.all(([1, 2, 3] satisfies Host[]).map((host) => servers.start(host)))
      await sleep(10_000)
    },
  },
  /** Rotates the key in both ways: with the `hearsay` command, and then by three deployments. */
  rotate: {
    forbidden: FAULTS,
    onlyHearsay: true,
    async run(servers) {
      const [first = '', second, third] = [servers.keys[0], newSecret(), newSecret()]
      for (const [round, key] of Object.entries({ install: second, use: second, remove: first })) {
        await servers.command('keys', round, key)
        await sleep(2_000)
      }
      for (const keys of [[second, third], [third, second], [third]]) {
        servers.keys = keys
        await deploy(servers)
      }
    },
  },
  kill: {
    forbidden: [],
    async run(servers) {
      await servers.kill(0)
      // `RestartSec` of wiki.service.
      await sleep(2_000)
      await servers.start(0)
      await sleep(10_000)
    },
  },
  freeze: {
    forbidden: [],
    async run(servers) {
      servers.signal(0, 'SIGSTOP')
      await sleep(15_000)
      servers.signal(0, 'SIGCONT')
      await sleep(10_000)
    },
  },
  'lose-host': {
    forbidden: [],
    async run(servers) {
      servers.loseHost(0)
      await sleep(25_000)
    },
  },
  split: {
    forbidden: [...SPLIT_FAULTS, 'repeated jobs'],
    needsMachines: true,
    run: (servers, { counts, patience }) => split(servers, counts, patience),
  },
}
