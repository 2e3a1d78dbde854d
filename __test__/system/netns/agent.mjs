// A member in its own process that does what most services do: it waits until it is ready, writes a default, and leads a task if it may.
// Its parent calls it as it calls ../../support/member-main.mjs.
import { Cluster } from '../../../dist/index.js'
import { answer } from '../../support/calls.mjs'

let cluster
let isReady = false
/** When this member led the task, in wall-clock times that can be compared between processes of one machine. */
const terms = []

answer({
  async start({ throws, ...options }) {
    const seeds = throws === undefined ? options.seeds : () => Promise.reject(new Error(throws))
    cluster = await Cluster.start({ ...options, seeds })
    cluster.ready({ timeoutMs: 3_600_000 }).then(
      () => {
        isReady = true
        cluster.state.setDefault('default', options.name)
        // What a program writes that does not use `setDefault`.
        if (!cluster.state.has('set')) cluster.state.set('set', options.name)
      },
      () => {},
    )
    cluster.lead('task', async ({ signal }) => {
      const term = { from: Date.now(), to: Number.POSITIVE_INFINITY }
      terms.push(term)
      await new Promise((resolve) => signal.addEventListener('abort', resolve))
      term.to = Date.now()
    })
    return { address: cluster.self.address, pid: process.pid }
  },
  write(value) {
    for (const key of ['default', 'set']) cluster.state.set(key, value)
  },
  status() {
    const { ready, healthy, problems } = cluster.health()
    return {
      isReady,
      serves: ready,
      healthy,
      problems: problems.map(({ code }) => code),
      size: cluster.size,
      values: ['default', 'set'].map((key) => cluster.state.get(key)),
      leads: terms.some(({ to }) => to === Number.POSITIVE_INFINITY),
      terms,
      voterCount: cluster.voters().length,
      isCoordinator: cluster
        .voters()
        .some(({ name, coordinator }) => coordinator && name === cluster.self.name),
    }
  },
  stop: () => cluster?.stop(),
})
