// @ts-check
// `npm run playground`: `hearsay playground` from the sources, with the quick build of `npm run demo`.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { playgroundPage } from './build/pages.mjs'
import { setupDev } from './build/setup.mjs'
import { ROOT } from './build/tools.mjs'
import { loadEsbuild } from './demo/build.mjs'

/** One level below the root, like `dist`, because the library finds its addon from there. */
const CLI = join(ROOT, '.cache', 'playground-cli.mjs')

async function buildCli() {
  const { build, forNode } = await loadEsbuild()
  await build({
    ...forNode,
    entryPoints: [join(ROOT, 'ts/cli/main.ts')],
    outfile: CLI,
  })
  writeFileSync(join(ROOT, '.cache', 'playground.html'), await playgroundPage(build))
}

try {
  await setupDev(buildCli)
} catch (error) {
  process.stderr.write(`hearsay: ${error instanceof Error ? error.message : error}\n`)
  process.exit(1)
}

// The command runs in this process, so that it gets the signals.
await import(new URL('build/load-dev-addon.cjs', import.meta.url).href)
process.argv.splice(2, 0, 'playground')
await import(pathToFileURL(CLI).href)
