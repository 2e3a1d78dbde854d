// Where the servers run: all on loopback, or each in a network namespace, so that a firewall can separate them.

import { Lab } from '../../netns/lab.mjs'
import { sh } from '../../netns/namespaces.mjs'

/** The index of a host. The first three run from the start, and are the seeds. */
export type Host = 0 | 1 | 2 | 3
export const FIRST_HOSTS: Host[] = [0, 1, 2]

export const nameOf = (host: Host): string => `web-${host + 1}`

export interface Network {
  /** The IP address at which the hosts reach the database. */
  readonly front: string
  addressOf(host: Host): string
  /** The words before a command that run it on a host. */
  launcher(host: Host): string[]
  /** Drops all packets between a host and the other hosts. haproxy and the database still reach all of them. */
  isolate(host: Host): void
  heal(): void
}

function cannotSplit(): never {
  throw new Error('servers on loopback cannot be separated')
}

export const LOOPBACK: Network = {
  front: '127.0.0.1',
  addressOf: () => '127.0.0.1',
  launcher: () => [],
  isolate: cannotSplit,
  heal: cannotSplit,
}

/** Connects this process to new hosts. It must run in a network namespace of its own, which this call changes. */
export function createMachines(): Network {
  const [front, hosts] = ['10.9.0.100', [...FIRST_HOSTS, 3] satisfies Host[]]
  const addressOf = (host: Host) => `10.9.0.${host + 1}`
  const lab = new Lab()
  lab.connect(Object.fromEntries(hosts.map((host) => [nameOf(host), { lan: [`${addressOf(host)}/24`] }])))
  lab.ip('hub', `link add front master lan up type veth peer name lan netns ${process.pid}`)
  for (const command of ['link set lo up', `addr add ${front}/24 dev lan`, 'link set lan up'])
    sh(['ip', ...command.split(' ')])
  return {
    front,
    addressOf,
    launcher: (host) => lab.launcher(nameOf(host)),
    isolate(host) {
      const others = hosts.filter((other) => other !== host)
      lab.cut(nameOf(host), others.map(addressOf))
      for (const other of others) lab.cut(nameOf(other), [addressOf(host)])
    },
    heal: () => lab.heal(),
  }
}
