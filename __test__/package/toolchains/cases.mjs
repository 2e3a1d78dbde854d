// For each tool the packages to install, the files of a small project, and the commands that must succeed there. Settings that a tool needs
// are also in docs/production/toolchains.md.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { ROOT } from '../../../scripts/build/tools.mjs'

const START = `  const cluster = await Cluster.start({ name: 'a' })
  let code
  try { cluster.state.set('', 1) } catch (error) { code = error.code }
  await cluster.stop()
`
const TEST = `test('errors of the addon keep their code', async () => {
${START}  expect(code).toBe('ERR_HEARSAY_KEY')
})
`
const byImport = "import { Cluster } from 'hearsay'\n"
const byRequire = "const { Cluster } = require('hearsay')\n"
const program = `Cluster.start().then((cluster) => cluster.stop()).then(() => console.log('stopped'))\n`
const stopped = /^stopped$/m

const TYPED = `import { Cluster, type Member } from 'hearsay'
import { createTestCluster } from 'hearsay/testing'
interface Schema {
  state: { leader: string }
  topics: { jobs: { id: number } }
  queries: { 'disk-free': (payload: { path: string }) => number }
}
export async function main(): Promise<string[]> {
  const cluster = await Cluster.start<Schema>({ name: 'a' })
  const first = await cluster.query('disk-free', { path: '/' }).next()
  if (!first.done && first.value.error === undefined) {
    first.value.value.toFixed()
    // @ts-expect-error the answer is a number
    first.value.value.concat('')
  }
  for await (const { key, value } of cluster.state.watch('leader')) key.concat(value ?? '')
  await createTestCluster(5)
  return cluster.members().map((member: Member) => member.name)
}
// @ts-expect-error a name is a string
export const wrong = (): Promise<Cluster> => Cluster.start({ name: 1 })
`

/** The files of an example, by path. */
function example(name) {
  const folder = join(ROOT, 'examples', name)
  const files = readdirSync(folder, { recursive: true, withFileTypes: true }).filter((entry) =>
    entry.isFile(),
  )
  const paths = files.map((entry) => join(entry.parentPath, entry.name))
  return Object.fromEntries(paths.map((path) => [path.slice(folder.length + 1), readFileSync(path, 'utf8')]))
}

const NEXT = ['next@16.5.2', 'react@19', 'react-dom@19']
const NEXT_BUILD = { line: ['next', 'build'], env: { NEXT_TELEMETRY_DISABLED: '1' } }

/** A case that builds an example for Next.js, and runs two instances of it. */
const nextExample = (name, says) => ({
  packages: NEXT,
  files: example(name),
  runs: [NEXT_BUILD, { line: ['node', 'instances.mjs'], says }],
})

/** A case that compiles with this version of TypeScript. Without `skipLibCheck`, it also checks the declarations of the library. */
function typescript(version, more = [], flags = []) {
  const line = ['tsc', '--noEmit', '--strict', '--target', 'es2022', '--types', 'node', '--esModuleInterop']
  const resolutions = [
    ['node16', 'node16', 'a.mts', 'a.cts'],
    ['nodenext', 'nodenext', 'a.mts', 'a.cts'],
    ['esnext', 'bundler', 'a.ts'],
    ...more,
  ]
  return {
    packages: [`typescript@${version}`, '@types/node@20'],
    files: { 'a.ts': TYPED, 'a.mts': TYPED, 'a.cts': TYPED },
    runs: resolutions.map(([module, resolution, ...files]) => ({
      line: [...line, ...flags, '--module', module, '--moduleResolution', resolution, ...files],
    })),
  }
}
/** TypeScript 6 and later refuse to compile single files below a folder with a tsconfig.json. */
const ALONE = ['--ignoreConfig']
const NODE10 = ['commonjs', 'node10', 'a.ts']

const webpack = ['webpack', '--mode', 'production', '--target', 'node', '--entry', './a.mjs']

/**
 * @type {Record<string, { packages: string[], installsItself?: boolean, files: Record<string, string>, runs: { line: string[], says?: RegExp, env?: object }[] }>}
 */
