// Stands in for `docker build`: a directory with the example's server, the routes of the load, and the library.
import { execFileSync } from 'node:child_process'
import { copyFileSync, cpSync, mkdirSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { build } from 'esbuild'
import { ROOT } from '../../../scripts/build/tools.mjs'

export const EXAMPLE = join(ROOT, 'examples/deployment')

/** A packed library, or this repository's build, in which `addon` replaces the optimised binary. */
export type Library = { tarball: string } | { addon: string | undefined }

export interface Image {
  directory: string
  command: string[]
}

function installLibrary(library: Library, into: string): void {
  mkdirSync(into, { recursive: true })
  if ('tarball' in library) {
    execFileSync('tar', ['-xzf', library.tarball, '-C', into, '--strip-components=1'])
    return
  }
  for (const name of ['package.json', 'dist', 'native'])
    cpSync(join(ROOT, name), join(into, name), { recursive: true })
  if (library.addon) copyFileSync(library.addon, join(into, `native/hearsay.linux-${process.arch}-gnu.node`))
  if (!readdirSync(join(into, 'native')).some((name) => name.endsWith('.node')))
    throw new Error('the addon is not built: run `npm run setup`, or pass --dev or --package')
}

export async function buildImage(library: Library, directory: string): Promise<Image> {
  installLibrary(library, join(directory, 'node_modules/hearsay'))
  const read = (name: string): string => readFileSync(join(EXAMPLE, name), 'utf8')
  const routes = "import { addRoutes } from './__test__/system/kubernetes/routes.ts'\naddRoutes(app, cluster)"
  await build({
    stdin: { contents: `${read('server.mjs')}\n${routes}`, resolveDir: ROOT },
    outfile: join(directory, 'server.mjs'),
    bundle: true,
    platform: 'node',
    format: 'esm',
    external: ['hearsay'],
    banner: { js: "const require = (await import('node:module')).createRequire(import.meta.url)" },
  })
  execFileSync('chmod', ['-R', 'a+rX', directory])
  const [, command] = /^CMD (.*)/m.exec(read('Dockerfile')) ?? []
  if (command === undefined) throw new Error('the Dockerfile has no CMD')
  return { directory, command: JSON.parse(command) }
}
