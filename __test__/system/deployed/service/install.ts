import assert from 'node:assert/strict'
import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { must, ROOT, tools } from '../../../../scripts/build/tools.mjs'

/** connect-redis 8 is the last version that supports ioredis, whose Sentinel client the adapter can use. */
const TWIN_PACKAGES = [
  '@socket.io/redis-streams-adapter@0.3.1',
  'connect-redis@8.1.0',
  'ioredis@6.2.0',
  'rate-limit-redis@6.0.2',
]

type Edit = [file: string, pattern: RegExp, replacement: string]

/** haproxy runs without TLS, syslog or another user. `startHaproxy` adds the servers. */
export const ON_LOOPBACK: Edit[] = [
  ['haproxy.cfg', /^ *(user|group|log|option httplog|server)\b.*\n/gm, ''],
  ['haproxy.cfg', /^ *bind .*/gm, '  bind "127.0.0.1:$PORT"'],
]

/** On a busy machine, any process can stall. These timeouts keep the others from giving up on it. */
const PATIENT: Edit[] = [
  ['haproxy.cfg', /^( *timeout \S+) .*/gm, '$1 100s'],
  ['src/sockets.ts', /pingTimeout: \w+/, 'pingTimeout: 60_000'],
  ['src/server.ts', /cluster: 'wiki',/, '$& failureDetector: { patienceMs: 30_000 },'],
  ['src/server.ts', /HearsaySessions\(cluster, \{/, '$& timeoutMs: 30_000,'],
  ['src/server.ts', /HearsayStore\(cluster, \{/, '$& timeoutMs: 30_000,'],
  ['src/server.ts', /createAdapter\(cluster/, '$&, { requestsTimeout: 30_000 }'],
  ['src/server.ts', /presence\(cluster/, '$&, { graceMs: 15_000 }'],
  ['src/server.ts', /shutdown\(\{/, '$& delayMs: 10_000,'],
  ['src/server.ts', /distributed: true,/, '$& suppressMissedWarning: true,'],
]

/** A new server waits only 100 ms for a key's former owner, and no option raises that timeout. */
function raiseFormerOwnerTimeout(dist: string): void {
  const pattern = /(FORMER_OWNER_TIMEOUT_MS\d* =) \d+/g
  const files = readdirSync(dist)
    .filter((name) => name.endsWith('.cjs'))
    .map((name) => join(dist, name))
    .filter((file) => readFileSync(file, 'utf8').search(pattern) !== -1)
  assert.notEqual(files.length, 0, `the package has no ${pattern}`)
  for (const file of files) writeFileSync(file, readFileSync(file, 'utf8').replace(pattern, '$1 10000'))
}

/** Installs and compiles a copy of the example as its page says, together with its Redis twin. */
export async function installService(directory: string, tarball: string, isTimed: boolean): Promise<void> {
  const filter = (path: string) => !['node_modules', 'dist', 'data'].includes(basename(path))
  cpSync(join(ROOT, 'examples/service'), directory, { recursive: true, filter })
  cpSync(join(ROOT, '__test__/system/deployed/service/redis'), join(directory, 'src/redis'), {
    recursive: true,
  })
  for (const [file, pattern, replacement] of [...ON_LOOPBACK, ...(isTimed ? [] : PATIENT)]) {
    const text = readFileSync(join(directory, file), 'utf8')
    assert.notEqual(text.search(pattern), -1, `the example's ${file} has no ${pattern}`)
    writeFileSync(join(directory, file), text.replace(pattern, replacement))
  }
  // All builds have the same version, so npm could keep the one of an earlier run.
  rmSync(join(directory, 'node_modules/hearsay'), { recursive: true, force: true })
  const flags = ['--no-audit', '--no-fund', '--no-package-lock', '--prefer-offline', '--ignore-scripts']
  await must([...tools.npm, 'install', ...flags, tarball, ...TWIN_PACKAGES], { cwd: directory })
  if (!isTimed) raiseFormerOwnerTimeout(join(directory, 'node_modules/hearsay/dist'))
  await must([...tools.npm, 'run', 'build'], { cwd: directory })
}
