// Runs some of the members of the cluster in which cost.mjs calls `discover`.
import { answer } from '../../__test__/support/calls.mjs'
import { Cluster } from '../../dist/index.js'

answer({
  async start(options) {
    await Cluster.start({ ...options, logger: {} })
  },
})
