// The rows and columns of the table in docs/reference/restarts.md.
import { setTimeout as sleep } from 'node:timers/promises'
import type { ClusterOptions } from '../../../ts/index.ts'
import type { Deployment, Setup } from './deployment.ts'

export interface Event {
  /** The first cell of the row. */
  title: string
  /** `settle` waits until locks and updates work on all running processes. */
  cause(deployment: Deployment, settle: () => Promise<void>, expectKey: (key: string) => void): Promise<void>
}

/** Events that happen to one deployment in turn, because starting processes takes most of the CPU time. */
export interface Sequence {
  events: Event[]
  setups: Setup[]
  options?: (setup: Setup) => ClusterOptions
}

/** Longer than the time for which a voter is certain that it has not been replaced (L13). */
const REBOOT_MS = 20_000

export const SETUPS: Setup[] = [
  ...[1, 2, 3].flatMap((hosts) => [false, true].map((storage) => ({ hosts, storage }))),
  { hosts: 3, storage: true, isManual: true },
]

const ONE_HOST = SETUPS.filter(({ hosts }) => hosts === 1)
const SEVERAL_HOSTS = SETUPS.filter(({ hosts }) => hosts > 1)
export const THREE_HOSTS: Setup[] = SETUPS.filter(({ hosts }) => hosts === 3)

export const titleOf = ({ hosts, storage, isManual }: Setup): string =>
  `${hosts} ${hosts === 1 ? 'host' : 'hosts'}${storage ? ', `storage`' : ''}${isManual ? ', manual' : ''}`

async function stopAndStart(deployment: Deployment): Promise<void> {
  const hosts = deployment.workers.map(({ host }) => host)
  await deployment.shutDown(deployment.workers)
  await deployment.start(hosts)
}

const rollingRestart: Event = {
  title: 'Rolling restart',
  async cause(deployment, settle) {
    for (const [index, worker] of [...deployment.workers].entries()) {
      if (index > 0) await settle()
      await deployment.shutDown([worker])
      await deployment.start([worker.host])
    }
  },
}

const crash: Event = {
  title: 'The coordinator crashes and restarts¹',
  async cause(deployment) {
    const coordinator = await deployment.coordinator()
    await deployment.kill([coordinator])
    await deployment.start([coordinator.host])
  },
}

const reboot: Event = {
  title: "The coordinator's host reboots",
  async cause(deployment) {
    const { host } = await deployment.coordinator()
    await deployment.powerOff([host])
    await sleep(REBOOT_MS)
    await deployment.startHosts([host])
  },
}

const rebootOfFixedSize: Event = {
  ...reboot,
  title: 'The same with `deploymentSize`',
}

const hostLoss: Event = {
  title: "The coordinator's host is lost",
  cause: async (deployment) => deployment.powerOff([(await deployment.coordinator()).host]),
}

const restartAfterLoss: Event = {
  title: 'The same, and later a full stop and start',
  cause: stopAndStart,
}

const doubleLoss: Event = {
  title: 'Two hosts lose power, and one of them boots',
  async cause(deployment) {
    const survivor = await deployment.coordinator()
    const lost = deployment.hosts.filter((host) => host !== survivor.host)
    await deployment.powerOff(lost)
    await sleep(REBOOT_MS)
    await deployment.startHosts(lost.slice(1))
  },
}

const scaleDown: Event = {
  title: 'Scale-down to one process',
  async cause(deployment) {
    const coordinator = await deployment.coordinator()
    const others = deployment.workers.filter((worker) => worker !== coordinator)
    await deployment.shutDown([coordinator, ...others.slice(1)])
    await deployment.powerOff(deployment.hosts.filter((host) => host !== others[0]?.host))
  },
}

const restartAfterScaleDown: Event = {
  title: 'The same, and later that process restarts',
  cause: stopAndStart,
}

const fullStop: Event = { title: 'Full stop and start', cause: stopAndStart }

const powerFailure: Event = {
  title: 'All hosts lose power and boot',
  async cause(deployment) {
    await deployment.powerOff(deployment.hosts)
    await deployment.startHosts(deployment.hosts)
  },
}

const partialReturn: Event = {
  title: 'All hosts lose power, and one stays off',
  async cause(deployment) {
    const lost = await deployment.coordinator()
    await deployment.powerOff(deployment.hosts)
    await deployment.startHosts(deployment.hosts.filter((host) => host !== lost.host))
  },
}

export const EVENTS: Event[] = [
  rollingRestart,
  crash,
  reboot,
  rebootOfFixedSize,
  hostLoss,
  restartAfterLoss,
  doubleLoss,
  scaleDown,
  restartAfterScaleDown,
  fullStop,
  powerFailure,
  partialReturn,
]

export const ON_SEVERAL_HOSTS: Sequence[] = [
  [crash, hostLoss, restartAfterLoss],
  [reboot, powerFailure, partialReturn],
  [rollingRestart, fullStop, scaleDown, restartAfterScaleDown],
].map((events) => ({ events, setups: SEVERAL_HOSTS }))

/** The longest sequences come first, because they start in this order. */
export const SEQUENCES: Sequence[] = [
  ...ON_SEVERAL_HOSTS,
  {
    events: [rollingRestart, crash, reboot, fullStop, powerFailure, scaleDown, restartAfterScaleDown],
    setups: ONE_HOST,
  },
  { events: [doubleLoss], setups: THREE_HOSTS },
  { events: [rebootOfFixedSize], setups: SEVERAL_HOSTS, options: ({ hosts }) => ({ deploymentSize: hosts }) },
]
