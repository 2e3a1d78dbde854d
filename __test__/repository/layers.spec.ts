import { readdirSync, readFileSync } from 'node:fs'
import { posix } from 'node:path'
import test from 'ava'

const root = new URL('../../ts/', import.meta.url)
/** The source files, named by their path below `ts/` with `/` on every platform. */
const sources = readdirSync(root, { recursive: true, encoding: 'utf8' })
  .map((name) => name.replaceAll('\\', '/'))
  .filter((name) => name.endsWith('.ts'))
  .map((name) => ({ name, text: readFileSync(new URL(name, root), 'utf8') }))

/** Files that may call the addon. `import type` is allowed anywhere, because it loads no code. */
const CALLERS = [
  'cli/doctor.ts',
  'cli/storage.ts',
  'cluster.ts',
  'coordination/ring/index.ts',
  'lifecycle.ts',
  'tools/merkle.ts',
  'tools/phi.ts',
  'tools/simulate.ts',
]

/**
 * The directories of `ts/` in the order of docs/contributors/architecture.md. A file may import only from its own
 * directory and earlier ones.
 */
const LAYERS = [
  'common',
  'addon',
  'options',
  'health',
  'members',
  'state',
  'messages',
  'coordination',
  'operation',
  'tools',
  '.',
  'cache',
  'presence',
  'counters',
  'integrations',
  'playground',
  'cli',
]

/** Any directory may import this file, so it must load no code from above `common`. */
const INTERNALS = 'internals.ts'

/** Returns the imports of a file, as paths below `ts/`. */
function imports({ name, text }: { name: string; text: string }): { from: string; typeOnly: boolean }[] {
  const found = text.matchAll(
    /^(?:import|export)\s+(type\s)?[^'"]*?from\s+'(\.[^']+)'|(typeof )?\bimport\('(\.[^']+)'\)/gms,
  )
  return [...found].map(([, type, from, typeOf, later = '']) => {
    const path = posix.join(posix.dirname(name), from ?? later)
    return { from: path, typeOnly: (type ?? typeOf) !== undefined }
  })
}

test('only native.ts loads the binding, and only the listed files call it', (t) => {
  for (const { name, text } of sources) {
    if (name === 'native.ts') continue
    // Resolving the loader's path does not load it.
    t.notRegex(text, /(?<!\.resolve\('\.\/native\/)hearsay\.cjs/, name)
    const calls = imports({ name, text }).some(({ from, typeOnly }) => from === 'native.ts' && !typeOnly)
    t.is(calls, CALLERS.includes(name), name)
  }
})

test('no source imports an entry point of the package', (t) => {
  // The playground runs its members through `hearsay/testing`, as a user's program would.
  for (const source of sources.filter(({ name }) => name !== 'playground/fleet.ts')) {
    for (const { from } of imports(source)) t.false(['index.ts', 'testing.ts'].includes(from), source.name)
  }
})

test('internals.ts imports only types from the directories above common', (t) => {
  const imported = sources.filter(({ name }) => name === INTERNALS).flatMap(imports)
  t.not(imported.length, 0)
  for (const { from, typeOnly } of imported) t.true(typeOnly || from.startsWith('common/'), from)
})

test('directories import only from lower layers', (t) => {
  // These belong to `addon`. They are at the top level because they locate the package relative to themselves.
  const addonFiles = ['native.ts', 'installation.ts']
  const layerOf = (name: string): number =>
    LAYERS.indexOf(addonFiles.includes(name) ? 'addon' : (posix.dirname(name).split('/')[0] ?? ''))
  for (const source of sources) {
    t.true(layerOf(source.name) >= 0, `${source.name} is in an unknown directory`)
    for (const { from } of imports(source)) {
      if (from.startsWith('..') || from === INTERNALS) continue
      t.true(layerOf(from) <= layerOf(source.name), `${source.name} imports ${from}`)
    }
  }
  const manual = readFileSync(new URL('../../docs/contributors/architecture.md', import.meta.url), 'utf8')
  const listed = [...manual.matchAll(/^\| `ts\/(\w*)\/?` \|/gm)].map(([, layer]) => layer || '.')
  t.deepEqual(listed, LAYERS)
})
