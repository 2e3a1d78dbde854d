// A server of jobs.mjs. It uses hearsay only for cron jobs.

import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import cron from 'node-cron'
import { answer } from '../../support/calls.mjs'

/** @type {any} */
let cluster
/** @type {string[]} The runs that started here, each as the task's name and the scheduled second. */
const runs = []
/** @type {string[]} */
const failures = []

answer({
  /** @param {string} directory The package of a release. @param {object} options @param {string[]} tasks */
  async start(directory, options, tasks) {
    const load = (/** @type {string} */ file) => import(pathToFileURL(join(directory, 'dist', file)).href)
    cluster = await (await load('index.js')).Cluster.start({ ...options, logger: {} })
    cluster.on('problem', (/** @type {any} */ { code, message }) => {
      if (code === 'jobs-stopped') failures.push(message)
    })
    cron.setRunCoordinator((await load('integrations/node-cron.js')).runCoordinator(cluster))
    for (const name of tasks) {
      // The tolerance keeps node-cron from dropping a run on a busy machine.
      const schedule = { name, distributed: true, missedExecutionTolerance: 60_000 }
      cron.schedule('* * * * * *', ({ date }) => runs.push(`${name} ${Math.floor(+date / 1_000)}`), schedule)
    }
    await cluster.ready({ members: 3, timeoutMs: 60_000 })
  },
  shutdown: () => cluster.shutdown({ delayMs: 1_000 }),
  report: () => ({ runs, failures }),
})
