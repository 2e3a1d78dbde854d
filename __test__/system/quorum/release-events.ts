// The rows that only the comparison of two releases runs: the checklist's options, and one faulty server.
import { setTimeout as sleep } from 'node:timers/promises'
import type { Deployment } from './deployment.ts'
import { type Event, ON_SEVERAL_HOSTS, SETUPS, type Sequence, THREE_HOSTS } from './events.ts'

/**
 * A lone seed waits 10 s for the others. After the long gap, the first hosts have decided without the last, and
 * after the short gap they still wait. A gap close to 10 s would leave that to chance.
 */
const [BOOT_GAP_MS, SHORT_GAP_MS] = [13_000, 2_000]
/** A delete may miss writes from just before a long separation, so the members first compare their states. */
const COMPARE_MS = 8_000

/** The options of docs/production/checklist.md. Every deployment has names, fixed ports and a key. */
const withChecklist = ({ events, setups }: Sequence): Sequence => ({
  events: events.map((event) => ({ ...event, title: `${event.title} (checklist)` })),
  setups,
  options: ({ hosts, storage }) => ({
    cluster: 'shop',
    bootstrapExpect: (hosts >> 1) + 1,
    deploymentSize: hosts === 2 && !storage ? 2 : undefined,
  }),
})

const frozen: Event = {
  title: 'The coordinator freezes',
  cause: async (deployment) => deployment.freeze(await deployment.coordinator()),
}

const clockAhead: Event = {
  title: 'The coordinator restarts with its clock an hour ahead',
  async cause(deployment) {
    const coordinator = await deployment.coordinator()
    await deployment.kill([coordinator])
    await deployment.startWithWrongClock(coordinator.host, 1)
  },
}

const powerFailure =
  (fault: string, startThird: (deployment: Deployment) => Promise<void>) =>
  (gapMs: number): Event => ({
    title: `All hosts lose power and boot ${gapMs / 1_000} s apart, and one ${fault}`,
    async cause(deployment) {
      await deployment.powerOff(deployment.hosts)
      await startThird(deployment)
      await deployment.start([1])
      await sleep(gapMs)
      await deployment.start([2])
    },
  })

const bootsFrozen = powerFailure('freezes after its boot', async (deployment) => {
  await deployment.start([3])
  deployment.freeze(deployment.on(3))
})

const bootsBehind = powerFailure('boots with its clock a month behind', (deployment) =>
  deployment.startWithWrongClock(3, -720),
)

/** Stops the processes one at a time, newest first, and skips this time. */
async function stopFor(hours: number, deployment: Deployment): Promise<void> {
  for (const worker of deployment.workers.toReversed()) await deployment.shutDown([worker])
  deployment.skippedHours += hours
}

const staleFirst = (gapMs: number): Event => ({
  title: `All hosts start after three days, a stale one ${gapMs / 1_000} s earlier`,
  async cause(deployment, settle) {
    await sleep(COMPARE_MS)
    await deployment.shutDown([deployment.on(1)])
    await settle()
    await stopFor(72, deployment)
    await deployment.start([1])
    await sleep(gapMs)
    await deployment.start(deployment.hosts.slice(1))
  },
})

const staleSpare: Event = {
  title: 'A stale host writes alone on a weekend, and later joins',
  async cause(deployment, settle, expectKey) {
    await sleep(COMPARE_MS)
    await stopFor(56, deployment)
    await deployment.start([1, 2])
    await settle()
    await sleep(COMPARE_MS)
    await stopFor(40, deployment)
    await deployment.start([3])
    await deployment.on(3).call('write', ['started'], [])
    expectKey('started')
    await sleep(BOOT_GAP_MS)
    await stopFor(24, deployment)
    await deployment.start([1, 2])
    await sleep(BOOT_GAP_MS)
    await deployment.start([3])
  },
}

const ONE_FAULTY_SERVER: Sequence[] = [
  { events: [frozen, bootsFrozen(BOOT_GAP_MS), bootsBehind(BOOT_GAP_MS), clockAhead], setups: THREE_HOSTS },
  { events: [bootsFrozen(SHORT_GAP_MS), bootsBehind(SHORT_GAP_MS)], setups: THREE_HOSTS },
  { events: [staleSpare], setups: THREE_HOSTS.filter(({ storage }) => storage) },
  {
    events: [BOOT_GAP_MS, SHORT_GAP_MS].map(staleFirst),
    setups: SETUPS.filter(({ hosts, storage }) => hosts > 1 && storage),
  },
]

export const RELEASE_SEQUENCES: Sequence[] = [
  ...ONE_FAULTY_SERVER,
  ...[...ONE_FAULTY_SERVER, ...ON_SEVERAL_HOSTS].map(withChecklist),
]
