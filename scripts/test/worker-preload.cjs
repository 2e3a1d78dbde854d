// @ts-check
// The tiers load this into each test process before ava, to save CPU time.
const { AVA_PACKAGES } = require('./ava-packages.cjs')

// Each process would read the maps of all its modules. The summary maps only the frames of failures.
if (process.env.HEARSAY_TEST_RECORDS !== undefined) process.setSourceMapsEnabled(false)

for (const { source, bundle } of AVA_PACKAGES) {
  require(bundle)
  require.cache[source] = require.cache[bundle]
}

// Node.js cannot use the code cache of its own modules once a flag has changed, so the common ones are loaded first.
for (const name of ['crypto', 'fs/promises', 'perf_hooks', 'worker_threads']) require(`node:${name}`)
// Most test processes exit before V8's optimising compiler pays off. worker-setup.cjs has the exceptions.
require('node:v8').setFlagsFromString('--no-opt')
