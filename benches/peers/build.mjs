// Installs and builds the libraries with which hearsay is compared, each with the lock file of its own package manager. Says which cannot
// be built on this machine, and why.
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT, run, tools } from '../../scripts/build/tools.mjs'
import { missing } from '../servers.mjs'
import { HEARSAY } from './cluster.mjs'

const HERE = join(ROOT, 'benches/peers')
const TARGET = join(ROOT, 'target')
const GO = join(TARGET, 'go-peers')
const RUST = join(TARGET, 'release/hearsay-bench-peers')

/** Put before a build, so that it does not slow down other processes. */
const gently = process.platform === 'win32' ? [] : ['nice', '-n', '10']
const isThere = (program, flag) => spawnSync(program, [flag]).error === undefined

/** Runs a build. Returns why it failed, or undefined. */
async function build(line, folder) {
  const { code, output } = await run([...gently, ...line], { quiet: true, cwd: join(HERE, folder) })
  if (code === 0) return undefined
  return `it cannot be built: ${output.trim().split('\n').at(-1)}`
}

/** The Go and Rust peers read CLOCK_MONOTONIC, which is the clock of `process.hrtime` only on Linux. */
const onLinux = (make) => (process.platform === 'linux' ? make : () => 'it is measured only on Linux')

const makers = {
  go: onLinux(() =>
    isThere('go', 'version') ? build(['go', 'build', '-o', GO, '.'], 'go') : 'Go is not installed',
  ),
  rust: onLinux(() =>
    build(['cargo', 'build', '--release', '--locked', '--quiet', '--target-dir', TARGET], 'rust'),
  ),
  node: async () =>
    Object.keys(JSON.parse(read('node/package.json')).dependencies).every((name) =>
      existsSync(join(HERE, 'node/node_modules', name)),
    )
      ? undefined
      : await build([...tools.npm, 'ci', '--no-audit', '--no-fund', '--ignore-scripts'], 'node'),
}

const read = (path) => readFileSync(join(HERE, path), 'utf8')
const goVersion = (name) => new RegExp(`${name} v(\\S+)`).exec(read('go/go.mod'))?.[1]
const rustVersion = (name) =>
  new RegExp(`name = "${name}"\\nversion = "([^"]+)"`).exec(read('rust/Cargo.lock'))?.[1]
const nodeVersion = (name) => JSON.parse(read('node/package.json')).dependencies[name]

/** Libraries that form a cluster. `program` is the command line of a process with members, which `cluster.mjs` controls. */
export const clusters = {
  hearsay: {
    version: JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')).version,
    program: HEARSAY,
  },
  memberlist: { made: 'go', version: goVersion('hashicorp/memberlist'), program: [GO, 'memberlist'] },
  serf: { made: 'go', version: goVersion('hashicorp/serf'), program: [GO, 'serf'] },
  chitchat: { made: 'rust', version: rustVersion('chitchat'), program: [RUST, 'chitchat'] },
  foca: { made: 'rust', version: rustVersion('foca'), program: [RUST, 'foca'] },
}

/** Libraries that are only compared in single questions. */
export const others = {
  redis: { made: 'node', version: `client ${nodeVersion('ioredis')}`, isServer: true },
  nats: { made: 'node', version: `client ${nodeVersion('@nats-io/transport-node')}`, isServer: true },
  etcd: { made: 'node', version: `client ${nodeVersion('etcd3')}`, isServer: true },
  merkletreejs: { made: 'node', version: nodeVersion('merkletreejs') },
  okra: { made: 'node', version: nodeVersion('@canvas-js/okra-memory') },
  hashring: { made: 'node', version: nodeVersion('hashring') },
}

/**
 * Builds what these peers need.
 *
 * @param {string[]} names
 * @param {(text: string) => void} [say]
 * @returns {Promise<Record<string, string>>} why, for each peer that is skipped
 */
export async function prepare(names, say = () => {}) {
  const skipped = {}
  const errors = new Map()
  for (const name of names) {
    const { made } = clusters[name] ?? others[name]
    const lacks = missing(name)
    if (lacks !== undefined) {
      skipped[name] = lacks
      continue
    }
    if (made === undefined) continue
    if (!errors.has(made)) {
      say(`building the ${made} peers`)
      errors.set(made, await makers[made]())
    }
    const why = errors.get(made)
    if (why !== undefined) skipped[name] = why
  }
  return skipped
}
