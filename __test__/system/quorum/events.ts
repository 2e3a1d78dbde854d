// The rows and columns of the table in docs/production/quorum.md.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Deployment, Setup } from './deployment.js'

export interface Event {
  /** The first cell of the row. */
  title: string
  /** Whether the event leaves a deployment of one host without any host. */
  needsSecondHost?: boolean
  /** Whether all members set `deploymentSize`. Only the first event of a sequence decides that. */
  statesSize?: boolean
  /** `settle` waits until locks and updates work on all running processes. */
  cause(deployment: Deployment, settle: () => Promise<void>): Promise<void>
}

/** Longer than the time for which a voter is certain that it has not been replaced (L13). */
const REBOOT_MS = 20_000

export const SETUPS: Setup[] = [1, 2, 3].flatMap((hosts) =>
  [false, true].map((storage) => ({ hosts, storage })),
)

export const titleOf = ({ hosts, storage }: Setup): string =>
  `${hosts} ${hosts === 1 ? 'host' : 'hosts'}${storage ? ', `storage`' : ''}`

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
  title: 'The coordinator crashes and restarts',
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
  needsSecondHost: true,
  statesSize: true,
}

const hostLoss: Event = {
  title: "The coordinator's host is lost",
  needsSecondHost: true,
  cause: async (deployment) => deployment.powerOff([(await deployment.coordinator()).host]),
}

const restartAfterLoss: Event = {
  title: 'The same, and later a full stop and start',
  needsSecondHost: true,
  cause: stopAndStart,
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
  needsSecondHost: true,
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
  scaleDown,
  restartAfterScaleDown,
  fullStop,
  powerFailure,
  partialReturn,
]

/** The events of a sequence happen to one deployment, because starting processes takes most of the CPU time. */
export const SEQUENCES: Event[][] = [
  [rollingRestart, fullStop, scaleDown, restartAfterScaleDown],
  [crash, hostLoss, restartAfterLoss],
  [reboot, powerFailure, partialReturn],
  [rebootOfFixedSize],
]