export const CASES = {
  jest: {
    packages: ['jest@30.5.2'],
    files: { 'a.test.js': byRequire + TEST },
    runs: [{ line: ['jest'], says: /1 passed/ }],
  },
  'jest-esm': {
    packages: ['jest@30.5.2'],
    files: { 'a.test.mjs': byImport + TEST },
    runs: [
      {
        line: ['jest', '--testMatch', '**/*.test.mjs'],
        says: /1 passed/,
        env: { NODE_OPTIONS: '--experimental-vm-modules' },
      },
    ],
  },
  'ts-jest': {
    packages: ['jest@30.5.2', 'ts-jest@29', 'typescript@5.9.3', '@types/jest@30', '@types/node@20'],
    files: {
      'a.test.ts':
        byImport + TEST.replace('let code', 'let code: unknown').replace('(error)', '(error: any)'),
      'jest.config.js': "module.exports = { preset: 'ts-jest' }\n",
      'tsconfig.json':
        '{ "compilerOptions": { "module": "commonjs", "strict": true, "target": "es2022" } }\n',
    },
    runs: [{ line: ['jest'], says: /1 passed/ }],
  },
  vitest: {
    packages: ['vitest@3.2.7'],
    files: { 'a.test.mjs': `import { expect, test } from 'vitest'\n${byImport}${TEST}` },
    runs: ['forks', 'threads', 'vmThreads', 'vmForks'].map((pool) => ({
      line: ['vitest', 'run', `--pool=${pool}`],
      says: /1 passed/,
    })),
  },
  'typescript-5.0': typescript('5.0.4', [NODE10]),
  'typescript-5.5': typescript('5.5.4', [NODE10]),
  'typescript-5.9': typescript('5.9.3', [NODE10]),
  'typescript-6': typescript('6.0.3', [[...NODE10, '--ignoreDeprecations', '6.0']], ALONE),
  'typescript-7': typescript('7.0.2', [], ALONE),
  tsx: {
    packages: ['tsx@4'],
    files: { 'a.mts': byImport + program, 'a.cts': byImport + program },
    runs: [
      { line: ['tsx', 'a.mts'], says: stopped },
      { line: ['tsx', 'a.cts'], says: stopped },
    ],
  },
  esbuild: {
    packages: ['esbuild@0.28.2'],
    files: { 'a.mjs': byImport + program },
    runs: ['esm mjs', 'cjs cjs'].flatMap((pair) => {
      const [format, end] = pair.split(' ')
      const out = `out/a.${end}`
      return [
        {
          line: ['esbuild', 'a.mjs', '--bundle', '--platform=node', `--format=${format}`, `--outfile=${out}`],
        },
        { line: ['node', out], says: stopped },
      ]
    }),
  },
  webpack: {
    packages: ['webpack@5.113.0', 'webpack-cli@7.3.3'],
    files: {
      'a.mjs': byImport + program,
      'external.config.cjs': "module.exports = { externals: { hearsay: 'commonjs hearsay' } }\n",
    },
    runs: [
      { line: [...webpack, '-o', 'out/whole'], says: /compiled successfully/ },
      { line: ['node', 'out/whole/main.js'], says: stopped },
      { line: [...webpack, '-o', 'out/less', '-c', 'external.config.cjs'], says: /compiled successfully/ },
      { line: ['node', 'out/less/main.js'], says: stopped },
    ],
  },
  rollup: {
    packages: ['rollup@4', '@rollup/plugin-node-resolve@16', '@rollup/plugin-commonjs@28'],
    files: {
      'a.mjs': byImport + program,
      'rollup.config.mjs': `import commonjs from '@rollup/plugin-commonjs'
import resolve from '@rollup/plugin-node-resolve'
export default { input: 'a.mjs', output: { file: 'out/a.mjs' }, plugins: [resolve({ preferBuiltins: true }), commonjs()] }
`,
    },
    runs: [{ line: ['rollup', '-c'] }, { line: ['node', 'out/a.mjs'], says: stopped }],
  },
  'vite-ssr': {
    packages: ['vite@7'],
    files: { 'a.mjs': byImport + program },
    runs: [{ line: ['vite', 'build', '--ssr', 'a.mjs'] }, { line: ['node', 'dist/a.mjs'], says: stopped }],
  },
  next: {
    packages: NEXT,
    files: {
      'next.config.mjs': `export default {
  output: 'standalone',
  serverExternalPackages: ['hearsay'],
  cacheHandler: import.meta.resolve('hearsay/next'),
}
`,
      'app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>\n',
      'app/page.js': 'export default () => <p>hello</p>\n',
      // The cache handler is also compiled for the edge runtime, which lacks the modules of Node.js.
      'app/edge/route.js': "export const runtime = 'edge'\nexport const GET = () => new Response('edge')\n",
      // The build runs this route, because it does not depend on a request.
      'app/members/route.js': `${byImport}export const dynamic = 'force-static'
export async function GET() {
${START}  return Response.json({ code })
}
`,
    },
    runs: [
      NEXT_BUILD,
      {
        line: ['node', '-p', "fs.readFileSync('.next/server/app/members.body', 'utf8')"],
        says: /ERR_HEARSAY_KEY/,
      },
    ],
  },
  // Next.js bundles the cache handler into the proxy, and must also copy the binary for that handler.
  'next-standalone': {
    packages: NEXT,
    files: {
      'next.config.mjs': `import { withHearsay } from 'hearsay/next'
export default withHearsay({ output: 'standalone', outputFileTracingRoot: import.meta.dirname })
`,
      'proxy.js': 'export function proxy() {}\n',
      'app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>\n',
      'app/page.js': 'export default () => <p>hello</p>\n',
      'copied.mjs': `import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { createRequire } from 'node:module'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
const cwd = mkdtempSync(join(tmpdir(), 'standalone-'))
process.on('exit', () => rmSync(cwd, { recursive: true }))
cpSync('.next/standalone', cwd, { recursive: true, dereference: true })
process.chdir(cwd)
const { Cluster } = createRequire(join(cwd, 'server.js'))('hearsay')
${START}console.log(code)
`,
    },
    runs: [NEXT_BUILD, { line: ['node', 'copied.mjs'], says: /ERR_HEARSAY_KEY/ }],
  },
  // The output is copied away from node_modules, as a Dockerfile does it.
  nitro: {
    packages: ['nitropack@2.14.0'],
    files: {
      'nitro.config.mjs': "export default { compatibilityDate: '2025-01-01' }\n",
      'plugins/storage.mjs': `${byImport}import { hearsayDriver } from 'hearsay/unstorage'
import { defineNitroPlugin, useStorage } from 'nitropack/runtime'
export default defineNitroPlugin(async () => {
  useStorage().mount('shared', hearsayDriver({ cluster: Cluster.start() }))
  await useStorage('shared').setItem('state', 'stopped')
  console.log(await useStorage('shared').getItem('state'))
  process.exit(0)
})
`,
      'copied.mjs': `import { execFileSync } from 'node:child_process'
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freePort } from ${JSON.stringify(new URL('../../support/ports.mjs', import.meta.url))}
const cwd = mkdtempSync(join(tmpdir(), 'hearsay-output-'))
process.on('exit', () => rmSync(cwd, { recursive: true }))
cpSync('.output', cwd, { recursive: true, dereference: true })
const env = { ...process.env, HOST: '127.0.0.1', NITRO_PORT: await freePort() }
execFileSync(process.execPath, ['server/index.mjs'], { cwd, env, stdio: 'inherit' })
`,
    },
    runs: [{ line: ['nitro', 'build'] }, { line: ['node', 'copied.mjs'], says: stopped }],
  },
  'next-tags': nextExample('next', /no instance serves the old price/),
  'next-cache': nextExample('next-cache', /both instances share what one has rendered/),
  // This case compiles the addon, which takes some minutes.
  git: {
    packages: [],
    // An install from Git is named `hearsay`, also if the other cases use an alias.
    installsItself: true,
    files: { 'a.mjs': byImport + program, 'a.cjs': byRequire + program },
    runs: [
      {
        line: ['npm', 'install', '--no-audit', '--no-fund', '--allow-git=root', `git+${pathToFileURL(ROOT)}`],
      },
      { line: ['node', 'a.mjs'], says: stopped },
      { line: ['node', 'a.cjs'], says: stopped },
    ],
  },
}
