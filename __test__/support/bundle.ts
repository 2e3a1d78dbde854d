// Bundles for child processes. A bundle starts several times faster than the TypeScript sources, and test
// files share it until a source changes.
import { createHash } from 'node:crypto'
import { copyFileSync, existsSync, mkdirSync, readdirSync, renameSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const root = fileURLToPath(new URL('../..', import.meta.url))
/** One level below the root, like `dist`, because the library finds its addon from there. */
const CACHE = join(root, '.cache')
const PREFIX = 'test-bundle-'
/** Bundles of other sources are removed at this age, when no test run can still use them. */
const MAX_AGE_MS = 24 * 3_600_000

const bundles = new Map<string, Promise<string>>()

/**
 * Returns the path of a bundle of this TypeScript file, which may import `ts/`, `__test__/support/` and npm
 * packages.
 */
export function bundle(entry: URL): Promise<string> {
  const path = bundles.get(entry.href) ?? build(fileURLToPath(entry))
  bundles.set(entry.href, path)
  return path
}

function fingerprint(entry: string): string {
  const sources = ['ts', '__test__/support'].flatMap((directory) =>
    readdirSync(join(root, directory), { recursive: true, encoding: 'utf8' }).map((name) =>
      join(root, directory, name),
    ),
  )
  const hash = createHash('sha256')
  for (const file of [entry, join(root, 'package-lock.json'), ...sources]) {
    const { mtimeMs, size } = statSync(file)
    hash.update(`${file} ${mtimeMs} ${size}\n`)
  }
  return hash.digest('hex').slice(0, 16)
}

/** Writes a file under a temporary name first, because other test files may read it at the same time. */
async function publish(file: string, write: (temporary: string) => unknown): Promise<void> {
  const temporary = join(CACHE, `${PREFIX}${process.pid}-${Math.random()}.tmp`)
  await write(temporary)
  try {
    renameSync(temporary, file)
  } catch (error) {
    // Windows cannot replace a file that is open, and another test file has just written the same content.
    if (!existsSync(file)) throw error
  }
}

async function build(entry: string): Promise<string> {
  const file = join(CACHE, `${PREFIX}${fingerprint(entry)}.mjs`)
  const age = (path: string): number =>
    Date.now() - (statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Number.NEGATIVE_INFINITY)
  if (age(file) < MAX_AGE_MS / 2) return file
  mkdirSync(CACHE, { recursive: true })
  for (const name of readdirSync(CACHE)) {
    if (name.startsWith(PREFIX) && age(join(CACHE, name)) > MAX_AGE_MS)
      rmSync(join(CACHE, name), { force: true })
  }
  for (const name of ['page.html', 'page-work.js', 'ring-drawing.js'])
    await publish(join(CACHE, name), (to) => copyFileSync(join(root, 'ts/operation/http', name), to))
  const esbuild = await import('esbuild')
  await publish(file, (outfile) =>
    esbuild.build({
      entryPoints: [entry],
      outfile,
      bundle: true,
      packages: 'external',
      format: 'esm',
      platform: 'node',
      target: 'node26',
    }),
  )
  return file
}
