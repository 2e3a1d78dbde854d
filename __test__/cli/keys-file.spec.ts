import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import {
  chmodSync,
  existsSync,
  lstatSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { writeKeys } from '../../ts/cli/keys-file.ts'
import { Cluster } from '../../ts/index.ts'
import { keyId } from '../../ts/operation/operator/key-id.ts'
import { changeKeys } from '../../ts/operation/operator/rotation.ts'
import { hearsay, type Running, start, WITH_TOKEN } from '../support/cli.ts'
import { afterSignal, unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const directory = mkdtempSync(join(tmpdir(), 'hearsay-keys-'))
test.after.always(() => rmSync(directory, { recursive: true, force: true }))
const keys = [new Uint8Array(32).fill(1), new Uint8Array(32).fill(2)]
const text = keys.map((key) => `${Buffer.from(key).toString('base64')}\n`).join('')

unix('writeKeys follows a symbolic link and keeps the file mode', (t) => {
  const [file, link] = [join(directory, 'real'), join(directory, 'link')]
  writeFileSync(file, 'old\n')
  chmodSync(file, 0o640)
  symlinkSync('real', link)
  writeKeys(link, keys)
  t.true(lstatSync(link).isSymbolicLink())
  t.is(readFileSync(file, 'utf8'), text)
  t.is(statSync(file).mode & 0o777, 0o640)
})

/** Whether this process may mount. That needs root and a capability that most containers lack. */
const canMount =
  process.getuid?.() === 0 &&
  spawnSync('mount', ['--bind', directory, directory]).status === 0 &&
  spawnSync('umount', [directory]).status === 0
const mounting = canMount ? test : test.skip

mounting('a bind-mounted keys file is written in place', (t) => {
  const [source, file] = [join(directory, 'source'), join(directory, 'mounted')]
  // Longer than the new content, so the write must truncate the file.
  writeFileSync(source, 'old\n'.repeat(100))
  writeFileSync(file, '')
  t.is(spawnSync('mount', ['--bind', source, file]).status, 0)
  try {
    writeKeys(file, keys)
    t.is(readFileSync(source, 'utf8'), text)
    t.false(existsSync(`${file}.next`))
  } finally {
    spawnSync('umount', [file])
  }
})

test('a key change reports dead members, and an agent that cannot write its keys file until it can', async (t) => {
  const [old = '', fresh = ''] = text.split('\n')
  const file = join(directory, 'agent')
  writeFileSync(file, `${old}\n`, { mode: 0o600 })
  await using a = await Cluster.start({ name: 'a', keys: [old], profile: 'local', logger: {} })
  const { url } = await a.listen({ port: 0, token: WITH_TOKEN.HEARSAY_TOKEN })
  const run = (...args: string[]) => hearsay(['keys', ...args], { ...WITH_TOKEN, HEARSAY_HTTP: url })
  const join_ = [
    '--join',
    a.self.address,
    '--bind',
    '127.0.0.1:0',
    '--http',
    '127.0.0.1:0',
    '--profile',
    'local',
  ]
  const [agent, lost] = ['agent', 'lost'].map((name) =>
    start(['agent', '--name', name, '--keys-file', file, ...join_], WITH_TOKEN),
  )
  await Promise.all([a.waitFor({ members: 3 }), agent?.printed(/member agent at/)])
  lost?.process.kill('SIGKILL')
  await once(a, 'memberDied')
  // Removing the file makes the write fail even if the test runs as root.
  rmSync(file)
  const install = await run('install', fresh)
  t.is(install.code, 1)
  t.regex(install.stdout, /^agent would restart with other keys: .*agent cannot be written: ENOENT/m)
  t.regex(install.stdout, /^lost is dead: give it these keys before it comes back$/m)
  t.is((await run('use', keyId(Buffer.from(fresh, 'base64')))).code, 1)
  t.regex(
    (await run('remove', keyId(Buffer.from(old, 'base64')))).stderr,
    /agent would restart with other keys/,
  )
  writeFileSync(file, '')
  // Backdate the file, because the agent treats a recently emptied file as partly written.
  utimesSync(file, 0, 0)
  await agent?.printed(/saved the changed keys to the keys file/)
  t.is(readFileSync(file, 'utf8'), `${fresh}\n${old}\n`)
  t.is((await run('remove', keyId(Buffer.from(old, 'base64')))).code, 0)
  t.is(readFileSync(file, 'utf8'), `${fresh}\n`)
  agent?.process.kill('SIGTERM')
  t.is((await agent?.ended)?.code, afterSignal(0))
})

/**
 * Starts an agent and resolves once it has joined. It is then still starting, because it must sync a large
 * value.
 */
async function starting(a: Cluster, file: string): Promise<Running> {
  a.state.set('large', 'x'.repeat(900_000))
  const joined = once(a, 'memberJoined')
  const addresses = ['--join', a.self.address, '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0']
  const agent = start(['agent', '--keys-file', file, ...addresses], WITH_TOKEN)
  await joined
  return agent
}
const slow = { bandwidth: { bytesPerSecondMax: 50_000 }, logger: {} }

test('a key installed while an agent is starting is saved to its keys file', async (t) => {
  const [old = '', fresh = ''] = text.split('\n')
  const file = join(directory, 'starting')
  writeFileSync(file, `${old}\n`, { mode: 0o600 })
  await using a = await Cluster.start({ keys: [old], ...slow })
  const agent = await starting(a, file)
  t.teardown(() => void agent.process.kill('SIGKILL'))
  const install = { change: 'install', key: Buffer.from(fresh, 'base64') } as const
  while (!(await changeKeys(a, install)).complete);
  await agent.printed(/saved the changed keys to the keys file/)
  t.is(readFileSync(file, 'utf8'), text)
})

unix('SIGHUP reloads the keys of an agent that is still starting', async (t) => {
  const [old = ''] = text.split('\n')
  const file = join(directory, 'hangup')
  writeFileSync(file, `${old}\n`, { mode: 0o600 })
  await using a = await Cluster.start({ keys: [old], ...slow })
  const agent = await starting(a, file)
  t.teardown(() => void agent.process.kill('SIGKILL'))
  writeFileSync(file, text)
  agent.process.kill('SIGHUP')
  t.regex(await agent.printed(/saved the changed keys.*\n/), /keys=2/)
})

unix('an agent never overwrites a keys file that was edited since it read it', async (t) => {
  const [leaked = '', fresh = ''] = text.split('\n')
  const file = join(directory, 'edited')
  writeFileSync(file, `${leaked}\n`, { mode: 0o600 })
  await using holder = await Cluster.start({ keys: [leaked], logger: {} })
  const addresses = ['--join', holder.self.address, '--bind', '127.0.0.1:0', '--http', '127.0.0.1:0']
  const agent = start(['agent', '--name', 'agent', '--keys-file', file, ...addresses], WITH_TOKEN)
  t.teardown(() => void agent.process.kill('SIGKILL'))
  await Promise.all([holder.waitFor({ members: 2 }), agent.printed(/member agent at/)])

  const edits = [`${leaked}\n${fresh}\n`, `${leaked}\nhalf a k`, `# new\n${leaked}\n${fresh}\n`]
  for (const [at, edit] of edits.entries()) {
    writeFileSync(file, edit)
    const install = { change: 'install', key: new Uint8Array(32).fill(3 + at) } as const
    const isRefused = ({ reason }: { reason: string }): boolean =>
      /changed since the agent read it/.test(reason)
    await until(async () => {
      const { complete, missing } = await changeKeys(holder, install)
      return complete || missing.some(isRefused)
    })
    t.is(readFileSync(file, 'utf8'), edit)
    t.false(existsSync(`${file}.next`))
  }

  agent.process.kill('SIGHUP')
  t.regex(await agent.printed(/saved the changed keys.*\n/), /keys=2/)
  t.is(readFileSync(file, 'utf8'), edits.at(-1) ?? '')
  const next = Buffer.alloc(32, 9)
  await until(async () => (await changeKeys(holder, { change: 'install', key: next })).complete)
  t.is(readFileSync(file, 'utf8'), `${text}${next.toString('base64')}\n`, 'a loaded file is updated again')
})
