// @ts-check
// The ava configuration of every tier, of the workflows and of plain `npx ava`.
import { availableParallelism } from 'node:os'
import { recordingConfig } from './scripts/test/ava-results.mjs'

/** The files that take a minute or more. They start first, so that the short files run beside them. */
const LONG = /[\\/](netns|quorum|quorum-faults|regions|idle|trials|scenes|page|install|lock|keys)\.spec\./

/** @type {(file: string) => number} */
const rank = (file) => (LONG.test(file) ? 0 : 1)

export default {
  ...recordingConfig(),
  files: ['__test__/**/*.spec.ts'],
  extensions: ['ts'],
  require: ['./scripts/test/worker-setup.cjs'],
  environmentVariables: {
    npm_config_loglevel: 'notice',
    // With extra certificates, Node.js parses all certificates when it starts, which triples the cost of a start. A test that downloads
    // something restores the variable for that child.
    NODE_EXTRA_CA_CERTS: '',
    HEARSAY_TEST_CA_CERTS: process.env.NODE_EXTRA_CA_CERTS ?? '',
  },
  workerThreads: false,
  timeout: '2m',
  // Most tests wait for timers and sockets, so several files share a core. Without this, ava runs two files at a time in CI.
  concurrency: Math.min(2 * availableParallelism() + 1, 12),
  /** @type {(a: string, b: string) => number} */
  sortTestFiles: (a, b) => rank(a) - rank(b) || a.localeCompare(b),
}
