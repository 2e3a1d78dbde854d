// A server that runs a distributed task every second.
import { setTimeout as sleep } from 'node:timers/promises'
import cron from 'node-cron'
import { Cluster } from '../../ts/index.ts'
import { runCoordinator } from '../../ts/integrations/node-cron.ts'
import { answer } from '../support/calls.mjs'

const runs: string[] = []
const skipped: string[] = []
const { SEED } = process.env
const cluster = await Cluster.start({ profile: 'local', seeds: SEED ? [SEED] : [] })
cron.setRunCoordinator(runCoordinator(cluster))

answer({
  address: () => cluster.self.address,
  members: (members: number) => cluster.waitFor({ members, timeoutMs: 60_000 }),
  schedule: () => {
    const run = ({ date }: { date: Date }): unknown => runs.push(date.toISOString())
    const task = cron.schedule('* * * * * *', run, { name: 'count', distributed: true })
    task.on('execution:skipped', ({ date }) => {
      skipped.push(date.toISOString())
    })
  },
  runs: () => runs,
  skipped: () => skipped,
  /** Leaves just after a run is due. This waits in real time, because node-cron follows the wall clock. */
  leave: async () => {
    await sleep(1_001 - (Date.now() % 1_000))
    await cluster.leave()
    for (const task of cron.getTasks().values()) await task.stop()
  },
})
