import { chmodSync, mkdtempSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Cluster } from '../../ts/index.ts'
import { SPACES } from '../../ts/state/watchers.ts'
import { child } from '../support/child.ts'
import { ask, collect, type Line } from '../support/http.ts'
import { unix } from '../support/signals.ts'
import { until } from '../support/until.ts'

const modeOf = (path: string) => (statSync(path).mode & 0o777).toString(8)

function storePath(t: ExecutionContext): string {
  const top = mkdtempSync(join(tmpdir(), 'hearsay-modes-'))
  t.teardown(() => rmSync(top, { recursive: true, force: true }))
  return join(top, 'data', 'member')
}

test('keys of namespaces appear neither over HTTP nor in the log of a rejected entry', async (t) => {
  const lines: Line[] = []
  await using a = await Cluster.start()
  await using _b = await Cluster.start({
    seeds: [a.self.address],
    limits: { storeBytesMax: 1024 },
    logger: collect(lines),
  })
  a.namespace('sessions').state.set('SECRET', 'x'.repeat(2_000))
  const { port } = await a.listen({ port: 0 })
  for (const prefix of [SPACES, `${SPACES}sessions\0`].map(encodeURIComponent)) {
    for (const path of [`/v1/state?prefix=${prefix}`, `/v1/watch/${prefix}`, `/v1/state/${prefix}SECRET`])
      t.like(await ask(port, path), { status: 400, json: { error: { code: 'ERR_HEARSAY_KEY' } } })
    for (const query of [`after=${prefix}`, `prefix=${encodeURIComponent(SPACES.slice(0, -1))}`])
      t.like((await ask(port, `/v1/state?${query}`)).json, { size: 0, more: false })
  }
  const refused = () => lines.find(({ message }) => message === 'rejected a replicated entry')
  await until(() => refused() !== undefined)
  t.like(refused()?.fields, { namespace: 'sessions', key: undefined })
  t.false(JSON.stringify(lines).includes('SECRET'))
})

unix('a new store is readable only by its owner', async (t) => {
  const path = storePath(t)
  const ended = await child(`
    process.umask(0o022)
    await (await Cluster.start({ storage: { path: ${JSON.stringify(path)} } })).leave()`)
  t.like(ended, { code: 0, stderr: '' })
  t.deepEqual(
    ['..', '.', 'hearsay.log', 'hearsay.lock'].map((name) => modeOf(join(path, name))),
    ['755', '700', '600', '600'],
  )
})

unix('a store keeps its mode when it is rewritten, and gets a warning if everyone can read it', async (t) => {
  const path = storePath(t)
  const file = join(path, 'hearsay.log')
  await (await Cluster.start({ storage: { path } })).leave()
  for (const [directory, mode, warnings] of [
    ['755', '644', 1],
    ['700', '644', 0],
    ['755', '640', 0],
    ['755', '600', 0],
  ] as const) {
    chmodSync(path, directory)
    chmodSync(file, mode)
    const lines: Line[] = []
    await using a = await Cluster.start({ storage: { path }, logger: collect(lines) })
    t.is(
      lines.filter(({ message }) => message === 'other users of this machine can read the store').length,
      warnings,
    )
    for (let { ino } = statSync(file), n = 0; statSync(file).ino === ino; n++) {
      a.state.set('k', String(n).padEnd(400_000))
      await a.state.flush({ timeoutMs: 60_000 })
    }
    t.deepEqual([modeOf(path), modeOf(file)], [directory, mode])
  }
})
